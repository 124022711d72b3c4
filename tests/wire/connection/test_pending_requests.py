"""Data commands that are answered later have the same limits, timeouts and ends as all others."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from hypothesis import given
from hypothesis import strategies as st
from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.errors import KvtwistError, OutcomeUnknown, Unavailable
from kvtwist.wire.amp.boxes import (
    ANSWER,
    BOX_BYTES,
    ERROR_CODE,
    ERROR_DESCRIPTION,
    VALUE_BYTES_MAX,
    BoxReader,
    size_bytes,
)
from kvtwist.wire.codecs import fast_codec
from kvtwist.wire.commands import CompareAndSet, Get, Ping, Put
from kvtwist.wire.connection.connection import Arguments, Connection, PendingRequest, responders
from kvtwist.wire.connection.limits import DEFAULT_LIMITS, ConnectionLimits
from kvtwist.wire.connection.timeouts import TICK_SECONDS, Timeouts
from kvtwist.wire.connection.writer import BATCH_BYTES_MAX
from kvtwist.wire.write_batch import WriteBatch
from tests.wire.boxes import request_box
from tests.wire.connection.test_fast_requests import get, put
from tests.wire.connection.test_flow_control import Transport
from tests.wire.loopback import Loopback, RawPeer, cut_at
from tests.wire.properties import examples

SECONDS = 5.0


class Waiting(PendingRequest):
    """A request that waits until the test answers it."""

    __slots__ = ("arguments", "disk")

    def __init__(self, disk: Disk, arguments: Arguments) -> None:
        self.disk = disk
        self.arguments = arguments

    def begin(self) -> None:
        self.disk.waiting.append(self.settle)

    def timeout_error(self) -> KvtwistError:
        if "value" in self.arguments:
            return OutcomeUnknown("the write was not answered in time")
        return Unavailable("the read was not answered in time")

    def settle(self, what: bytes | Unavailable) -> None:
        """Answer it."""
        if isinstance(what, Unavailable):
            self.fail(what)
        elif "value" in self.arguments:
            self.answer({"version": 8})
        else:
            self.answer_body(fast_codec.get_answer(7, what))


class Disk:
    """A store that answers nothing at once.

    :ivar waiting: the requests that wait, in their order. Each is called with the value for a
        `Get`.
    """

    def __init__(self, limits: ConnectionLimits = DEFAULT_LIMITS, is_frequent: bool = True) -> None:
        self.waiting: list[Callable[[bytes | Unavailable], None]] = []
        self.held: list[int] = []
        self.clock = Clock()
        self.write_batch = WriteBatch()
        self.server = Connection(
            Timeouts(self.clock),
            responders(
                {
                    Get: lambda _, arguments: Waiting(self, arguments),
                    Put: lambda _, arguments: Waiting(self, arguments),
                    CompareAndSet: lambda _, __: Deferred(),
                    Ping: lambda _, __: {},
                }
            ),
            limits,
            on_held_bytes=self.held.append,
            write_batch=self.write_batch,
        )
        if not is_frequent:
            self.server._fast_box_bytes_max = 0

    def settle(self, value: bytes = b"v") -> None:
        """Answer the oldest request."""
        self.waiting.pop(0)(value)


class PendingTests(SynchronousTestCase):
    """A server that answers later."""

    def join(self, limits: ConnectionLimits = DEFAULT_LIMITS) -> tuple[RawPeer, Loopback, Disk]:
        """A peer that sends any bytes, and the server."""
        peer, disk = RawPeer(), Disk(limits)
        return peer, Loopback(peer, disk.server), disk

    def test_answers(self) -> None:
        """Each request is answered once, in the order in which they are done."""
        peer, wire, disk = self.join()
        for request in (get(b"1", b"k"), put(b"2", b"k", b"v"), get(b"3", b"k")):
            peer.say_bytes(request)
            wire.pump()
        self.assertEqual(disk.server.unanswered, 3)
        disk.waiting.reverse()
        for _ in range(3):
            disk.waiting[0](b"v")
            disk.settle(b"a second time")
        wire.pump()
        self.assertEqual([box[ANSWER] for box in peer.boxes], [b"3", b"2", b"1"])
        self.assertEqual([box.get(b"value") for box in peer.boxes], [b"v", None, b"v"])
        self.assertEqual(disk.server.unanswered, 0)

    def test_long_tags(self) -> None:
        """A request with a tag of any length is answered, and is over then."""
        peer, wire, disk = self.join()
        tags = [b"t" * size for size in (0, 255, 256, VALUE_BYTES_MAX)]
        for tag in tags:
            peer.say_bytes(request_box(Get, tag, {"key": b"k"}))
            wire.pump()
            disk.settle()
            wire.pump()
        self.assertEqual([box[ANSWER] for box in peer.boxes], tags)
        self.assertEqual(disk.server.unanswered, 0)

    def test_errors(self) -> None:
        """A late error reaches the peer."""
        peer, wire, disk = self.join()
        peer.say_bytes(put(b"1", b"k", b"v"))
        wire.pump()
        disk.waiting[0](Unavailable("no majority"))
        disk.waiting[0](b"too late")
        wire.pump()
        self.assertEqual([box[ERROR_CODE] for box in peer.boxes], [b"UNAVAILABLE"])
        self.assertEqual(disk.server.unanswered, 0)

    def test_requests_in_flight(self) -> None:
        """T5: the number of waiting requests is limited, with any codec and command."""
        for others in (0, 1):
            peer, wire, disk = self.join(replace(DEFAULT_LIMITS, requests_in_flight_max=3))
            wanted = {"key": b"k", "value": b"v", "version": 0}
            peer.say_bytes(request_box(CompareAndSet, b"0", wanted) * others)
            wire.pump()
            peer.say_bytes(b"".join(put(b"%d" % at, b"k", b"v") for at in range(3 - others)))
            wire.pump()
            self.assertEqual((len(disk.waiting), peer.boxes), (3 - others, []))
            peer.say_bytes(put(b"9", b"k", b"v"))
            wire.pump()
            self.assertEqual([box[ERROR_CODE] for box in peer.boxes], [b"OVERLOADED"])
            self.assertIn(b"requests_in_flight_max", peer.boxes[0][ERROR_DESCRIPTION])
            self.assertEqual(len(disk.waiting), 3 - others)
            disk.settle()
            peer.say_bytes(put(b"10", b"k", b"v"))
            wire.pump()
            self.assertEqual(len(disk.waiting), 3 - others, "there is room again")

    def test_bytes_in_flight(self) -> None:
        """T5: their total size may reach the limit, but not exceed it. A single request may be
        larger."""
        size = size_bytes(BoxReader(DEFAULT_LIMITS.boxes).feed(put(b"1", b"k", b"v" * 100))[0])
        for limit, refused in ((2 * size, False), (2 * size - 1, True)):
            peer, wire, disk = self.join(replace(DEFAULT_LIMITS, request_bytes_in_flight_max=limit))
            for tag in (b"1", b"2"):
                peer.say_bytes(put(tag, b"k", b"v" * 100))
                wire.pump()
            self.assertEqual([ERROR_CODE in box for box in peer.boxes], [True] * refused)
            self.assertEqual(len(disk.waiting), 2 - refused)
        peer, wire, disk = self.join(replace(DEFAULT_LIMITS, request_bytes_in_flight_max=1))
        peer.say_bytes(put(b"1", b"k", b"v"))
        wire.pump()
        self.assertEqual(len(disk.waiting), 1)

    def test_timeout(self) -> None:
        """Promise 5: each request ends by its deadline. A write may have been done anyway. A later
        answer is ignored."""
        peer, wire, disk = self.join()
        peer.say_bytes(put(b"1", b"k", b"v") + get(b"2", b"k"))
        wire.pump()
        disk.clock.pump([TICK_SECONDS] * int((SECONDS - TICK_SECONDS) / TICK_SECONDS))
        wire.pump()
        self.assertEqual(peer.boxes, [], "not before it")
        disk.clock.pump([TICK_SECONDS] * 2)
        wire.pump()
        codes = [box[ERROR_CODE] for box in peer.boxes]
        self.assertEqual(codes, [b"OUTCOME_UNKNOWN", b"UNAVAILABLE"])
        self.assertEqual(disk.server.unanswered, 0)
        disk.settle()
        disk.settle()
        wire.pump()
        self.assertEqual(len(peer.boxes), 2)
        self.assertEqual(disk.clock.getDelayedCalls(), [], "nothing is left in the reactor")

    def test_longest_timeout(self) -> None:
        """There is a maximum for timeouts."""
        peer, wire, disk = self.join()
        peer.say_bytes(get(b"1", b"k", timeout_ms=10**15))
        wire.pump()
        disk.clock.pump([1.0] * 61)
        self.assertEqual(disk.server.unanswered, 0)

    def test_default_timeout(self) -> None:
        """A timeout of 0 means the default."""
        peer, wire, disk = self.join()
        peer.say_bytes(request_box(Get, b"1", {"key": b"k", "timeout_ms": 0}))
        wire.pump()
        disk.clock.pump([TICK_SECONDS] * 20)
        self.assertEqual(disk.server.unanswered, 1)

    def test_lost_connection(self) -> None:
        """The requests of a lost connection are removed, so that a stopping node does not wait for
        them."""
        peer, wire, disk = self.join()
        peer.say_bytes(put(b"1", b"k", b"v") + get(b"2", b"k"))
        wire.pump()
        disk.server.drop("for a test")
        wire.pump()
        self.assertEqual(disk.server.unanswered, 0)
        self.assertEqual(disk.clock.getDelayedCalls(), [])
        disk.settle()
        disk.settle()
        self.assertEqual(disk.server.unanswered, 0)

    def test_half_closed(self) -> None:
        """A peer that has closed its own direction gets its answers. Then the connection closes."""
        for in_turn in (False, True):
            transport = Transport((disk := Disk()).server)
            transport.say(put(b"1", b"k", b"v") + get(b"2", b"k"))
            disk.server.readConnectionLost()
            if in_turn:
                disk.write_batch.open()
            disk.settle()
            self.assertFalse(transport.disconnecting)
            disk.settle()
            disk.write_batch.close()
            self.assertTrue(transport.disconnecting)
            self.assertEqual(len(BoxReader(DEFAULT_LIMITS.boxes).feed(transport.take())), 2)

    def test_no_room_for_answers(self) -> None:
        """T5: if there is no room for an answer, the peer gets an error, and the connection stays
        open."""
        limits = replace(DEFAULT_LIMITS, answer_bytes_unread_max=100_000)
        transport = Transport((disk := Disk(limits)).server)
        for at in range(8):
            transport.say(get(b"%d" % at, b"k"))
        for _ in range(8):
            disk.settle(b"v" * 50_000)
        self.assertEqual(disk.server.drop_reason, "")
        boxes = BoxReader(DEFAULT_LIMITS.boxes).feed(transport.take())
        codes = [box.get(ERROR_CODE) for box in boxes]
        self.assertEqual(len(codes), 8)
        self.assertGreater(codes.count(b"OUTCOME_UNKNOWN"), 2)
        self.assertGreater(codes.count(None), 1)

    def test_in_a_write_batch(self) -> None:
        """The answers of one write batch leave in one write. The memory is reported once at its
        end."""
        peer, wire, disk = self.join()
        peer.say_bytes(b"".join(put(b"%d" % at, b"k", b"v") for at in range(10)))
        wire.pump()
        self.assertGreater(disk.held[-1], 10 * BOX_BYTES)
        reports = len(disk.held)
        disk.write_batch.open()
        for _ in range(9):
            disk.settle()
        self.assertEqual(len(disk.held), reports)
        disk.write_batch.close()
        self.assertEqual(len(wire.server.writes), 1)
        self.assertLess(disk.held[-1], 2 * BOX_BYTES)
        disk.settle()
        self.assertEqual(disk.held[-1], 0)

    def test_large_answers_leave_early(self) -> None:
        """T5: large answers leave before the end of the batch, so that they are not all in
        memory."""
        limits = replace(DEFAULT_LIMITS, answer_bytes_unread_max=200_000)
        transport = Transport((disk := Disk(limits)).server)
        for at in range(50):
            transport.say(get(b"%d" % at, b"k"))
        disk.write_batch.open()
        for _ in range(50):
            disk.settle(b"v" * 50_000)
        self.assertLess(transport.written, 500_000 + BATCH_BYTES_MAX)
        self.assertGreater(transport.written, 0)
        disk.write_batch.close()
        self.assertEqual(disk.server.drop_reason, "")
        boxes = BoxReader(DEFAULT_LIMITS.boxes).feed(transport.take())
        self.assertEqual(len(boxes), 50)
        self.assertGreater(sum(ERROR_CODE in box for box in boxes), 30)

    @given(st.data())
    @examples(100)
    def test_same_answers_in_every_way(self, data: st.DataObject) -> None:
        """The same requests get the same answers, with the fast codec and without it, in any
        chunks, in any order, and with any limits."""
        requests = st.sampled_from(
            [
                lambda tag: get(tag, b"k"),
                lambda tag: put(tag, b"k", b"v" * 20),
                lambda tag: request_box(Ping, tag, {}),
                lambda tag: request_box(Get, tag, {"key": b"k"}),
            ]
        )
        asked: list[Callable[[bytes], bytes]] = data.draw(st.lists(requests, max_size=12))
        limits = replace(
            DEFAULT_LIMITS,
            requests_in_flight_max=data.draw(st.integers(1, 12)),
            request_bytes_in_flight_max=data.draw(st.sampled_from([1, 30, 60, 100, 1000])),
        )
        stream = b"".join(one(b"%x" % at) for at, one in enumerate(asked))
        places = data.draw(st.lists(st.integers(0, len(stream)), max_size=5))
        done = data.draw(st.lists(st.tuples(st.integers(0, 11), st.booleans()), max_size=12))
        heard, held = [], []
        for is_frequent in (True, False):
            peer, disk = RawPeer(), Disk(limits, is_frequent)
            wire = Loopback(peer, disk.server, lambda sent: cut_at(sent, places))
            peer.say_bytes(stream)
            wire.pump()
            for at, is_error in done:
                if disk.waiting:
                    settle = disk.waiting.pop(at % len(disk.waiting))
                    settle(Unavailable("for a test") if is_error else b"value")
            heard.append(b"".join(wire.server.writes))
            held.append((disk.server.unanswered, disk.held[-1:]))
        self.assertEqual(heard[0], heard[1])
        self.assertEqual(held[0], held[1])
