"""The names of 9e09182 still work, in Python and on the wire."""

# Type checkers do not know the former names, which is intended.
# mypy: ignore-errors

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from twisted.internet.endpoints import TCP4ClientEndpoint, connectProtocol
from twisted.protocols import amp
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client import Client
from kvtwist.core import partition_map, topology
from kvtwist.core.address import parse_address
from kvtwist.core.topology import ClusterSettings
from kvtwist.node.limits import Limits
from kvtwist.service import Node, NodeConfig
from kvtwist.wire import commands
from kvtwist.wire.request_id import pack_request_id
from tests.cluster import CLIENT_IP, PORT, ip_of
from tests.durable import DurableCase
from tests.simulated import Network

LISTEN = parse_address(":8001")


def assert_warned(case, *names):
    """The warnings name these, and point to this file."""
    warnings = case.flushWarnings()
    case.assertEqual([each["message"].split(" is deprecated")[0] for each in warnings], [*names])
    for each in warnings:
        case.assertEqual((each["category"], each["filename"]), (DeprecationWarning, __file__))


class PythonTests(SynchronousTestCase):
    def test_settings(self):
        """They meant memory unless they said otherwise."""
        config = NodeConfig("a", LISTEN, settings=topology.Settings(), data_dir=Path("unused"))
        assert_warned(self, "Settings", "NodeConfig(settings=)")
        self.assertEqual(config, NodeConfig("a", LISTEN, memory=True))

    def test_settings_by_position(self):
        settings, limits = ClusterSettings(4, 2, 7, True), Limits(key_bytes_max=9)
        config = NodeConfig("a", LISTEN, None, (), settings, limits, Path("/data"))
        assert_warned(self, "NodeConfig(settings=)")
        self.assertEqual((config.limits, config.data_dir), (limits, Path("/data")))
        self.assertEqual(replace(config, name="b").settings, settings)

    def test_positions_of_0_1_0(self):
        config = NodeConfig("a", LISTEN, None, (), (parse_address(":8002"),), True, "zone")
        assert_warned(self)
        self.assertEqual((len(config.join), config.replace, config.zone), (1, True, "zone"))

    def test_both_names(self):
        self.assertRaises(TypeError, Client, None, ":8001", chance=float, random=float)
        with self.assertRaises(TypeError):
            NodeConfig("a", LISTEN, partitions=2, settings=ClusterSettings())
        assert_warned(self, "NodeConfig(settings=)")

    def test_attributes(self):
        config = NodeConfig("a", LISTEN)
        self.assertEqual((config.dialled, config.kept_in), (LISTEN, Path("a.kvtwist").absolute()))
        self.assertEqual(config.limits.of_connection(), config.limits.per_connection())
        self.assertEqual(config.limits.of_all_connections(), 256 << 20)
        assert_warned(
            self,
            "NodeConfig.dialled",
            "NodeConfig.kept_in",
            "Limits.of_connection",
            "Limits.of_all_connections",
        )

    def test_chance_and_hopeless(self):
        """Two nodes have one name, so the later one gives up."""
        network, errors, drawn = Network(), [], set()
        host = network.host("127.0.0.1")

        def chance(who):
            return lambda: drawn.add(who) or 0.5

        for port in (8001, 8002):
            config = NodeConfig("a", f":{port}", founders=":8001,:8002", memory=True)
            Node(host, config, hopeless=errors.append, chance=chance("node")).startService()
            assert_warned(self, "Node(chance=)", "Node(hopeless=)")
            network.run(1)
        client = Client(host, ":8003", chance=chance("client"))
        assert_warned(self, "Client(chance=)")
        client.get("key").addErrback(lambda _: None)
        network.run(10)
        self.assertEqual(drawn, {"node", "client"})
        self.assertIn("already used", str(errors[0]))


class WireTests(DurableCase):
    size = 3

    def connect(self, number):
        host = self.cluster.network.host(CLIENT_IP)
        return self.result(
            connectProtocol(TCP4ClientEndpoint(host, ip_of(number), PORT), amp.AMP())
        )

    def request_id(self):
        opening = self.connect(1).callRemote(commands.OpenSession, key=b"key", idle_ms=60_000)
        opened = self.result(opening)
        return pack_request_id(opened["generation"], opened["session"], 0, 0)

    def test_class_of_the_topology(self):
        self.assertIsInstance(self.result(self.client.topology()), partition_map.PartitionMap)

    def test_once_on_the_wire(self):
        """A write with ``once`` is done once, whichever nodes get it."""
        for command, field, arguments in (
            (commands.Put, b"once", {"key": b"key", "value": b"1"}),
            (commands.Increment, b"once", {"key": b"key", "delta": 1}),
            (commands.Delete, b"once", {"key": b"key"}),
            (commands.CompareAndSet, b"once", {"key": b"key", "value": b"1", "version": 0}),
            (commands.PutMany, b"onces", {"keys": [b"key"], "values": [b"1"]}),
        ):
            box = {**command.makeArguments(arguments, None), field: self.request_id()}
            answers = []
            for number in (1, 2, 3):
                sent = self.connect(number)._sendBoxCommand(command.commandName, amp.Box(box))
                of_the_way = dict.fromkeys((b"leader", b"answered_by", b"_answer"))
                answers.append({**self.result(sent), **of_the_way})
            self.assertEqual(answers, answers[:1] * 3, command)

    def test_keywords_of_stock_amp(self):
        protocol = self.connect(1)
        old = {"once": self.request_id(), "trace": b"mine", "keyspace": 0}
        for _ in range(2):
            answer = self.result(
                protocol.callRemote(commands.Increment, key=b"key", delta=1, **old)
            )
            self.assertEqual(answer["total"], 1)
            assert_warned(self, "Increment(once=)")

    def hello(self, name):
        empty = (b"cluster_id", b"identity", b"address", b"expected_identity", b"features", b"auth")
        numbers = dict.fromkeys((b"version_min", b"version_max", b"started_ms"), b"1")
        box = amp.Box({**dict.fromkeys(empty, b""), **numbers, b"name": name})
        return self.connect(1)._sendBoxCommand(b"Hello", box)

    def test_hello_of_a_client(self):
        answer = self.result(self.hello(b""))
        self.assertEqual((answer[b"expected_identity"], answer[b"auth"]), (b"", b""))

    def test_hello_of_a_node(self):
        with self.assertRaisesRegex(amp.RemoteAmpError, "HELLO_REFUSED.*kvcli migrate"):
            self.result(self.hello(b"node-9"))
