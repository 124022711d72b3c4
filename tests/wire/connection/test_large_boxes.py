"""Large boxes on a connection: in fragments, between small boxes, refused, cancelled, or
interrupted."""

from __future__ import annotations

from typing import Any

from twisted.internet.defer import CancelledError
from twisted.internet.error import ConnectionDone
from twisted.internet.testing import StringTransport
from twisted.protocols import amp

from kvtwist.errors import NoAnswer, NotSent, Overloaded, TooLarge
from kvtwist.wire.amp.boxes import ANSWER, COMMAND, BoxLimits, write_box
from kvtwist.wire.codecs.fragments import FRAGMENT, FRAGMENT_BYTES_MAX, Joiner, cut
from kvtwist.wire.commands import CompareAndSet, Get, Ping, Put
from kvtwist.wire.connection.idle_check import BETWEEN_BYTES_MAX
from kvtwist.wire.connection.limits import DEFAULT_LIMITS
from kvtwist.wire.handshake import Handshake, features
from tests.wire.boxes import answer_box
from tests.wire.connection.test_flow_control import (
    SECONDS,
    FlowTestCase,
    StockClient,
    Transport,
    ask,
    boxes_in,
    error_in,
    tags,
    warnings,
)

MIB = 1 << 20
JOINS = Handshake(features=features(DEFAULT_LIMITS.boxes))
LARGE = b"".join(b"%8d" % number for number in range(3 * MIB // 8))


class LargeTestCase(FlowTestCase):
    """Both ends can join fragments."""

    def server(self, **changes: Any) -> Transport:
        transport = super().server(**changes)
        transport.protocol.handshake = JOINS
        return transport

    def client(self, **changes: Any) -> Transport:
        transport = super().client(**changes)
        transport.protocol.handshake = JOINS
        return transport

    def put(self, client: Transport, value: bytes = LARGE) -> Any:
        """Send a large request."""
        return client.protocol.call(Put, {"key": b"k", "value": value}, SECONDS)

    def carry(self, sender: Transport, receiver: Transport, size: int = 1 << 40) -> int:
        """Move up to this many bytes. Returns how many there were."""
        data = sender.take(size)
        receiver.say(data)
        return len(data)

    def exchange(self, client: Transport, server: Transport) -> None:
        """Move all bytes until both ends are quiet."""
        while self.carry(client, server) + self.carry(server, client):
            pass

    def fragments(self, *boxes: bytes) -> bytes:
        """The boxes as fragments."""
        return b"".join(piece for box in boxes for piece in cut(box, MIB // 2))


class BothWaysTests(LargeTestCase):
    """Two ends of ours."""

    def test_request_and_answer(self) -> None:
        """Large values arrive in requests and in answers."""
        client, server = self.client(), self.server()
        self.value = LARGE
        call = client.protocol.call(Get, {"key": LARGE}, SECONDS)
        boxes = boxes_in(asked := client.take())
        self.assertEqual({box[COMMAND] for box in boxes}, {FRAGMENT})
        server.say(asked)
        boxes = boxes_in(answered := server.take())
        self.assertEqual({box[COMMAND] for box in boxes}, {FRAGMENT})
        self.assertLessEqual(max(len(write_box(box)) for box in boxes), FRAGMENT_BYTES_MAX)
        client.say(answered)
        self.assertEqual(self.successResultOf(call)["value"], LARGE)
        self.assert_alive(server)

    def test_at_the_limit(self) -> None:
        """A box is cut into fragments only if it is longer than the limit."""
        for over in (-1, 0, 1):
            client = self.client()
            head = len(ask(Put, key=b"k", value=LARGE[: MIB - 1000])) - (MIB - 1000)
            self.put(client, LARGE[: FRAGMENT_BYTES_MAX - head + over])
            (first, *_) = boxes_in(client.take())
            self.assertEqual(first[COMMAND], b"Put" if over <= 0 else FRAGMENT)

    def test_two_at_once(self) -> None:
        """Two large boxes arrive one after the other."""
        client, server = self.client(), self.server()
        calls = [self.put(client, LARGE), self.put(client, LARGE[::-1])]
        self.exchange(client, server)
        self.assertEqual(len(self.late), 2)
        for number in (0, 1):
            self.answer(number, 2 * MIB + number)
        self.exchange(client, server)
        self.assertEqual([self.successResultOf(call)["version"] for call in calls], [1, 1])

    def test_small_requests_overtake(self) -> None:
        """A ping does not wait for the end of a large request."""
        client, server = self.client(), self.server()
        large = self.put(client)
        self.carry(client, server, 1000)
        ping = client.protocol.call(Ping, {}, SECONDS)
        self.carry(client, server, FRAGMENT_BYTES_MAX)
        self.carry(server, client)
        self.assertEqual(self.successResultOf(ping), {})
        self.assertNoResult(large)
        self.assertEqual(self.late, [])

    def test_small_answers_overtake(self) -> None:
        """Small requests are read and answered while a large answer is being sent."""
        client, server = self.client(), self.server()
        self.value = LARGE
        large = client.protocol.call(Get, {"key": b"k"}, SECONDS)
        self.carry(client, server)
        self.carry(server, client, 1000)
        for _ in range(3):
            ping = client.protocol.call(Ping, {}, SECONDS)
            self.carry(client, server)
            self.carry(server, client, FRAGMENT_BYTES_MAX)
            self.assertEqual(self.successResultOf(ping), {})
        self.exchange(client, server)
        self.assertEqual(self.successResultOf(large)["value"], LARGE)

    def test_large_among_small_of_one_read(self) -> None:
        """A large answer between small ones of the same read is cut into fragments, too."""
        server = self.server()
        values = iter((b"a", LARGE, b"b"))

        def get(*_: Any) -> Any:
            return {"version": 1, "value": next(values)}

        codec, _, tally = server.protocol._requests._table[b"Get"]
        server.protocol._requests._table = {b"Get": (codec, get, tally)}
        server.say(b"".join(ask(Get, tag, key=b"k") for tag in (1, 2, 3)))
        boxes = boxes_in(server.take())
        self.assertEqual(tags(box for box in boxes if ANSWER in box), [1, 3])
        self.assertEqual(sum(box.get(COMMAND) == FRAGMENT for box in boxes), 4)

    def test_peer_that_cannot_join_fragments(self) -> None:
        """A peer that cannot join fragments gets large boxes in one piece."""
        for handshake in (None, Handshake(), Handshake(features=("other",))):
            client = self.client()
            client.protocol.handshake = handshake
            self.put(client)
            self.assertEqual(client.take(), ask(Put, 1, key=b"k", value=LARGE))


class StockTests(LargeTestCase):
    """Programs with Twisted's own AMP."""

    def test_client(self) -> None:
        """A stock client can read large values."""
        server, stock = self.server(), StockClient()
        server.protocol.handshake = None
        self.value = LARGE
        stock.makeConnection(wire := StringTransport())
        calls = [stock.callRemote(Get, key=b"k") for _ in range(2)]
        ping = stock.callRemote(Ping)
        server.say(wire.value())
        for at in range(0, len(answers := server.take()), 100_000):
            stock.dataReceived(answers[at : at + 100_000])
        self.assertEqual([self.successResultOf(call)["value"] for call in calls], [LARGE, LARGE])
        self.assertEqual(self.successResultOf(ping), {})

    def test_server(self) -> None:
        """Our client can write large values to a stock server."""

        class StockServer(amp.AMP):
            """Somebody's server."""

            @Put.responder
            def put(self, value: bytes, **_: Any) -> dict[str, int]:
                return {"version": len(value)}

        client, stock = self.client(), StockServer()
        client.protocol.handshake = None
        stock.makeConnection(wire := StringTransport())
        call = self.put(client)
        stock.dataReceived(client.take())
        client.say(wire.value())
        self.assertEqual(self.successResultOf(call)["version"], len(LARGE))


class RefusedTests(LargeTestCase):
    """Boxes that are too large, and invalid fragments."""

    def test_too_large(self) -> None:
        """A value beyond the limit is refused, and the connection stays open."""
        size = len(ask(Put, key=b"k", value=LARGE)) - len(b"\0\0")
        for limit in (size - 1, size, size + 1):
            self.late.clear()
            server = self.server(boxes=BoxLimits(limit, 1000))
            client = self.client()
            call = self.put(client)
            self.exchange(client, server)
            if limit < size:
                error = self.failureResultOf(call, TooLarge).value
                self.assertEqual(error.details()["setting"], "box_bytes_max")
            else:
                self.answer(0)
                self.exchange(client, server)
                self.assertEqual(self.successResultOf(call)["version"], 1)
            self.assert_alive(server)

    def test_joined_requests_count(self) -> None:
        """T5: unanswered requests count for the limits, even if they came in fragments."""
        server = self.server(request_bytes_in_flight_max=5 * MIB)
        for tag in (1, 2):
            server.say(self.fragments(ask(Put, tag, key=b"k", value=LARGE)))
        (box,) = boxes_in(server.take())
        error = error_in(box)
        assert isinstance(error, Overloaded)
        self.assertEqual(error.setting, "request_bytes_in_flight_max")
        self.assertEqual(len(self.late), 1)

    def test_invalid_fragments(self) -> None:
        """Fragments that do not make a box end the connection."""
        (first, second, *_) = cut(ask(Put, key=b"k", value=LARGE))
        for data in (second, first + first, first + second + first):
            server = self.server()
            with warnings() as lines:
                server.protocol.dataReceived(data)
            self.assert_dropped(server, lines, "number")
            self.assertEqual(server.take(), b"")
        self.assertEqual(self.late, [])

    def test_oversized_fragment(self) -> None:
        """A fragment that is too large ends the connection."""
        server = self.server(boxes=BoxLimits(MIB, 1000))
        with warnings() as lines:
            server.say(next(cut(ask(Put, key=b"k", value=LARGE), 2 * MIB)))
        self.assert_dropped(server, lines, f"box_bytes_max={MIB}")

    def test_answers_over_the_limit(self) -> None:
        """A client may request two large values at once, although each answer exceeds the limit.
        Late answers that pile up may not exceed it."""
        server = self.server(answer_bytes_unread_max=MIB)
        self.value = LARGE
        server.say(ask(CompareAndSet, 1, key=b"k", value=b"", version=0))
        server.say(b"".join(ask(Get, tag, key=b"k") for tag in (2, 3, 4)))
        self.assertEqual(len(self.got), 2)
        self.assertFalse(server.aborted)
        with warnings() as lines:
            self.answer(0, 10)
        self.assert_dropped(server, lines, f"answer_bytes_unread_max={MIB}")

    def test_client_joins_fragments(self) -> None:
        """A client can join fragments."""
        client = self.client()
        call = client.protocol.call(Get, {"key": b"k"}, SECONDS)
        answer = {"version": 1, "value": LARGE}
        client.say(self.fragments(answer_box(Get, b"1", answer)))
        self.assertEqual(self.successResultOf(call)["value"], LARGE)
        with warnings() as lines:
            client.say(next(cut(b"\xff\xff")))
        self.assert_dropped(client, lines, "a key of")


class EndTests(LargeTestCase):
    """The connection, the caller or the time of a large box comes to an end."""

    def test_lost_in_the_middle(self) -> None:
        """If the connection is lost within a large box, its request fails, and nothing stays in
        memory."""
        client, server = self.client(), self.server()
        call = self.put(client)
        self.carry(client, server, 2 * MIB)
        self.assertGreater(server.protocol._dispatcher.joiner.reader.held_bytes, MIB)
        for end in (client, server):
            end.go()
            protocol = end.protocol
            self.assertEqual(
                protocol._dispatcher.joiner.reader.held_bytes + protocol._send_queue.unread_bytes, 0
            )
        self.failureResultOf(call, NoAnswer)
        self.assertEqual(self.late, [])

    def test_given_up_before_it_began(self) -> None:
        """A cancelled request that has not left is not sent."""
        client, server = self.client(), self.server()
        first, second, third = (self.put(client) for _ in range(3))
        self.carry(client, server, 1000)
        second.cancel()
        self.failureResultOf(second, CancelledError)
        self.exchange(client, server)
        self.assertEqual(len(self.late), 2)
        for number in (0, 1):
            self.answer(number)
        self.exchange(client, server)
        for call in (first, third):
            self.successResultOf(call)

    def test_given_up_in_the_middle(self) -> None:
        """A cancelled request that has begun to leave is sent to its end, so that the stream stays
        valid."""
        client, server = self.client(), self.server()
        call = self.put(client)
        self.carry(client, server, 1000)
        self.clock.pump([SECONDS, 1.0])
        self.failureResultOf(call, NoAnswer)
        again = self.put(client)
        self.exchange(client, server)
        self.assertEqual(len(self.late), 2)
        self.answer(1)
        self.exchange(client, server)
        self.successResultOf(again)

    def test_given_up_again_and_again(self) -> None:
        """T7: cancelled requests to a node that reads nothing do not stay in memory."""
        client = self.client(request_bytes_in_flight_max=10 * MIB)
        most = 0
        for _ in range(20):
            calls = [self.put(client), *(self.put(client, LARGE[: MIB // 2]) for _ in range(8))]
            self.clock.pump([SECONDS, 1.0])
            for call in calls:
                self.failureResultOf(call, NoAnswer, NotSent, Overloaded)
            most = max(most, client.protocol._send_queue.unread_bytes)
        self.assertLess(most, len(LARGE) + 2 * MIB)
        self.assertNoResult(self.put(client))

    def test_closed(self) -> None:
        """A closing connection still sends the rest of a large answer."""
        for end in ("close", "readConnectionLost"):
            server = self.server()
            self.value = LARGE
            server.say(ask(Get, key=b"k"))
            getattr(server.protocol, end)()
            joiner = Joiner(DEFAULT_LIMITS.boxes)
            boxes = [joiner.feed(box) for box in boxes_in(server.take())]
            self.assertEqual(tags(box for box in boxes if box), [1])
            assert server.lost is not None, f"still open after {end}"
            self.assertTrue(server.lost.check(ConnectionDone))

    def test_closed_by_its_service(self) -> None:
        """The same holds if a client service closes the transport itself."""
        client = self.client()
        self.put(client).addErrback(lambda failure: failure.trap(NoAnswer))
        client.loseConnection()
        self.assertGreater(len(client.take()), len(LARGE))
        self.assertIsNotNone(client.lost)


class SweepTests(LargeTestCase):
    """T5: fragments of a box that never ends. The checks are five seconds apart."""

    def begun(self) -> Transport:
        """A server that has the first fragments of a box."""
        server = self.server(box_bytes_per_second_min=100)
        self.rest = self.fragments(ask(Put, key=b"k", value=LARGE))
        server.say(self.rest[:MIB])
        self.rest = self.rest[MIB:]
        server.protocol.check_idle(5.0)
        return server

    def test_between_two_fragments(self) -> None:
        """If no more fragments come, the connection is dropped."""
        server = self.begun()
        with warnings() as lines:
            server.protocol.check_idle(5.0)
        self.assert_dropped(server, lines, "box_bytes_per_second_min=100")

    def test_progress(self) -> None:
        """A box that arrives slowly, but fast enough, may go on."""
        for size, stays in ((499, False), (500, True), (501, True)):
            server = self.begun()
            for at in range(0, 10 * size if stays else size, size):
                server.say(self.rest[at : at + size])
                server.protocol.check_idle(5.0)
            self.assertEqual(server.aborted, not stays)

    def test_other_boxes_do_not_count(self) -> None:
        """Other boxes between the fragments do not count as progress."""
        server = self.server(box_bytes_per_second_min=10_000)
        pings = ask(Ping) * (50_000 // len(ask(Ping)) + 1)
        server.say(next(cut(ask(Put, key=b"k", value=LARGE))))
        server.protocol.check_idle(5.0)
        with warnings() as lines:
            for number in range(1, BETWEEN_BYTES_MAX // 50_000 + 2):
                self.assertFalse(server.aborted, f"an honest sender may do so: {number}")
                server.say(pings)
                server.take()
                server.protocol.check_idle(5.0)
        self.assert_dropped(server, lines, "box_bytes_per_second_min=10000")

    def test_next_value(self) -> None:
        """A client that sends one large value after the other is not dropped."""
        server = self.begun()
        for _ in range(5):
            server.say(self.rest)
            self.rest = self.fragments(ask(Put, key=b"k", value=LARGE))
            server.say(self.rest[:600_000])
            self.rest = self.rest[600_000:]
            server.protocol.check_idle(5.0)
        self.assertFalse(server.aborted)

    def test_taking_fragments_is_a_sign_of_life(self) -> None:
        """A client that reads a large answer slowly is not idle."""
        server = self.server(idle_seconds_max=5)
        self.value = LARGE
        server.say(ask(Get, key=b"k"))
        for _ in range(6):
            server.protocol.check_idle(4.0)
            self.assertFalse(server.aborted)
            server.take(FRAGMENT_BYTES_MAX // 2)
