"""Pages of scans that wait for their turn at a node."""

from __future__ import annotations

from kvtwist.core.state.scan import ScanRange
from kvtwist.errors import NotLeader, Unavailable
from kvtwist.node.partitions.interface import PAGES_AT_ONCE
from kvtwist.node.replication.serving.range_reads import PAGES_PER_JOB_MAX
from tests.durable import DurableCase
from tests.inside import partitions_of


class QueueTests(DurableCase):
    def test_many_pages_fail_at_once(self) -> None:
        """Their replica has gone. Each one gets its error, and gives its turn back."""
        partitions = partitions_of(self.cluster.nodes[1])
        wanted = ScanRange(b"", None, 10, 1000)
        self.patch(partitions._store._reader, "takes_seconds", lambda: 0.2)
        pages = [partitions.scan(0, wanted) for _ in range(1000)]
        self.cluster.run(0.1)
        self.patch(self.replicas().partition(0).log, "stop_reason", Unavailable("it has moved"))
        self.cluster.run(1.0)
        for page in pages[PAGES_AT_ONCE * PAGES_PER_JOB_MAX :]:
            self.failureResultOf(page, NotLeader)
        self.assertEqual(self.result(partitions.scan(1, wanted)).records, [])
