"""No cluster serves the requests of another, although their nodes met before one had a cluster.

In memory, a node knows a member only by its address and its name.
"""

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.address import Address
from kvtwist.errors import KvtwistError
from tests.cluster import PORT, MemoryCluster, ip_of
from tests.durable import SteadyDisk

KEYS = [f"key-{number}" for number in range(30)]


def addresses(*numbers):
    return tuple(Address(ip_of(each), PORT) for each in numbers)


class ForeignPeerTests(SynchronousTestCase):
    """Nodes 1 and 2 return as a new cluster. Node 3 stays in the old one, as does node 4."""

    def setUp(self):
        self.cluster = MemoryCluster(4, partitions=16)
        self.cluster.found()
        self.network = self.cluster.network
        self.cluster.crash(1)
        self.cluster.crash(2)

    def start_foreign(self, number):
        self.cluster.start_node(number, founders=addresses(1, 2))
        self.cluster.run(5)

    def cluster_id(self, number):
        topology = self.cluster.nodes[number].cluster.topology
        return topology and topology.cluster_id

    def restart_without_a_cluster(self):
        """Node 3 waits for node 4 to tell it the old cluster."""
        self.cluster.crash(3)
        self.network.host(ip_of(4)).freeze()
        self.cluster.start_node(3)

    def results(self, call):
        """Return the results for the keys whose nodes are still there."""
        done = []
        for key in KEYS:
            call(key).addCallbacks(done.append, lambda each: each.trap(KvtwistError))
        self.cluster.run(6)
        return done

    def assert_clusters_stay_apart(self):
        self.assertNotIn(self.cluster_id(3), (None, self.cluster_id(1)))
        old, new = self.cluster.client(3), self.cluster.client(1)
        self.assertTrue(self.results(lambda key: old.put(key, "old")))
        self.assertEqual({*self.results(new.get)}, {None})

    def test_the_receiver_had_no_cluster(self):
        self.start_foreign(1)
        self.assertIsNone(self.cluster_id(1))
        self.start_foreign(2)
        self.assert_clusters_stay_apart()

    def test_the_sender_had_no_cluster(self):
        self.start_foreign(1)
        self.start_foreign(2)
        self.restart_without_a_cluster()
        self.cluster.run(2)
        self.network.host(ip_of(4)).thaw()
        self.cluster.run(5)
        self.assert_clusters_stay_apart()

    def test_neither_had_a_cluster(self):
        self.restart_without_a_cluster()
        self.start_foreign(1)
        self.start_foreign(2)
        self.network.host(ip_of(4)).thaw()
        self.cluster.run(5)
        self.assert_clusters_stay_apart()

    def test_the_receiver_has_a_disk(self):
        def start_with_disk(number, **options):
            self.cluster.open_storage = SteadyDisk().open
            self.cluster.start_node(number, memory=False, **options)
            self.cluster.open_storage = None

        for number in (5, 6, 7):
            start_with_disk(number, founders=addresses(5, 6, 7))
        self.cluster.run(8)
        self.network.host(ip_of(5)).freeze()
        self.restart_without_a_cluster()
        start_with_disk(1, founders=(), join=addresses(5))
        self.cluster.run(3)
        for number, seconds in ((4, 5), (5, 30)):
            self.network.host(ip_of(number)).thaw()
            self.cluster.run(seconds)
        self.assert_clusters_stay_apart()

    def test_both_clusters_have_a_member_at_the_senders_address(self):
        self.cluster.crash(3)
        for number in (1, 2, 3):
            self.cluster.start_node(number, founders=addresses(1, 2, 3))
        self.cluster.run(5)
        self.cluster.crash(1)
        self.network.host(ip_of(2)).freeze()
        self.restart_without_a_cluster()
        self.start_foreign(1)
        for number in (4, 2):
            self.network.host(ip_of(number)).thaw()
            self.cluster.run(5)
        self.assert_clusters_stay_apart()

    def test_members_keep_their_connections(self):
        cluster = MemoryCluster(3)
        cluster.start_node(1)
        cluster.start_node(2)
        cluster.run(2)
        links = cluster.nodes[1].peers.control()
        (link,) = [each for each in links if each.connection is not None]
        connection = link.connection
        cluster.start_node(3)
        cluster.run(5)
        self.assertIsNotNone(cluster.nodes[2].cluster.topology)
        self.assertIs(link.connection, connection)
