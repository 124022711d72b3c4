"""A new cluster shares its log before its first write, or soon serves without."""

from dataclasses import replace

from twisted.logger import LogLevel

from kvtwist.core.cluster.topology import BootstrapRecord
from kvtwist.node.limits import Limits
from kvtwist.node.replication.driving.replica import Replica
from tests.durable import DurableCluster
from tests.node.controller.test_layouts import PARTITIONS, A, LayoutCase
from tests.node.monitoring.test_timeline_log import logged


class FirstLayoutTests(LayoutCase):
    def setUp(self):
        """Each test bootstraps its own cluster."""

    def bootstrap(self, size=3, groups=None, **changes):
        self.cluster = DurableCluster(size, PARTITIONS)
        self.run_for = self.cluster.run
        for number in range(1, size + 1):
            self.cluster.start_node(number, groups=groups, **changes)
        self.until(lambda: all(self.maps()))

    def first_write_seconds(self):
        began = self.cluster.network.clock.now
        self.outcome(self.cluster.client().put(A, "1"))
        return self.cluster.network.clock.now - began

    def restart_all(self):
        for number in self.cluster.disks:
            self.cluster.crash(number)
            self.cluster.start_node(number, groups=None)

    def test_the_first_write_is_in_the_shared_log(self):
        for size, groups in (1, None), (2, None), (3, None), (3, "one"):
            self.bootstrap(size, groups)
            self.assertLess(self.first_write_seconds(), 1.5)
            self.assertEqual((self.map.is_shared, self.map.layout), (True, groups or "auto"))
            self.assertEqual(self.map.cluster_version, 6)

    def test_the_logs_tell_of_one_election(self):
        with logged(LogLevel.info) as lines:
            self.bootstrap()
            self.run_for(4)
        elections = [each for each in lines if " leads " in each]
        self.assertEqual(elections, [f"node-{self.leader()} now leads partitions 0 to 3."])

    def test_status_names_no_leader_without_a_majority(self):
        self.bootstrap()
        self.first_write_seconds()
        self.assertIn("share one Raft log, so one node leads them.", str(self.status()))
        self.cluster.crash(2)
        self.cluster.crash(3)
        self.run_for(2)
        self.assertIn("All 4 partitions share one Raft log.", str(self.status()))

    def test_five_nodes_do_not_wait(self):
        self.bootstrap(5)
        self.assertLess(self.first_write_seconds(), 1)
        self.run_for(5)
        self.assertEqual((self.map.is_shared, self.map.layout), (False, "auto"))

    def test_a_dead_founder(self):
        self.bootstrap()
        self.cluster.crash(3)
        self.assertLess(self.first_write_seconds(), 4)
        self.assertFalse(self.map.is_shared)
        self.cluster.start_node(3, groups=None)
        self.until_shared()

    def test_too_much_data_does_not_wait(self):
        self.patch(Replica, "counted_bytes", lambda _: 1 << 20)
        self.bootstrap(limits=Limits(shared_log_bytes_max=1 << 20))
        self.assertLess(self.first_write_seconds(), 1.5)
        self.assertFalse(self.map.is_shared)

    def test_a_restart_before_the_layout_is_named(self):
        self.bootstrap()
        self.restart_all()
        self.first_write_seconds()
        self.assertTrue(self.map.is_shared)

    def test_an_existing_cluster_keeps_each_without_a_warning(self):
        self.bootstrap(groups="each")
        self.run_for(3)
        with logged(LogLevel.warn) as lines:
            self.restart_all()
            self.run_for(31)
        self.assertEqual([each for each in lines if "groups" in each], [])
        self.assertEqual((self.map.is_shared, self.map.layout), (False, ""))

    def test_so_does_one_with_the_first_map_of_an_early_release(self):
        first = BootstrapRecord.topology
        self.patch(BootstrapRecord, "topology", lambda it: replace(first(it), has_host_zones=False))
        self.bootstrap()
        self.run_for(5)
        self.assertEqual((self.map.is_shared, self.map.layout), (False, ""))
