"""Requests that arrive at a node which does not own the key."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import Deferred
from twisted.protocols import amp
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.address import Address
from kvtwist.errors import (
    NotLeader,
    OutcomeUnknown,
    TooLarge,
    Unavailable,
)
from kvtwist.node.limits import Limits
from kvtwist.wire import commands
from kvtwist.wire.connection.timeouts import Timeouts
from kvtwist.wire.handshake import Handshake
from kvtwist.wire.link.link import Link
from tests.cluster import CLIENT_IP, PORT, MemoryCluster, ip_of


class RoutingTests(SynchronousTestCase):
    """The test asks one node for keys of another node."""

    def setUp(self) -> None:
        self.cluster = MemoryCluster(limits=Limits(key_bytes_max=64, value_bytes_max=100_000))
        self.cluster.found()
        host = self.cluster.network.host(CLIENT_IP)
        address = Address(ip_of(1), PORT)
        self.link = Link(host, address, Handshake, lambda: 0.5, Timeouts(host))
        self.link.start()
        self.cluster.run(0.1)
        self.mine = self.cluster.key_of(1).encode()
        self.others = self.cluster.key_of(2).encode()

    def ask(self, command: type[amp.Command], **arguments: Any) -> Deferred[Any]:
        """Ask node-1 only."""
        return self.link.call(command, arguments, timeout_seconds=10.0)

    def result(self, command: type[amp.Command], **arguments: Any) -> Any:
        """The answer of node-1."""
        return self.cluster.network.result_of(self.ask(command, **arguments))

    def test_forwarded(self) -> None:
        """A stock client that knows one node can use the keys of all nodes."""
        for key, leader in ((self.mine, None), (self.others, "node-2")):
            version = self.result(commands.Put, key=key, value=b"v")["version"]
            self.assertEqual(
                self.result(commands.Get, key=key),
                {"version": version, "value": b"v", "leader": leader, "ttl_ms": None},
            )
        keys = [
            self.cluster.network.result_of(self.cluster.client().status(address))["key_count"]
            for address in self.cluster.addresses
        ]
        self.assertEqual(keys, [1, 1, 0])

    def test_every_command_is_forwarded(self) -> None:
        """Compare-and-set, delete and all other commands work at each node."""
        version = self.result(commands.CompareAndSet, key=self.others, value=b"a", version=0)[
            "version"
        ]
        seen = self.result(commands.CompareAndSet, key=self.others, value=b"b", version=0)
        wanted = {"done": False, "version": version, "value": b"a", "leader": "node-2"}
        self.assertEqual(seen, wanted)
        seen = self.result(commands.Delete, key=self.others, version=version + 1)
        self.assertEqual(seen, wanted)
        self.assertTrue(self.result(commands.Delete, key=self.others, version=version)["done"])
        self.assertFalse(self.result(commands.Delete, key=self.others)["done"])

    def test_at_most_one_hop(self) -> None:
        """A forwarded request is not forwarded again, also if two nodes disagree about the
        owner."""
        asking = self.ask(commands.Get, key=self.others, forwarded=True)
        error = self.assertRaises(NotLeader, self.cluster.network.result_of, asking)
        self.assertEqual((error.leader, error.epoch), ("node-2", 1))

    def test_owner_down(self) -> None:
        """When the owner is down, the error names it, and comes before the deadline of the
        request."""
        self.cluster.crash(2)
        started = self.cluster.network.clock.now
        for command, more in ((commands.Get, {}), (commands.Put, {"value": b"v"})):
            asking = self.ask(command, key=self.others, timeout_ms=700, **more)
            error = self.assertRaises(Unavailable, self.cluster.network.result_of, asking)
            self.assertEqual(error.waiting_for, ("node-2",))
            self.assertIn("of this key is unavailable: node-2 at 10.0.0.2:8001: ", str(error))
            self.assertIn("connection refused", str(error))
        took = self.cluster.network.clock.now - started
        self.assertLess(took, 1.6)
        self.assertEqual(self.result(commands.Get, key=self.mine)["version"], 0)

    def test_owner_back_in_time(self) -> None:
        """A request waits for an owner that restarts within the time limit."""
        self.cluster.crash(2)
        self.cluster.run(2)
        asking = self.ask(commands.Put, key=self.others, value=b"v", timeout_ms=5000)
        self.cluster.run(1)
        self.cluster.start(2)
        self.assertGreater(self.cluster.network.result_of(asking)["version"], 0)

    def test_a_write_whose_answer_is_lost_is_not_sent_again(self) -> None:
        """C3: an increment whose answer is lost is carried out only once."""
        with self.cluster.network.cut(ip_of(1), ip_of(2)):
            asking = self.ask(commands.Put, key=self.others, value=b"v", timeout_ms=1000)
            error = self.assertRaises(OutcomeUnknown, self.cluster.network.result_of, asking)
        self.assertIn("its outcome is unknown", str(error))
        self.cluster.run(10)
        client = self.cluster.client()
        first = self.cluster.network.result_of(client.get(self.others))
        self.cluster.run(10)
        self.assertEqual(self.cluster.network.result_of(client.get(self.others)), first)

    def test_a_write_lost_with_the_connection_is_unknown(self) -> None:
        """C1: the outcome of a write is unknown when the connection is lost before its answer."""
        asking = self.ask(commands.Put, key=self.others, value=b"v", timeout_ms=5000)
        self.cluster.run(0.0015)
        self.cluster.crash(2)
        self.assertRaises(OutcomeUnknown, self.cluster.network.result_of, asking)

    def test_a_read_lost_with_the_connection_is_asked_again(self) -> None:
        """A read is sent again when the connection is lost before its answer."""
        asking = self.ask(commands.Get, key=self.others, timeout_ms=5000)
        self.cluster.run(0.0015)
        self.cluster.crash(2)
        self.cluster.start(2)
        self.assertEqual(self.cluster.network.result_of(asking)["version"], 0)

    def test_a_frozen_owner(self) -> None:
        """Every request ends by its deadline, also when the owner is frozen."""
        self.cluster.network.host(ip_of(2)).freeze()
        reading = self.ask(commands.Get, key=self.others, timeout_ms=1000)
        error = self.assertRaises(Unavailable, self.cluster.network.result_of, reading, 2.0)
        self.assertEqual(error.waiting_for, ("node-2",))
        writing = self.ask(commands.Put, key=self.others, value=b"v", timeout_ms=1000)
        self.assertRaises(OutcomeUnknown, self.cluster.network.result_of, writing, 2.0)

    def test_limits(self) -> None:
        """The size limits are exact to the byte. The error names the setting, and the connection
        stays open."""
        self.result(commands.Put, key=b"k" * 64, value=b"v" * 100_000)
        for setting, limit, arguments in (
            ("key_bytes_max", 64, {"key": b"k" * 65, "value": b""}),
            ("value_bytes_max", 100_000, {"key": b"k", "value": b"v" * 100_001}),
        ):
            asking = self.ask(commands.Put, **arguments)
            error = self.assertRaises(TooLarge, self.cluster.network.result_of, asking)
            self.assertEqual(
                (error.setting, error.limit, error.actual), (setting, limit, limit + 1)
            )
            self.assertIn(f"{setting}={limit:,}", str(error))
        asking = self.ask(commands.Put, key=b"k", value=b"v" * 10_000_000)
        error = self.assertRaises(TooLarge, self.cluster.network.result_of, asking)
        self.assertEqual(error.setting, "box_bytes_max")
        self.assertEqual(self.result(commands.Get, key=self.mine)["version"], 0)

    def test_empty_key_and_value(self) -> None:
        """An empty value is different from a missing key."""
        version = self.result(commands.Put, key=b"", value=b"")["version"]
        read = self.result(commands.Get, key=b"")
        self.assertEqual((read["version"], read["value"]), (version, b""))

    def test_versions_from_before_a_restart_match_nothing(self) -> None:
        """A compare-and-set with a version from before a restart fails."""
        version = self.result(commands.Put, key=self.others, value=b"v")["version"]
        self.cluster.crash(2)
        self.cluster.start(2)
        self.cluster.run(2)
        self.result(commands.Put, key=self.others, value=b"new")
        seen = self.result(commands.CompareAndSet, key=self.others, value=b"x", version=version)
        self.assertFalse(seen["done"])

    def test_stopping_node_drains(self) -> None:
        """T11: a stopping node answers the requests that it has, and refuses new ones."""
        reading = self.ask(commands.Get, key=self.others)
        self.cluster.run(0.0015)
        stopping = self.cluster.nodes[1].stopService()
        after = self.ask(commands.Get, key=self.mine)
        self.assertEqual(self.cluster.network.result_of(reading)["version"], 0)
        error = self.assertRaises(Unavailable, self.cluster.network.result_of, after)
        self.assertIn("node-1 is stopping", str(error))
        self.cluster.network.result_of(stopping)
        self.assertEqual(self.cluster.network.host(ip_of(1)).ports, {})
        self.cluster.run(1)
        self.assertIsNone(self.link.connection)
        self.assertEqual(self.link.problem, "connection refused")
