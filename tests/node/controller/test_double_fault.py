"""A replica stops and runs again. Just as its group removes it, another disk is lost."""

from __future__ import annotations

from kvtwist.core.cluster.groups import group_of
from kvtwist.core.raft.configuration import Remove
from kvtwist.node.replication.driving.replica import Replica
from tests.node.test_salvage import SalvageCase

GROUP = group_of(0)


class DoubleFaultCase(SalvageCase):
    def setUp(self):
        super().setUp()
        self.cluster.run(5.0)
        self.leader, self.stopped, self.lost = (int(name[-1]) for name in self.row(1).members)
        change_membership = Replica.change_membership

        def lose_disk(replica, change):
            if isinstance(change, Remove) and self.lost in self.cluster.nodes:
                self.cluster.crash(self.lost)
            return change_membership(replica, change)

        self.patch(Replica, "change_membership", lose_disk)
        self.patch(self.replicas(self.stopped).replica(GROUP), "tick", lambda *_: 1 // 0)
        for _ in range(100):
            if not self.row(self.stopped).leaving:
                self.cluster.run(0.05)
        self.assertTrue(self.flushLoggedErrors(ZeroDivisionError))
        self.cluster.crash(self.stopped)
        self.cluster.start_node(self.stopped)
        self.cluster.run(10.0)
        self.assertNotIn(self.lost, self.cluster.nodes)

    def row(self, number):
        return self.cluster.nodes[number].cluster.founded().groups[GROUP]

    def status(self):
        return self.result(self.cluster.nodes[self.leader].status())


class SpareMemberTests(DoubleFaultCase):
    size = 4

    def test_survives(self):
        """The successor votes already, so the partition keeps its majority."""
        self.assertEqual(self.status()["unavailable"], [])
        self.assertEqual({key: self.get(key) for key in self.values}, self.written)


class NoSpareMemberTests(DoubleFaultCase):
    def test_salvage(self):
        """Status names the command, although most members run. No write is missing after it."""
        status = self.status()
        self.assertEqual([each["partitions"] for each in status["unavailable"]], [[0]])
        (note,) = (each for each in status["notes"] if "disk" in each)
        self.assertIn(f"start node-{self.lost} again. If its disk is lost for good", note)
        self.assertIn("kvcli salvage", note)
        self.stop()
        self.salvage(self.disk(self.leader), self.disk(self.stopped))
        self.assertEqual(self.restored(self.values), self.written)
