"""Connections behave the same with the fast codec and without it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from sys import getsizeof
from typing import Any

from hypothesis import given
from hypothesis import strategies as st
from twisted.internet.abstract import FileDescriptor
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.errors import KvtwistError, NoAnswer, OutcomeUnknown, Refused
from kvtwist.wire.amp.boxes import (
    ANSWER,
    ASK,
    COMMAND,
    ERROR,
    ERROR_CODE,
    ERROR_DESCRIPTION,
    BoxLimits,
    BoxReader,
)
from kvtwist.wire.amp.codec import codec_of
from kvtwist.wire.codecs import fast_codec
from kvtwist.wire.commands import CompareAndSet, Get, Ping, Put
from kvtwist.wire.connection.call import Call
from kvtwist.wire.connection.connection import Arguments, Connection, responders
from kvtwist.wire.connection.limits import DEFAULT_LIMITS, ConnectionLimits
from kvtwist.wire.connection.timeouts import TICK_SECONDS, Timeouts
from kvtwist.wire.connection.writer import BATCH_BYTES_MAX
from kvtwist.wire.write_batch import WriteBatch
from tests.wire.boxes import request_box
from tests.wire.connection.test_flow_control import Transport
from tests.wire.loopback import Loopback, RawPeer, cut_at
from tests.wire.properties import examples

SECONDS = 5.0


def get(tag: bytes, key: bytes, timeout_ms: int = 5000) -> bytes:
    """A frequent `Get`."""
    request = fast_codec.write_request(b"Get", tag, {"key": key, "timeout_ms": timeout_ms})
    assert request is not None
    return request


def put(tag: bytes, key: bytes, value: bytes, request_id: bytes | None = None) -> bytes:
    """A frequent `Put`."""
    arguments = {"key": key, "value": value, "request_id": request_id, "timeout_ms": 5000}
    request = fast_codec.write_request(b"Put", tag, arguments)
    assert request is not None
    return request


class Keys:
    """A store.

    :ivar late: the `CompareAndSet` requests that wait for an answer.
    """

    def __init__(self) -> None:
        self.stored: dict[bytes, tuple[int, bytes]] = {}
        self.revision = 0
        self.late: list[Deferred[Arguments]] = []

    def get(self, _: Connection, arguments: Arguments) -> Arguments:
        if arguments["key"] == b"!":
            raise ZeroDivisionError
        version, value = self.stored.get(arguments["key"], (0, None))
        return {"version": version, "value": value}

    def put(self, _: Connection, arguments: Arguments) -> Arguments:
        if arguments["key"] == b"!":
            raise ZeroDivisionError
        self.revision += 1
        self.stored[arguments["key"]] = self.revision, arguments["value"]
        return {"version": self.revision}

    def server(
        self, limits: ConnectionLimits = DEFAULT_LIMITS, is_frequent: bool = True
    ) -> Connection:
        """A connection to this store. It uses the fast codec only if *is_frequent*."""

        def later(_: Connection, __: Arguments) -> Deferred[Arguments]:
            self.late.append(Deferred())
            return self.late[-1]

        table = responders(
            {Get: self.get, Put: self.put, Ping: lambda _, __: {}, CompareAndSet: later}
        )
        server = Connection(Timeouts(Clock()), table, limits)
        if not is_frequent:
            server._fast_box_bytes_max = 0
        return server


class ServerTests(SynchronousTestCase):
    """A server."""

    def setUp(self) -> None:
        self.keys = Keys()

    def join(self, limits: ConnectionLimits = DEFAULT_LIMITS) -> tuple[RawPeer, Loopback]:
        """A peer that sends any bytes, and the server."""
        peer = RawPeer()
        self.server = self.keys.server(limits)
        return peer, Loopback(peer, self.server)

    def test_answers(self) -> None:
        """The answers to the requests of one chunk leave in one write."""
        peer, wire = self.join()
        peer.say_bytes(get(b"1", b"k") + put(b"2", b"k", b"v") + get(b"3", b"k"))
        wire.pump()
        self.assertEqual([box[ANSWER] for box in peer.boxes], [b"1", b"2", b"3"])
        self.assertEqual([box.get(b"value") for box in peer.boxes], [None, None, b"v"])
        self.assertEqual(len(wire.server.writes), 1)

    def test_while_others_are_worked_on(self) -> None:
        """Other unanswered requests count for the limits."""
        peer, wire = self.join(replace(DEFAULT_LIMITS, requests_in_flight_max=1))
        wanted = {"key": b"k", "value": b"v", "version": 0}
        peer.say_bytes(request_box(CompareAndSet, b"1", wanted))
        wire.pump()
        peer.say_bytes(get(b"2", b"k"))
        wire.pump()
        self.assertEqual(peer.boxes[0][ERROR_CODE], b"OVERLOADED")
        self.keys.late[0].callback({"done": True, "version": 1})
        peer.say_bytes(get(b"3", b"k"))
        wire.pump()
        self.assertEqual(peer.boxes[-1][ANSWER], b"3")

    def test_boxes_over_a_limit(self) -> None:
        """T5: the limits for boxes hold for the fast codec, too."""
        size = len(put(b"1", b"k", b"v" * 100)) - 2
        for bytes_max, pairs_max, refused in (
            (size + 2, 5, False),
            (size, 5, False),
            (size - 1, 5, True),
            (size + 2, 4, True),
        ):
            limits = BoxLimits(box_bytes_max=bytes_max, box_pairs_max=pairs_max)
            peer, wire = self.join(replace(DEFAULT_LIMITS, boxes=limits))
            peer.say_bytes(put(b"1", b"k", b"v" * 100))
            wire.pump()
            self.assertIs(ERROR in peer.boxes[0], refused, (bytes_max, pairs_max))

    def test_a_request_inside_a_value(self) -> None:
        """A value that looks like a request is never carried out, wherever the stream is cut."""
        inside = put(b"2", b"forbidden", b"v")
        outside = put(b"1", b"k", inside)
        peer, wire = self.join()
        at = outside.index(inside)
        for chunk in (outside[:at], outside[at:]):
            peer.say_bytes(chunk)
            wire.pump()
        self.assertEqual(self.keys.stored, {b"k": (1, inside)})

    def test_bugs(self) -> None:
        """T4: a request that leads to an exception does not affect the others."""
        peer, wire = self.join()
        peer.say_bytes(put(b"1", b"!", b"v") + get(b"2", b"!") + get(b"3", b"k"))
        wire.pump()
        self.assertEqual([box.get(ERROR_CODE) for box in peer.boxes], [b"NODE_FAULT"] * 2 + [None])
        self.assertIn(b"Put", peer.boxes[0][ERROR_DESCRIPTION])
        self.assertIn(b"Get", peer.boxes[1][ERROR_DESCRIPTION])
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 2)

    def test_after_the_drop(self) -> None:
        """After the connection was dropped, no more of its requests are carried out."""
        self.join()
        self.server.drop("enough")
        self.server.dataReceived(put(b"1", b"k", b"v"))
        self.assertEqual(self.keys.stored, {})

    def test_garbage_after_requests(self) -> None:
        """An invalid stream after valid requests ends the connection."""
        peer, wire = self.join()
        peer.say_bytes(put(b"1", b"k", b"v") + b"\1\1")
        wire.pump()
        self.assertIn("does not speak our protocol", self.server.drop_reason)

    def test_answers_that_are_not_taken(self) -> None:
        """T5: while the peer does not read its answers, no more requests are carried out."""
        self.keys.stored[b"k"] = 1, b"v" * 50_000
        transport = Transport(self.keys.server())
        transport.protocol.dataReceived(get(b"1", b"k") * 1000)
        self.assertFalse(transport.is_reading)
        self.assertLess(transport.written, 2 * BATCH_BYTES_MAX + FileDescriptor.bufferSize)
        answers = BoxReader(DEFAULT_LIMITS.boxes).feed(transport.take())
        self.assertEqual(len(answers), 1000)
        self.assertTrue(transport.is_reading)

    def test_within_another_write_batch(self) -> None:
        """A connection that is read within another one's write batch does not close this batch."""
        write_batch = WriteBatch()
        table = responders({Ping: lambda _, __: {}})
        transport = Transport(Connection(Timeouts(Clock()), table, write_batch=write_batch))
        write_batch.open()
        transport.protocol.dataReceived(request_box(Ping, b"1", {}))
        self.assertTrue(write_batch.is_open)
        self.assertEqual(transport.written, 0)
        write_batch.close()
        self.assertGreater(transport.written, 0)

    def test_dropped_among_requests(self) -> None:
        """If a request drops the connection, the next ones are not carried out."""
        done = list[bytes]()

        def respond(connection: Connection, arguments: Arguments) -> Arguments:
            done.append(arguments["key"])
            connection.drop("for a test")
            return {"version": 1}

        server = Connection(Timeouts(Clock()), responders({Put: respond}))
        transport = Transport(server)
        transport.protocol.dataReceived(put(b"1", b"k", b"v") + put(b"2", b"l", b"v"))
        self.assertEqual((done, transport.written), ([b"k"], 0))

    @given(st.data())
    @examples(60)
    def test_same_answers_in_every_way(self, data: st.DataObject) -> None:
        """The same bytes get the same answers, with the fast codec and without it, in chunks of any
        size."""
        requests = st.sampled_from(
            [
                lambda tag: get(tag, b"k"),
                lambda tag: put(tag, b"k", b"v" + tag),
                lambda tag: get(tag, b"none"),
                lambda tag: request_box(Ping, tag, {}),
                lambda tag: request_box(Get, tag, {"key": b"k"}),
            ]
        )
        asked: list[Callable[[bytes], bytes]] = data.draw(st.lists(requests, max_size=12))
        stream = b"".join(one(b"%x" % at) for at, one in enumerate(asked))
        places = data.draw(st.lists(st.integers(0, len(stream)), max_size=5))
        heard = []
        for is_frequent in (True, False):
            peer, server = RawPeer(), Keys().server(is_frequent=is_frequent)
            wire = Loopback(peer, server, lambda sent: cut_at(sent, places))
            peer.say_bytes(stream)
            wire.pump()
            heard.append(b"".join(wire.server.writes))
        self.assertEqual(heard[0], heard[1])
        self.assertEqual(heard[0].count(ANSWER), len(asked))


class RecordingCall(Call):
    """A frequent request that records its result.

    :ivar results: the result.
    """

    def __init__(self, deadline: float = SECONDS) -> None:
        super().__init__(codec_of(Get), deadline, SECONDS)
        self.results: list[Any] = []
        self.addErrback(lambda failure: failure.trap(CancelledError))

    def answered(self, answer: Arguments) -> None:
        self.results.append((answer["version"], answer["value"]))
        self.callback(None)

    def failed(self, error: KvtwistError) -> None:
        self.results.append(error)
        self.callback(None)


class ClientTests(SynchronousTestCase):
    """A client's connection."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.write_batch = WriteBatch()
        self.client = self.connection()
        self.peer = RawPeer()
        self.wire = Loopback(self.client, self.peer)

    def connection(self, limits: ConnectionLimits = DEFAULT_LIMITS) -> Connection:
        return Connection(Timeouts(self.clock), None, limits, write_batch=self.write_batch)

    def ask(self, call: RecordingCall) -> bool:
        """Send it. Returns whether it is in flight."""
        self.client.send(call, {"key": b"k", "timeout_ms": 5000})
        return not call.results

    def asked(self) -> RecordingCall:
        """A request that has reached the peer."""
        call = RecordingCall(self.clock.seconds() + SECONDS)
        self.assertTrue(self.ask(call))
        self.wire.pump()
        return call

    def tag(self) -> bytes:
        return self.peer.boxes[-1][ASK]

    def say(self, tag: bytes, body: bytes) -> None:
        """A frequent answer."""
        self.peer.say_bytes(fast_codec.ANSWER_HEADS[len(tag)] + tag + body)
        self.wire.pump()

    def test_answer(self) -> None:
        """The fast codec reads the answer, and the request is over."""
        call = self.asked()
        self.assertEqual(self.peer.boxes[-1][COMMAND], b"Get")
        self.say(self.tag(), fast_codec.get_answer(7, b"v"))
        self.assertEqual(call.results, [(7, b"v")])
        self.say(self.tag(), fast_codec.get_answer(8, b"w"))
        self.assertEqual(call.results, [(7, b"v")], "a second answer is passed over")

    def test_other_forms(self) -> None:
        """An answer in another form is understood, too."""
        call = self.asked()
        self.peer.say({b"new": b"", b"value": b"v", b"version": b"7", ANSWER: self.tag()})
        self.wire.pump()
        self.assertEqual(call.results, [(7, b"v")])

    def test_ordinary_calls(self) -> None:
        """A `Call` gets a dictionary, whatever codec has read the answer."""
        call = self.client.call(Get, {"key": b"k"}, SECONDS)
        self.wire.pump()
        self.say(self.tag(), fast_codec.get_answer(7, b"v"))
        answer = self.successResultOf(call)
        self.assertEqual(answer, {"version": 7, "value": b"v", "leader": None, "ttl_ms": None})

    def test_errors(self) -> None:
        """An error, a malformed answer and one that is too large each lead to the right
        exception."""
        call = self.asked()
        box = {ERROR: self.tag(), ERROR_CODE: b"REFUSED", ERROR_DESCRIPTION: b"no"}
        self.peer.say(box)
        self.wire.pump()
        self.assertIsInstance(call.results[0], Refused)
        for body in (
            fast_codec.get_answer(7, b"v").replace(b"\0\x017", b"\0\x01x"),
            fast_codec.get_answer(7, b"v" * 500),
        ):
            self.client, self.peer = self.connection(SMALL), RawPeer()
            self.wire = Loopback(self.client, self.peer)
            call = self.asked()
            self.say(self.tag(), body)
            (error,) = call.results
            self.assertIsInstance(error, OutcomeUnknown)
        self.assertIn("box_bytes_max", str(error))

    def test_deadline(self) -> None:
        """T7: if the node hangs, the request ends after its timeout."""
        call = self.asked()
        self.clock.pump([TICK_SECONDS] * int(SECONDS / TICK_SECONDS - 1))
        self.assertEqual(call.results, [])
        self.clock.pump([TICK_SECONDS] * 2)
        self.assertIsInstance(call.results[0], NoAnswer)
        self.say(self.tag(), fast_codec.get_answer(7, b"v"))
        self.assertEqual(len(call.results), 1, "too late")

    def test_cancel(self) -> None:
        """The answer to a cancelled request is ignored, and there is room for another one."""
        call = self.asked()
        call.cancel()
        self.say(self.tag(), fast_codec.get_answer(7, b"v"))
        self.assertEqual(call.results, [])
        self.clock.advance(TICK_SECONDS)
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_connection_lost(self) -> None:
        """If the connection is lost, a request that was sent has an unknown outcome. A later one
        was not sent."""
        call = self.asked()
        self.wire.lose()
        self.assertIsInstance(call.results[0], NoAnswer)
        self.assertFalse(self.ask(RecordingCall()))

    def test_no_room(self) -> None:
        """T7: the number and size of requests may reach the limits, but not exceed them. A refused
        request was not sent."""
        request_bytes = len(get(b"1", b"k"))
        for limits in (
            replace(DEFAULT_LIMITS, requests_in_flight_max=2),
            replace(DEFAULT_LIMITS, request_bytes_in_flight_max=2 * request_bytes),
        ):
            self.client, self.peer = self.connection(limits), RawPeer()
            self.wire = Loopback(self.client, self.peer)
            calls = [RecordingCall() for _ in range(3)]
            self.assertEqual([self.ask(call) for call in calls], [True, True, False])
            self.wire.pump()
            self.assertEqual(len(self.peer.boxes), 2)
            self.say(self.tag(), fast_codec.NOT_FOUND)
            self.assertTrue(self.ask(RecordingCall()), "there is room again")

    def test_dropped_by_a_callback(self) -> None:
        """If a callback drops the connection, the next answers are ignored."""
        first, second = self.asked(), RecordingCall()
        self.assertTrue(self.ask(second))
        self.wire.pump()
        first.addCallback(lambda _: self.client.drop("enough"))
        answers = [
            fast_codec.ANSWER_HEADS[len(box[ASK])] + box[ASK] + fast_codec.NOT_FOUND
            for box in self.peer.boxes
        ]
        self.peer.say_bytes(b"".join(answers))
        self.wire.pump()
        self.assertEqual(first.results, [(0, None)])
        self.assertIsInstance(second.results[0], NoAnswer)

    def test_one_write_for_each_connection(self) -> None:
        """Requests that callbacks send leave in one write for each connection."""
        other, other_peer = self.connection(), RawPeer()
        other_wire = Loopback(other, other_peer)
        calls = [self.asked() for _ in range(4)]
        for call in calls:
            call.addCallback(lambda _: other.send(RecordingCall(), {"key": b"k"}))
        before = len(other_wire.client.writes)
        self.peer.say_bytes(
            b"".join(
                fast_codec.ANSWER_HEADS[1] + box[ASK] + fast_codec.NOT_FOUND
                for box in self.peer.boxes
            )
        )
        self.wire.pump()
        self.assertEqual(len(other_wire.client.writes) - before, 1)
        other_wire.pump()
        self.assertEqual(len(other_peer.boxes), 4)


SMALL = replace(DEFAULT_LIMITS, boxes=BoxLimits(box_bytes_max=300, box_pairs_max=20))


class AccountTests(SynchronousTestCase):
    """The memory of a connection is counted, even if another connection's read has changed it."""

    def test_unanswered_requests(self) -> None:
        """T5: many small requests count with the memory that they really take."""
        held: list[int] = []
        table = responders({CompareAndSet: lambda _, __: Deferred()})
        server = Connection(Timeouts(Clock()), table, on_held_bytes=held.append)
        transport = Transport(server)
        request = request_box(CompareAndSet, b"1", {"key": b"", "value": b"", "version": 0})
        transport.say(request * 100)
        self.assertGreater(held[-1], 100 * getsizeof(BoxReader(SMALL.boxes).feed(request)[0]))

    def test_answers_of_a_write_batch(self) -> None:
        """T5: forwarded answers count for the node's limit for all connections."""
        late: Deferred[Arguments] = Deferred()
        held: list[int] = []
        write_batch = WriteBatch()
        table = responders({CompareAndSet: lambda _, __: late})
        server = Connection(
            Timeouts(Clock()), table, on_held_bytes=held.append, write_batch=write_batch
        )
        transport = Transport(server)
        wanted = {"key": b"k", "value": b"v", "version": 0}
        server.dataReceived(request_box(CompareAndSet, b"1", wanted))
        write_batch.open()
        late.callback({"done": False, "version": 1, "value": b"v" * 200_000})
        write_batch.close()
        self.assertGreater(held[-1], 200_000)
        transport.take()
        self.assertEqual(held[-1], 0)
