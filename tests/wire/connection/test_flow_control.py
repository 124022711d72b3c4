"""The limits of one connection. Each is tested just below, at, and just above its value.

The transport is Twisted's own `FileDescriptor`, so a connection is paused and resumed as over TCP.
Only the socket is in memory."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

from twisted.internet.abstract import FileDescriptor
from twisted.internet.address import IPv4Address
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.error import ConnectionAborted, ConnectionDone, ConnectionLost
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from twisted.logger import LogEvent, Logger, LogLevel, capturedLogs, formatEvent
from twisted.protocols import amp
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.errors import (
    KvtwistError,
    NoAnswer,
    NotDone,
    NotSent,
    OutcomeUnknown,
    Overloaded,
    Refused,
    TooLarge,
)
from kvtwist.wire.amp.boxes import (
    ANSWER,
    ASK,
    ERROR,
    ERROR_CODE,
    ERROR_DESCRIPTION,
    Box,
    BoxLimits,
    BoxReader,
    write_box,
)
from kvtwist.wire.codecs.error_codec import read_error
from kvtwist.wire.commands import CompareAndSet, Get, Ping, Put
from kvtwist.wire.connection.connection import Arguments, Connection, Responder, responders
from kvtwist.wire.connection.limits import DEFAULT_LIMITS
from kvtwist.wire.connection.timeouts import Timeouts
from kvtwist.wire.connection.writer import BATCH_BYTES_MAX
from kvtwist.wire.overload.admission_control import AdmissionControl
from kvtwist.wire.overload.run_queue import LATE_SECONDS, SLICE_SECONDS, RunQueue
from kvtwist.wire.rate_limited_log import INTERVAL_SECONDS, RateLimitedLog
from kvtwist.wire.write_batch import WriteBatch
from tests.wire.boxes import answer_box, request_box

SECONDS = 5.0
WIDE_OPEN = BoxLimits(box_bytes_max=1 << 30, box_pairs_max=1 << 30)
TRANSPORT_BYTES_MAX = FileDescriptor.bufferSize
CHUNK_BYTES = 1 << 16
MIB = 1 << 20
"""As much as Twisted reads of a socket at once."""


class Watched:
    """The part of a reactor that a `FileDescriptor` needs."""

    def __init__(self) -> None:
        self.reading = False
        self.writing = False

    def addReader(self, _: object) -> None:
        self.reading = True

    def removeReader(self, _: object) -> None:
        self.reading = False

    def addWriter(self, _: object) -> None:
        self.writing = True

    def removeWriter(self, _: object) -> None:
        self.writing = False


class Transport(FileDescriptor):
    """A TCP connection to a peer that reads only when the test says so.

    :ivar written: how many bytes it got to send.
    :ivar aborted: whether it was aborted.
    :ivar lost: why the connection was lost.
    """

    def __init__(self, protocol: Connection, address: str = "10.0.0.9") -> None:
        self.watched = Watched()
        super().__init__(self.watched)  # type: ignore[arg-type]
        self.connected = 1
        self.written = 0
        self.aborted = False
        self.lost: Failure | None = None
        self._address = address
        self._room = 0
        self._taken: list[bytes] = []
        self.protocol = protocol
        self.startReading()
        protocol.makeConnection(self)

    @property
    def is_reading(self) -> bool:
        """Whether this end reads from the peer now."""
        return self.watched.reading and not self.aborted

    def take(self, size: int = 1 << 40) -> bytes:
        """The peer reads up to *size* bytes, including those that are sent meanwhile."""
        self._room = size
        while self.watched.writing and self._room and not self.aborted:
            if (over := self.doWrite()) is not None:
                self.go(over)
                break
        taken, self._taken = b"".join(self._taken), []
        return taken

    def write(self, data: bytes) -> None:
        self.written += len(data)
        super().write(data)

    def writeSomeData(self, data: bytes) -> int:
        size = min(len(data), self._room)
        self._room -= size
        self._taken.append(bytes(data[:size]))
        return size

    def say(self, data: bytes) -> None:
        """The peer sends *data*. It arrives in chunks, as long as the node reads."""
        for at in range(0, len(data), CHUNK_BYTES):
            assert self.is_reading, "nobody reads this"
            self.protocol.dataReceived(data[at : at + CHUNK_BYTES])

    def abortConnection(self) -> None:
        self.aborted = True

    def go(self, why: Any = None) -> None:
        """Lose the connection."""
        self.lost = Failure(why or (ConnectionAborted() if self.aborted else ConnectionLost()))
        self.connectionLost(self.lost)
        self.protocol.connectionLost(self.lost)

    def getPeer(self) -> IPv4Address:
        return IPv4Address("TCP", self._address, 4000)

    def getHost(self) -> IPv4Address:
        return IPv4Address("TCP", "10.0.0.1", 8001)


def boxes_in(data: bytes) -> list[Box]:
    reader = BoxReader(WIDE_OPEN)
    boxes = reader.feed(data)
    assert not reader.is_inside_box, "a box is cut off"
    return boxes


def ask(command: type[amp.Command], tag: int = 1, **arguments: Any) -> bytes:
    """The bytes of a request."""
    return request_box(command, b"%d" % tag, arguments)


def error_in(box: Box) -> KvtwistError:
    """The error in a box."""
    return read_error(box[ERROR_CODE], box[ERROR_DESCRIPTION])


def tags(boxes: Iterable[Box]) -> list[int]:
    """The tags of the answers and errors."""
    return [int(box[ANSWER] if ANSWER in box else box[ERROR]) for box in boxes]


@contextmanager
def warnings() -> Iterator[list[str]]:
    """The warnings in the log."""
    lines: list[str] = []
    with capturedLogs() as events:
        yield lines
    lines += [formatEvent(event) for event in events if is_warning(event)]


def is_warning(event: LogEvent) -> bool:
    return bool(event["log_level"] >= LogLevel.warn)


class FlowTestCase(SynchronousTestCase):
    """The end under test, and a peer that the test controls.

    :ivar late: the `CompareAndSet` and `Put` requests that wait until the test answers them.
    :ivar got: the keys of all `Get` requests that were carried out.
    :ivar value: the answer to each `Get`.
    """

    def setUp(self) -> None:
        self.clock = Clock()
        self.timeouts = Timeouts(self.clock)
        self.late: list[Deferred[Arguments]] = []
        self.over_limits: list[str] = []
        self.got: list[bytes] = []
        self.value = b"v"

    def server(self, **changes: Any) -> Transport:
        """An end with responders."""

        def get(_: Connection, arguments: Arguments) -> Arguments:
            self.got.append(arguments["key"])
            return {"version": 1, "value": self.value}

        def wait(_: Connection, __: Arguments) -> Deferred[Arguments]:
            self.late.append(Deferred())
            return self.late[-1]

        def ping(_: Connection, __: Arguments) -> Arguments:
            return {}

        table: dict[type[amp.Command], Responder] = {
            Ping: ping,
            Get: get,
            Put: wait,
            CompareAndSet: wait,
        }
        limits = replace(DEFAULT_LIMITS, **changes)
        connection = Connection(
            self.timeouts, responders(table), limits, on_refused=self.over_limits.append
        )
        return Transport(connection)

    def client(self, **changes: Any) -> Transport:
        """An end without responders."""
        limits = replace(DEFAULT_LIMITS, **changes)
        return Transport(Connection(self.timeouts, limits=limits))

    def answer(self, number: int, size: int = 0) -> None:
        """Answer the waiting request with this number, with a value of this size."""
        self.late[number].callback({"done": False, "version": 1, "value": b"a" * size})

    def assert_alive(self, transport: Transport) -> None:
        """The connection is open, reads, and answers."""
        self.assertFalse(transport.aborted)
        self.assertTrue(transport.is_reading)
        transport.say(ask(Ping, 999_999))
        self.assertEqual(boxes_in(transport.take()), [{ANSWER: b"999999"}])

    def assert_dropped(self, transport: Transport, lines: list[str], why: str) -> None:
        """The connection was aborted, and one line in the log says why."""
        self.assertTrue(transport.aborted)
        self.assertEqual(len(lines), 1, lines)
        self.assertIn(why, lines[0])
        self.assertIn("10.0.0.9:4000", lines[0])


class RunQueueTests(FlowTestCase):
    """W7: how long a node handles requests before its timers run."""

    def setUp(self) -> None:
        super().setUp()
        self.turns: list[Callable[[], None]] = []
        reactor = SimpleNamespace(callLater=lambda _, call: self.turns.append(call))
        self.queue = RunQueue(reactor, self.timeouts.seconds)
        self.answered: list[str] = []

    def server(self, address: str = "a", **_: Any) -> Transport:
        """An end where three `Ping`s take longer than one reactor iteration may."""

        def ping(_: Connection, __: Arguments) -> Arguments:
            self.answered.append(address)
            self.clock.rightNow += 0.4 * SLICE_SECONDS  # timers do not run meanwhile
            return {}

        table = responders({Ping: ping})
        return Transport(Connection(self.timeouts, table, run_queue=self.queue), address)

    def pings(self, *numbers: int) -> bytes:
        return b"".join(ask(Ping, number) for number in numbers)

    def next_turn(self) -> str:
        """The connections whose requests are answered in the next reactor iteration."""
        self.answered.clear()
        (call,), self.turns = self.turns, []
        call()
        return "".join(self.answered)

    def test_many_requests_in_one_read(self) -> None:
        """Timers run between requests that take long together. The answers keep their order."""
        server = self.server()
        server.say(self.pings(*range(10)))
        self.assertEqual(len(self.answered), 3)
        for answered in (3, 3, 1):
            self.assertFalse(server.is_reading)
            self.assertEqual(len(self.next_turn()), answered)
        server.say(self.pings(10))
        self.assertEqual(tags(boxes_in(server.take())), [*range(11)])
        self.assertEqual(self.turns, [])

    def test_many_connections(self) -> None:
        """The waiting connections share each reactor iteration. A new connection also handles only
        a few requests before it waits."""
        servers = [self.server(address) for address in "abc"]
        for server in servers:
            server.say(self.pings(*range(5)))
        self.assertEqual("".join(self.answered), "aaabc")
        turns = [self.next_turn() for _ in range(3)]
        self.assertEqual(turns, ["abc", "abc", "bbcc"])
        for server in servers:
            self.assertEqual(tags(boxes_in(server.take())), [*range(5)])

    def test_all_reads_of_an_iteration_share_a_limit(self) -> None:
        """Bytes that have waited keep their order, also if their peer has closed its direction."""
        servers = [self.server() for _ in range(30)]
        for server in servers:
            server.say(self.pings(0))
        self.assertEqual(len(self.answered), 19)
        servers[-1].protocol.dataReceived(self.pings(1))
        servers[-1].protocol.readConnectionLost()
        self.assertEqual(len(self.next_turn() + self.next_turn()), 12)
        self.assertEqual(tags(boxes_in(servers[-1].take())), [0, 1])

    def flood(self, count):
        servers = [self.server() for _ in range(count)]
        for server in servers:
            server.say(self.pings(*range(500)))
        for _ in range(15):
            self.next_turn()
        return servers

    def test_a_connection_with_few_requests_passes_a_flood(self) -> None:
        self.flood(60)
        self.server("b").say(self.pings(0, 1))
        self.assertEqual(self.next_turn()[:3], "bba")

    def test_only_a_flood_closes_the_connections_that_ask_for_it(self) -> None:
        servers = self.flood(10)
        servers[0].protocol.drop_when_overdue()
        for _ in range(20):
            self.next_turn()
        self.assertFalse(servers[0].aborted)
        self.flood(10)
        self.assertEqual([each for each in servers if each.aborted], servers[:1])

    def test_only_late_requests_wait_for_admission(self):
        """The budget has room for all of them, but nothing refuses a request in the run queue."""
        begun, timers = [], []

        def get(_, arguments):
            begun.append(arguments["key"])
            self.clock.rightNow += 0.4 * SLICE_SECONDS
            return {"version": 0}

        reactor = SimpleNamespace(callLater=lambda _, run, act: timers.append(act))
        seconds, table = self.timeouts.seconds, responders({Get: get})
        admission = AdmissionControl(reactor, seconds, WriteBatch(), self.queue, lambda: None)
        late, other = (
            Transport(Connection(self.timeouts, table, run_queue=self.queue, admission=admission))
            for _ in range(2)
        )
        keys = [b"%d" % number for number in range(12)]
        late.say(b"".join(ask(Get, number, key=key) for number, key in enumerate(keys)))
        self.next_turn()
        self.assertEqual(begun, keys[:6])

        self.clock.rightNow += LATE_SECONDS
        self.next_turn()
        self.assertEqual((begun, late.is_reading), (keys[:6], True))
        timers.pop()()
        other.say(ask(Get, key=b"other"))
        self.assertEqual(begun, [*keys, b"other"])

    def test_a_member_never_waits(self) -> None:
        """Requests of other members never wait. Otherwise busy clients would make a leader look
        dead."""
        server = self.server()
        server.protocol.skip_run_queue()
        server.say(self.pings(*range(10)))
        self.assertEqual(len(self.answered), 10)

    def test_run_queue_and_slow_reader(self) -> None:
        """A request that has waited in the run queue also waits for room for its answer."""
        server = self.server()
        server.say(self.pings(*range(6)))
        server.protocol.pauseProducing()
        self.assertEqual(self.next_turn(), "")
        server.protocol.resumeProducing()
        self.assertEqual(len(self.answered), 3)
        self.assertEqual(tags(boxes_in(server.take())), [*range(6)])

    def test_one_place_for_each(self) -> None:
        """A connection has only one place in the run queue, even if it continues because its
        answers were read."""
        one, other = self.server("a"), self.server("b")
        one.say(self.pings(*range(20)))
        other.say(self.pings(*range(5)))
        for _ in range(3):
            one.protocol.pauseProducing()
            one.protocol.resumeProducing()
        turns = [self.next_turn() for _ in range(4)]
        self.assertEqual(turns, ["aabb", "aabb", "aaa", "aaa"])

    def test_a_connection_that_is_lost(self) -> None:
        """The waiting requests of a lost connection are not carried out."""
        server = self.server()
        server.say(self.pings(*range(6)))
        server.go()
        self.assertEqual(self.next_turn(), "")

    def test_half_closed_peer(self) -> None:
        """A peer that has closed its own direction still gets all answers."""
        server = self.server()
        server.say(self.pings(*range(6)))
        server.protocol.readConnectionLost()
        self.assertFalse(server.disconnecting)
        self.assertEqual(len(self.next_turn()), 3)
        self.assertEqual(tags(boxes_in(server.take())), [*range(6)])
        self.assertTrue(server.disconnecting or server.disconnected)


class CallsInFlightTests(FlowTestCase):
    """T7: the limits for requests that this end sends."""

    def put(self, client: Transport, size: int = 0) -> Deferred[Arguments]:
        """Send a request. All requests with values of the same size have the same length."""
        arguments = {"key": b"k", "value": b"v" * size}
        return client.protocol.call(Put, arguments, SECONDS)

    def refused(self, client: Transport, size: int = 0) -> Overloaded:
        """The error of a request beyond the limit."""
        client.take()
        error = self.failureResultOf(self.put(client, size), Overloaded).value
        assert isinstance(error, Overloaded)
        self.assertEqual(client.take(), b"", "it was sent all the same")
        self.assertIsInstance(error, NotDone)
        self.assertIn(f"{error.setting}={error.limit}", str(error))
        return error

    def test_requests(self) -> None:
        """The number of requests in flight is limited."""
        client = self.client(requests_in_flight_max=3)
        for _ in range(3):
            self.assertNoResult(self.put(client))
        self.assertEqual(len(boxes_in(client.take())), 3)
        error = self.refused(client)
        self.assertEqual((error.setting, error.limit), ("requests_in_flight_max", 3))

    def test_bytes(self) -> None:
        """The total size of requests in flight is limited."""
        size = len(ask(Put, key=b"k", value=b"v" * 1000))
        for limit, fitting in ((3 * size - 1, 2), (3 * size, 3), (3 * size + 1, 3)):
            client = self.client(request_bytes_in_flight_max=limit)
            for _ in range(fitting):
                self.assertNoResult(self.put(client, 1000))
            self.assertEqual(len(boxes_in(client.take())), fitting)
            error = self.refused(client, 1000)
            self.assertEqual((error.setting, error.limit), ("request_bytes_in_flight_max", limit))

    def test_one_large_request_alone(self) -> None:
        """A single request may be larger than the limit."""
        client = self.client(request_bytes_in_flight_max=1000)
        self.assertNoResult(self.put(client, 5000))
        self.assertEqual(len(boxes_in(client.take())), 1)
        self.refused(client)

    def test_room_again(self) -> None:
        """When a request ends, there is room for another one."""
        size = len(ask(Put, key=b"k", value=b""))
        for end in (self.answered, self.failed, self.cancelled, self.expired):
            for changes in (
                {"requests_in_flight_max": 2},
                {"request_bytes_in_flight_max": 2 * size},
            ):
                client = self.client(**changes)
                calls = [self.put(client), self.put(client)]
                tag = boxes_in(client.take())[1][ASK]
                self.refused(client)
                end(client, tag, calls[1])
                calls.append(self.put(client))
                self.assertEqual(len(boxes_in(client.take())), 1)
                for call in calls:
                    call.addErrback(lambda failure: failure.trap(NoAnswer))

    def answered(self, client: Transport, tag: bytes, call: Deferred[Arguments]) -> None:
        """A request ends with its answer."""
        client.say(answer_box(Put, tag, {"version": 7}))
        self.assertEqual(self.successResultOf(call)["version"], 7)

    def failed(self, client: Transport, tag: bytes, call: Deferred[Arguments]) -> None:
        """A request ends with the peer's error."""
        client.say(write_box({ERROR: tag, ERROR_CODE: b"REFUSED", ERROR_DESCRIPTION: b""}))
        self.failureResultOf(call, Refused)

    def cancelled(self, _: Transport, __: bytes, call: Deferred[Arguments]) -> None:
        """A request is cancelled."""
        call.cancel()
        self.failureResultOf(call, CancelledError)

    def expired(self, _: Transport, __: bytes, call: Deferred[Arguments]) -> None:
        """A request times out."""
        self.clock.pump([SECONDS, 1.0])
        self.failureResultOf(call, NoAnswer)

    def test_lost(self) -> None:
        """When the connection is lost, no request counts any longer."""
        client = self.client(requests_in_flight_max=1)
        call = self.put(client)
        client.go()
        self.failureResultOf(call, NoAnswer)
        self.failureResultOf(self.put(client), NotSent)

    def test_never_pauses(self) -> None:
        """An end without responders always reads, so that two ends never wait for each other."""
        client = self.client()
        calls = [self.put(client, 1 << 20) for _ in range(8)]
        self.assertTrue(client.is_reading, "its own requests are not taken, so it reads nothing")
        for tag in range(1, 9):
            client.say(answer_box(Put, b"%x" % tag, {"version": tag}))
        self.assertEqual([self.successResultOf(call)["version"] for call in calls], [*range(1, 9)])


class IncomingRequestsTests(FlowTestCase):
    """T5: the limits for unanswered requests of the peer."""

    def put(self, transport: Transport, tag: int, size: int = 0) -> None:
        """A request that is answered later."""
        transport.say(ask(Put, tag, key=b"k", value=b"v" * size))

    def overload(self, transport: Transport) -> Overloaded:
        """The only error that the peer gets. The connection stays open."""
        (box,) = boxes_in(transport.take())
        error = error_in(box)
        assert isinstance(error, Overloaded)
        self.assertIn(f"{error.setting}={error.limit}", str(error))
        self.assertFalse(transport.aborted)
        self.assertTrue(transport.is_reading)
        return error

    def test_requests(self) -> None:
        """The number of unanswered requests is limited."""
        transport = self.server(requests_in_flight_max=3)
        for tag in (1, 2, 3):
            self.put(transport, tag)
            self.assertEqual(transport.take(), b"")
        self.put(transport, 4)
        error = self.overload(transport)
        self.assertEqual((error.setting, error.limit), ("requests_in_flight_max", 3))
        self.assertEqual(len(self.late), 3)

    def test_requests_of_one_read(self) -> None:
        """The limit also holds for requests that arrive together. Each refusal is reported."""
        transport = self.server(requests_in_flight_max=3)
        transport.say(b"".join(ask(Put, tag, key=b"k", value=b"") for tag in range(1, 8)))
        self.assertEqual(tags(boxes_in(transport.take())), [4, 5, 6, 7])
        self.assertEqual(self.over_limits, ["requests_in_flight_max"] * 4)
        for number in range(3):
            self.answer(number)
        self.assertEqual(tags(boxes_in(transport.take())), [1, 2, 3])
        self.assert_alive(transport)

    def test_what_is_answered_at_once_is_not_in_flight(self) -> None:
        """Requests that are answered at once do not count."""
        transport = self.server(requests_in_flight_max=1, request_bytes_in_flight_max=1)
        transport.say(b"".join(ask(Get, tag, key=b"k") for tag in range(1, 100)))
        answers = boxes_in(transport.take())
        self.assertEqual(tags(answers), [*range(1, 100)])
        self.assertTrue(all(ANSWER in box for box in answers))

    def fitting(self, limit: int, size: int) -> int:
        """How many requests of one size are accepted within a limit of bytes."""
        transport = self.server(request_bytes_in_flight_max=limit)
        self.late.clear()
        for tag in (1, 2, 3, 4):
            self.put(transport, tag, size)
        for box in boxes_in(transport.take()):
            error = error_in(box)
            assert isinstance(error, Overloaded)
            self.assertEqual((error.setting, error.limit), ("request_bytes_in_flight_max", limit))
        self.assertFalse(transport.aborted)
        return len(self.late)

    def test_bytes(self) -> None:
        """The total size of unanswered requests may reach the limit, but not exceed it."""
        size = 1000
        most = len(ask(Put, key=b"k", value=b"v" * size))
        least: dict[int, int] = {}
        for count in (2, 3):
            limits = range(count * size, count * most + 2)
            fitting = [self.fitting(limit, size) for limit in limits]
            self.assertEqual(fitting, sorted(fitting), "a smaller limit has let more in")
            self.assertEqual((fitting[0], fitting[-1]), (count - 1, count))
            least[count] = limits[fitting.index(count)]
        self.assertEqual(3 * least[2], 2 * least[3], "at the limit is not over it")

    def test_one_large_request_alone(self) -> None:
        """A single request may be larger than the limit."""
        transport = self.server(request_bytes_in_flight_max=1000)
        self.put(transport, 1, 5000)
        self.assertEqual(len(self.late), 1)
        self.put(transport, 2)
        self.assertEqual(self.overload(transport).setting, "request_bytes_in_flight_max")
        self.answer(0)
        transport.take()
        self.put(transport, 3, 5000)
        self.assertEqual(len(self.late), 2)

    def test_room_again(self) -> None:
        """When a request is answered, there is room for another one."""
        for changes, fitting in (
            ({"requests_in_flight_max": 2}, 2),
            ({"request_bytes_in_flight_max": 900}, 1),
            ({"request_bytes_in_flight_max": 2500}, 2),
        ):
            for result in ({"version": 1}, Failure(Refused("no")), Failure(ZeroDivisionError())):
                self.late.clear()
                transport = self.server(**changes)
                for tag in range(fitting):
                    self.put(transport, tag, 1000)
                for again in (1, 2):
                    self.put(transport, 8, 1000)
                    self.overload(transport)
                    self.late[again - 1].callback(result)
                    self.flushLoggedErrors(ZeroDivisionError)
                    self.assertEqual(len(boxes_in(transport.take())), 1)
                    self.put(transport, 9, 1000)
                    self.assertEqual(transport.take(), b"")
                    self.assertEqual(len(self.late), fitting + again)

    def test_requests_without_a_tag(self) -> None:
        """The limits also hold for requests that want no answer."""
        transport = self.server(requests_in_flight_max=3)
        silent = write_box(codec_box(ask(CompareAndSet, key=b"k", value=b"", version=0)))
        transport.say(10 * silent)
        self.assertEqual(len(self.late), 3)
        self.assertEqual(transport.take(), b"")
        self.answer(0)
        self.assertEqual(transport.take(), b"")
        transport.say(silent)
        self.assertEqual(len(self.late), 4)

    def test_of_a_lost_connection(self) -> None:
        """When the connection is lost, its requests are cancelled, and counted only once."""
        stubborn: Deferred[Arguments] = Deferred()

        async def work() -> Arguments:
            try:
                return await Deferred()
            except CancelledError:
                return await stubborn

        def wait(_: Connection, __: Arguments) -> Deferred[Arguments]:
            return Deferred.fromCoroutine(work())

        held: list[int] = []
        table = responders({Put: wait})
        transport = Transport(Connection(self.timeouts, table, on_held_bytes=held.append))
        self.put(transport, 1, 1000)
        self.assertGreater(held[-1], 1000)
        transport.go()
        before = len(held)
        stubborn.callback({"version": 1})
        self.assertEqual(transport.protocol.unanswered, 0)
        self.assertEqual(len(held), before)

    def test_each_connection_for_itself(self) -> None:
        """The limits hold for each connection separately."""
        greedy, other = self.server(requests_in_flight_max=2), self.server(requests_in_flight_max=2)
        for tag in range(1, 10):
            self.put(greedy, tag)
        self.put(other, 1)
        self.assertEqual(other.take(), b"")
        self.assert_alive(other)


def codec_box(data: bytes) -> Box:
    """A request without its tag."""
    (box,) = boxes_in(data)
    return {key: value for key, value in box.items() if key != ASK}


FILLING = b"v" * (TRANSPORT_BYTES_MAX + 1000)
"""A value that makes an answer after which the transport has enough."""
FILLING_BYTES = len(answer_box(Get, b"1", {"version": 1, "value": FILLING}))


def late_bytes(size: int) -> int:
    """The length of the late answer to a request whose tag has two digits."""
    answer = {"done": False, "version": 1, "value": b"a" * size}
    return len(answer_box(CompareAndSet, b"10", answer))


class UnreadTests(FlowTestCase):
    """T5: the peer sends requests, but does not read the answers."""

    value_bytes = 10_000

    def setUp(self) -> None:
        super().setUp()
        self.value = b"v" * self.value_bytes

    def gets(self, count: int, first: int = 1) -> bytes:
        """Requests that are answered at once."""
        return b"".join(ask(Get, tag, key=b"%d" % tag) for tag in range(first, first + count))

    def test_what_is_small_does_not_pause(self) -> None:
        """A few small answers do not stop the reading."""
        transport = self.server()
        transport.say(self.gets(6))
        self.assertTrue(transport.is_reading)
        self.assertEqual(tags(boxes_in(transport.take())), [*range(1, 7)])

    def test_paused(self) -> None:
        """While the peer does not read its answers, the node reads no more requests."""
        transport = self.server()
        transport.say(self.gets(500))
        self.assertFalse(transport.is_reading)
        most = (TRANSPORT_BYTES_MAX + BATCH_BYTES_MAX) // self.value_bytes + 3
        self.assertLess(len(self.got), most)
        self.assertFalse(transport.aborted)

    def test_resumed(self) -> None:
        """When the peer reads again, it gets all answers once and in order."""
        transport = self.server()
        transport.say(self.gets(100))
        read = b""
        while piece := transport.take(30_000):
            self.assertEqual(transport.is_reading, len(self.got) == 100, "some wait")
            read += piece
            unread = transport.written - len(read)
            self.assertLess(unread, TRANSPORT_BYTES_MAX + BATCH_BYTES_MAX + 2 * self.value_bytes)
        self.assertEqual(tags(boxes_in(read)), [*range(1, 101)])
        self.assertEqual(self.got, [b"%d" % tag for tag in range(1, 101)])
        self.assert_alive(transport)

    def test_read_while_paused(self) -> None:
        """Requests that were read before the pause wait, and are carried out in order
        afterwards."""
        transport = self.server()
        transport.say(self.gets(100))
        before = len(self.got)
        for first in (101, 102, 103):
            transport.protocol.dataReceived(self.gets(1, first))
        self.assertEqual(len(self.got), before)
        self.assertEqual(tags(boxes_in(transport.take())), [*range(1, 104)])
        self.assert_alive(transport)

    def test_read_while_paused_and_nothing_waits(self) -> None:
        """The same holds for the first request that has to wait."""
        self.value = FILLING
        transport = self.server()
        transport.say(ask(Get, 1, key=b"k"))
        transport.protocol.dataReceived(ask(Get, 2, key=b"k"))
        self.assertEqual(len(self.got), 1)
        self.assertEqual(tags(boxes_in(transport.take())), [1, 2])

    def test_paused_again_and_again(self) -> None:
        """A connection can be paused many times, and its memory stays limited."""
        transport = self.server()
        for first in range(1, 1000, 100):
            transport.say(self.gets(100, first))
            self.assertFalse(transport.is_reading)
            self.assertLess(len(self.got), first + 20)
            self.assertEqual(tags(boxes_in(transport.take())), [*range(first, first + 100)])
        self.assert_alive(transport)

    def test_dropped_among_requests(self) -> None:
        """After the node has dropped the connection, it carries out no more of its requests."""

        def get(_: Connection, arguments: Arguments) -> Arguments:
            self.got.append(arguments["key"])
            connection.drop("for a test")
            return {"version": 1, "value": b"v"}

        connection = Connection(self.timeouts, responders({Get: get}))
        transport = Transport(connection)
        transport.say(ask(Get, 1, key=b"k") + ask(Get, 2, key=b"l"))
        self.assertEqual((self.got, transport.written), ([b"k"], 0))

    def test_dropped_while_answering(self) -> None:
        """The waiting requests of a dropped connection are removed from memory at once."""
        self.value = FILLING
        table = responders({Get: lambda _, __: {"version": 1, "value": FILLING}})
        connection = Connection(
            self.timeouts, table, on_held_bytes=lambda _: connection.drop("it holds too much")
        )
        transport = Transport(connection)
        transport.say(ask(Get, 1, key=b"k") * 10)
        self.assertTrue(transport.aborted)
        self.assertEqual(connection._dispatcher.held_bytes, 0)

    def test_half_closed_while_paused(self) -> None:
        """A peer that has closed its own direction gets all answers, and then the connection
        closes."""
        self.value = FILLING
        transport = self.server()
        transport.say(b"".join(ask(Get, tag, key=b"k") for tag in range(1, 6)))
        self.assertLess(len(self.got), 5)
        transport.protocol.readConnectionLost()
        self.assertEqual(tags(boxes_in(transport.take())), [1, 2, 3, 4, 5])
        assert transport.lost is not None
        self.assertTrue(transport.lost.check(ConnectionDone))

    def test_lost_while_paused(self) -> None:
        """The waiting requests of a lost connection are not carried out."""
        transport = self.server()
        transport.say(self.gets(100))
        before = len(self.got)
        transport.go()
        transport.protocol.resumeProducing()
        self.assertEqual(len(self.got), before)

    def late_server(self, count: int, **changes: Any) -> Transport:
        """A server with this many unanswered requests, tagged 10, 11, ... Then it is paused."""
        self.late.clear()
        transport = self.server(**changes)
        for tag in range(10, 10 + count):
            transport.say(ask(CompareAndSet, tag, key=b"k", value=b"", version=0))
        before, self.value = self.value, FILLING
        transport.say(ask(Get, 1, key=b"filling"))
        self.value = before
        self.assertFalse(transport.is_reading)
        return transport

    def test_late_answers_at_the_limit(self) -> None:
        """Late answers may reach the limit for unread answers, but not exceed it."""
        unread = FILLING_BYTES + 10 * late_bytes(5000)
        for limit in (unread - 1, unread, unread + 1):
            transport = self.late_server(10, answer_bytes_unread_max=limit)
            with warnings() as lines:
                for number in range(9):
                    self.answer(number, 5000)
                self.assertFalse(transport.aborted)
                self.answer(9, 5000)
            self.assertEqual((lines, transport.aborted), ([], False))
            boxes = boxes_in(transport.take())
            self.assertEqual(tags(boxes), [1, *range(10, 20)])
            self.assertEqual(ERROR in boxes[-1], limit < unread)
            self.assert_alive(transport)

    def test_one_late_answer_over_the_limit(self) -> None:
        """A single late answer may be larger than the limit."""
        transport = self.server(answer_bytes_unread_max=MIB)
        transport.say(ask(CompareAndSet, 10, key=b"k", value=b"", version=0))
        self.answer(0, 3 * MIB)
        (box,) = boxes_in(transport.take())
        self.assertEqual(box[ANSWER], b"10")

    def test_late_answers_without_room(self) -> None:
        """If there is no room for a late answer, its request gets an error, and the connection
        stays open."""
        size = 12 * MIB
        transport = self.late_server(4)
        with warnings() as lines:
            for number in range(4):
                self.answer(number, size)
            self.assertLess(transport.protocol._send_queue.unread_bytes, 40 * MIB)
            boxes = boxes_in(transport.take())
        self.assertEqual((lines, transport.aborted), ([], False))
        self.assertEqual(sorted(tags(boxes)), [1, 10, 11, 12, 13])
        refused = [box for box in boxes if ERROR in box]
        self.assertEqual(tags(refused), [12, 13])
        for box in refused:
            self.assertIsInstance(error_in(box), OutcomeUnknown)
            self.assertIn(f"answer_bytes_unread_max={32 * MIB}", str(error_in(box)))
        self.assert_alive(transport)

    def test_dropped(self) -> None:
        """After the connection was dropped, further answers take no memory, and are not logged."""
        limit = FILLING_BYTES + 50_000
        transport = self.late_server(100, answer_bytes_unread_max=limit)
        with warnings() as lines:
            for number in range(100):
                self.answer(number, 10_000)
        self.assert_dropped(transport, lines, f"answer_bytes_unread_max={limit}")
        self.assertLess(transport.written, limit + late_bytes(10_000))
        with warnings() as lines:
            transport.go()
        self.assertEqual(lines, [])

    def test_errors_count_too(self) -> None:
        """Errors count for the limit, too."""
        limit = FILLING_BYTES + 5_000
        transport = self.late_server(100, answer_bytes_unread_max=limit)
        with warnings() as lines:
            for late in self.late:
                late.errback(Failure(Refused("r" * 1000)))
        self.assert_dropped(transport, lines, f"answer_bytes_unread_max={limit}")

    def test_what_was_read_does_not_count(self) -> None:
        """Answers that the peer has read no longer count."""
        limit = FILLING_BYTES + 50_000
        transport = self.late_server(100, answer_bytes_unread_max=limit)
        read = b""
        with warnings() as lines:
            for number in range(100):
                self.answer(number, 10_000)
                if number % 4 == 3:
                    read += transport.take()
        self.assertEqual((lines, transport.aborted), ([], False))
        self.assertEqual(tags(boxes_in(read)), [1, *range(10, 110)])

    def test_still_behind(self) -> None:
        """If the peer has read only a part of its answers, the node still reads no more
        requests."""
        transport = self.late_server(100)
        for number in range(100):
            self.answer(number, 10_000)
        transport.take(FILLING_BYTES)
        self.assertGreater(transport.protocol._send_queue.backlog_bytes, 900_000)
        self.assertFalse(transport.is_reading)
        self.assertEqual(len(boxes_in(transport.take())), 100)
        self.assert_alive(transport)

    def test_slow_but_steady(self) -> None:
        """A peer that reads slowly but steadily is not dropped, although it never catches up."""
        limit = FILLING_BYTES + 100_000
        transport = self.late_server(200, answer_bytes_unread_max=limit)
        read = b""
        with warnings() as lines:
            for number in range(200):
                self.answer(number, 10_000)
                read += transport.take(late_bytes(10_000))
                self.assertGreater(transport.protocol._send_queue.unread_bytes, 0)
        self.assertEqual((lines, transport.aborted), ([], False))
        self.assertGreater(len(read), 10 * limit)
        read += transport.take()
        self.assertEqual(tags(boxes_in(read)), [1, *range(10, 210)])
        self.assert_alive(transport)

    def test_calls_of_a_dropped_connection_end(self) -> None:
        """Requests to the peer fail at once when the connection is dropped, and not after their
        timeouts."""
        transport = self.late_server(100, answer_bytes_unread_max=FILLING_BYTES + 5_000)
        calls = [transport.protocol.call(Ping, {}, SECONDS) for _ in range(3)]
        for late in self.late:
            late.errback(Failure(Refused("r" * 1000)))
        transport.go()
        for call in calls:  # none had left: they waited behind the answers
            error = self.failureResultOf(call, NotSent).value
            self.assertIn("answer_bytes_unread_max", str(error))

    def test_closing(self) -> None:
        """A closing connection ends as soon as the peer has read everything."""
        for size in (10, 2 * TRANSPORT_BYTES_MAX):
            self.value = b"v" * size
            transport = self.server()
            transport.say(self.gets(1))
            transport.protocol.close()
            self.assertEqual(tags(boxes_in(transport.take())), [1])
            self.assertIsNotNone(transport.lost, f"still open after an answer of {size} bytes")
            assert transport.lost is not None
            self.assertTrue(transport.lost.check(ConnectionDone))


class BothEndsTests(FlowTestCase):
    """Two of our ends, joined by a network with almost no buffer."""

    def test_neither_waits_for_the_other(self) -> None:
        """Large requests in one direction and large answers in the other do not block each
        other."""
        self.value = b"v" * 200_000
        client, server = self.client(), self.server()
        arguments: Arguments = {"key": b"k" * 200_000}
        calls = [client.protocol.call(Get, arguments, SECONDS) for _ in range(50)]
        while self.carry(client, server) or self.carry(server, client):
            pass
        for call in calls:
            self.assertEqual(len(self.successResultOf(call)["value"]), 200_000)
        self.assertFalse(client.aborted or server.aborted)

    def carry(self, sender: Transport, receiver: Transport) -> bool:
        """Move a few bytes, if the receiver reads. Returns whether there were any."""
        data = sender.take(CHUNK_BYTES) if receiver.is_reading else b""
        if data:
            receiver.say(data)
        return bool(data)


class BoxTests(FlowTestCase):
    """T5: the limits for a box on a connection."""

    def refusal(self, boxes: BoxLimits, request: bytes) -> TooLarge | None:
        """The error for a request, if there is one. The connection stays open."""
        transport = self.server(boxes=boxes)
        transport.say(request)
        (box,) = boxes_in(transport.take())
        self.assertEqual(tags([box]), [1])
        self.assert_alive(transport)
        if ANSWER in box:
            return None
        error = error_in(box)
        assert isinstance(error, TooLarge)
        self.assertIn(f"{error.setting}={error.limit}", str(error))
        return error

    def test_bytes(self) -> None:
        """The size of a box may reach the limit, but not exceed it."""
        request = ask(Get, key=b"k" * 1000)
        size = len(request) - len(b"\0\0")
        for limit in (size, size + 1):
            self.assertIsNone(self.refusal(replace(WIDE_OPEN, box_bytes_max=limit), request))
        error = self.refusal(replace(WIDE_OPEN, box_bytes_max=size - 1), request)
        assert error is not None
        self.assertEqual(error.details(), {
            "setting": "box_bytes_max", "limit": size - 1, "actual": size
        })  # fmt: skip

    def test_pairs(self) -> None:
        """The same holds for the number of pairs."""
        request = ask(Get, key=b"k", timeout_ms=1)
        pairs = len(boxes_in(request)[0])
        for limit in (pairs, pairs + 1):
            self.assertIsNone(self.refusal(replace(WIDE_OPEN, box_pairs_max=limit), request))
        error = self.refusal(replace(WIDE_OPEN, box_pairs_max=pairs - 1), request)
        assert error is not None
        self.assertEqual(error.details(), {
            "setting": "box_pairs_max", "limit": pairs - 1, "actual": pairs
        })  # fmt: skip

    def test_answer(self) -> None:
        """An answer beyond the limit fails its own request, and no other."""
        answer = answer_box(Get, b"1", {"version": 1, "value": b"v" * 1000})
        size = len(answer) - len(b"\0\0")
        for limit in (size - 1, size, size + 1):
            client = self.client(boxes=replace(WIDE_OPEN, box_bytes_max=limit))
            call = client.protocol.call(Get, {"key": b"k"}, SECONDS)
            other = client.protocol.call(Ping, {}, SECONDS)
            client.say(answer + write_box({ANSWER: b"2"}))
            self.assertEqual(self.successResultOf(other), {})
            if limit < size:
                error = self.failureResultOf(call, OutcomeUnknown).value
                self.assertIn(f"box_bytes_max={limit}", str(error))
            else:
                self.assertEqual(len(self.successResultOf(call)["value"]), 1000)


class StockClient(amp.AMP):
    """A program with Twisted's own AMP."""


class IdleTests(FlowTestCase):
    """T8: the peer does nothing. The checks are a second apart."""

    def check_idle(self, transport: Transport, times: int = 1) -> None:
        """Let this many seconds pass."""
        for _ in range(times):
            transport.protocol.check_idle(1.0)

    def test_idle(self) -> None:
        """A connection is closed after the idle limit, and not earlier."""
        for limit in (19, 20, 21):
            transport = self.server(idle_seconds_max=limit)
            transport.say(ask(Ping))
            transport.take()
            with warnings() as lines:
                self.check_idle(transport, 1 + 19)
                self.assertEqual(transport.aborted, limit == 19)
                self.check_idle(transport)
                self.assertEqual(transport.aborted, limit <= 20)
            if limit <= 20:
                self.assert_dropped(transport, lines[:1], f"idle_seconds_max={limit}")
            else:
                self.assert_alive(transport)

    def test_stock_client(self) -> None:
        """A stock client sends no pings, but its connection stays open while it is in use."""
        transport = self.server(idle_seconds_max=20)
        stock, wire = StockClient(), StringTransport()
        stock.makeConnection(wire)
        for _ in range(10):
            self.check_idle(transport, 19)
            asked = stock.callRemote(Get, key=b"k")
            transport.say(wire.value())
            wire.clear()
            stock.dataReceived(transport.take())
            self.assertEqual(self.successResultOf(asked)["value"], b"v")
        self.assertFalse(transport.aborted)
        self.check_idle(transport, 1 + 20)
        self.assertTrue(transport.aborted)

    def test_fresh_connection(self) -> None:
        """A connection that is made just before a check gets the full time."""
        transport = self.server(idle_seconds_max=10)
        transport.protocol.check_idle(10.0)
        self.assert_alive(transport)

    def test_waiting_for_an_answer_is_not_idle(self) -> None:
        """A client that waits for a slow request is not idle."""
        transport = self.server(idle_seconds_max=5)
        transport.say(ask(Put, key=b"k", value=b"v"))
        self.check_idle(transport, 50)
        self.answer(0)
        self.check_idle(transport, 4)
        self.assertFalse(transport.aborted)
        self.check_idle(transport, 2)
        self.assertTrue(transport.aborted)

    def test_taking_an_answer_is_a_sign_of_life(self) -> None:
        """A client that reads a large answer is not idle."""
        self.value = FILLING
        transport = self.server(idle_seconds_max=5)
        transport.say(ask(Get, key=b"k"))
        self.check_idle(transport, 4)
        self.assertEqual(tags(boxes_in(transport.take())), [1])
        self.check_idle(transport, 4)
        self.assert_alive(transport)

    def test_having_taken_an_answer_is_none(self) -> None:
        """A peer that has read an answer before, and does nothing now, is idle."""
        self.value = FILLING
        transport = self.server(idle_seconds_max=5)
        transport.say(ask(Get, key=b"k"))
        transport.take()
        self.check_idle(transport, 10)
        self.assertTrue(transport.aborted)


class SlowTests(FlowTestCase):
    """T5: the peer begins a box and does not finish it. The checks are five seconds apart."""

    least_bytes = 500

    def setUp(self) -> None:
        super().setUp()
        self.request = ask(Get, key=b"k" * 60_000)

    def begin(self, **changes: Any) -> Transport:
        """A server that has read the beginning of a request."""
        transport = self.server(box_bytes_per_second_min=100, **changes)
        transport.say(self.request[:1])
        self.check_idle(transport)
        self.sent_bytes = 1
        return transport

    def go_on(self, transport: Transport, size: int) -> None:
        """Send the next bytes of the request, and wait for a check."""
        transport.say(self.request[self.sent_bytes : self.sent_bytes + size])
        self.sent_bytes += size
        self.check_idle(transport)

    def check_idle(self, transport: Transport) -> None:
        transport.protocol.check_idle(5.0)

    def test_progress(self) -> None:
        """A box that grows at the minimum speed may go on. A slower one ends the connection."""
        for size in (self.least_bytes - 1, self.least_bytes, self.least_bytes + 1):
            transport = self.begin()
            with warnings() as lines:
                self.go_on(transport, size)
            if size < self.least_bytes:
                self.assert_dropped(transport, lines, "box_bytes_per_second_min=100")
            else:
                self.assertEqual((lines, transport.aborted), ([], False))

    def test_one_byte(self) -> None:
        """A byte now and then is too slow."""
        transport = self.begin(idle_seconds_max=1000)
        self.go_on(transport, 1)
        self.assertTrue(transport.aborted)

    def test_large_box_over_several_sweeps(self) -> None:
        """A large box may take many checks if it is fast enough."""
        transport = self.begin()
        for _ in range(100):
            self.go_on(transport, 600)
        self.assertFalse(transport.aborted)
        transport.say(self.request[self.sent_bytes :])
        self.assertEqual(tags(boxes_in(transport.take())), [1])
        self.assert_alive(transport)

    def test_begun_just_before_a_sweep(self) -> None:
        """A box that begins just before a check gets the full time."""
        transport = self.server(box_bytes_per_second_min=100)
        transport.say(self.request[:1])
        self.check_idle(transport)
        self.assertFalse(transport.aborted)
        transport.say(self.request[1:])
        transport.take()
        for at in range(20):
            transport.say(self.request[:1] if at % 2 == 0 else self.request[1:])
            self.check_idle(transport)
            self.assertFalse(transport.aborted)
            if at % 2 == 0:
                transport.say(self.request[1:])
                transport.say(self.request[:1])

    def test_another_box(self) -> None:
        """A client that sends small boxes slowly is not dropped, although each check finds an
        unfinished box."""
        transport = self.begin()
        small = ask(Ping)
        transport.say(self.request[1:])
        for _ in range(10):
            transport.say(small[:3])
            self.check_idle(transport)
            transport.say(small[3:])
        self.assertFalse(transport.aborted)

    def test_between_boxes(self) -> None:
        """A client may pause between two boxes."""
        transport = self.server(box_bytes_per_second_min=100)
        transport.say(ask(Ping))
        for _ in range(10):
            self.check_idle(transport)
        self.assertEqual(tags(boxes_in(transport.take())), [1])
        self.assert_alive(transport)

    def test_not_while_we_do_not_read(self) -> None:
        """While the node itself does not read, a box cannot be too slow."""
        self.value = FILLING
        transport = self.server(box_bytes_per_second_min=100)
        transport.say(ask(Get, key=b"k") + self.request[:1])
        self.assertFalse(transport.is_reading)
        for _ in range(3):
            self.check_idle(transport)
        self.assertFalse(transport.aborted)
        transport.take()
        self.check_idle(transport)
        self.assertFalse(transport.aborted, "it has had no time to send anything")
        self.check_idle(transport)
        self.assertTrue(transport.aborted)


class HttpTests(FlowTestCase):
    """``curl`` at the wrong port."""

    def test_hint(self) -> None:
        """It gets one response, the log gets one line, and the connection is closed."""
        transport = self.server()
        with warnings() as lines:
            transport.say(b"GET / HTTP/1.1\r\n\r\n")
        head, body = transport.take().split(b"\r\n\r\n")
        self.assertRegex(head, rb"(?s)\AHTTP/1.1 400 .*Content-Length: %d\Z" % len(body))
        self.assertIn(b"--http", body)
        self.assertIsNotNone(transport.lost)
        self.assertEqual(len(lines), 1)

    def test_only_at_the_start(self) -> None:
        """Later, unread answers could keep the connection open."""
        transport = self.server()
        with warnings():
            transport.say(b"\0\0")
            transport.say(b"GET / HTTP/1.1\r\n\r\n")
        self.assertEqual((transport.aborted, transport.written), (True, 0))


class LogTests(FlowTestCase):
    """T5: what peers can do to the log."""

    def test_one_line_a_second(self) -> None:
        """Connections that are dropped again and again cause one line a second. It says how many
        were left out."""
        log = RateLimitedLog(Logger(namespace="kvtwist.tests"), self.clock.seconds)
        garbage = b"GET / HTTP/1.1\r\n"
        with warnings() as lines:
            for _ in range(3):
                for _ in range(10):
                    transport = Transport(Connection(self.timeouts, rate_limited_log=log))
                    transport.say(garbage)
                    self.assertTrue(transport.aborted)
                self.clock.advance(INTERVAL_SECONDS)
        self.assertEqual(len(lines), 3)
        self.assertNotIn("more such lines", lines[0])
        for line in lines[1:]:
            self.assertIn("(and 9 more such lines)", line)
