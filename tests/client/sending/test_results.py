"""What an answer means. An answer that does not fit the request is not a result.

A node of another release, or with a bug, may send the wrong answer. For example, if a `get` gets
the answer to a `put`, it must not report that the key does not exist."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client.connections.links import Links
from kvtwist.client.records import Record
from kvtwist.client.sending.request import Request
from kvtwist.client.sending.runner import GRACE_SECONDS, RequestRunner
from kvtwist.client.sending.sessions import ClientSession, WriteAttempts
from kvtwist.errors import (
    KvtwistError,
    NodeFault,
    NotANumber,
    NotSent,
    OutcomeUnknown,
    SessionRefused,
    Unavailable,
    VersionMismatch,
    WrongGeneration,
)
from kvtwist.wire.amp.boxes import ANSWER, ASK
from kvtwist.wire.codecs import fast_codec
from kvtwist.wire.commands import CompareAndSet, Get, Put, PutMany
from kvtwist.wire.connection.calls import CallsInFlight
from kvtwist.wire.connection.connection import Connection
from kvtwist.wire.connection.limits import ConnectionLimits
from kvtwist.wire.connection.timeouts import Timeouts
from kvtwist.wire.link.link import Link
from kvtwist.wire.retry_policy import is_retryable
from tests.wire.loopback import Loopback, RawPeer

SECONDS = 5.0


class RequestTests(SynchronousTestCase):
    """Requests, and a peer that sends any answer."""

    def setUp(self) -> None:
        self.client, self.peer = Connection(Timeouts(Clock())), RawPeer()
        self.wire = Loopback(self.client, self.peer)
        self.errors: list[KvtwistError] = []

    def request(self, value: bytes | None) -> Request:
        """A `get`, or a `put` of *value*, which has reached the node."""
        command = Get if value is None else Put
        wanted = {"key": b"k", "value": value, "timeout_ms": 1000}
        request = Request(self, command, wanted, SECONDS, SECONDS)
        self.client.send(request, wanted)
        self.wire.pump()
        return request

    def explained(self, request, error):
        return error

    def failed(self, request: Request, error: KvtwistError) -> None:
        """There is no other attempt."""
        self.errors.append(error)
        request.end(error)

    def start(self, request: Request) -> None:
        """These requests wait in no window."""

    def send_again(self, request: Request) -> None:
        """The connection has always room."""

    def set_leader(self, key: bytes, leader: str, is_stale: bool) -> None:
        """The answers in these tests name no leader."""

    def say(self, is_frequent: bool, version: int, value: bytes | None) -> None:
        """Answer the last request, in the frequent form or in another one."""
        tag = self.peer.boxes[-1][ASK]
        if is_frequent:
            body = (
                fast_codec.put_answer(version)
                if value is None
                else fast_codec.get_answer(version, value)
            )
            self.peer.say_bytes(fast_codec.ANSWER_HEADS[len(tag)] + tag + body)
        else:
            values = {} if value is None else {b"value": value}
            self.peer.say(values | {b"version": b"%d" % version, ANSWER: tag})
        self.wire.pump()

    def test_valid_answers(self) -> None:
        """Each answer becomes the documented result of the method."""
        for is_frequent in (True, False):
            for value, answer, result in (
                (None, (7, b"v"), Record(b"v", 7)),
                (None, (7, b""), Record(b"", 7)),
                (None, (0, None), None),
                (b"v", (7, None), 7),
            ):
                request = self.request(value)
                self.say(is_frequent, *answer)
                self.assertEqual(self.successResultOf(request), result)
        self.assertEqual(self.errors, [])

    def test_answer_to_another_command(self) -> None:
        """If a `get` gets the answer to a `put`, it does not report a missing key."""
        for is_frequent in (True, False):
            for value, answer in ((None, (7, None)), (None, (0, b"v")), (b"v", (0, None))):
                request = self.request(value)
                self.say(is_frequent, *answer)
                self.failureResultOf(request, OutcomeUnknown)
                self.assertIsInstance(self.errors.pop(), OutcomeUnknown)


class RetryTests(SynchronousTestCase):
    """When the client sends a request again."""

    def runner(self) -> RequestRunner:
        """A runner whose client knows no node."""
        clock = self.clock = Clock()
        links = Links(clock, (), lambda: 0.5, Timeouts(clock))
        return RequestRunner(clock, links, lambda: 0.5, SECONDS)

    def test_no_time_left(self) -> None:
        """A request whose time is up is never sent, even if its session is ready just then."""
        runner = self.runner()
        sent: list[Request] = []

        class Listener:
            def send(self, request: Request, _: Any) -> None:
                sent.append(request)

        for end_seconds in (0.0, -1.0):
            request = Request(runner, Get, {"key": b"k"}, end_seconds, SECONDS)
            runner._send(request, cast("Link", Listener()))
            self.clock.advance(0)
            self.failureResultOf(request, Unavailable)
        self.assertEqual(sent, [])

    def test_how_long_an_attempt_may_take(self) -> None:
        """A write that is sent once may use all its time. For reads, and for writes in a session,
        an attempt is shorter, and the next one goes to another node."""
        runner = self.runner()
        timeouts = list[tuple[float, int]]()

        class Listener:
            connection = SimpleNamespace(
                calls_in_flight=CallsInFlight(Timeouts(self.clock), ConnectionLimits(), set)
            )
            link = SimpleNamespace(is_busy=False)

            def call(self, _: Any, arguments: Any, timeout_seconds: float) -> Deferred[Any]:
                timeouts.append((timeout_seconds, arguments["timeout_ms"]))
                return Deferred()

            def send(self, request: Request, arguments: Any) -> None:
                self.call(None, arguments, request.timeout_seconds)

        patient, short = (SECONDS + GRACE_SECONDS, 5000), (0.5 + GRACE_SECONDS, 500)
        link = cast("Link", Listener())
        for is_write, session, expected in (
            (True, None, patient),
            (False, None, short),
            (True, ClientSession(0, 1, 1), short),
        ):
            ticket = WriteAttempts(runner.sessions, session) if is_write else None
            request = Request(
                runner, Put if is_write else Get, {"key": b"k"}, SECONDS, SECONDS, ticket
            )
            runner._send(request, link)
            self.assertEqual(timeouts.pop(), expected)
        for request_ids, expected in ((None, patient), (b"o" * 32, short)):
            runner.call_once(link, PutMany, {"request_ids": request_ids}, SECONDS, 0.5, ())
            self.assertEqual(timeouts.pop(), expected)

    def test_rule(self) -> None:
        """C3: the rule says for each error whether a read, a write, and a write in a session may be
        sent again."""
        for error, read, write in (
            (NotSent(), True, True),
            (OutcomeUnknown(), True, False),
            (NodeFault(), True, False),
            (VersionMismatch(), False, False),
            (NotANumber(), False, False),
            (SessionRefused(reason="too_many_answers"), True, True),
            (SessionRefused(reason="unknown"), False, False),
            (WrongGeneration(), False, False),
        ):
            self.assertEqual(is_retryable(Get, error), read, error)
            for command in (Put, CompareAndSet):
                self.assertEqual(is_retryable(command, error), write, error)
                self.assertEqual(is_retryable(command, error, has_request_id=True), read, error)
