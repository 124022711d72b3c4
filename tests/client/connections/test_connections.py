"""A client that has a problem with all its connections at once, in both layouts."""

from random import Random

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.errors import Unavailable
from kvtwist.node.limits import Limits
from tests.cluster import CLIENT_IP, ip_of
from tests.durable import DurableCluster


class EachTests(SynchronousTestCase):
    layout = "each"

    def setUp(self):
        self.cluster = DurableCluster(3, 4)
        self.cluster.limits = Limits(connections_max=32)
        for number in (1, 2, 3):
            self.cluster.start_node(number, groups=self.layout)
        self.client = self.cluster.client()
        self.put("first")

    def put(self, key):
        self.cluster.network.result_of(self.client.put(key, ""))

    def test_nodes_fill_up_right_after_the_bootstrap(self):
        crowd = [self.cluster.client(random=Random(each).random) for each in range(24)]
        refused = []
        for each in crowd:
            each.with_timeout(2).put("crowd", "").addErrback(refused.append)
        for number in range(16):
            self.put(str(number))
            self.cluster.run(0.25)
        self.assertEqual({each.type for each in refused}, {Unavailable})
        self.assertEqual(self.cluster.nodes[1].cluster.saved.is_shared, self.layout == "auto")

    def test_a_nat_forgets_all_flows(self):
        """The client replaces a dead connection, so only the first call is slow."""
        for delay_seconds in (3, 3.25, 3.5, 3.75):
            self.cluster.run(delay_seconds)
            for number in (1, 2, 3):
                for end in self.cluster.network.transports(CLIENT_IP, ip_of(number)):
                    end.loses_data = end.other.loses_data = True
            began = self.cluster.network.clock.now
            self.cluster.network.result_of(self.client.put("first", ""))
            self.assertGreater(self.cluster.network.clock.now - began, 1)
            for number in range(18):
                self.put(str(number))
        self.assertEqual(self.cluster.network.result_of(self.client.count("")), 19)


class AutoTests(EachTests):
    layout = "auto"
