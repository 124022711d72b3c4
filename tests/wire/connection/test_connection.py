"""Connections: each request ends once, and only an invalid stream ends a connection."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from io import BytesIO
from typing import Any

from hypothesis import example, given
from hypothesis import strategies as st
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.error import ConnectionAborted, ConnectionDone, ConnectionLost
from twisted.internet.interfaces import IHalfCloseableProtocol, ITCPTransport
from twisted.internet.task import Clock
from twisted.logger import LogEvent, LogLevel, capturedLogs
from twisted.protocols import amp
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase
from zope.interface import directlyProvides

from kvtwist.errors import (
    ConfigurationError,
    Forbidden,
    HelloRefused,
    KvtwistError,
    MalformedRequest,
    NoAnswer,
    NodeFault,
    NotDone,
    NotLeader,
    NotSent,
    OutcomeUnknown,
    Refused,
    TooLarge,
    Unavailable,
    UnknownCommand,
)
from kvtwist.wire.amp.boxes import (
    ANSWER,
    ASK,
    COMMAND,
    ERROR,
    ERROR_CODE,
    ERROR_DESCRIPTION,
    Box,
    BoxLimits,
    BoxReader,
)
from kvtwist.wire.codecs.error_codec import CLASSES, write_error
from kvtwist.wire.commands import (
    CompareAndSet,
    Delete,
    DescribeTopology,
    Fragment,
    Get,
    Hello,
    Ping,
    Put,
    Status,
)
from kvtwist.wire.connection.connection import (
    Arguments,
    Connection,
    Responder,
    responders,
)
from kvtwist.wire.connection.limits import DEFAULT_LIMITS, ConnectionLimits
from kvtwist.wire.connection.reader import INVALID_BOXES_MAX
from kvtwist.wire.connection.timeouts import TICK_SECONDS, Timeouts
from kvtwist.wire.handshake import Handshake
from tests.wire.loopback import (
    WIDE_OPEN,
    Cut,
    End,
    Loopback,
    Outcome,
    RawPeer,
    cut_at,
    pieces,
    whole,
)
from tests.wire.properties import examples

SECONDS = 5.0
KEY: Arguments = {"key": b"k"}
SMALL = ConnectionLimits(boxes=BoxLimits(box_bytes_max=2000, box_pairs_max=20))

Pairs = Mapping[bytes, bytes]
Table = Mapping[type[amp.Command], Responder]


def ask(command: type[amp.Command], tag: bytes, **arguments: Any) -> Box:
    """The box of a request."""
    return {**command.makeArguments(arguments, None), COMMAND: command.commandName, ASK: tag}


def present(arguments: Arguments) -> Arguments:
    """The values of an answer or a request, without the missing optional ones."""
    return {name: value for name, value in arguments.items() if value is not None}


def complaints(events: Sequence[LogEvent]) -> list[LogEvent]:
    """The warnings and errors in the log."""
    return [event for event in events if event["log_level"] >= LogLevel.warn]


class ConnectionTestCase(SynchronousTestCase):
    """One end is a store with a few keys.

    :ivar late: the `CompareAndSet` requests that wait until the test answers them.
    :ivar error: the exception that `Delete` raises.
    """

    def setUp(self) -> None:
        self.clock = Clock()
        self.timeouts = Timeouts(self.clock)
        self.stored: dict[bytes, bytes] = {}
        self.late: list[Deferred[Arguments]] = []
        self.error: Exception = Refused("no")
        self.requests: list[Arguments] = []

    def table(self) -> Table:
        """The responders of the store."""

        def get(_: Connection, arguments: Arguments) -> Arguments:
            self.requests.append(arguments)
            return {"version": 1, "value": self.stored.get(arguments["key"])}

        def put(_: Connection, arguments: Arguments) -> Arguments:
            self.stored[arguments["key"]] = arguments["value"]
            return {"version": 1}

        def delete(_: Connection, arguments: Arguments) -> Arguments:
            raise self.error

        def compare_and_set(_: Connection, arguments: Arguments) -> Deferred[Arguments]:
            self.late.append(Deferred())
            return self.late[-1]

        return {
            Ping: lambda _, __: {},
            Get: get,
            Put: put,
            Delete: delete,
            CompareAndSet: compare_and_set,
            Hello: lambda _, arguments: Handshake.from_arguments(arguments).arguments(),
        }

    def ours(
        self, limits: ConnectionLimits = DEFAULT_LIMITS, table: Table | None = None
    ) -> Connection:
        known = self.table() if table is None else table
        return Connection(self.timeouts, responders(known), limits)

    def join(self, cut: Cut = whole, **changes: Any) -> tuple[Connection, Connection, Loopback]:
        """A client and a server, and their loopback."""
        client, server = self.ours(table={}), self.ours(**changes)
        return client, server, Loopback(client, server, cut)

    def join_raw(self, cut: Cut = whole, **changes: Any) -> tuple[RawPeer, Connection, Loopback]:
        """A peer that sends any bytes, and a server."""
        peer, server = RawPeer(), self.ours(**changes)
        return peer, server, Loopback(peer, server, cut)

    def join_raw_server(self, **changes: Any) -> tuple[Connection, RawPeer, Loopback]:
        """A client, and a peer that sends any answers."""
        client, peer = self.ours(table={}, **changes), RawPeer()
        return client, peer, Loopback(client, peer)

    def assert_no_timers(self) -> None:
        """After its next tick, the timer for all requests has stopped."""
        self.clock.advance(TICK_SECONDS)
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def assert_alive(self, client: Connection, wire: Loopback) -> None:
        """The connection still answers."""
        ping = client.call(Ping, {}, SECONDS)
        wire.pump()
        self.assertEqual(self.successResultOf(ping), {})

    def assert_raw_alive(self, peer: RawPeer, wire: Loopback) -> None:
        """The connection still answers a raw peer."""
        before = len(peer.boxes)
        peer.say(ask(Ping, b"still there?"))
        wire.pump()
        self.assertEqual(peer.boxes[before:], [{ANSWER: b"still there?"}])

    def error_for(self, peer: RawPeer, wire: Loopback, box: Pairs) -> KvtwistError:
        """The error for one box. The connection stays open."""
        client, pretended, back = self.join_raw_server()
        asked = client.call(Ping, {}, SECONDS)
        before = len(peer.boxes)
        peer.say(box)
        wire.pump()
        (answer,) = peer.boxes[before:]
        self.assertEqual(answer[ERROR], box[ASK])
        self.assert_raw_alive(peer, wire)
        pretended.say(answer | {ERROR: b"1"})
        back.pump()
        error = self.failureResultOf(asked).value
        assert isinstance(error, KvtwistError)
        return error


class CallTests(ConnectionTestCase):
    """How a request ends."""

    def test_answer(self) -> None:
        """A request gets its answer."""
        for cut in (whole, pieces(1), pieces(3), pieces(1000)):
            client, _, wire = self.join(cut)
            for value in (b"", b"v", bytes(range(256)) * 300):
                put = client.call(Put, {"key": b"k", "value": value}, SECONDS)
                get = client.call(Get, {"key": b"k", "timeout_ms": 7}, SECONDS)
                missing = client.call(Get, {"key": b"none"}, SECONDS)
                wire.pump()
                self.assertEqual(present(self.successResultOf(put)), {"version": 1})
                answer = present(self.successResultOf(get))
                self.assertEqual(answer, {"version": 1, "value": value})
                self.assertEqual(self.successResultOf(missing)["value"], None)
            self.assertEqual(present(self.requests[-2]), {"key": b"k", "timeout_ms": 7})
            self.assertIn("forwarded", self.requests[-2])
            self.assert_no_timers()

    def test_large_value(self) -> None:
        """A value of 16 MiB, the default limit, arrives."""
        client, _, wire = self.join(pieces(65_536))
        value = b"16 bytes of it.." * (1 << 20)
        put = client.call(Put, {"key": b"k", "value": value}, SECONDS)
        get = client.call(Get, KEY, SECONDS)
        wire.pump()
        self.successResultOf(put)
        self.assertTrue(self.successResultOf(get)["value"] == value)

    def test_both_ways(self) -> None:
        """Both ends of a connection can send requests."""
        client, server = self.ours(), self.ours()
        wire = Loopback(client, server)
        calls = [end.call(Ping, {}, SECONDS) for end in (client, server, client, server)]
        wire.pump()
        self.assertEqual([self.successResultOf(call) for call in calls], [{}] * 4)

    def test_answers_in_any_order(self) -> None:
        """Answers can come in any order, and each caller gets its own."""
        client, _, wire = self.join()
        calls = [
            client.call(CompareAndSet, {"key": b"k", "value": b"", "version": 0}, SECONDS)
            for _ in range(3)
        ]
        wire.pump()
        for number in (2, 0, 1):
            self.assertNoResult(calls[number])
            self.late[number].callback({"done": True, "version": number})
            wire.pump()
            self.assertEqual(self.successResultOf(calls[number])["version"], number)
        self.assert_no_timers()

    def test_error(self) -> None:
        """An error from the peer arrives as the same exception."""
        client, _, wire = self.join()
        for error in (
            Refused("no"),
            NotLeader("node-2 has it", leader="node-2", epoch=7),
            Unavailable("nobody", waiting_for=["node-1", "node-2"]),
            TooLarge("too large", setting="value_bytes_max", limit=1, actual=2),
            OutcomeUnknown("who knows"),
            HelloRefused("go away", reason="name"),
        ):
            self.error = error
            asked = client.call(Delete, KEY, SECONDS)
            wire.pump()
            got = self.failureResultOf(asked, type(error)).value
            self.assertEqual((str(got), got.details()), (str(error), error.details()))
        self.assert_alive(client, wire)
        self.assert_no_timers()

    def test_local_errors_are_not_passed_on_as_such(self) -> None:
        """A `NotSent` at a node does not reach its client as `NotSent`."""
        client, _, wire = self.join()
        for error, kind in ((NotSent("x"), Unavailable), (NoAnswer("x"), OutcomeUnknown)):
            self.error = error
            asked = client.call(Delete, KEY, SECONDS)
            wire.pump()
            self.assertIs(type(self.failureResultOf(asked).value), kind)

    def test_timeout(self) -> None:
        """T7: a request to a node that hangs ends after its timeout."""
        client, _, wire = self.join()
        slow = client.call(CompareAndSet, {"key": b"k", "value": b"", "version": 0}, 2.0)
        slower = client.call(CompareAndSet, {"key": b"k", "value": b"", "version": 0}, 3.0)
        wire.pump()
        self.clock.advance(1.9)
        self.assertNoResult(slow)
        self.clock.advance(0.2)
        self.assertIn("2 s", str(self.failureResultOf(slow, NoAnswer).value))
        self.assertNoResult(slower)
        for late in self.late:
            late.callback({"done": True, "version": 7})
        wire.pump()
        self.assertEqual(self.successResultOf(slower)["version"], 7)
        self.assert_alive(client, wire)
        self.assert_no_timers()

    def test_late_error(self) -> None:
        """An error after the timeout is ignored."""
        client, _, wire = self.join()
        slow = client.call(CompareAndSet, {"key": b"k", "value": b"", "version": 0}, 2.0)
        wire.pump()
        self.clock.advance(3.0)
        self.failureResultOf(slow, NoAnswer)
        self.late[0].errback(Failure(Refused("late")))
        wire.pump()
        self.assert_alive(client, wire)

    def test_connection_lost(self) -> None:
        """If the connection is lost, all requests in flight fail with an unknown outcome."""
        client, _, wire = self.join()
        calls = [client.call(Ping, {}, SECONDS) for _ in range(3)]
        wire.lose()
        self.assertEqual(self.clock.getDelayedCalls(), [])
        for call in calls:
            self.failureResultOf(call, NoAnswer)
        self.assertNotIsInstance(NoAnswer(), NotDone)

    def test_connection_lost_before(self) -> None:
        """Without a connection, a request fails with `NotSent`."""
        client, _, wire = self.join()
        wire.lose()
        self.failureResultOf(client.call(Ping, {}, SECONDS), NotSent)
        self.failureResultOf(self.ours().call(Ping, {}, SECONDS), NotSent)
        self.assert_no_timers()

    def test_calling_again_when_lost(self) -> None:
        """A request that is sent while others fail because of a lost connection fails, too."""
        client, _, wire = self.join()
        again: list[Deferred[Any]] = []
        first = client.call(Ping, {}, SECONDS)
        first.addErrback(lambda _: again.append(client.call(Ping, {}, SECONDS)))
        wire.lose()
        self.successResultOf(first)
        self.failureResultOf(again[0], NotSent)

    def test_cancelled(self) -> None:
        """A cancelled request leaves nothing behind, and its answer is ignored."""
        client, _, wire = self.join()
        asked = client.call(CompareAndSet, {"key": b"k", "value": b"", "version": 0}, SECONDS)
        wire.pump()
        asked.cancel()
        self.failureResultOf(asked, CancelledError)
        self.assert_no_timers()
        self.late[0].callback({"done": True, "version": 7})
        wire.pump()
        self.assert_alive(client, wire)
        wire.lose()

    def test_malformed_answer(self) -> None:
        """If an answer is malformed, its request fails with an unknown outcome."""
        client, peer, wire = self.join_raw_server()
        answers: list[Box] = [
            {}, {b"version": b"9" * 60_000}, {b"version": b"-1"}, {b"other": b"1"},
        ]  # fmt: skip
        for answer in answers:
            asked = client.call(Put, {"key": b"k", "value": b"v"}, SECONDS)
            wire.pump()
            peer.say(answer | {ANSWER: peer.boxes[-1][ASK]})
            wire.pump()
            error = self.failureResultOf(asked, OutcomeUnknown).value
            self.assertIn("Put", str(error))
        self.assert_no_timers()

    def test_malformed_lists(self) -> None:
        """The same holds for answers with lists of members and the table of partitions."""
        client, peer, wire = self.join_raw_server()
        for members in (b"\xff\xff", b"\0\1a", b"\0\4name\0\1\xff\0\0", b"\0\0"):
            asked = client.call(DescribeTopology, {}, SECONDS)
            wire.pump()
            fine = DescribeTopology.makeResponse(
                {
                    "cluster_id": "c", "epoch": 1, "partitions": 1, "replicas": 1,
                    "tokens_per_member": 1, "durable": False, "members": [], "placement": [(0,)],
                    "replicas_in_force": 1, "states": [], "zones": [], "is_paused": False,
                },
                None,
            )  # fmt: skip
            peer.say(fine | {b"members": members, ANSWER: peer.boxes[-1][ASK]})
            wire.pump()
            outcome = Outcome(asked)
            self.assertEqual(outcome.ends, 1)
            if members != b"\0\1a":  # cut off: stock AMP reads what is whole
                self.assertIsInstance(outcome.error, OutcomeUnknown)
        self.assertTrue(wire.is_open)

    def test_oversized_answer(self) -> None:
        """T5: an answer beyond the client's limit fails its own request at once, and no other."""
        client, peer, wire = self.join_raw_server(limits=SMALL)
        large = client.call(Get, KEY, SECONDS)
        other = client.call(Ping, {}, SECONDS)
        wire.pump()
        tags = [box[ASK] for box in peer.boxes]
        peer.say({b"value": b"v" * 3000, b"version": b"1", ANSWER: tags[0]}, {ANSWER: tags[1]})
        wire.pump()
        error = self.failureResultOf(large, KvtwistError).value
        self.assertIn("box_bytes_max=2000", str(error))
        self.assertEqual(self.successResultOf(other), {})

    def test_oversized_answer_to_a_write(self) -> None:
        """If the answer to a write is too large, the outcome is unknown, because the write was
        done."""
        client, peer, wire = self.join_raw_server(limits=SMALL)
        asked = client.call(Put, {"key": b"k", "value": b"v"}, SECONDS)
        wire.pump()
        peer.say({b"version": b"1", b"new": b"n" * 3000, ANSWER: peer.boxes[0][ASK]})
        wire.pump()
        self.assertNotIsInstance(self.failureResultOf(asked).value, NotDone)

    def test_oversized_error(self) -> None:
        """An error that is too large still fails its request."""
        client, peer, wire = self.join_raw_server(limits=SMALL)
        asked = client.call(Get, KEY, SECONDS)
        wire.pump()
        tag = peer.boxes[0][ASK]
        peer.say({b"more": b"m" * 3000, ERROR: tag, ERROR_CODE: b"REFUSED"})
        wire.pump()
        self.failureResultOf(asked, Refused)

    def test_unknown_tags(self) -> None:
        """Answers with an unknown tag are ignored."""
        client, peer, wire = self.join_raw_server()
        asked = client.call(Ping, {}, SECONDS)
        wire.pump()
        tag = peer.boxes[0][ASK]
        for wrong in (b"", b"ff", tag + b"\0", b"x" * 60_000):
            peer.say({ANSWER: wrong}, {ERROR: wrong, ERROR_CODE: b"REFUSED"})
        wire.pump()
        self.assertNoResult(asked)
        peer.say({ANSWER: tag}, {ANSWER: tag}, {ERROR: tag})
        wire.pump()
        self.assertEqual(self.successResultOf(asked), {})
        self.assertTrue(wire.is_open)

    def test_error_without_code(self) -> None:
        """An error box without a code or a description still fails its request."""
        client, peer, wire = self.join_raw_server()
        rests: list[Box] = [
            {}, {ERROR_CODE: b""}, {ERROR_DESCRIPTION: b"oh"}, {ERROR_CODE: b"\xff"},
        ]  # fmt: skip
        for rest in rests:
            asked = client.call(Ping, {}, SECONDS)
            wire.pump()
            peer.say(rest | {ERROR: peer.boxes[-1][ASK]})
            wire.pump()
            self.failureResultOf(asked, OutcomeUnknown)

    def test_hostile_error(self) -> None:
        """Any error from a hostile peer fails its request, and the connection stays open."""
        client, peer, wire = self.join_raw_server()
        asked = client.call(Ping, {}, SECONDS)
        wire.pump()
        peer.say(
            {
                ERROR: peer.boxes[0][ASK],
                ERROR_CODE: b"REFUSED",
                ERROR_DESCRIPTION: b"x\n" + b"[" * 60_000,
            }
        )
        wire.pump()
        self.failureResultOf(asked, Refused)

    def test_bad_arguments(self) -> None:
        """Wrong arguments raise an exception at the caller, and leave nothing behind."""
        client, peer, wire = self.join_raw_server()
        for command, arguments in (
            (Put, {"key": "text", "value": b"v"}),
            (Put, {"key": b"k"}),
            (CompareAndSet, {"key": b"k", "value": b"", "version": -1}),
            (Hello, Handshake(name="n" * 70_000).arguments()),
        ):
            with self.assertRaises((ValueError, TypeError)):
                client.call(command, arguments, SECONDS)
        self.clock.advance(2 * SECONDS)
        self.assertEqual(self.flushLoggedErrors(), [])
        wire.pump()
        self.assertEqual(peer.boxes, [])

    def test_bad_arguments_leave_no_timer(self) -> None:
        """They do not leave a timer behind either."""
        client, _, _ = self.join_raw_server()
        with self.assertRaises(ValueError):
            client.call(Hello, Handshake(name="n" * 70_000).arguments(), SECONDS)
        self.assert_no_timers()

    def test_arguments_are_left_alone(self) -> None:
        """Sending does not change the arguments, so they can be sent again."""
        client, _, _ = self.join()
        arguments = {"key": b"k", "timeout_ms": 5}
        client.call(Get, arguments, SECONDS)
        self.assertEqual(arguments, {"key": b"k", "timeout_ms": 5})


class ResponderTests(ConnectionTestCase):
    """T4: after any mistake of a responder, the peer gets an answer and the connection stays
    open."""

    def fault(self, command: type[amp.Command], responder: Any) -> NodeFault:
        """The error that the peer gets for a bug in a responder. Other requests are not
        affected."""
        table = {**self.table(), command: responder}
        client, server, wire = self.join(table=table)
        slow = client.call(CompareAndSet, {"key": b"k", "value": b"", "version": 0}, SECONDS)
        asked = client.call(command, KEY if command in (Get, Delete) else {}, SECONDS)
        wire.pump()
        self.late[-1].callback({"done": True, "version": 7})
        wire.pump()
        self.assertEqual(self.successResultOf(slow)["version"], 7)
        self.assert_alive(client, wire)
        self.assertEqual(server.unanswered, 0)
        self.assert_no_timers()
        error = self.failureResultOf(asked, NodeFault).value
        assert isinstance(error, NodeFault)
        return error

    def test_undeclared_exception(self) -> None:
        """An unexpected exception fails only its own request. The log has the traceback once."""
        for bug in (ZeroDivisionError("secret"), KeyError("secret"), RecursionError("secret")):

            def broken(_: Connection, __: Arguments, bug: Exception = bug) -> Arguments:
                raise bug

            error = self.fault(Delete, broken)
            self.assertEqual([seen.value for seen in self.flushLoggedErrors()], [bug])
            self.assertIn("Delete", str(error))
            self.assertNotIn("secret", str(error))

    def test_undeclared_failure_later(self) -> None:
        """The same holds if the exception comes later."""
        for bug in (ZeroDivisionError("secret"), CancelledError()):
            waiting: Deferred[Arguments] = Deferred()

            def broken(
                _: Connection, __: Arguments, waiting: Deferred[Arguments] = waiting
            ) -> Deferred[Arguments]:
                return waiting

            client, server, wire = self.join(table={Delete: broken, Ping: lambda _, __: {}})
            asked = client.call(Delete, KEY, SECONDS)
            wire.pump()
            self.assertEqual(server.unanswered, 1)
            waiting.errback(Failure(bug))
            wire.pump()
            self.failureResultOf(asked, NodeFault)
            self.assertEqual([seen.value for seen in self.flushLoggedErrors()], [bug])
            self.assertEqual(server.unanswered, 0)
            self.assert_alive(client, wire)

    def test_errors_that_do_not_cross(self) -> None:
        """An error for the node's operator is not sent to clients."""
        for error in (ConfigurationError("secret"), NotDone("secret"), KvtwistError("secret")):

            def broken(_: Connection, __: Arguments, error: Exception = error) -> Arguments:
                raise error

            self.assertNotIn("secret", str(self.fault(Delete, broken)))
            self.assertEqual(len(self.flushLoggedErrors(KvtwistError)), 1)

    def test_expected_errors_are_not_logged(self) -> None:
        """Errors that a client has caused are not logged, apart from forbidden requests."""
        client, _, wire = self.join()
        with capturedLogs() as events:
            for cls in {*CLASSES} - {Forbidden}:
                self.error = cls("as ever")
                asked = client.call(Delete, KEY, SECONDS)
                wire.pump()
                self.failureResultOf(asked, cls)
        self.assertEqual(complaints(events), [])

    def test_answer_that_does_not_fit(self) -> None:
        """An answer that does not fit the command becomes an error."""
        for answer in (
            None,
            {},
            {"version": "1"},
            {"version": -1},
            {"version": 1, "value": "v"},
            7,
        ):
            self.fault(Get, lambda _, __, answer=answer: answer)
            self.assertEqual(len(self.flushLoggedErrors()), 1)

    def test_answer_that_does_not_fit_later(self) -> None:
        """The same holds if the answer comes later."""

        def later(_: Connection, __: Arguments) -> Deferred[Any]:
            waiting: Deferred[Any] = Deferred()
            waiting.callback({"version": -1})
            return waiting

        self.fault(Get, later)
        self.assertEqual(len(self.flushLoggedErrors()), 1)

    too_long: Arguments = {  # noqa: RUF012
        "name": "n", "identity": "i", "address": "a", "software": "s", "uptime_ms": 1,
        "cluster_id": "c", "epoch": 1, "keys": 0, "owned": 0, "waiting_for": [],
        "unreachable": ["node-1: connection refused"] * 3000,
    }  # fmt: skip

    def test_answer_that_no_box_can_hold(self) -> None:
        """An answer that does not fit into a box becomes an error."""
        self.fault(Status, lambda _, __: self.too_long)
        self.assertEqual(len(self.flushLoggedErrors(ValueError)), 1)

    def test_answer_that_no_box_can_hold_later(self) -> None:
        """The same holds if the answer comes later. The request then no longer counts as
        unanswered."""

        def later(_: Connection, __: Arguments) -> Deferred[Arguments]:
            waiting: Deferred[Arguments] = Deferred()
            waiting.callback(self.too_long)
            return waiting

        self.fault(Status, later)
        self.assertEqual(len(self.flushLoggedErrors(ValueError)), 1)

    def test_error_with_invalid_text(self) -> None:
        """An error whose text is not valid UTF-8 is sent, too."""
        self.error = Refused("cannot read b\udcff.sst")
        client, server, wire = self.join()
        asked = client.call(Delete, KEY, SECONDS)
        wire.pump()
        self.failureResultOf(asked, Refused, NodeFault)
        self.assertEqual(server.unanswered, 0)
        self.flushLoggedErrors()

    def test_deferred(self) -> None:
        """A responder can answer later."""
        client, server, wire = self.join()
        done = client.call(CompareAndSet, {"key": b"k", "value": b"", "version": 0}, SECONDS)
        refused = client.call(CompareAndSet, {"key": b"k", "value": b"", "version": 0}, SECONDS)
        wire.pump()
        self.assertEqual(server.unanswered, 2)
        self.late[0].callback({"done": False, "version": 3, "value": b"seen"})
        self.late[1].errback(Failure(NotLeader("no", leader="node-3", epoch=2)))
        wire.pump()
        self.assertEqual(
            present(self.successResultOf(done)), {"done": False, "version": 3, "value": b"seen"}
        )
        self.assertEqual(self.failureResultOf(refused, NotLeader).value.leader, "node-3")
        self.assertEqual(server.unanswered, 0)

    def test_answer_after_the_connection_was_lost(self) -> None:
        """An answer after the connection was lost is ignored, and not logged."""
        client, server, wire = self.join()
        for _ in range(2):
            client.call(
                CompareAndSet, {"key": b"k", "value": b"", "version": 0}, SECONDS
            ).addErrback(lambda _: None)
        wire.pump()
        written = len(wire.server.writes)
        wire.lose()
        with capturedLogs() as events:
            self.late[0].callback({"done": True, "version": 1})
            self.late[1].errback(Failure(Refused("late")))
        self.assertEqual(complaints(events), [])
        self.assertEqual(len(wire.server.writes), written)
        self.assertEqual(server.unanswered, 0)

    def test_what_has_been_answered_is_not_in_flight(self) -> None:
        """T5: answered requests no longer count for the limits."""
        limits = ConnectionLimits(request_bytes_in_flight_max=4000)
        client, _, wire = self.join(limits=limits)
        arguments = {"key": b"k", "value": b"v" * 1500, "version": 0}
        for number in range(8):
            calls = [client.call(CompareAndSet, arguments, SECONDS) for _ in range(2)]
            wire.pump()
            self.late[-2].callback({"done": True, "version": number})
            self.late[-1].errback(Failure(Refused("no")))
            wire.pump()
            self.assertEqual(self.successResultOf(calls[0])["version"], number)
            self.failureResultOf(calls[1], Refused)

    def test_responder_gets_the_connection(self) -> None:
        """A responder gets the connection, and can send requests on it."""
        given_: list[Connection] = []

        def ping(connection: Connection, _: Arguments) -> Arguments:
            given_.append(connection)
            return {}

        client, server, wire = self.join(table={Ping: ping})
        self.assert_alive(client, wire)
        self.assertEqual(given_, [server])


class RequestTests(ConnectionTestCase):
    """Valid and invalid requests get an answer, and the connection stays open."""

    def test_unknown_command(self) -> None:
        """An unknown command gets an error."""
        peer, _, wire = self.join_raw()
        for name in (b"Sing", b"", b"\xff\0\n" * 200, b"ping", b"S" * 60_000):
            error = self.error_for(peer, wire, {COMMAND: name, ASK: b"1"})
            self.assertIs(type(error), UnknownCommand)
            self.assertIn("CompareAndSet, Delete, Get, Hello, Ping, Put", str(error))
            self.assertLess(len(str(error)), 300)
        self.assertIn("Sing", str(self.error_for(peer, wire, {COMMAND: b"Sing", ASK: b"1"})))

    def test_no_start_tls(self) -> None:
        """T6: ``amp.AMP`` accepts ``StartTLS`` from anyone. Here it is an unknown command."""
        peer, _, wire = self.join_raw()
        for command in (amp.StartTLS, amp.ProtocolSwitchCommand):
            error = self.error_for(peer, wire, {COMMAND: command.commandName, ASK: b"1"})
            self.assertIs(type(error), UnknownCommand)

    def test_no_responders_at_all(self) -> None:
        """An end without responders answers each request with an error."""
        peer, _, wire = self.join_raw(table={})
        peer.say(ask(Ping, b"1"))
        wire.pump()
        self.assertEqual(peer.boxes[0][ERROR_CODE], b"UNHANDLED")
        self.assertTrue(wire.is_open)

    def test_requests_to_an_end_without_responders(self) -> None:
        """T5: a client accepts only a limited number of requests. It never stops reading, so the
        errors that it sends back would fill its memory."""
        for arguments in (ask(Ping, b"1"), {COMMAND: b"Ping", ASK: b"1", b"_": b"x" * 1000}):
            peer, client, wire = self.join_raw(table={})
            for _ in range(INVALID_BOXES_MAX):
                peer.say(arguments)
            wire.pump()
            self.assertTrue(wire.is_open)
            self.assertEqual(len(peer.boxes), INVALID_BOXES_MAX)
            peer.say(arguments)
            wire.pump()
            self.assertFalse(wire.is_open)
            self.assertIn("answers none", client.drop_reason)

    def test_fragments_are_not_answered(self) -> None:
        """The same limit holds for requests in fragments."""
        peer, _, wire = self.join_raw(table={})
        for number in range(3):
            peer.say(ask(Fragment, b"1", number=number, last=False, piece=b"\0\1a\0\1b"))
        wire.pump()
        self.assertEqual((peer.boxes, wire.is_open), ([], True))

    def test_missing_argument(self) -> None:
        """If an argument is missing, the error names the command and the argument."""
        peer, _, wire = self.join_raw()
        for command, missing in (
            (Put, "value"), (Get, "key"), (CompareAndSet, "version"), (Hello, "version_min"),
            (Hello, "features"),
        ):  # fmt: skip
            arguments: Arguments = (
                Handshake().arguments()
                if command is Hello
                else {"key": b"k", "value": b"v", "version": 1}
            )
            known = {name.decode() for name, _ in command.arguments}
            box = ask(command, b"1", **{n: a for n, a in arguments.items() if n in known})
            del box[missing.encode()]
            error = self.error_for(peer, wire, box)
            self.assertIs(type(error), MalformedRequest)
            self.assertIn(command.__name__, str(error))
            self.assertIn(missing, str(error))

    def test_malformed_argument(self) -> None:
        """A version with 60,000 digits is refused at once."""
        peer, server, wire = self.join_raw()
        for name, value in (
            (b"version", b"9" * 60_000), (b"version", b"-1"), (b"version", b""),
            (b"version", b"1_0"), (b"timeout_ms", b"soon"), (b"timeout_ms", b"\xff"),
            (b"forwarded", b"maybe"), (b"forwarded", b"x" * 60_000),
        ):  # fmt: skip
            error = self.error_for(peer, wire, ask(Delete, b"1", key=b"k") | {name: value})
            self.assertIs(type(error), MalformedRequest)
            self.assertIn("Delete", str(error))
        for name, value in ((b"name", b"\xff"), (b"version_min", b"x"), (b"features", b"\0\1\xff")):
            box = ask(Hello, b"1", **Handshake().arguments()) | {name: value}
            self.assertIs(type(self.error_for(peer, wire, box)), MalformedRequest)
        self.assertEqual(server.unanswered, 0)

    def test_malformed_argument_is_named(self) -> None:
        """The error names the malformed argument."""
        peer, _, wire = self.join_raw()
        for name, value in ((b"version", b"x"), (b"timeout_ms", b"x"), (b"forwarded", b"x")):
            error = self.error_for(peer, wire, ask(Delete, b"1", key=b"k") | {name: value})
            self.assertIn(name.decode(), str(error))

    def test_missing_argument_is_said_to_be_missing(self) -> None:
        """The error says that the argument is missing."""
        peer, _, wire = self.join_raw()
        for command in (Put, CompareAndSet):
            box = ask(CompareAndSet, b"1", key=b"k", value=b"v", version=1)
            del box[b"value" if command is Put else b"version"]
            box[COMMAND] = command.commandName
            self.assertIn("missing", str(self.error_for(peer, wire, box)))

    def test_unknown_arguments(self) -> None:
        """Unknown arguments are ignored, so that clients of the next release can use this node."""
        peer, _, wire = self.join_raw()
        peer.say(ask(Ping, b"1") | {b"colour": b"blue", b"value.2": b"x", b"\xff": b""})
        wire.pump()
        self.assertEqual(peer.boxes, [{ANSWER: b"1"}])

    def test_empty_box(self) -> None:
        """T4: an empty box does not end the connection."""
        for cut in (whole, pieces(1)):
            peer, server, wire = self.join_raw(cut)
            peer.say_bytes(b"\0\0" * (INVALID_BOXES_MAX - 2))
            peer.say({b"neither": b"command", b"nor": b"answer"}, {ASK: b"1"})
            wire.pump()
            self.assertEqual(peer.boxes, [])
            self.assertEqual(server.unanswered, 0)
            self.assert_raw_alive(peer, wire)

    def test_nothing_but_empty_boxes(self) -> None:
        """T5: too many empty boxes end the connection."""
        for senseless in (b"\0\0", b"\0\1a\0\0\0\0"):
            peer, _, wire = self.join_raw()
            with capturedLogs() as events:
                peer.say_bytes(senseless * (INVALID_BOXES_MAX + 1))
                wire.pump()
            self.assertEqual((wire.is_open, wire.server.closed), (False, "aborted"))
            self.assertEqual(len(complaints(events)), 1)

    def test_late_answers_are_ignored(self) -> None:
        """Answers that come too late do not count as invalid boxes."""
        client, peer, wire = self.join_raw_server()
        for number in range(2 * INVALID_BOXES_MAX):
            peer.say({ANSWER: b"%x" % number}, {ERROR: b"%x" % number})
        wire.pump()
        self.assertTrue(wire.is_open)
        self.assertEqual(client.reads, 1)

    def test_box_of_ten_thousand_pairs(self) -> None:
        """T5: a box with too many pairs is refused, and the connection stays open."""
        peer, _, wire = self.join_raw()
        many = {b"%d" % number: b"" for number in range(10_000)}
        for box in (many | ask(Ping, b"1"), ask(Ping, b"1") | many):
            error = self.error_for(peer, wire, box)
            assert isinstance(error, TooLarge)
            self.assertEqual(error.setting, "box_pairs_max")
            self.assertEqual(error.limit, DEFAULT_LIMITS.boxes.box_pairs_max)

    def test_oversized_box(self) -> None:
        """T5: a box that is too large is refused, and the error names the limit."""
        for cut in (whole, pieces(7)):
            peer, _, wire = self.join_raw(cut, limits=SMALL)
            small = ask(Put, b"1", key=b"k", value=b"")
            for box in (small | {b"value": b"v" * 3000}, small | {b"x": b"x" * 2000}):
                for ordered in (box, dict(sorted(box.items())), dict(reversed(box.items()))):
                    error = self.error_for(peer, wire, ordered)
                    assert isinstance(error, TooLarge)
                    self.assertEqual((error.setting, error.limit), ("box_bytes_max", 2000))
                    self.assertGreater(error.actual, 2000)
                    self.assertIn("box_bytes_max=2000", str(error))
        self.assertEqual(self.stored, {})

    def test_limits(self) -> None:
        """A box at the limit is accepted, and one beyond it is refused."""
        peer, _, wire = self.join_raw(limits=SMALL)
        empty = ask(Put, b"1", key=b"", value=b"")
        rest = sum(4 + len(key) + len(value) for key, value in empty.items())
        for size, done in ((2000, True), (2001, False)):
            self.stored.clear()
            peer.say(ask(Put, b"1", key=b"", value=b"v" * (size - rest)))
            wire.pump()
            self.assertEqual(bool(self.stored), done)

    def test_requests_without_ask(self) -> None:
        """A request without a tag gets no answer and no error."""
        peer, server, wire = self.join_raw()
        boxes = [
            ask(Put, b"1", key=b"k", value=b"v"),
            ask(Delete, b"1", key=b"k"),
            ask(CompareAndSet, b"1", key=b"k", value=b"", version=0),
            Box({COMMAND: b"Sing"}),
            Box({COMMAND: b"Get"}),
        ]
        for box in boxes:
            box.pop(ASK, None)
        peer.say(*boxes)
        wire.pump()
        self.late[0].callback({"done": True, "version": 1})
        wire.pump()
        self.assertEqual(peer.boxes, [])
        self.assertEqual(self.stored, {b"k": b"v"})
        self.assertEqual(server.unanswered, 0)

    def test_tags_come_back_as_they_are(self) -> None:
        """A client can use any tags."""
        peer, _, wire = self.join_raw()
        tags = [b"", b"0", b"\xff\0", b"t" * 1000, b"1", b"1"]
        peer.say(*(ask(Ping, tag) for tag in tags))
        wire.pump()
        self.assertEqual(peer.boxes, [{ANSWER: tag} for tag in tags])

    def test_one_write(self) -> None:
        """The answers to the requests of one read leave in one write. With a write for each,
        throughput falls to a sixth. Late answers leave on their own."""
        peer, _, wire = self.join_raw()
        peer.say(
            ask(Ping, b"1"),
            ask(Delete, b"2", key=b"k"),
            ask(CompareAndSet, b"3", key=b"k", value=b"", version=0),
            Box({COMMAND: b"Sing", ASK: b"4"}),
            ask(Ping, b"5"),
        )
        wire.pump()
        self.assertEqual(len(wire.server.writes), 1)
        self.assertEqual(
            [box.get(ANSWER) or box.get(ERROR) for box in peer.boxes], [b"1", b"2", b"4", b"5"]
        )
        self.late[0].callback({"done": True, "version": 1})
        self.assertEqual(len(wire.server.writes), 2)

    def calls_per_write(self, callers, answered, also=lambda client: None):
        """Answer some callers in one read. Each then makes its next call."""
        client, peer, wire = self.join_raw_server()
        for _ in range(callers):
            first = client.call(Ping, {}, SECONDS)
            first.addCallback(lambda _: [also(client), client.call(Ping, {}, SECONDS)])
        wire.pump()
        before = len(wire.client.writes)
        peer.say(*[{ANSWER: box[ASK]} for box in peer.boxes[:answered]])
        wire.pump()
        return [each.count(b"Ping") for each in wire.client.writes[before:]]

    def test_half_of_the_calls_leave_early(self) -> None:
        """Otherwise the peer has nothing to do until this end has handled all answers."""
        self.assertEqual(self.calls_per_write(64, 64), [32, 32])

    def test_calls_stay_together_if_few_or_if_the_peer_has_work(self) -> None:
        self.assertEqual(self.calls_per_write(8, 8), [8])
        self.assertEqual(self.calls_per_write(64, 30), [30])

    def test_calls_stay_together_beside_those_for_other_peers(self) -> None:
        writes = self.calls_per_write(64, 64, lambda client: client._write_batch.add(BytesIO()))
        self.assertEqual(writes, [64])

    def test_calls_made_while_reading_join_the_write(self) -> None:
        """Requests that this end sends while it reads leave in the same write."""
        client, peer, wire = self.join_raw_server()
        first = client.call(Ping, {}, SECONDS)
        first.addCallback(lambda _: [client.call(Ping, {}, SECONDS) for _ in range(5)])
        wire.pump()
        self.assertEqual(len(wire.client.writes), 1)
        peer.say({ANSWER: peer.boxes[0][ASK]})
        wire.pump()
        self.assertEqual((len(wire.client.writes), len(peer.boxes)), (2, 6))

    def test_no_write_without_an_answer(self) -> None:
        """Without an answer there is no write."""
        peer, _, wire = self.join_raw()
        peer.say({b"no": b"command"}, {ANSWER: b"1"})
        wire.pump()
        self.assertEqual(wire.server.writes, [])

    def test_closing_while_reading(self) -> None:
        """If a responder closes the connection, the answers that are ready are still sent."""

        def close(connection: Connection, _: Arguments) -> Arguments:
            connection.close()
            return {}

        table: Table = {**self.table(), Ping: close}
        peer, _, wire = self.join_raw(table=table)
        peer.say(ask(Put, b"1", key=b"k", value=b"v"), ask(Ping, b"2"))
        wire.pump()
        self.assertEqual(self.stored, {b"k": b"v"})
        self.assertEqual(peer.boxes[:1], [{b"version": b"1", ANSWER: b"1"}])
        self.assertFalse(wire.is_open)


boxes = st.dictionaries(
    st.sampled_from(
        [ASK, COMMAND, ANSWER, ERROR, ERROR_CODE, ERROR_DESCRIPTION, b"key", b"value", b"value.2",
         b"version", b"timeout_ms", b"forwarded", b"features", b"name"]
    ),
    st.sampled_from(
        [b"Get", b"Put", b"CompareAndSet", b"Ping", b"Hello", b"Delete", b"1", b"2", b"3", b"",
         b"True", b"\xff", b"REFUSED", b"x\n{}", b"x\n[", b"9" * 70]
    )
    | st.binary(max_size=9),
    min_size=1,
    max_size=9,
).filter(lambda box: not {COMMAND, ERROR} <= set(box))  # fmt: skip


class GarbageTests(ConnectionTestCase):
    """Streams that are not AMP, and random boxes."""

    def dropped(self, chunks: list[bytes]) -> tuple[Loopback, list[str]]:
        """Send *chunks* to a connection. Returns its end and what is logged."""
        peer, _, wire = self.join_raw(lambda data: chunks)
        with capturedLogs() as events:
            peer.say_bytes(b"".join(chunks) or b"?")
            wire.pump()
        return wire, [event["line"] for event in complaints(events)]

    def test_not_amp(self) -> None:
        """A connection from another program or a scanner is dropped at once, with one line in the
        log."""
        for greeting in (b"*1\r\n$4\r\nPING\r\n", b"\x16\x03\x01\x02\x00", b"SSH-2.0"):
            wire, lines = self.dropped([greeting, greeting])
            self.assertFalse(wire.is_open)
            self.assertEqual(wire.server.closed, "aborted")
            self.assertEqual(len(lines), 1)

    def test_log_names_the_peer(self) -> None:
        """The line in the log names the peer."""
        peer, server, wire = self.join_raw()
        with capturedLogs() as events:
            peer.say_bytes(b"SSH-2")
            wire.pump()
        (event,) = complaints(events)
        self.assertIn("10.0.0.1:8001: ", event["line"])
        peer, server, wire = self.join_raw()
        server.handshake = Handshake(name="node-7", address="a:1")
        with capturedLogs() as events:
            peer.say_bytes(b"SSH-2")
            wire.pump()
        (event,) = complaints(events)
        self.assertIn("node-7 at a:1: ", event["line"])

    def test_callers_get_the_reason(self) -> None:
        """If --peers has a wrong port, the error says that the other end is not a kvtwist node."""
        client, peer, wire = self.join_raw_server()
        asked = client.call(Ping, {}, SECONDS)
        peer.say_bytes(b"HTTP/1.1 400 Bad Request\r\n\r\n")
        with capturedLogs():
            wire.pump()
        self.assertIn("our protocol", str(self.failureResultOf(asked, NoAnswer).value))

    @examples(80)
    @given(
        st.binary(max_size=80)
        | st.lists(st.sampled_from([b"\0", b"\0\0", b"\0\1", b"a", b"\xff"])).map(b"".join),
        st.lists(st.integers(0, 99), max_size=9),
    )
    @example(b"\0\1a\0\1b\1\0", [1, 2, 3])
    def test_random_bytes(self, stream: bytes, cuts: list[int]) -> None:
        """Random bytes neither stop the node nor fill its log."""
        wire, lines = self.dropped([chunk for chunk in cut_at(stream, cuts) if chunk])
        self.assertEqual(len(lines), 0 if wire.is_open else 1)
        self.assertEqual(wire.server.closed, "" if wire.is_open else "aborted")

    @examples(120)
    @given(st.lists(boxes, max_size=6), st.integers(1, 99))
    def test_random_requests(self, boxes: list[dict[bytes, bytes]], size: int) -> None:
        """T4: each random request that wants an answer gets exactly one, in order. Nothing is
        logged."""
        self.error = Refused("no")
        self.late.clear()
        peer, server, wire = self.join_raw(pieces(size), limits=SMALL)
        with capturedLogs() as events:
            if boxes:
                peer.say(*boxes)
            wire.pump()
            for late in self.late:
                late.callback({"done": True, "version": 1})
            wire.pump()
        self.assertTrue(wire.is_open)
        self.assertEqual(server.unanswered, 0)
        self.assertEqual(complaints(events), [])
        requests = [box for box in boxes if COMMAND in box and not {ANSWER, ERROR} & set(box)]
        tags = [box[ASK] for box in requests if ASK in box]
        answered = [box[ANSWER] if ANSWER in box else box[ERROR] for box in peer.boxes]
        self.assertEqual(sorted(answered), sorted(tags))

    @examples(120)
    @given(st.lists(boxes, max_size=6), st.integers(1, 99), st.booleans())
    def test_random_answers(
        self, boxes: list[dict[bytes, bytes]], size: int, is_lost: bool
    ) -> None:
        """Whatever a peer answers, each request ends once."""
        client, peer = self.ours(table={}, limits=SMALL), RawPeer()
        wire = Loopback(client, peer, pieces(size))
        calls = [
            Outcome(client.call(command, arguments, SECONDS))
            for command, arguments in (
                (Get, KEY),
                (Put, {"key": b"k", "value": b"v"}),
                (Hello, Handshake().arguments()),
            )
        ]
        with capturedLogs() as events:
            if boxes:
                peer.say(*boxes)
            wire.pump()
            if is_lost:
                wire.lose()
            else:
                self.clock.advance(SECONDS)
        self.assertEqual([call.ends for call in calls], [1, 1, 1])
        self.assertEqual(complaints(events), [])
        self.assert_no_timers()


class TCPEnd(End):
    """An end with the option to delay small writes, as TCP has it."""

    is_delaying: object = True

    def setTcpNoDelay(self, enabled: object) -> None:
        self.is_delaying = not enabled


class LifeTests(ConnectionTestCase):
    """The start and the end of a connection."""

    def test_small_writes_are_not_held_back(self) -> None:
        """Both ends tell the kernel not to delay small writes. A delay can last 40 ms."""
        end = TCPEnd(self.ours(), "10.0.0.1", "10.0.0.2")
        directlyProvides(end, ITCPTransport)
        end.protocol.makeConnection(end)
        self.assertFalse(end.is_delaying)

    def test_notified(self) -> None:
        """The listeners learn when the connection is made and lost."""
        connection = self.ours()
        events: list[str] = []
        connection.when_made(lambda made: events.append(f"made {made is connection}"))
        connection.when_lost(lambda why: events.append(f"lost {type(why.value).__name__}"))
        wire = Loopback(RawPeer(), connection)
        connection.when_lost(lambda _: events.append("the second one"))
        self.assertEqual(events, ["made True"])
        wire.lose()
        self.assertEqual(events, ["made True", "lost ConnectionLost", "the second one"])

    def test_requests_fail_before_listeners_are_called(self) -> None:
        """The requests in flight fail before `when_lost` listeners are called."""
        client, _, wire = self.join()
        asked = Outcome(client.call(Ping, {}, SECONDS))
        ends: list[int] = []
        client.when_lost(lambda _: ends.append(asked.ends))
        wire.lose()
        self.assertEqual(ends, [1])

    def test_abort_and_close(self) -> None:
        """T8: `abort` closes at once, and `close` first sends everything."""
        for end, closed, mine in (
            (Connection.abort, "aborted", ConnectionAborted),
            (Connection.close, "lost", ConnectionDone),
        ):
            client, _, wire = self.join()
            reasons: list[Failure] = []
            client.when_lost(reasons.append)
            asked = client.call(Ping, {}, SECONDS)
            end(client)
            self.assertEqual(wire.client.closed, closed)
            wire.pump()
            self.assertTrue(reasons[0].check(mine))
            self.assertEqual(Outcome(asked).ends, 1)
            end(client)
        for end in (Connection.abort, Connection.close):
            end(self.ours())  # never connected: there is nothing to do

    def test_half_closed(self) -> None:
        """A client that closes its own direction still gets its answers. Programs that write to a
        pipe, such as netcat, do that."""
        peer, server, wire = self.join_raw()
        self.assertTrue(IHalfCloseableProtocol.providedBy(server))
        peer.say(
            ask(Put, b"1", key=b"k", value=b"v"),
            ask(CompareAndSet, b"2", key=b"k", value=b"", version=0),
            ask(CompareAndSet, b"3", key=b"k", value=b"", version=0),
        )
        wire.pump()
        server.readConnectionLost()
        wire.pump()
        self.late[0].callback({"done": True, "version": 1})
        wire.pump()
        self.assertTrue(wire.is_open)
        self.late[1].errback(Failure(Refused("no")))
        wire.pump()
        self.assertFalse(wire.is_open)
        self.assertEqual(wire.server.closed, "lost")
        self.assertEqual(
            [box.get(ANSWER) or box.get(ERROR) for box in peer.boxes], [b"1", b"2", b"3"]
        )

    def test_half_closed_with_nothing_to_do(self) -> None:
        """If no answers are left, the node closes such a connection."""
        for asks in (False, True):
            client, server, wire = self.join()
            asked = [server.call(Ping, {}, SECONDS)] if asks else []
            wire.client.under_way = wire.server.under_way = b""
            server.readConnectionLost()
            wire.pump()
            self.assertFalse(wire.is_open)
            for one in asked:
                self.failureResultOf(one, NoAnswer)
            self.assertFalse(client.connected)

    def test_reads(self) -> None:
        """T8: `reads` changes when bytes arrive, and only then."""
        client, peer, wire = self.join_raw_server()
        client.call(Ping, {}, SECONDS)
        wire.pump()
        self.assertEqual(client.reads, 0)
        for arguments in (b"\0", b"\0", b"\0\0\0\0"):
            before = client.reads
            peer.say_bytes(arguments)
            wire.pump()
            self.assertGreater(client.reads, before)

    def test_lost_in_the_middle_of_a_box(self) -> None:
        """An incomplete request is not carried out."""
        peer, _, wire = self.join_raw()
        peer.say_bytes(b"\0\4_ask\0\0011\0\x08_command\0\4Ping\0")
        wire.pump()
        wire.lose()
        assert peer.lost is not None
        self.assertTrue(peer.lost.check(ConnectionLost))
        self.assertEqual(wire.server.writes, [])


class StockClient(amp.AMP):
    """A client with Twisted's own protocol."""


class StockServer(amp.AMP):
    """A store with Twisted's own protocol and our command classes."""

    def __init__(self) -> None:
        super().__init__()
        self.stored: dict[bytes, bytes] = {}
        self.error: Exception = Unavailable("gone fishing", waiting_for=["bob"])

    @Put.responder
    def put(self, key: bytes, value: bytes, **_: Any) -> Arguments:
        self.stored[key] = value
        return {"version": len(self.stored)}

    @Get.responder
    def get(self, key: bytes, **_: Any) -> Arguments:
        return {"version": 1, "value": self.stored.get(key)}

    @Delete.responder
    def delete(self, **_: Any) -> Arguments:
        raise self.error


class PlainPut(amp.Command):
    """A command as a program without our command classes would declare it."""

    commandName = b"Put"
    arguments = [(b"key", amp.String()), (b"value", amp.String())]  # noqa: RUF012
    response = [(b"version", amp.Integer())]  # noqa: RUF012
    errors = {ValueError: b"TOO_LARGE"}  # noqa: RUF012


class StockClientTests(ConnectionTestCase):
    """A client with ``twisted.protocols.amp`` and our server."""

    def join_stock(
        self, cut: Cut = whole, **changes: Any
    ) -> tuple[Callable[..., Outcome], Loopback]:
        """A function that sends a command, and the loopback."""
        client, server = StockClient(), self.ours(**changes)
        wire = Loopback(client, server, cut)

        def call(command: type[amp.Command], **arguments: Any) -> Outcome:
            outcome = Outcome(client.callRemote(command, **arguments))
            wire.pump()
            return outcome

        return call, wire

    def test_put_and_get(self) -> None:
        """The ten-line program with ``twisted.protocols.amp`` works."""
        for cut in (whole, pieces(1000), pieces(1)):
            call, _ = self.join_stock(cut)
            for value in (b"", b"v", b"v" * 70_000, b"w" * 200_000)[: 3 if cut(b"xx")[1:] else 4]:
                self.assertEqual(present(call(Put, key=b"k", value=value).answer), {"version": 1})
                answer = present(call(Get, key=b"k").answer)
                self.assertEqual(answer, {"version": 1, "value": value})
            self.assertEqual(present(call(Get, key=b"none").answer), {"version": 1})

    def test_with_plain_commands(self) -> None:
        """It also works with commands that have only ``amp.String``s."""
        call, _ = self.join_stock(limits=SMALL)
        self.assertEqual(call(PlainPut, key=b"k", value=b"v").answer, {"version": 1})
        self.assertEqual(self.stored, {b"k": b"v"})
        self.assertIsInstance(call(PlainPut, key=b"k", value=b"v" * 9000).error, ValueError)
        self.assertEqual(call(PlainPut, key=b"k", value=b"w").answer, {"version": 1})

    def test_typed_errors(self) -> None:
        """A stock client gets typed errors, and not ``UnknownRemoteError``."""
        call, wire = self.join_stock()
        for error in (
            Unavailable("nobody is there", waiting_for=["node-1"]),
            NotLeader("node-2 has it", leader="node-2", epoch=7),
            TooLarge("too large", setting="s", limit=1, actual=2),
            Refused("no"),
            OutcomeUnknown("who knows"),
            NotSent("node-3 cannot be reached"),
        ):
            self.error = error
            got = call(Delete, key=b"k").error
            kind = Unavailable if isinstance(error, NotSent) else type(error)
            self.assertIs(type(got), kind)
            self.assertEqual(str(got).splitlines()[0], str(error))
            self.assertEqual(write_error(error)[1].decode(), str(got))
        self.assertTrue(wire.is_open)

    def test_mistakes(self) -> None:
        """T4: stock AMP closes the connection after each of these mistakes. Here it stays open."""
        call, wire = self.join_stock()

        class Sing(amp.Command):
            """Not ours."""

        class NoValue(amp.Command):
            """A `Put` that lacks something."""

            commandName = b"Put"
            errors = Put.errors

        class HugeVersion(amp.Command):
            """A `Delete` that costs time."""

            commandName = b"Delete"
            arguments = [(b"key", amp.String()), (b"version", amp.String())]  # noqa: RUF012
            errors = Delete.errors

        self.error = ZeroDivisionError()
        self.assertIsInstance(call(Sing).error, amp.UnhandledCommand)
        self.assertIsInstance(call(NoValue).error, MalformedRequest)
        self.assertIsInstance(
            call(HugeVersion, key=b"k", version=b"9" * 60_000).error, MalformedRequest
        )
        self.assertIsInstance(call(Delete, key=b"k").error, NodeFault)
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 1)
        self.assertEqual(call(Ping).answer, {})
        self.assertTrue(wire.is_open)

    def test_many_at_once(self) -> None:
        """A stock client can send many requests without waiting, and gets the right answers."""
        client, server = StockClient(), self.ours()
        wire = Loopback(client, server, pieces(5))
        puts = [Outcome(client.callRemote(Put, key=b"%d" % n, value=b"v%d" % n)) for n in range(50)]
        gets = [Outcome(client.callRemote(Get, key=b"%d" % n)) for n in range(50)]
        wire.pump()
        self.assertEqual([put.answer["version"] for put in puts], [1] * 50)
        self.assertEqual([get.answer["value"] for get in gets], [b"v%d" % n for n in range(50)])


class StockServerTests(ConnectionTestCase):
    """Our client and a server with ``twisted.protocols.amp``."""

    def setUp(self) -> None:
        super().setUp()
        self.client, self.server = self.ours(table={}), StockServer()
        self.wire = Loopback(self.client, self.server)

    def call(self, command: type[amp.Command], **arguments: Any) -> Outcome:
        outcome = Outcome(self.client.call(command, arguments, SECONDS))
        self.wire.pump()
        return outcome

    def test_put_and_get(self) -> None:
        """Our client works with such a server."""
        for value in (b"", b"v", b"v" * 70_000):
            self.assertEqual(present(self.call(Put, key=b"k", value=value).answer), {"version": 1})
            answer = present(self.call(Get, key=b"k").answer)
            self.assertEqual(answer, {"version": 1, "value": value})
        self.assert_no_timers()

    def test_typed_errors(self) -> None:
        """Our client understands its errors."""
        error = self.call(Delete, key=b"k").error
        self.assertIs(type(error), Unavailable)
        self.assertEqual(str(error), "gone fishing")
        self.server.error = NotLeader("not mine", leader="x", epoch=1)
        self.assertIs(type(self.call(Delete, key=b"k").error), NotLeader)

    def test_unknown_command(self) -> None:
        """If the server does not know a command, nothing was done, and the error says so."""
        error = self.call(CompareAndSet, key=b"k", value=b"", version=0).error
        self.assertIs(type(error), UnknownCommand)
        self.assertTrue(self.wire.is_open)

    def test_undeclared_error(self) -> None:
        """If the server crashes at a request, the outcome is unknown."""
        self.server.error = ZeroDivisionError()
        first = Outcome(self.client.call(Delete, KEY, SECONDS))
        error = first.error if first.ends else self.call(Ping).error
        self.assertIsInstance(first.error, OutcomeUnknown)
        self.assertIsInstance(error, (OutcomeUnknown, NotDone))
        self.flushLoggedErrors(ZeroDivisionError)
        self.assertFalse(self.wire.is_open)


class FormatTests(ConnectionTestCase):
    """The bytes of the boxes."""

    def test_request_and_answer(self) -> None:
        """The format is fixed, so that all releases and programs in other languages understand each
        other."""
        client, _, wire = self.join()
        client.call(Put, {"key": b"k", "value": b"v"}, SECONDS)
        wire.pump()
        self.assertEqual(
            read(wire.client), {COMMAND: b"Put", ASK: b"1", b"key": b"k", b"value": b"v"}
        )
        self.assertEqual(read(wire.server), {ANSWER: b"1", b"version": b"1"})

    def test_error(self) -> None:
        """The format of errors is fixed, too."""
        peer, _, wire = self.join_raw()
        self.error = TooLarge("over s=1", setting="s", limit=1, actual=2)
        peer.say(ask(Delete, b"x", key=b"k"))
        wire.pump()
        self.assertEqual(
            read(wire.server),
            {
                ERROR: b"x",
                ERROR_CODE: b"TOO_LARGE",
                ERROR_DESCRIPTION: b'over s=1\n{"setting":"s","limit":1,"actual":2}',
            },
        )


def read(end: End) -> Box:
    """The only box that an end has sent."""
    (box,) = BoxReader(WIDE_OPEN).feed(b"".join(end.writes))
    return box
