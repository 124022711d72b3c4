"""Commands without an answer: they are either accepted for sending or not."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, ClassVar

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.logger import capturedLogs
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.errors import MalformedRequest
from kvtwist.wire.amp.boxes import ANSWER, ASK, COMMAND, Box, BoxLimits, write_box
from kvtwist.wire.amp.codec import codec_of
from kvtwist.wire.codecs.fragments import FEATURE, FRAGMENT, Joiner
from kvtwist.wire.commands import Get, Ping, Put, RaftMessages
from kvtwist.wire.connection.connection import Arguments, Connection, Responders, responders
from kvtwist.wire.connection.limits import DEFAULT_LIMITS
from kvtwist.wire.connection.timeouts import Timeouts
from kvtwist.wire.handshake import Handshake
from kvtwist.wire.write_batch import WriteBatch
from tests.wire.connection.test_connection import complaints
from tests.wire.connection.test_flow_control import (
    MIB,
    TRANSPORT_BYTES_MAX,
    WIDE_OPEN,
    Transport,
    ask,
    boxes_in,
    error_in,
    warnings,
)

SECONDS = 5.0
CLUSTER = bytes(range(16))


def numbered(number: int = 0, size: int = 0) -> Arguments:
    """A command with a number."""
    return {"cluster": CLUSTER, "messages": b"%d:" % number + b"m" * size}


def numbers(boxes: list[Box]) -> list[int]:
    """The numbers of the commands in these boxes."""
    one_way = [box for box in boxes if box[COMMAND] == b"RaftMessages"]
    return [int(box[b"messages"].partition(b":")[0]) for box in one_way]


class OneWayTestCase(SynchronousTestCase):
    """An end that sends such commands, and one that receives them.

    :cvar more: further arguments.
    :cvar reads_in_place: whether the receiver uses the fast codec.
    """

    more: ClassVar[Arguments] = {}
    reads_in_place: ClassVar[bool] = False

    def setUp(self) -> None:
        self.clock = Clock()
        self.timeouts = Timeouts(self.clock)
        self.write_batch = WriteBatch()
        self.received: list[Arguments] = []
        self.error: Exception | None = None
        self.answer: Arguments | Deferred[Arguments] = {}
        self.late: list[Deferred[Arguments]] = []

    def sender(self, joins: bool = True, **changes: Any) -> Transport:
        """The sending end. Its peer reads nothing before the test says so."""
        limits = replace(DEFAULT_LIMITS, **changes)
        connection = Connection(self.timeouts, limits=limits, write_batch=self.write_batch)
        connection.handshake = Handshake(name="n2", features=(FEATURE,) if joins else ())
        return Transport(connection)

    def receiver(self, **changes: Any) -> Transport:
        """The receiving end."""

        def take(_: Connection, arguments: Arguments) -> Arguments | Deferred[Arguments]:
            if self.error is not None:
                raise self.error
            self.received.append(arguments)
            return self.answer

        def wait(_: Connection, __: Arguments) -> Deferred[Arguments]:
            self.late.append(Deferred())
            return self.late[-1]

        table = responders({RaftMessages: take, Put: wait, Ping: lambda _, __: {}})
        return self.receiver_with(table, **changes)

    def receiver_with(self, table: Responders, **changes: Any) -> Transport:
        """A receiving end with this responder."""
        limits = replace(DEFAULT_LIMITS, **changes)
        connection = Connection(self.timeouts, table, limits)
        if not self.reads_in_place:
            connection._fast_box_bytes_max = 0
        return Transport(connection)

    def send_one_way(self, transport: Transport, number: int = 0, size: int = 0) -> bool:
        return transport.protocol.send_one_way(RaftMessages, numbered(number, size) | self.more)


class SenderTests(OneWayTestCase):
    """The sending end."""

    def test_leaves(self) -> None:
        """The command leaves without a tag, and no request is in flight."""
        sender = self.sender()
        self.assertTrue(self.send_one_way(sender, 7))
        (box,) = boxes_in(sender.take())
        self.assertEqual(box, {COMMAND: b"RaftMessages", b"cluster": CLUSTER, b"messages": b"7:"})
        self.assertEqual(self.clock.getDelayedCalls(), [])

    def test_no_connection(self) -> None:
        """Without a connection, the command is not accepted."""
        sender = self.sender()
        sender.go()
        self.assertFalse(self.send_one_way(sender))
        self.assertEqual(sender.written, 0)

    def test_wrong_arguments(self) -> None:
        """Wrong arguments raise an exception."""
        sender = self.sender()
        with self.assertRaises(ValueError):
            sender.protocol.send_one_way(RaftMessages, {"cluster": CLUSTER})

    def test_peer_that_does_not_read(self) -> None:
        """T7: if the peer does not read, only a limited amount is accepted."""
        sender = self.sender(tell_bytes_unsent_max=100_000)
        sent = [number for number in range(1000) if self.send_one_way(sender, number, 1000)]
        self.assertLessEqual(
            sender.protocol._send_queue.unread_bytes, 100_000 + TRANSPORT_BYTES_MAX
        )
        self.assertGreater(len(sent), 150)
        self.assertLess(len(sent), 180)
        self.assertEqual(numbers(boxes_in(sender.take())), sent)
        self.assertTrue(self.send_one_way(sender, 1000, 1000))
        self.assertEqual(numbers(boxes_in(sender.take())), [1000])

    def test_one_large_alone(self) -> None:
        """T7: a single waiting command may be larger than the limit. After that, no large one is
        accepted."""
        sender = self.sender()
        self.assertEqual(
            [self.send_one_way(sender, number, 6 * MIB) for number in range(4)],
            [True, True, False, False],
        )
        self.assertLess(sender.protocol._send_queue.unread_bytes, 13 * MIB)

    def test_large_ones_stop_no_small_ones(self) -> None:
        """Small commands are accepted while large ones wait. Otherwise large values would stop all
        heartbeats."""
        sender = self.sender()
        for number in range(3):
            self.send_one_way(sender, number, 6 * MIB)
        self.assertTrue(self.send_one_way(sender, 7))
        boxes = boxes_in(sender.take())
        at = numbers(boxes).index(7)
        self.assertLess(at, 3, "it has waited for the large ones")

    def test_small_ones_stop_no_large_one(self) -> None:
        """A large command is accepted while small ones wait."""
        sender = self.sender(tell_bytes_unsent_max=100_000)
        while self.send_one_way(sender, 0, 1000):
            pass
        self.assertTrue(self.send_one_way(sender, 1, 2 * MIB))

    def test_in_fragments(self) -> None:
        """A large command leaves in fragments if the peer can join them."""
        sender, joiner = self.sender(), Joiner(WIDE_OPEN)
        self.assertTrue(self.send_one_way(sender, 1, 3 * MIB))
        fragments = boxes_in(sender.take())
        self.assertEqual([box[COMMAND] for box in fragments], [FRAGMENT] * 4)
        whole = [joiner.feed(box) for box in fragments]
        self.assertEqual(whole[:-1], [None] * 3)
        assert whole[-1] is not None
        arguments = codec_of(RaftMessages).read_arguments(whole[-1])
        self.assertTrue(arguments["messages"] == numbered(1, 3 * MIB)["messages"])
        self.assertNotIn(ASK, whole[-1])

    def test_in_one_piece(self) -> None:
        """Otherwise it leaves in one piece."""
        sender = self.sender(joins=False)
        self.assertTrue(self.send_one_way(sender, 1, 3 * MIB))
        (box,) = boxes_in(sender.take())
        self.assertEqual(box[COMMAND], b"RaftMessages")

    def test_order(self) -> None:
        """Commands and requests leave in the order of sending, even if all of them have to wait."""
        for is_full in (False, True):
            sender = self.sender()
            if is_full:
                self.assertTrue(self.send_one_way(sender, 99, 2 * TRANSPORT_BYTES_MAX))
            for number in range(6):
                if number % 2:
                    self.assertTrue(self.send_one_way(sender, number))
                else:
                    call = sender.protocol.call(Get, {"key": b"%d" % number}, SECONDS)
                    call.addErrback(lambda _: None)
            boxes = boxes_in(sender.take())[is_full:]
            seen = [box.get(b"key", box.get(b"messages", b""))[:1] for box in boxes]
            self.assertEqual(seen, [b"%d" % number for number in range(6)])

    def test_in_a_write_batch(self) -> None:
        """The commands of one write batch leave in one write, and the limit holds for them, too."""
        sender = self.sender(tell_bytes_unsent_max=100_000)
        self.write_batch.open()
        sent = [number for number in range(1000) if self.send_one_way(sender, number, 1000)]
        self.assertEqual(sender.written, 0)
        self.assertGreater(len(sent), 90)
        self.assertLess(len(sent), 100)
        self.write_batch.close()
        self.assertEqual(numbers(boxes_in(sender.take())), sent)
        self.write_batch.open()
        self.assertTrue(self.send_one_way(sender, 1001, 1000))
        self.write_batch.close()

    def test_lost_during_a_write_batch(self) -> None:
        """If the connection is lost during a write batch, nothing stays counted."""
        sender = self.sender(tell_bytes_unsent_max=100_000)
        self.write_batch.open()
        while self.send_one_way(sender, 0, 1000):
            pass
        sender.go()
        self.write_batch.close()
        self.assertFalse(self.send_one_way(sender))
        self.assertEqual(sender.written, 0)

    def test_lost_while_it_waits(self) -> None:
        """If the connection is lost, the waiting commands do not stay in memory."""
        sender = self.sender(tell_bytes_unsent_max=100_000)
        while self.send_one_way(sender, 0, 1000):
            pass
        outbox = sender.protocol._send_queue
        self.assertGreater(outbox.small_one_way_bytes, 90_000)
        sender.go()
        self.assertEqual((outbox.small_one_way_bytes, outbox.unread_bytes), (0, 0))

    def test_calls_do_not_count(self) -> None:
        """Waiting requests do not count for this limit."""
        sender = self.sender(tell_bytes_unsent_max=100_000)
        for _ in range(20):
            put = {"key": b"k", "value": b"v" * 50_000}
            sender.protocol.call(Put, put, SECONDS).addErrback(lambda _: None)
        self.assertTrue(self.send_one_way(sender))

    def test_withdrawn_calls(self) -> None:
        """When a request is withdrawn, the commands stay in the queue, and the count stays
        right."""
        sender = self.sender(tell_bytes_unsent_max=100_000)
        self.assertTrue(self.send_one_way(sender, 1, 2 * TRANSPORT_BYTES_MAX))
        call = sender.protocol.call(Put, {"key": b"k", "value": b"v"}, SECONDS)
        self.assertTrue(self.send_one_way(sender, 2))
        call.cancel()
        self.failureResultOf(call)
        self.assertEqual(numbers(boxes_in(sender.take())), [1, 2])
        self.assertEqual(sender.protocol._send_queue.small_one_way_bytes, 0)

    def test_sent_by_an_end_with_responders(self) -> None:
        """An end with responders refuses such commands before it would drop the connection because
        of them."""
        receiver = self.receiver(answer_bytes_unread_max=MIB)
        with warnings() as lines:
            while self.send_one_way(receiver, 0, 10_000):
                pass
        self.assertFalse(receiver.aborted, lines)
        self.assertLess(receiver.protocol._send_queue.unread_bytes, MIB + TRANSPORT_BYTES_MAX)


class ReceiverTests(OneWayTestCase):
    """The receiving end."""

    def commands_for(self, *numbers: int) -> bytes:
        """The bytes of such commands."""
        sender = self.sender()
        for number in numbers:
            self.assertTrue(self.send_one_way(sender, number))
        return sender.take()

    def test_received(self) -> None:
        """The responder gets the command, and the peer gets no answer."""
        receiver = self.receiver()
        receiver.say(self.commands_for(1, 2))
        self.assertEqual([each["messages"] for each in self.received], [b"1:", b"2:"])
        self.assertEqual(receiver.take(), b"")

    def test_errors(self) -> None:
        """An error does not end the connection and is not sent back. The log has one line a
        second."""
        receiver = self.receiver()
        self.error = MalformedRequest("the checksum is wrong")
        with warnings() as lines:
            receiver.say(self.commands_for(1, 2, 3))
        self.assertEqual(len(lines), 1, lines)
        self.assertIn("10.0.0.9:4000", lines[0])
        self.assertIn("RaftMessages", lines[0])
        self.assertIn("the checksum is wrong", lines[0])
        self.assertEqual(receiver.take(), b"")
        self.error = None
        receiver.say(self.commands_for(4) + ask(Ping, 1))
        self.assertEqual(len(self.received), 1)
        self.assertEqual(boxes_in(receiver.take()), [{ANSWER: b"1"}])

    def test_in_fragments(self) -> None:
        """A command in fragments arrives."""
        sender, receiver = self.sender(), self.receiver()
        self.assertTrue(self.send_one_way(sender, 1, 3 * MIB))
        receiver.say(sender.take())
        self.assertEqual([len(each["messages"]) for each in self.received], [3 * MIB + 2])
        self.assertEqual(receiver.take(), b"")

    def test_malformed(self) -> None:
        """A malformed command is logged."""
        receiver = self.receiver()
        box = {COMMAND: b"RaftMessages", b"messages": b"m"}
        with warnings() as lines:
            receiver.say(write_box(box))
        self.assertEqual(len(lines), 1, lines)
        self.assertIn("cluster is missing", lines[0])
        self.assertEqual(receiver.take(), b"")
        self.assert_alive(receiver)

    def test_too_large(self) -> None:
        """A command that is too large is logged, too."""
        receiver = self.receiver(boxes=BoxLimits(box_bytes_max=2000, box_pairs_max=20))
        sender = self.sender()
        self.assertTrue(self.send_one_way(sender, 1, 5000))
        with warnings() as lines:
            receiver.say(sender.take())
        self.assertEqual(len(lines), 1, lines)
        self.assertIn("box_bytes_max=2000", lines[0])
        self.assertEqual(self.received, [])
        self.assert_alive(receiver)

    def test_a_bug(self) -> None:
        """An exception in the responder is logged, and the connection stays open."""
        receiver = self.receiver()
        self.error = ZeroDivisionError("a bug")
        receiver.say(self.commands_for(1))
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 1)
        self.assertEqual(receiver.take(), b"")
        self.assert_alive(receiver)

    def test_done_later(self) -> None:
        """A responder for such a command must not answer later, because nothing would limit the
        work."""
        self.answer = Deferred()
        receiver = self.receiver()
        receiver.say(self.commands_for(1))
        self.assertEqual(len(self.flushLoggedErrors(TypeError)), 1)
        self.assertEqual(receiver.protocol.unanswered, 0)

    def test_though_much_is_in_flight(self) -> None:
        """Such commands are accepted beyond the limit of unanswered requests, because these may
        wait for just such a command."""
        receiver = self.receiver(requests_in_flight_max=3)
        for tag in range(4):
            receiver.say(ask(Put, tag, key=b"k", value=b"v"))
        (box,) = boxes_in(receiver.take())
        self.assertEqual(error_in(box).code, "OVERLOADED")
        receiver.say(self.commands_for(1))
        self.assertEqual(len(self.received), 1)

    def test_with_a_tag(self) -> None:
        """A stock client that sends the command with a tag gets an empty answer."""
        receiver = self.receiver()
        receiver.say(ask(RaftMessages, 5, cluster=CLUSTER, messages=b""))
        self.assertEqual(boxes_in(receiver.take()), [{ANSWER: b"5"}])

    def test_unknown(self) -> None:
        """An unknown command without a tag is not logged."""
        receiver = self.receiver()
        with capturedLogs() as events:
            receiver.say(write_box({COMMAND: b"Nonsense"}) * 10)
        self.assertEqual(complaints(events), [])
        self.assert_alive(receiver)

    def assert_alive(self, receiver: Transport) -> None:
        """The connection still answers."""
        self.assertFalse(receiver.aborted)
        receiver.say(ask(Ping, 9))
        self.assertEqual(boxes_in(receiver.take()), [{ANSWER: b"9"}])


class FastCodecTests(ReceiverTests):
    """The same with the fast codec."""

    more: ClassVar[Arguments] = {
        "willing": True,
        "lineages": b"table",
        "room": None,
        "busy": None,
        "cleanup_room": None,
    }
    reads_in_place = True

    def ordinary(self, receiver: Transport) -> int:
        """How many boxes the normal reader has read."""
        return int(receiver.protocol._dispatcher.reader.boxes)

    def test_fast_codec_reads_them(self) -> None:
        """The fast codec reads these commands."""
        receiver = self.receiver()
        receiver.say(self.commands_for(1, 2))
        self.assertEqual(self.received, [numbered(number) | self.more for number in (1, 2)])
        self.assertEqual(self.ordinary(receiver), 0)

    def test_among_others(self) -> None:
        """They keep their order among other boxes."""
        receiver = self.receiver()
        receiver.say(
            self.commands_for(1) + ask(Ping, 1) + self.commands_for(2) + self.commands_for(3)[:-1]
        )
        self.assertEqual([each["messages"] for each in self.received], [b"1:", b"2:"])
        receiver.say(self.commands_for(3)[-1:] + self.commands_for(4))
        self.assertEqual([each["messages"] for each in self.received], [b"1:", b"2:", b"3:", b"4:"])

    def test_without_a_responder(self) -> None:
        """An end without a responder for the command ignores it, and still answers requests."""
        receiver = self.receiver_with(responders({Ping: lambda _, __: {}}))
        receiver.say(self.commands_for(1) + ask(Ping, 1))
        self.assertEqual(boxes_in(receiver.take()), [{ANSWER: b"1"}])

    def test_after_a_drop(self) -> None:
        """After the connection was dropped, no more commands are carried out."""

        def drop(connection: Connection, arguments: Arguments) -> Arguments:
            self.received.append(arguments)
            connection.drop("for a test")
            return {}

        self.receiver_with(responders({RaftMessages: drop})).say(self.commands_for(1, 2))
        self.assertEqual(len(self.received), 1)
