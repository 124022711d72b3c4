"""The warning about an ``--addr`` whose name resolves to loopback."""

import socket

from twisted.internet.address import IPv4Address
from twisted.internet.testing import MemoryReactorClock
from twisted.logger import capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.service import Node, NodeConfig


class ResolvingReactor(MemoryReactorClock):
    """Binds every port to the address *bound*."""

    def __init__(self, bound):
        super().__init__()
        self._bound = bound

    def listenTCP(self, port, *arguments, **options):
        listening = super().listenTCP(port, *arguments, **options)
        listening.getHost = lambda: IPv4Address("TCP", self._bound, port)
        return listening


class LoopbackNameTests(SynchronousTestCase):
    def warnings(self, listen, founders=(), bound="127.0.1.1", advertise=None):
        for name in ("getaddrinfo", "gethostbyname"):
            self.patch(socket, name, lambda host, *_, **__: self.fail(f"resolved {host}"))
        config = NodeConfig(
            name="a",
            listen=listen,
            advertise=advertise,
            founders=founders,
            memory=True,
            insecure=True,
        )
        node = Node(ResolvingReactor(bound), config)
        with capturedLogs() as events:
            node.startService()
        self.addCleanup(node.stopService)
        return [text for text in map(formatEvent, events) if "cannot reach this node" in text]

    def test_the_bound_address_is_named(self):
        for peers in ((), "kv1:8001,kv2:8001,kv3:8001", "kv1:8001,kv1:8002,kv2:8001"):
            [warning] = self.warnings("kv1:8001", peers)
            self.assertIn("--addr=kv1:8001 resolves to 127.0.1.1:8001", warning)
            self.assertIn("use --addr=0.0.0.0:8001 --advertise=kv1:8001", warning)

    def test_the_advice_keeps_the_advertised_address(self):
        [warning] = self.warnings("kv1:8001", advertise="kv1.example:9001")
        self.assertIn("--addr=0.0.0.0:8001 --advertise=kv1.example:9001", warning)

    def test_a_reachable_node_gets_no_warning(self):
        peers = "kv1:8001,kv2:8001"
        self.assertEqual(self.warnings("kv1:8001", peers, "192.0.2.1"), [])
        self.assertEqual(self.warnings("0.0.0.0:8001", peers, "0.0.0.0", "kv1:8001"), [])

    def test_loopback_on_purpose_gets_no_warning(self):
        for listen in (":8001", "localhost:8001", "127.0.1.1:8001", "kv1.localhost:8001"):
            self.assertEqual(self.warnings(listen), [], listen)
        for others in (":8002,127.0.0.3:8001", "kv1:8002,kv1:8003", "kv2.localhost:8001"):
            self.assertEqual(self.warnings("kv1:8001", f"kv1:8001,{others}"), [], others)
        self.assertEqual(self.warnings("kv1:8001", advertise="127.0.1.1:8001"), [])
