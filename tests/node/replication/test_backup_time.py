"""The log time from which a backup counts TTLs."""

from twisted.internet.defer import Deferred

from kvtwist.core.cluster.groups import group_of
from kvtwist.node.replication import raft_partitions
from tests.durable import DurableCase
from tests.inside import partitions_of


class BackupTimeTests(DurableCase):
    size = 3
    partitions = 1

    def setUp(self):
        super().setUp()
        self.result(self.client.put("lock", "", ttl_seconds=60))
        self.cluster.run(5)
        [self.leader] = [n for n in (1, 2, 3) if self.replicas(n).replica(group_of(0)).leads]
        self.replica = self.replicas(self.leader).replica(group_of(0))

    def open(self):
        return partitions_of(self.cluster.nodes[self.leader]).open_reader(0, True)

    def time_of(self, opening):
        reader = self.result(opening)
        reader.close()
        return reader.now_ms

    def test_it_is_that_of_the_request(self):
        """The backup may lack later renewals, so at a later time a held lock could be expired."""
        asked_ms = self.replica.partitions[0].stamp_ms()
        self.assertEqual(self.time_of(self.open()), asked_ms)
        self.assertGreater(self.replica.partitions[0].stamp_ms(), asked_ms)

    def test_the_clock_of_an_earlier_term_does_not_count(self):
        disk, open_partition = Deferred(), raft_partitions.open_partition

        async def open_slowly(*arguments, **options):
            await disk
            return await open_partition(*arguments, **options)

        self.patch(raft_partitions, "open_partition", open_slowly)
        opening = self.open()
        self.cluster.run(1)
        self.assertTrue(self.replica.hand_over(self.replica.closest_followers()[0]))
        self.cluster.run(10)
        self.assertTrue(self.replica.leads)
        disk.callback(None)
        self.assertEqual(self.time_of(opening), 0)
