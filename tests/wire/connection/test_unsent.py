"""Requests that never left this end were definitely not done, and their errors say so."""

from __future__ import annotations

from collections.abc import Callable

from twisted.internet.defer import CancelledError, Deferred

from kvtwist.errors import NoAnswer, NotSent, Overloaded
from kvtwist.wire.amp.boxes import ASK
from kvtwist.wire.amp.codec import Values, codec_of
from kvtwist.wire.commands import Put
from kvtwist.wire.connection.call import Call
from kvtwist.wire.connection.connection import Connection
from kvtwist.wire.write_batch import WriteBatch
from tests.wire.connection.test_flow_control import SECONDS, FlowTestCase, Transport, boxes_in

MIB = 1 << 20
SIZES = (10, 2 * MIB)
"""Small and large requests wait in different places."""


class UnsentTests(FlowTestCase):
    """C1: a write that was not sent may be sent again."""

    def put(self, client: Transport, size: int) -> Deferred[Values]:
        """A write that the transport has not accepted yet."""
        return client.protocol.call(Put, {"key": b"k", "value": b"v" * size}, SECONDS)

    def test_lost(self) -> None:
        """The connection is lost while the request waits for the transport."""
        for size in SIZES:
            client = self.client()
            sent, waits = self.put(client, 2 * MIB), self.put(client, size)
            client.go()
            self.failureResultOf(sent, NoAnswer)
            self.failureResultOf(waits, NotSent)

    def test_timeout(self) -> None:
        """The request's time is up while it waits. It does not leave later."""
        for size in SIZES:
            client = self.client()
            sent, waits = self.put(client, 2 * MIB), self.put(client, size)
            self.clock.pump([SECONDS, 1.0])
            self.failureResultOf(sent, NoAnswer)
            self.failureResultOf(waits, NotSent)
            self.assertEqual([box[ASK] for box in boxes_in(client.take())], [b"1"])

    def test_cancelled(self) -> None:
        """A cancelled request does not leave later either."""
        for size in SIZES:
            client = self.client()
            calls = [self.put(client, each) for each in (2 * MIB, size, 10)]
            calls[1].cancel()
            self.failureResultOf(calls[1], CancelledError)
            self.assertEqual(sorted(box[ASK] for box in boxes_in(client.take())), [b"1", b"3"])

    def test_lost_during_a_write_batch(self) -> None:
        """The requests wait for the end of a write batch when the connection is lost."""
        write_batch = WriteBatch()
        client = Transport(Connection(self.timeouts, write_batch=write_batch))
        sent = self.put(client, 2 * MIB)
        write_batch.open()
        waits = [self.put(client, 10) for _ in range(3)]
        write_batch.close()
        waits[1].cancel()
        self.failureResultOf(waits[1], CancelledError)
        client.go()
        self.failureResultOf(sent, NoAnswer)
        for each in (waits[0], waits[2]):
            self.failureResultOf(each, NotSent)

    def test_dropped_during_a_write_batch(self) -> None:
        """The connection is dropped while requests wait for the end of a write batch. None of them
        leaves."""
        for size in SIZES:
            write_batch = WriteBatch()
            client = Transport(Connection(self.timeouts, write_batch=write_batch))
            write_batch.open()
            held_back = self.put(client, size)
            client.protocol.drop("for a test")
            write_batch.close()
            self.assertEqual(client.written, 0)
            client.go()
            self.failureResultOf(held_back, NotSent)

    def test_dropped(self) -> None:
        """A dropped connection accepts nothing, even before the transport reports its loss."""
        client = self.client()
        before = self.put(client, 10)
        client.protocol.drop("for a test")
        self.failureResultOf(self.put(client, 10), NotSent)
        self.assertNoResult(before)
        client.go()
        self.failureResultOf(before, NoAnswer)

    def test_half_closed(self) -> None:
        """If the node has closed its own direction, it will answer nothing. Requests that have not
        left were not done, and the connection ends at once."""
        for size in (10, 2 * MIB):
            client = self.client()
            sent, waits = self.put(client, size), self.put(client, 10)
            client.protocol.readConnectionLost()
            self.failureResultOf(self.put(client, 10), NotSent)
            client.take()
            if size > MIB:
                self.assertTrue(client.aborted)
                client.go()
                self.failureResultOf(waits, NotSent)
            else:
                self.assertIsNotNone(client.lost)
                self.failureResultOf(waits, NoAnswer)
            self.failureResultOf(sent, NoAnswer)

    def test_listeners_come_first(self) -> None:
        """Listeners learn of the loss before the requests fail. Otherwise a caller that tries again
        at once would get the same connection."""
        for end in ("drop", "lose"):
            client = self.client()
            events: list[str] = []
            client.protocol.when_down(_recorder(events, "down"))
            self.put(client, 2 * MIB).addErrback(lambda _: None)
            self.put(client, 10).addErrback(_recorder(events, "not sent"))
            if end == "drop":
                client.protocol.drop("for a test")
                self.assertEqual(events, ["down"])
            client.go()
            self.assertEqual(events, ["down", "not sent"])

    def test_dropped_twice(self) -> None:
        """Only the first reason counts, and only one line is logged."""
        client = self.client()
        client.protocol.drop("first")
        client.protocol.drop("second")
        self.assertEqual(client.protocol.drop_reason, "first")


class WaitingCall(Call):
    """A request that waits for room, as those of a client do."""

    def __init__(self, connection: Connection, deadline: float = SECONDS) -> None:
        super().__init__(codec_of(Put), deadline, SECONDS)
        self.connection = connection
        self.turns = 0
        self.is_wanted = True

    def send(self) -> None:
        self.connection.send(self, {"key": b"k", "value": b""})

    def wait_for_room(self) -> bool:
        return True

    def has_room(self) -> None:
        self.turns += 1
        if self.is_wanted:
            self.send()


class RoomTests(FlowTestCase):
    """Requests beyond the limit wait in a queue, and each of them ends."""

    def setUp(self) -> None:
        super().setUp()
        self.end = self.client(requests_in_flight_max=1)
        self.first, *self.waiting = [WaitingCall(self.end.protocol) for _ in range(4)]
        for call in (self.first, *self.waiting):
            call.send()

    def turns(self) -> list[int]:
        """How often each waiting request was told that there is room."""
        return [call.turns for call in self.waiting]

    def test_order(self) -> None:
        """They are sent in their order, each when another one has ended."""
        self.assertEqual(self.turns(), [0, 0, 0])
        self.first.cancel()
        self.failureResultOf(self.first, CancelledError)
        self.assertEqual(self.turns(), [1, 0, 0])
        self.waiting[0].cancel()
        self.failureResultOf(self.waiting[0], CancelledError)
        self.assertEqual(self.turns(), [1, 1, 0])

    def test_room_is_passed_on(self) -> None:
        """If a request does not use its room, the next one gets it."""
        self.waiting[0].is_wanted = False
        self.first.cancel()
        self.failureResultOf(self.first, CancelledError)
        self.assertEqual(self.turns(), [1, 1, 0])

    def test_cancelled(self) -> None:
        """A cancelled request does not take the room of the others."""
        self.waiting[0].cancel()
        self.failureResultOf(self.waiting[0], CancelledError)
        self.first.cancel()
        self.failureResultOf(self.first, CancelledError)
        self.assertEqual(self.turns(), [0, 1, 0])

    def test_calls_that_end_at_once(self) -> None:
        """The queue drains in a loop, also if each call ends as soon as it is sent."""

        class Hasty(WaitingCall):
            def has_room(self) -> None:
                super().has_room()
                self.cancel()

        hasty = [Hasty(self.end.protocol) for _ in range(2000)]
        for call in hasty:
            call.send()
        for each in (self.first, *self.waiting):
            each.cancel()
        for each in (self.first, *self.waiting, *hasty):
            self.failureResultOf(each, CancelledError)

    def test_lost(self) -> None:
        """When the connection is lost, they fail, and were not sent."""
        self.waiting[0].cancel()
        self.failureResultOf(self.waiting[0], CancelledError)
        self.end.go()
        self.failureResultOf(self.first, NoAnswer)
        for call in self.waiting[1:]:
            self.failureResultOf(call, NotSent)

    def test_time_is_up(self) -> None:
        """They fail when their time is up. The error names the limit."""
        self.first.deadline = 10 * SECONDS
        self.waiting[1].deadline = 2 * SECONDS
        self.waiting[2].cancel()
        self.failureResultOf(self.waiting[2], CancelledError)
        self.clock.pump([SECONDS, 0.1])
        error = self.failureResultOf(self.waiting[0], Overloaded).value
        self.assertIn("requests_in_flight_max=1", str(error))
        self.assertNoResult(self.waiting[1])
        self.clock.pump([SECONDS, 0.1])
        self.failureResultOf(self.waiting[1], Overloaded)
        self.assertNoResult(self.first)


def _recorder(events: list[str], what: str) -> Callable[[object], None]:
    return lambda _: events.append(what)
