"""Requests with many keys to whole nodes in the simulated network."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred
from twisted.internet.testing import StringTransport
from twisted.protocols import amp
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client.fanout.bulk_request import BOX_KEYS_MAX
from kvtwist.core.address import Address
from kvtwist.errors import (
    KvtwistError,
    MalformedRequest,
    NotLeader,
    OutcomeUnknown,
    Overloaded,
    TooLarge,
    Unavailable,
)
from kvtwist.node.limits import Limits
from kvtwist.wire.amp import arguments as arguments_module
from kvtwist.wire.amp.arguments import BLOBS_MAX
from kvtwist.wire.amp.boxes import ERROR_CODE, ERROR_DESCRIPTION, BoxLimits, BoxReader
from kvtwist.wire.codecs.error_codec import read_error, unpack_error
from kvtwist.wire.commands import ANSWER_BYTES_MAX, DeleteMany, Get, GetMany, Put, PutMany
from kvtwist.wire.connection.connection import Arguments, Connection
from kvtwist.wire.connection.limits import ConnectionLimits
from kvtwist.wire.connection.timeouts import Timeouts
from kvtwist.wire.handshake import Handshake
from kvtwist.wire.link.link import Link
from tests.cluster import CLIENT_IP, PORT, MemoryCluster, ip_of
from tests.wire.boxes import request_box

Command = type[amp.Command]
WIDE_OPEN = ConnectionLimits(boxes=BoxLimits(box_bytes_max=1 << 30, box_pairs_max=1 << 20))
Asked = list[tuple[str, str, Arguments]]


class BatchTestCase(SynchronousTestCase):
    """Three nodes, and a program that asks node-1 only.

    :ivar calls: the data commands that nodes have sent to each other: sender, command,
        arguments.
    """

    limits = Limits(key_bytes_max=64, value_bytes_max=2 << 20)

    def setUp(self) -> None:
        self.cluster = MemoryCluster(limits=self.limits)
        self.cluster.found()
        host = self.cluster.network.host(CLIENT_IP)
        self.link = Link(
            host, Address(ip_of(1), PORT), Handshake, lambda: 0.5, Timeouts(host), limits=WIDE_OPEN
        )
        self.link.start()
        self.cluster.run(0.1)
        self.mine, self.second, self.third = (
            [self.cluster.key_of(owner, prefix).encode() for prefix in "abcd"]
            for owner in (1, 2, 3)
        )
        self.calls: Asked = []
        call = Connection.call

        def noted(
            connection: Connection, command: Command, arguments: Arguments, seconds: float
        ) -> Deferred[Arguments]:
            host = connection.transport.getPeer().host
            if connection is not self.link.connection and command in (Get, Put, GetMany, PutMany):
                self.calls.append((host, command.__name__, dict(arguments)))
            return call(connection, command, arguments, seconds)

        self.patch(Connection, "call", noted)

    def ask(self, command: Command, **arguments: Any) -> Deferred[Any]:
        return self.link.call(command, arguments, timeout_seconds=10.0)

    def result(self, command: Command, **arguments: Any) -> Any:
        """The answer of node-1."""
        return self.cluster.network.result_of(self.ask(command, **arguments))

    @contextmanager
    def answers_changed(self, change: Callable[[Arguments], Arguments]) -> Iterator[None]:
        """Within this block, answers between nodes arrive with other values for some arguments."""
        call = Connection.call

        def changed(
            connection: Connection, command: Command, arguments: Arguments, seconds: float
        ) -> Deferred[Arguments]:
            answer = call(connection, command, arguments, seconds)
            if connection is not self.link.connection and command in (GetMany, PutMany):
                answer.addCallback(lambda said: said | change(said))
            return answer

        patch = self.patch(Connection, "call", changed)
        yield
        patch.restore()

    def put(self, *keys: bytes, **arguments: Any) -> Any:
        """Write each key with itself as its value, and return the answer."""
        values = [b"value of " + key for key in keys]
        return self.result(PutMany, keys=list(keys), values=values, **arguments)

    def get(self, *keys: bytes, **arguments: Any) -> Any:
        """Read keys, and return the answer."""
        return self.result(GetMany, keys=list(keys), **arguments)

    def errors(self, answer: Arguments, count: int) -> dict[int, KvtwistError]:
        """The errors in an answer by position, after a check that all lists in the answer fit
        together."""
        said = answer["errors"]
        if said is None:
            said = [None] * count
        else:
            self.assertTrue(any(said), "a list of errors without one")
        self.assertEqual(len(said), count)
        for name in {"versions", "values"} & {*answer}:
            self.assertEqual(len(answer[name]), count, name)
        for at, error in enumerate(said):
            if error is not None:
                self.assertEqual(answer["versions"][at], 0)
                self.assertIsNone(answer.get("values", [None] * count)[at])
        return {at: unpack_error(error) for at, error in enumerate(said) if error is not None}


class AnswerTests(BatchTestCase):
    """All nodes are up."""

    def test_local(self) -> None:
        """Keys that node-1 owns need no other node, and each gets its own value."""
        written = self.put(*self.mine)
        self.assertEqual(self.errors(written, 4), {})
        answer = self.get(*reversed(self.mine), b"{%s}none" % self.mine[0])
        self.assertEqual(self.errors(answer, 5), {})
        self.assertEqual(answer["versions"], (*reversed(written["versions"]), 0))
        values = [b"value of " + key for key in reversed(self.mine)]
        self.assertEqual(answer["values"], [*values, None])
        self.assertEqual(self.calls, [])

    def test_mixed(self) -> None:
        """Keys of several owners get the right results. Each owner gets one request with its own
        keys."""
        keys = [
            key for keys in zip(self.mine, self.second, self.third, strict=True) for key in keys
        ]
        written = self.put(*keys)
        answer = self.get(*reversed(keys))
        for said in (written, answer):
            self.assertEqual(self.errors(said, 12), {})
        self.assertEqual(answer["versions"], written["versions"][::-1])
        self.assertEqual(answer["values"], [b"value of " + key for key in reversed(keys)])
        self.assertEqual(
            sorted((host, name) for host, name, _ in self.calls),
            sorted((ip_of(number), name) for number in (2, 3) for name in ("GetMany", "PutMany")),
        )
        for host, name, arguments in self.calls:
            owned = self.second if host == ip_of(2) else self.third
            ordered = owned if name == "PutMany" else owned[::-1]
            self.assertEqual(arguments["keys"], ordered)
            self.assertTrue(arguments["forwarded"])

    def test_the_same_as_alone(self) -> None:
        """A value that was written together with others can be read alone, and the other way
        round."""
        for key in (self.mine[0], self.second[0]):
            version = self.result(Put, key=key, value=b"alone")["version"]
            answer = self.get(key)
            self.assertEqual((answer["versions"], answer["values"]), ((version,), [b"alone"]))
            version = self.put(key)["versions"][0]
            answer = self.result(Get, key=key)
            self.assertEqual((answer["version"], answer["value"]), (version, b"value of " + key))

    def test_nothing(self) -> None:
        """An empty list of keys is answered with an empty list."""
        nothing = {"versions": (), "errors": None, "answered_by": None}
        self.assertEqual(self.get(), nothing | {"values": [], "ttls": None})
        self.assertEqual(self.put(), nothing)

    def test_the_same_key_twice(self) -> None:
        """If a key appears twice in a request, the last value stays."""
        for key in (self.mine[0], self.second[0]):
            written = self.result(PutMany, keys=[key] * 3, values=[b"1", b"2", b"3"])
            self.assertEqual([*written["versions"]], sorted(set(written["versions"])))
            answer = self.get(key, key)
            self.assertEqual(answer["values"], [b"3", b"3"])
            self.assertEqual(answer["versions"], (written["versions"][2],) * 2)

    def test_empty_keys_and_values(self) -> None:
        """An empty value is different from a missing key."""
        written = self.result(PutMany, keys=[b"", self.mine[0]], values=[b"", b""])
        self.assertEqual(self.errors(written, 2), {})
        answer = self.get(b"", self.mine[0], self.mine[1])
        self.assertEqual(answer["values"], [b"", b"", None])
        self.assertEqual(answer["versions"][2], 0)


class ErrorTests(BatchTestCase):
    """An error concerns only its own key. The other keys are carried out."""

    def test_owner_down(self) -> None:
        """Only the keys of the dead node fail, with its name in the error, within the time
        limit."""
        self.put(*self.mine, *self.second, *self.third)
        self.cluster.crash(2)
        keys = [self.second[0], self.mine[0], self.second[1], self.third[0]]
        for command, more in ((GetMany, {}), (PutMany, {"values": [b"new"] * 4})):
            started = self.cluster.network.clock.now
            answer = self.result(command, keys=keys, timeout_ms=700, **more)
            self.assertLess(self.cluster.network.clock.now - started, 0.8)
            errors = self.errors(answer, 4)
            self.assertEqual(sorted(errors), [0, 2])
            for error in errors.values():
                assert isinstance(error, Unavailable)
                self.assertEqual(error.waiting_for, ("node-2",))
                self.assertIn("connection refused", str(error))
        self.assertEqual(self.get(self.mine[0], self.third[0])["values"], [b"new"] * 2)

    def test_owner_back_in_time(self) -> None:
        """Keys wait for an owner that restarts within the time limit."""
        self.cluster.crash(2)
        self.cluster.run(2)
        asking = self.ask(PutMany, keys=[self.second[0]], values=[b"v"], timeout_ms=5000)
        self.cluster.run(1)
        self.cluster.start(2)
        written = self.cluster.network.result_of(asking)
        self.assertEqual(self.errors(written, 1), {})

    def test_owner_cut_off(self) -> None:
        """C3: the outcome of writes to an owner that is cut off is unknown, and they are not sent
        again. Reads are retried."""
        keys = [self.mine[0], self.second[0], self.third[0]]
        with self.cluster.network.cut(ip_of(1), ip_of(2)):
            writing = self.ask(PutMany, keys=keys, values=[b"v"] * 3, timeout_ms=900)
            written = self.cluster.network.result_of(writing)
            reading = self.ask(GetMany, keys=keys, timeout_ms=900)
            read = self.cluster.network.result_of(reading)
        errors = self.errors(written, 3)
        self.assertEqual([*errors], [1])
        self.assertIs(type(errors[1]), OutcomeUnknown)
        self.assertIn("node-2", str(errors[1]))
        self.assertEqual(read["values"][::2], [b"v", b"v"])
        self.assertIsInstance(self.errors(read, 3)[1], Unavailable)
        self.cluster.run(10)
        sent = [host for host, name, _ in self.calls if name == "PutMany"]
        self.assertEqual(sorted(sent), [ip_of(2), ip_of(3)])

    def test_too_large(self) -> None:
        """A key or value over its limit is refused, and the others are carried out."""
        for near in (self.mine[0], self.second[0]):
            long_key = b"{%s}" % near + b"k" * 64
            long_value = b"v" * (self.limits.value_bytes_max + 1)
            written = self.result(
                PutMany,
                keys=[self.mine[1], long_key, near, self.second[1]],
                values=[b"1", b"2", long_value, b"4"],
            )
            errors = self.errors(written, 4)
            self.assertEqual(sorted(errors), [1, 2])
            for at, setting in ((1, "key_bytes_max"), (2, "value_bytes_max")):
                error = errors[at]
                assert isinstance(error, TooLarge)
                self.assertEqual(error.setting, setting)
                self.assertEqual(error.limit, getattr(self.limits, setting))
            answer = self.get(self.mine[1], long_key, near, self.second[1])
            self.assertEqual([*self.errors(answer, 4)], [1])
            self.assertEqual(answer["values"], [b"1", None, None, b"4"])

    def test_at_the_limit(self) -> None:
        """The size limits are the same as for a single key."""
        for near in (self.mine[0], self.second[0]):
            for size, errors in ((63, 0), (64, 0), (65, 1)):
                key = (b"{%s}" % near).ljust(size, b"k")
                self.assertEqual(len(self.errors(self.get(key), 1)), errors)
                self.assertEqual(len(self.errors(self.put(key), 1)), errors)
        most = self.limits.value_bytes_max
        for size, errors in ((most - 1, 0), (most, 0), (most + 1, 1)):
            written = self.result(PutMany, keys=[self.mine[0]], values=[b"v" * size])
            self.assertEqual(len(self.errors(written, 1)), errors)

    def test_deleted_everywhere(self) -> None:
        """Each owner removes its keys. The answer says which keys existed."""
        keys = [self.mine[0], self.second[0], self.third[0]]
        self.put(*keys)
        for existed in (True, False):
            answer = self.result(DeleteMany, keys=[*keys, self.mine[1]])
            self.assertEqual(
                [version > 0 for version in answer["versions"]], [existed] * 3 + [False]
            )
        self.assertEqual(self.get(*keys)["versions"], (0, 0, 0))

    def test_malformed(self) -> None:
        """A request whose lists do not fit together writes nothing."""
        first, second = self.mine[:2]
        for keys, values in (
            ([first, second], [b"1"]),
            ([first], [b"1", b"2"]),
            ([], [b"1"]),
            ([first], []),
            ([first, None], [b"1", b"2"]),
            ([first, second], [b"1", None]),
        ):
            asking = self.ask(PutMany, keys=keys, values=values)
            error = self.assertRaises(MalformedRequest, self.cluster.network.result_of, asking)
            self.assertIn("PutMany", str(error))
        asking = self.ask(GetMany, keys=[first, None])
        self.assertRaises(MalformedRequest, self.cluster.network.result_of, asking)
        self.assertEqual(self.get(first, second)["versions"], (0, 0))

    def test_at_most_one_hop(self) -> None:
        """Forwarded keys are not forwarded again, also if two nodes disagree about the owners."""
        answer = self.get(self.second[0], self.mine[0], forwarded=True)
        errors = self.errors(answer, 2)
        self.assertEqual([*errors], [0])
        error = errors[0]
        assert isinstance(error, NotLeader)
        self.assertEqual((error.leader, error.epoch), ("node-2", 1))
        self.assertEqual(self.calls, [])

    def test_not_founded(self) -> None:
        """Before the bootstrap the error names the missing nodes."""
        cluster = MemoryCluster()
        cluster.start(1)
        host = cluster.network.host(CLIENT_IP)
        link = Link(host, Address(ip_of(1), PORT), Handshake, lambda: 0.5, Timeouts(host))
        link.start()
        cluster.run(1.0)
        asking = link.call(GetMany, {"keys": [b"a", b"b"]}, 5.0)
        error = self.assertRaises(Unavailable, cluster.network.result_of, asking)
        self.assertEqual(len(error.waiting_for), 2)

    def test_stopping(self) -> None:
        """T11: a stopping node answers the requests that it has, and refuses new ones."""
        reading = self.ask(GetMany, keys=[self.second[0]])
        self.cluster.run(0.0015)
        self.cluster.nodes[1].stopService()
        asking = self.ask(PutMany, keys=[self.mine[0], self.second[0]], values=[b"v", b"v"])
        self.assertEqual(self.errors(self.cluster.network.result_of(reading), 1), {})
        error = self.assertRaises(Unavailable, self.cluster.network.result_of, asking)
        self.assertIn("node-1 is stopping", str(error))

    def test_invalid_answer_of_an_owner(self) -> None:
        """When the answer of one owner is invalid, the outcome of its keys is unknown. The keys of
        other owners are done."""
        changes: tuple[Callable[[Arguments], Arguments], ...] = (
            lambda said: {"versions": said["versions"][:-1]},
            lambda said: {"versions": (*said["versions"], 1)},
            lambda said: {"errors": [None]},
            lambda said: {"errors": []},
        )
        for change in changes:
            with self.answers_changed(change):
                written = self.put(self.mine[0], self.second[0], self.second[1])
            errors = self.errors(written, 3)
            self.assertEqual(sorted(errors), [1, 2])
            for error in errors.values():
                self.assertIsInstance(error, OutcomeUnknown)
                self.assertIn("node-2", str(error))

    def test_answer_with_a_missing_value(self) -> None:
        """A read whose answer has too few values fails, and no value is returned under a
        wrong key."""
        self.put(*self.mine, *self.second)
        with self.answers_changed(lambda said: {"values": said["values"][:-1]}):
            answer = self.get(self.mine[0], self.second[0], self.second[1], timeout_ms=500)
        errors = self.errors(answer, 3)
        self.assertEqual(sorted(errors), [1, 2])
        self.assertEqual(answer["values"][0], b"value of " + self.mine[0])


class LongAnswerTests(BatchTestCase):
    """An answer has a size limit. Keys that do not fit must be asked for again."""

    def assert_rest_asked_for_again(self, keys: list[bytes], sizes: list[int]) -> None:
        """Ask until all keys have arrived. No answer is too long, and none is empty."""
        for key, size in zip(keys, sizes, strict=True):
            self.result(Put, key=key, value=b"v" * size)
        wanted = dict(zip(keys, sizes, strict=True))
        while wanted:
            asked = [*wanted]
            answer = self.get(*asked)
            errors = self.errors(answer, len(asked))
            got = {
                key: len(value)
                for key, value in zip(asked, answer["values"], strict=True)
                if value is not None
            }
            self.assertTrue(got)
            if sum(size > 0 for size in got.values()) > 1:
                self.assertLessEqual(sum(got.values()), ANSWER_BYTES_MAX)
            for at, error in errors.items():
                self.assertIs(type(error), Overloaded, asked[at])
            self.assertEqual(len(got) + len(errors), len(asked))
            for key, size in got.items():
                self.assertEqual(wanted.pop(key), size)

    def test_local(self) -> None:
        """T5: a short request does not make a node send gigabytes."""
        keys = [b"{%s}%d" % (self.mine[0], number) for number in range(30)]
        self.assert_rest_asked_for_again(keys, [100_000] * 30)

    def test_forwarded(self) -> None:
        """The limit also holds for answers between nodes, and for their sum."""
        for owned in ([self.second[0]], [self.mine[0], self.second[0], self.third[0]]):
            keys = [b"{%s}%d" % (key, number) for key in owned for number in range(9)]
            self.assert_rest_asked_for_again(keys, [150_000] * len(keys))

    def test_values_longer_than_an_answer(self) -> None:
        """A value that is longer than the limit can still be read together with others."""
        keys = [b"{%s}%d" % (self.mine[0], number) for number in range(5)]
        self.assert_rest_asked_for_again(keys, [10, 2 << 20, 0, (1 << 20) + 1, 1 << 20])
        self.assert_rest_asked_for_again(keys, [2 << 20] * 5)

    def test_at_the_limit(self) -> None:
        """The limit is exact to the byte."""
        keys = [self.mine[0], self.mine[1]]
        half = ANSWER_BYTES_MAX // 2
        for size, errors in ((half - 1, []), (half, []), (half + 1, [1])):
            self.result(PutMany, keys=keys, values=[b"v" * half, b"v" * size])
            self.assertEqual([*self.errors(self.get(*keys), 2)], errors)

    def test_writes_have_short_answers(self) -> None:
        """The limit does not apply to writes, however large their values are."""
        keys = [b"{%s}%d" % (self.mine[0], number) for number in range(20)]
        values = [b"v" * 200_000] * 20
        self.assertEqual(self.errors(self.result(PutMany, keys=keys, values=values), 20), {})


class VeryManyTests(SynchronousTestCase):
    """T5: a box of a few megabytes has room for millions of empty keys."""

    def error(self, limits: Limits, command: Command, keys: list[bytes]) -> KvtwistError | None:
        """The error of a single node. The connection must stay open."""
        cluster = MemoryCluster(1, limits)
        cluster.found()
        server = cluster.network.host(ip_of(1)).ports[PORT]
        connection = server.buildProtocol(IPv4Address("TCP", "10.0.2.1", 4000))
        transport = StringTransport()
        connection.makeConnection(transport)
        arguments = {"keys": keys, **({"values": keys} if command is PutMany else {})}
        connection.dataReceived(request_box(command, b"1", arguments))
        (box,) = BoxReader(WIDE_OPEN.boxes).feed(transport.value())
        self.assertFalse(transport.disconnecting)
        if ERROR_CODE not in box:
            return None
        return read_error(box[ERROR_CODE], box[ERROR_DESCRIPTION])

    def test_very_many_keys(self) -> None:
        """A request with too many keys is refused quickly, and without much memory."""
        for command in (GetMany, PutMany, DeleteMany):
            error = self.error(Limits(), command, [b""] * BLOBS_MAX)
            assert isinstance(error, TooLarge), "it was carried out"
            self.assertIn(f"{error.setting}={error.limit:,}", str(error))

    def test_a_million_keys(self) -> None:
        """A node refuses a million keys by their number, before it separates them."""
        self.patch(arguments_module, "_cut", lambda *_: self.fail("the keys were cut apart"))
        for command in (GetMany, PutMany, DeleteMany):
            error = self.error(Limits(), command, [b""] * 1_000_000)
            self.assertIsInstance(error, MalformedRequest)
            self.assertIn("1,000,000", str(error))

    def test_at_the_limit(self) -> None:
        """The limit is exact."""
        limits = Limits(keys_per_request_max=3)
        for command in (GetMany, PutMany, DeleteMany):
            for count in (2, 3):
                self.assertIsNone(self.error(limits, command, [b"k"] * count))
            error = self.error(limits, command, [b"k"] * 4)
            assert isinstance(error, TooLarge)
            self.assertEqual(
                error.details(), {"setting": "keys_per_request_max", "limit": 3, "actual": 4}
            )

    def test_boxes_of_our_client(self) -> None:
        """A node with default settings accepts the largest request of our client."""
        self.assertLessEqual(BOX_KEYS_MAX, Limits().keys_per_request_max)
