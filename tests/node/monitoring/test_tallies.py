"""Every command of a client counts, on each kind of node."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.address import Address
from kvtwist.core.rights import Kind
from kvtwist.wire import commands
from kvtwist.wire.amp.boxes import write_box
from kvtwist.wire.amp.codec import codec_of
from tests.cluster import PORT, MemoryCluster, ip_of
from tests.durable import DurableCluster
from tests.gateway.gateways import Gateways
from tests.inside import tallies_of
from tests.node.port.test_rights import ARGUMENTS, Caller
from tests.wire.loopback import Outcome

ADDRESS = Address(ip_of(1), PORT)
NO_LOAD = """Hello Ping Tunnel Unpark Fragment DescribeTopology GetEpoch ReadTopology Status
ReadClock DescribeReplicas DescribeDisks ReadEvents SampleLoad NotePrefixDelete""".split()  # noqa: SIM905


class MemoryTests(SynchronousTestCase):
    def setUp(self):
        self.cluster = self.start()
        self.network, self.client = self.cluster.network, self.cluster.client(1)
        self.tallies = tallies_of(self.cluster.nodes[1])

    def start(self):
        cluster = MemoryCluster(1, partitions=1)
        cluster.found()
        return cluster

    def ask(self, command, **arguments):
        return self.network.result_of(self.client.ask(ADDRESS, command, arguments))

    def counts(self):
        status = self.ask(commands.Status)
        labels = {label: tally.count for label, tally in self.tallies.by_label.items()}
        return labels | {"reads": status["reads"], "writes": status["writes"]}

    def added(self, before):
        return {
            name: now - before[name] for name, now in self.counts().items() if now != before[name]
        }

    def test_each_command(self):
        served = self.cluster.nodes[1]._parts.server._responders[Kind.NODE]
        for command, kind in commands.NEEDS.items():
            if command.commandName not in served:
                continue
            name, before = command.__name__, self.counts()
            caller = Caller(self.cluster, None, ADDRESS)
            codec, arguments = codec_of(command), ARGUMENTS[command]
            if command.requiresAnswer:
                caller.peer.say_bytes(codec.request(b"1", arguments))
            else:
                caller.peer.say_bytes(codec.one_way_request(arguments))
            self.network.run(0.5)
            if name in NO_LOAD or kind is Kind.NODE:
                expected = {}
            elif name in ("OpenSession", "ChangeMap"):
                expected = {name: 1}
            else:
                label = "GetMany" if name == "ObserveKeys" else name
                expected = {label: 1, "writes" if command in commands.WRITES else "reads": 1}
            self.assertEqual(self.added(before), expected, name)

    def test_a_request_that_reaches_no_responder(self):
        Caller(self.cluster, None, ADDRESS).peer.say_bytes(
            write_box({b"_ask": b"1", b"_command": b"Put"})
        )
        self.network.run(0.5)
        self.assertEqual(self.tallies.by_label["Put"].outcomes()["refused"], 1)

    def test_long_polls_have_no_duration(self):
        revisions = self.ask(commands.Watch, watched=[0])["revisions"]
        self.ask(commands.Watch, watched=[0], revisions=revisions, timeout_ms=2000)
        self.ask(commands.Wait, key=b"a", version=0, timeout_ms=2000)
        status = self.ask(commands.Status)
        self.assertEqual((status["reads"], sum(status["durations"])), (3, 0))
        self.assertEqual(self.tallies.by_label["Watch"].outcomes()["done"], 2)

    def test_a_client_that_has_left_is_no_failure(self):
        Outcome(self.client.ask(ADDRESS, commands.Wait, {"key": b"a", "version": 0}))
        self.network.run(0.5)
        self.client.close()
        self.network.run(0.5)
        self.assertEqual(self.tallies.by_label["Wait"].count, 0)

    def test_a_full_answer_is_no_failure(self):
        for key in (b"a", b"b"):
            self.ask(commands.Put, key=key, value=bytes(commands.ANSWER_BYTES_MAX * 2 // 3))
        self.assertIsNotNone(self.ask(commands.GetMany, keys=[b"a", b"b"])["errors"])
        self.assertEqual(self.tallies.by_label["GetMany"].outcomes()["done"], 1)


class DiskTests(MemoryTests):
    def start(self):
        cluster = DurableCluster(1, 1)
        cluster.found()
        return cluster


class GatewayTests(MemoryTests):
    def start(self):
        gateways = Gateways(1)
        gateways.network.run(1.0)
        return gateways
