"""``/health/ready?caught-up``: when a supervisor may stop the next node."""

from twisted.internet.task import LoopingCall
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.address import Address
from kvtwist.testing.disk import full
from tests.cluster import CLIENT_IP, PORT, ip_of
from tests.durable import DurableCluster, SteadyDisk, replicas_of, shorten_logs
from tests.web.test_node import HTTP_PORT, get

PROBE = "/health/ready?caught-up"
KEYS = [f"k{number}" for number in range(48)]


class EachTests(SynchronousTestCase):
    layout = "each"

    def setUp(self):
        self.cluster = DurableCluster(3, 4)
        self.result = self.cluster.network.result_of
        for number in (1, 2, 3):
            self.start(number, groups=self.layout)
        self.wait(1, 2, 3, seconds=5)
        self.cluster.run(3)
        self.client = self.cluster.client()
        self.assertEqual(self.cluster.nodes[1].cluster.saved.is_shared, self.layout == "one")
        self.result(self.client.change_map("set", "rate", str(1 << 20)))

    def start(self, number, **changes):
        self.cluster.start_node(number, http=Address(ip_of(number), HTTP_PORT), **changes)

    def start_empty(self, number, **changes):
        self.cluster.disks[number] = SteadyDisk()
        self.start(number, founders=(), join=(Address(ip_of(1), PORT),), **changes)

    def passes(self, *numbers, path=PROBE):
        return all(get(self.cluster, number, path)[0] == 200 for number in numbers)

    def wait(self, *numbers, seconds=60, path=PROBE):
        end = self.cluster.network.clock.now + seconds
        while not self.passes(*numbers, path=path):
            self.assertLess(self.cluster.network.clock.now, end)
            self.cluster.run(0.1)

    def write(self):
        """Six MiB, which take six seconds to copy."""
        for key in KEYS:
            self.result(self.client.put(key, bytes(128 << 10)))
        self.cluster.run(3)

    def assert_counts_when_it_passes(self):
        """As soon as node-3 passes, the cluster works without node-2."""
        self.wait(3, path="/health/ready")
        status, why = get(self.cluster, 3, PROBE)
        self.assertEqual((status, why[:25]), (503, "node-3 has not caught up:"))
        self.wait(3)
        held = replicas_of(self.cluster.nodes[3]).partitions.values()
        self.assertEqual(sum(each.machine.key_count for each in held), len(KEYS))
        self.cluster.crash(2)
        self.result(self.client.with_timeout(3).put_many(dict.fromkeys(KEYS, "new")))

    def test_behind_by_log_entries(self):
        self.cluster.crash(3)
        self.write()
        self.cluster.network.bytes_per_second = 2 << 20
        self.start(3)
        self.assert_counts_when_it_passes()

    def test_behind_by_a_snapshot(self):
        shorten_logs(self, 1)
        self.cluster.crash(3)
        self.write()
        self.start(3)
        self.assert_counts_when_it_passes()

    def test_replaced(self):
        shorten_logs(self, 1)
        self.write()
        self.cluster.crash(3)
        self.cluster.run(2)
        self.start_empty(3, replace=True)
        self.assert_counts_when_it_passes()

    def test_the_third_node_of_a_growing_cluster(self):
        """It joins while each group still has one replica, and is meant to have one."""
        self.cluster = DurableCluster(1, 4)
        self.result = self.cluster.network.result_of
        self.start(1, groups=self.layout)
        self.start_empty(2)
        self.wait(1, 2)
        self.client = self.cluster.client()
        self.write()
        self.start_empty(3)
        self.assert_counts_when_it_passes()

    def test_after_a_full_disk(self):
        shorten_logs(self, 1)
        self.cluster.disks[3].problem = full()
        self.write()
        self.cluster.disks[3].problem = None
        self.assert_counts_when_it_passes()

    def test_after_a_freeze(self):
        shorten_logs(self, 1)
        host = self.cluster.network.host(ip_of(3))
        host.freeze()
        self.cluster.run(30)
        self.write()
        self.cluster.run(30)
        host.thaw()
        self.cluster.run(2)
        self.assert_counts_when_it_passes()

    def test_a_majority_passes_after_a_full_restart(self):
        for number in (1, 2, 3):
            self.cluster.crash(number)
        self.start(1)
        self.cluster.run(3)
        self.assertFalse(self.passes(1))
        self.start(2)
        self.wait(1, 2, seconds=5)

    def test_it_holds_through_load_a_switch_and_a_join(self):
        shorten_logs(self, 1)
        self.write()
        load = LoopingCall(self.client.put_many, dict.fromkeys("abcdefgh", "x"))
        load.clock = self.cluster.network.host(CLIENT_IP)
        load.start(0.2)
        self.result(self.client.change_map("set", "groups", "each"))
        self.start_empty(4)
        self.wait(4, seconds=5)
        for _ in range(100):
            self.cluster.run(0.2)
            self.assertTrue(self.passes(1, 2, 3, 4))
        self.assertTrue(replicas_of(self.cluster.nodes[4]).partitions)


class OneTests(EachTests):
    layout = "one"
