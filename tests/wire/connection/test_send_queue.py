"""The send queue: bursts, fairness between large and small boxes, and the count of unread bytes."""

from __future__ import annotations

from collections.abc import Iterable

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.wire.amp.boxes import ASK, COMMAND, Box, BoxReader, write_box
from kvtwist.wire.codecs.fragments import FRAGMENT, FRAGMENT_BYTES_MAX, PIECE_BYTES_MAX, Joiner
from kvtwist.wire.commands import Get, Put
from kvtwist.wire.connection.send_queue import BURST_BYTES, SendQueue
from tests.wire.boxes import answer_box, request_box
from tests.wire.loopback import WIDE_OPEN
from tests.wire.properties import examples

MIB = 1 << 20
BUFFER_BYTES_MAX = 1 << 16


def answer(number: int, size: int) -> bytes:
    """An answer with a value of this size."""
    return answer_box(Get, b"%d" % number, {"version": 1, "value": b"v" * size})


def request(number: int, size: int = 2 * MIB) -> bytes:
    """A large request."""
    arguments = {"key": b"k", "value": b"v" * size}
    return request_box(Put, b"%d" % number, arguments)


class Sender:
    """A send queue and its transport.

    :ivar bursts: the writes between two moments when the transport was empty.
    """

    def __init__(self, joins: bool = True) -> None:
        self.bursts: list[list[bytes]] = [[]]
        self.send_queue = SendQueue(self._write, lambda: joins)

    def _write(self, data: bytes) -> None:
        self.bursts[-1].append(data)
        if sum(map(len, self.bursts[-1])) > BUFFER_BYTES_MAX:
            self.send_queue.pause()

    @property
    def writes(self) -> list[bytes]:
        """All writes."""
        return [data for burst in self.bursts for data in burst]

    def empty(self) -> None:
        """The transport has sent everything."""
        self.bursts.append([])
        if self.send_queue.is_paused:
            self.send_queue.resume()

    def empty_all(self) -> list[Box]:
        """Continue until nothing waits. Returns what the peer has read."""
        while self.send_queue.is_paused:
            self.empty()
        return self.read()

    def read(self) -> list[Box]:
        """What the peer has read, with large boxes joined."""
        reader, joiner = BoxReader(WIDE_OPEN), Joiner(WIDE_OPEN)
        boxes: list[Box] = []
        for box in reader.feed(b"".join(self.writes)):
            whole = joiner.feed(box) if box.get(COMMAND) == FRAGMENT else box
            if whole is not None:
                boxes.append(whole)
        assert not reader.is_inside_box
        assert not joiner.reader.is_inside_box
        return boxes


def whole(*boxes: bytes) -> list[Box]:
    """The boxes as the peer reads them."""
    return [one for data in boxes for one in BoxReader(WIDE_OPEN).feed(data)]


def sorted_boxes(boxes: Iterable[Box]) -> list[bytes]:
    """The boxes in an order that does not depend on the order of sending."""
    return sorted(map(write_box, boxes))


class OrderTests(SynchronousTestCase):
    """The order in which boxes leave."""

    @examples(40)
    @given(st.lists(st.integers(0, 3 * MIB) | st.integers(0, 100), max_size=12), st.booleans())
    def test_all_arrive(self, sizes: list[int], joins: bool) -> None:
        """All boxes arrive once and undamaged, large and small."""
        sender = Sender(joins)
        boxes = [answer(number, size) for number, size in enumerate(sizes)]
        for number, box in enumerate(boxes):
            sender.send_queue.put(box)
            if number % 3 == 2:
                sender.empty()
        self.assertEqual(sorted_boxes(sender.empty_all()), sorted(boxes))
        self.assertEqual((sender.send_queue.unread_bytes, sender.send_queue.backlog_bytes), (0, 0))

    def test_at_the_limit(self) -> None:
        """A box is cut into fragments only if it is longer than the limit."""
        head = len(answer(1, 60_000 * 17)) - 60_000 * 17  # the same for all these lengths
        for size in (FRAGMENT_BYTES_MAX - 1, FRAGMENT_BYTES_MAX, FRAGMENT_BYTES_MAX + 1):
            sender = Sender()
            box = answer(1, size - head)
            self.assertEqual(len(box), size)
            sender.send_queue.put(box)
            self.assertEqual(sender.empty_all(), whole(box))
            writes = sender.writes
            self.assertEqual(writes == [box], size <= FRAGMENT_BYTES_MAX)
            self.assertLessEqual(max(map(len, writes)), FRAGMENT_BYTES_MAX)

    def test_one_piece_at_a_time(self) -> None:
        """The transport gets one piece of a large box at a time."""
        for joins in (True, False):
            sender = Sender(joins)
            sender.send_queue.put(answer(1, 16 * MIB))
            sender.empty_all()
            self.assertTrue(all(len(burst) <= 1 for burst in sender.bursts))
            pieces = -(-len(answer(1, 16 * MIB)) // PIECE_BYTES_MAX)
            self.assertEqual(len(sender.writes), pieces)

    def test_small_overtakes(self) -> None:
        """A small answer does not wait for the end of a large one."""
        sender = Sender()
        sender.send_queue.put(answer(1, 16 * MIB))
        sender.send_queue.put(answer(2, 10))
        sender.empty()
        self.assertEqual(sender.bursts[1][0], answer(2, 10))
        self.assertEqual(sender.empty_all(), whole(answer(2, 10), answer(1, 16 * MIB)))

    def test_small_does_not_starve_large(self) -> None:
        """A large box arrives even if there are always small ones."""
        sender = Sender()
        sender.send_queue.put(answer(1, 16 * MIB))
        for number in range(20):
            for each in range(100):
                sender.send_queue.put(answer(1000 + 100 * number + each, 1000))
            sender.empty()
        self.assertIn(whole(answer(1, 16 * MIB))[0], sender.read())

    def test_peer_that_cannot_join_fragments(self) -> None:
        """A peer that cannot join fragments gets a large box without a break."""
        sender = Sender(joins=False)
        sender.send_queue.put(answer(1, 3 * MIB))
        sender.send_queue.put(answer(2, 10))
        sender.send_queue.put(answer(3, 2 * MIB))
        sender.empty_all()
        stream = b"".join(sender.writes)
        self.assertEqual(stream, answer(1, 3 * MIB) + answer(2, 10) + answer(3, 2 * MIB))

    def test_one_large_after_the_other(self) -> None:
        """Only one large box is sent at a time, so that the peer has only one unfinished box."""
        sender = Sender()
        boxes = [answer(number, 3 * MIB) for number in (1, 2, 3)]
        for box in boxes:
            sender.send_queue.put(box)
        self.assertEqual(sender.empty_all(), whole(*boxes))

    def test_bursts(self) -> None:
        """Many small boxes leave in several bursts, so that this end knows how much the peer has
        read."""
        sender = Sender()
        for number in range(1000):
            sender.send_queue.put(answer(number, 1000))
        self.assertEqual(len(sender.empty_all()), 1000)
        longest = max(sum(map(len, burst)) for burst in sender.bursts)
        self.assertLess(longest, BUFFER_BYTES_MAX + BURST_BYTES + 2000)


class CountTests(SynchronousTestCase):
    """Rule 1: how much the peer has not read."""

    def test_unread(self) -> None:
        """Only the last burst and the waiting boxes count, so that a slow but steady reader is not
        dropped."""
        sender = Sender()
        boxes = [answer(number, 10_000) for number in range(100)]
        for box in boxes:
            sender.send_queue.put(box)
        total = sum(map(len, boxes))
        while sender.send_queue.is_paused:
            taken = sum(len(data) for burst in sender.bursts[:-1] for data in burst)
            self.assertEqual(sender.send_queue.unread_bytes, sender.send_queue.backlog_bytes)
            uncounted = total - taken - sender.send_queue.unread_bytes
            self.assertIn(uncounted, range(BUFFER_BYTES_MAX))
            sender.empty()
        self.assertEqual(sender.send_queue.unread_bytes, 0)

    def test_the_large_box_being_sent(self) -> None:
        """The large box that is being sent counts as memory, but not for the limit of unread
        answers."""
        sender = Sender()
        sender.send_queue.put(answer(1, 16 * MIB))
        size = len(answer(1, 16 * MIB))
        self.assertEqual(
            (sender.send_queue.unread_bytes, sender.send_queue.backlog_bytes), (size, 0)
        )
        self.assertFalse(sender.send_queue.is_full)
        sender.empty()
        self.assertEqual(sender.send_queue.unread_bytes, size - PIECE_BYTES_MAX)
        sender.send_queue.put(answer(2, 2 * MIB))
        self.assertEqual(sender.send_queue.backlog_bytes, len(answer(2, 2 * MIB)))
        self.assertTrue(sender.send_queue.is_full)

    def test_full(self) -> None:
        """The queue is full if a large box waits behind the one that is being sent, or if a burst
        of small boxes waits."""
        for over in (0, 1):
            sender = Sender()
            sender.send_queue.put(answer(1, 16 * MIB))
            head = len(answer(2, BURST_BYTES - 100)) - (BURST_BYTES - 100)
            sender.send_queue.put(answer(2, BURST_BYTES - head + over))
            self.assertEqual(sender.send_queue.backlog_bytes, BURST_BYTES + over)
            self.assertEqual(sender.send_queue.is_full, bool(over))

    def test_full_of_small(self) -> None:
        """The queue is full if the peer does not read small answers."""
        sender = Sender()
        for number in range(7):
            self.assertFalse(sender.send_queue.is_full)
            sender.send_queue.put(answer(number, 10_000))
        self.assertTrue(sender.send_queue.is_full)
        sender.empty()
        self.assertFalse(sender.send_queue.is_full)

    def test_cleared(self) -> None:
        """`clear` leaves nothing in memory."""
        sender = Sender()
        for number in range(3):
            sender.send_queue.put(answer(number, 3 * MIB))
            sender.send_queue.put(answer(10 + number, 10))
        sender.send_queue.clear()
        self.assertEqual((sender.send_queue.unread_bytes, sender.send_queue.backlog_bytes), (0, 0))
        before = len(sender.writes)
        sender.empty()
        self.assertEqual(len(sender.writes), before)

    def test_flushed(self) -> None:
        """`flush` writes everything at once, and later boxes, too."""
        sender = Sender()
        sender.send_queue.put(answer(1, 3 * MIB))
        sender.send_queue.put(answer(2, 10))
        sender.send_queue.flush()
        sender.send_queue.put(answer(3, 10))
        self.assertEqual(len(sender.bursts), 1)
        self.assertEqual(sender.read(), whole(answer(2, 10), answer(1, 3 * MIB), answer(3, 10)))


class WithdrawnTests(SynchronousTestCase):
    """Rule 3: requests whose callers have given up."""

    def test_not_begun(self) -> None:
        """A request that has not left is removed from the queue."""
        for size in (10, 2 * MIB):
            sender = Sender()
            sender.send_queue.put(request(0))  # fills the transport
            for number in (1, 2, 3, 4):
                sender.send_queue.put(request(number, size))
            backlog_bytes = sender.send_queue.backlog_bytes
            gone = sender.send_queue.withdraw({b"2", b"4", b"5"})
            self.assertEqual(gone, {b"2", b"4"})
            gone_bytes = 2 * len(request(2, size))
            self.assertEqual(sender.send_queue.backlog_bytes, backlog_bytes - gone_bytes)
            left = sorted(box[ASK] for box in sender.empty_all())
            self.assertEqual(left, [b"0", b"1", b"3"])
            self.assertEqual(sender.send_queue.unread_bytes, 0)

    def test_begun(self) -> None:
        """A request that has begun to leave is sent to its end, so that the stream stays valid."""
        for joins in (True, False):
            sender = Sender(joins)
            sender.send_queue.put(request(1))
            self.assertEqual(sender.send_queue.withdraw({b"1"}), set())
            self.assertEqual([box[ASK] for box in sender.empty_all()], [b"1"])

    def test_answers_stay(self) -> None:
        """An answer with the same tag as a withdrawn request stays in the queue."""
        sender = Sender()
        for number in (1, 2):
            sender.send_queue.put(answer(number, 2 * MIB))
            sender.send_queue.put(answer(number, 10))
        self.assertEqual(sender.send_queue.withdraw({b"1", b"2"}), set())
        self.assertEqual(len(sender.empty_all()), 4)
