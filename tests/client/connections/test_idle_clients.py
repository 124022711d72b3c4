"""The first call of an idle client does not pay for a fault that began seconds before."""

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.node.port import admission
from tests.cluster import CLIENT_IP, ip_of
from tests.durable import DurableCluster


class IdleCase(SynchronousTestCase):
    def start(self, prepare=lambda kv: kv, **options):
        """Make clients that have been idle for different times."""
        self.cluster = cluster = DurableCluster(3, 1)
        cluster.found()
        self.network, self.clients = cluster.network, []
        for _ in range(4):
            self.clients.append(prepare(kv := cluster.client(**options)))
            self.network.result_of(kv.put("a", "b"))
            cluster.run(1.3)
        leader = self.network.result_of(kv.topology()).leader_address(0)
        self.leader = ip_of(cluster.addresses.index(leader) + 1)

    def assert_puts_take_at_most(self, seconds):
        puts = [each.put("a", "c") for each in self.clients]
        self.network.run(seconds)
        for each in puts:
            self.successResultOf(each)

    def assert_a_frozen_leader_is_avoided(self):
        self.network.host(self.leader).freeze()
        self.network.run(5.1)
        self.assert_puts_take_at_most(0.05)


class FewClientsTests(IdleCase):
    def test_a_frozen_leader(self):
        self.start()
        self.assert_a_frozen_leader_is_avoided()

    def test_a_cut_between_client_and_leader(self):
        self.start()
        with self.network.cut(CLIENT_IP, self.leader):
            self.network.run(2.1)
            self.assert_puts_take_at_most(0.05)


class ManyClientsTests(IdleCase):
    def setUp(self):
        self.patch(admission, "RARE_PINGS_CONNECTIONS_MIN", 0)

    def test_a_client_with_a_short_timeout(self):
        self.start(timeout_seconds=0.5)
        self.assert_a_frozen_leader_is_avoided()

    def test_a_view_with_a_short_timeout(self):
        self.start(lambda kv: kv.with_timeout(0.5))
        self.assert_a_frozen_leader_is_avoided()

    def test_a_frozen_leader_costs_one_attempt(self):
        self.start()
        self.network.host(self.leader).freeze()
        self.network.run(5.1)
        self.assert_puts_take_at_most(0.8)
