"""Many clients connect at once, as in a deploy."""

from random import Random

from twisted.internet.defer import DeferredList
from twisted.internet.protocol import ClientFactory, Protocol
from twisted.internet.task import deferLater
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.node.limits import Limits
from kvtwist.wire.amp.boxes import write_box
from kvtwist.wire.net.tls_transport import TlsTransport
from tests.certificates import Certificates
from tests.cluster import CLIENT_IP, PORT, ip_of
from tests.durable import DurableCluster
from tests.simulation.cores import CALL_SECONDS, cores


class BurstTests(SynchronousTestCase):
    def found(self, size, slowness=1.0, handshake_seconds=None, limits=None):
        """:param handshake_seconds: the CPU time of OpenSSL in a node; ``None`` for no TLS."""
        self.cluster = cluster = DurableCluster(size, 4)
        cluster.limits, self.options = limits or Limits(), {}
        if handshake_seconds is not None:
            cluster.certificates = Certificates()
            self.options = {"cert": cluster.certificates.client()}
        cluster.found()
        self.earlier = cluster.client(**self.options)
        cluster.network.result_of(self.earlier.put("a", "b"))
        cluster.run(2.0)
        self.hosts = [cluster.network.host(ip_of(number)) for number in cluster.nodes]
        self.cores = self.enterContext(cores(self.hosts, slowness))
        by_host, step = (
            dict(zip(self.hosts, self.cores, strict=True)),
            TlsTransport._continue_handshake,
        )

        def costly_step(end):
            if end._arrived.pending and (core := by_host.get(getattr(end.transport, "host", None))):
                core._calls += handshake_seconds / 2 / (CALL_SECONDS * slowness)
            step(end)

        self.patch(TlsTransport, "_continue_handshake", costly_step)

    def errors_of_burst(self, count, seconds, timeout_seconds):
        """Let *count* new clients make a get within *seconds*."""
        network, self.problems = self.cluster.network, set()

        def get(number):
            kv = self.cluster.client(
                timeout_seconds=timeout_seconds, random=Random(number).random, **self.options
            )
            for route in kv._kv.links.all():
                route.direct.on_change(lambda link: self.problems.add(link.problem))
            return kv.get(f"key-{number}")

        host = network.host(CLIENT_IP)
        calls = [deferLater(host, seconds * at / count, get, at) for at in range(count)]
        results = network.result_of(DeferredList(calls, consumeErrors=True))
        return [str(result.value) for is_done, result in results if not is_done]

    def test_200_tls_clients_in_half_a_second(self):
        self.found(3, handshake_seconds=0.003)
        self.assertEqual(self.errors_of_burst(200, 0.5, 1.0), [])
        self.assertEqual(self.problems, {""})

    def test_slow_handshakes_leave_time_for_raft(self):
        self.found(1, handshake_seconds=0.04)
        self.assertEqual(self.errors_of_burst(60, 0.0, 5.0), [])
        self.assertLess(self.cores[0].longest_seconds, 0.1)

    def test_a_node_without_room_says_that_it_is_busy(self):
        self.found(1, handshake_seconds=0.04, limits=Limits(connections_max=16))
        self.errors_of_burst(100, 0.0, 0.5)
        self.assertNotIn("cert", str(self.problems))
        self.assertIn("too many new connections", str(self.problems))
        callers = len(self.hosts[0].ports[PORT].callers)
        self.assertLessEqual(callers + self.cluster.nodes[1].server.load().clients, 16 + 64)

    def test_more_plain_clients_than_a_slow_node_has_files(self):
        self.found(1, slowness=17.0, limits=Limits().for_files_max(256))
        self.assertEqual(len(self.errors_of_burst(270, 0.0, 5.0)), 270 - 127)
        self.cluster.network.result_of(self.earlier.put("a", "c"))

    def test_a_flood_of_connections_leaves_time_for_clients_and_a_returning_member(self):
        self.found(3, slowness=10.0)
        network, answered = self.cluster.network, set()
        host = network.host(CLIENT_IP)

        class Impatient(Protocol):
            def connectionMade(self):
                self.transport.write(write_box({b"_ask": b"1", b"_command": b"DescribeTopology"}))
                host.callLater(1.0, self.transport.abortConnection)

            def dataReceived(self, data):
                answered.add(self)

        factory = ClientFactory.forProtocol(Impatient)
        for at in range(1500):
            host.callLater(at / 500, host.connectTCP, ip_of(1), PORT, factory)
        server = self.cluster.nodes[1].server
        members = server.load().members
        network.run(1.5)
        network.result_of(self.earlier.put("a", "c"))
        for end in [*self.hosts[0].transports]:
            if end.other.host is self.hosts[1]:
                end.abortConnection()
        answered.clear()
        network.run(1.0)
        self.assertLess(self.cores[0].longest_seconds, 0.25)
        self.assertEqual(server.load().members, members)
        self.assertGreater(len(answered), 20)
