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

    def test_a_page_keeps_its_place(self) -> None:
        """Each trip to the disk reads one full page. Later pages pass none that are left."""
        self.result(self.client.put_many({f"{{a}}{at}": bytes(600_000) for at in range(3)}))
        partitions, order = partitions_of(self.cluster.nodes[1]), []
        number = self.cluster.nodes[1].cluster.founded().partition_of(b"{a}")
        self.patch(partitions._store._reader, "takes_seconds", lambda: 0.01)
        for at in range(200):
            page = partitions.scan(number, ScanRange(b"", None, 10, 1000))
            page.addCallback(lambda _, at=at: order.append(at))
            self.cluster.run(0.003)
        self.cluster.run(5.0)
        self.assertEqual(len(order), 200)
        passed = [place - at for place, at in enumerate(order)]
        self.assertLessEqual(max(passed), PAGES_AT_ONCE * PAGES_PER_JOB_MAX // 2)
