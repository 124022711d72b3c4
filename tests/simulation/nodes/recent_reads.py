"""Checks the guarantee of recent reads, by the clock of the leader that answers."""

from bisect import bisect_right
from collections import defaultdict

from kvtwist.node.replication.serving.partition import Partition
from kvtwist.node.replication.serving.reads import Reads

WINDOW_SECONDS = 0.4
"""As the manual promises."""


class RecentReads:
    """A recent read sees every write that any replica had applied when it arrived. If its leader
    has been replaced, it may miss those of the last `WINDOW_SECONDS`.

    :ivar clock_rate: returns that of a node, by its name.
    """

    def __init__(self, inspector):
        self._inspector = inspector
        self._clock = inspector.trace.clock
        self._revisions = defaultdict(lambda: [(-1.0, 0)])  # by partition: when each was applied
        self._least = {}
        self.clock_rate = lambda name: 1.0

    def applied(self, partition):
        known = self._revisions[partition.number]
        if partition.revision > known[-1][1]:
            known.append((self._clock.now, partition.revision))

    def watch(self, patch):
        def made_submit(before):
            def submit_recent_read(partition, reader):
                self._asked(partition, reader)
                return before(partition, reader)

            return submit_recent_read

        def made_confirmed(before):
            def submit_confirmed(reads, *rest):
                self._inspector.counts["recent reads without a round"] += 1
                return before(reads, *rest)

            return submit_confirmed

        def made_answer(before):
            def _answer_from_memory(reads, readers, *rest):
                for reader in readers:
                    self._answered(reads, reader)
                return before(reads, readers, *rest)

            return _answer_from_memory

        patch.replace(Partition, "submit_recent_read", made_submit)
        patch.replace(Reads, "submit_confirmed", made_confirmed)
        patch.replace(Reads, "_answer_from_memory", made_answer)

    def _asked(self, partition, reader):
        inspector, known = self._inspector, self._revisions[partition.number]
        replica, since = inspector.replica_of(partition), self._clock.now
        if max(inspector.ledger.group_of(replica).leaders, default=0) > replica.raft.term:
            inspector.counts["recent reads at a replaced leader"] += 1
            since -= WINDOW_SECONDS / self.clock_rate(inspector.name_of(replica))
        self._least[reader] = known[bisect_right(known, since, key=lambda each: each[0]) - 1][1]

    def _answered(self, reads, reader):
        replica = self._inspector.replica_of(reads)
        revision, least = replica.partitions[reads.position].revision, self._least.pop(reader, 0)
        if revision < least:
            what = f"{self._inspector.name_of(replica)}: revision {revision}, and not {least}"
            self._inspector.wrong("recent_read_is_recent", what)
