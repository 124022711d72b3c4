"""The boxes that wait until the transport accepts them. Sans-I/O.

In: boxes, and two signals from the transport: it accepts no more (`SendQueue.pause`), or it has
sent everything (`SendQueue.resume`). Out: writes, in bursts. A burst has up to `BURST_BYTES` of
small boxes, and one piece of one large box.

Twisted's transports give no other signals. If they got all boxes at once, this end would never know
how much the peer has read. That is why the boxes wait here.

Rule 1: this queue knows how much the peer has not read, with an error of one burst at most. It
counts the waiting boxes, and all that the transport got since it was last empty. So a peer that
reads slowly but steadily is not dropped.

Rule 2: a large box does not delay small boxes, if the peer can join fragments. Small boxes do not
delay a large one either, because each burst has a piece of it.

Rule 3: the queue keeps no request whose caller has given up. If the first byte has not left, the
request is removed, and was definitely not sent. If it has, the whole box must be sent, so that the
stream stays valid.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator
from itertools import count
from typing import Final

from kvtwist.wire.amp.boxes import ASK, COMMAND, Parts
from kvtwist.wire.codecs.fragments import FRAGMENT_BYTES_MAX, PIECE_BYTES_MAX, cut

BURST_BYTES: Final = 1 << 16
"""How many bytes of small boxes a burst has. Then Twisted's transports accept no more. A larger
burst would wait in the transport, where no request can be withdrawn."""

_ASK_KEY: Final = bytes((0, len(ASK))) + ASK
_COMMAND_KEY: Final = bytes((0, len(COMMAND))) + COMMAND
_HEAD_BYTES: Final = 64
"""The tag of each request that this end makes lies within the first bytes of its box."""


class SendQueue:
    """The waiting boxes.

    :param write: writes bytes to the transport, which may call `pause` meanwhile.
    :param can_join: whether the peer can join fragments.

    :ivar is_paused: whether the transport accepts no more.
    :ivar small_one_way_bytes: the size of the waiting small commands that have no answer.
    :ivar large_one_way_bytes: the size of the waiting large ones.
    :ivar unread_bytes: how much the peer has not read, at most. These are the waiting boxes, the
        rest of the large box that is being sent, and the last burst.

    **Invariant:** boxes wait only while `is_paused`.
    """

    def __init__(
        self,
        write: Callable[[bytes], None],
        can_join: Callable[[], bool],
    ) -> None:
        self._write = write
        self._can_join = can_join
        self.is_paused = False
        self.unread_bytes = 0
        self.small_one_way_bytes = 0
        self.large_one_way_bytes = 0
        # The key is the tag of a request, so that it can be withdrawn, or a number.
        self._small: OrderedDict[bytes | int, bytes] = OrderedDict()
        self._large: OrderedDict[bytes | int, Parts] = OrderedDict()
        self._numbers = count()
        self._waiting_bytes = 0
        self._handed_over_bytes = 0
        self._pieces: Iterator[bytes] | None = None
        self._left_bytes = 0
        self._is_fragmented = False
        self._is_one_way = False
        self._writes_piece = False
        self._is_full_of_small = False

    @property
    def is_full(self) -> bool:
        """Whether so much waits that this end should make no more answers.

        The large box that is being sent does not count, because it must not stop the small ones.
        Other large boxes count: there is memory for one, but not for as many as a peer can request.
        """
        return self._is_full_of_small or self._waiting_bytes > BURST_BYTES

    @property
    def backlog_bytes(self) -> int:
        """`unread_bytes` without the large box that is being sent, which may have any size."""
        return self._waiting_bytes + self._handed_over_bytes

    @property
    def has_large_one_way(self) -> bool:
        """Whether a large command without an answer waits, or is being sent."""
        return self.large_one_way_bytes > 0 or (self._is_one_way and self._left_bytes > 0)

    def put(self, box: bytes | Parts) -> None:
        """Add a box. It is written as soon as the transport accepts it."""
        tag = tag_of_request(box)
        key = next(self._numbers) if tag is None else tag
        one_way_bytes = len(box) if tag is None and is_one_way(box) else 0
        if len(box) > FRAGMENT_BYTES_MAX:
            self._large[key] = box if isinstance(box, Parts) else Parts([box])
            self.large_one_way_bytes += one_way_bytes
        else:
            self._small[key] = bytes(box)
            self.small_one_way_bytes += one_way_bytes
        self._waiting_bytes += len(box)
        self.unread_bytes += len(box)
        self._hand_over()

    def withdraw(self, tags: Iterable[bytes]) -> set[bytes]:
        """Remove the waiting requests with these *tags*. Returns the tags of those removed."""
        withdrawn: set[bytes] = set()
        for tag in tags:
            for boxes in (self._small, self._large):
                box = boxes.pop(tag, None)
                if box is not None:
                    self._waiting_bytes -= len(box)
                    self.unread_bytes -= len(box)
                    withdrawn.add(tag)
        return withdrawn

    def count_written(self, size_bytes: int) -> None:
        """Count bytes that were written to the transport without this queue, and filled it."""
        self._handed_over_bytes += size_bytes
        self.unread_bytes += size_bytes

    def pause(self) -> None:
        """The transport accepts no more."""
        if not self.is_paused:
            self.is_paused = True
            self._is_full_of_small = not self._writes_piece

    def resume(self) -> None:
        """The transport has sent everything."""
        self.is_paused = False
        self._is_full_of_small = False
        self._transport_drained()
        self._hand_over()

    def flush(self) -> None:
        """Write everything at once, because the transport will be closed."""
        while self._burst():
            pass
        self.is_paused = False

    def clear(self) -> set[bytes]:
        """Forget everything. Returns the tags of the requests that waited."""
        unsent = {key for key in (*self._small, *self._large) if isinstance(key, bytes)}
        self._small.clear()
        self._large.clear()
        self.small_one_way_bytes = self.large_one_way_bytes = 0
        self._pieces = None
        self._left_bytes = self._waiting_bytes = 0
        self._transport_drained()
        return unsent

    def _hand_over(self) -> None:
        while not self.is_paused and self._burst():
            if not self.is_paused:
                self._transport_drained()

    def _transport_drained(self) -> None:
        """The transport has sent all that it got, or all but a little."""
        self._handed_over_bytes = 0
        self.unread_bytes = self._waiting_bytes + self._left_bytes

    def _burst(self) -> bool:
        """Write one burst. Returns whether there was anything to write."""
        wrote = self._write_small()
        return self._write_piece() or wrote

    def _write_small(self) -> bool:
        if not self._small or (self._left_bytes and not self._is_fragmented):
            return False  # a large box without fragments must be written without a break
        boxes, size_bytes = [], 0
        while self._small and size_bytes <= BURST_BYTES:
            box = self._small.popitem(last=False)[1]
            boxes.append(box)
            size_bytes += len(box)
            if self.small_one_way_bytes and is_one_way(box):
                self.small_one_way_bytes -= len(box)
        self._waiting_bytes -= size_bytes
        self._handed_over_bytes += size_bytes
        self._write(boxes[0] if len(boxes) == 1 else b"".join(boxes))
        return True

    def _write_piece(self) -> bool:
        if not self._left_bytes and not self._begin():
            return False
        assert self._pieces is not None
        piece = next(self._pieces)
        self._left_bytes -= min(PIECE_BYTES_MAX, self._left_bytes)
        if not self._left_bytes:
            self._pieces = None
        self._writes_piece = True
        self._write(piece)
        self._writes_piece = False
        return True

    def _begin(self) -> bool:
        """Start to send the next large box, if there is one."""
        if not self._large:
            return False
        _, box = self._large.popitem(last=False)
        self._is_one_way = self.large_one_way_bytes > 0 and is_one_way(box)
        if self._is_one_way:
            self.large_one_way_bytes -= len(box)
        self._waiting_bytes -= len(box)
        self._left_bytes = len(box)
        self._is_fragmented = self._can_join()
        self._pieces = cut(box) if self._is_fragmented else _slices(box)
        return True


def _slices(box: Parts) -> Iterator[bytes]:
    """The parts of a large box for a peer that cannot join fragments."""
    return map(b"".join, box.runs(PIECE_BYTES_MAX))


def tag_of_request(box: bytes | Parts) -> bytes | None:
    """The tag of a request that this end has made; ``None`` for other boxes."""
    head = _head(box)
    if not head.startswith(_ASK_KEY):
        return None
    at = len(_ASK_KEY)
    return head[at + 2 : at + 2 + (head[at] << 8 | head[at + 1])]


def is_one_way(box: bytes | Parts) -> bool:
    """Whether the box is a command without an answer, made by this end."""
    return _head(box).startswith(_COMMAND_KEY)


def _head(box: bytes | Parts) -> bytes:
    return box if isinstance(box, bytes) else b"".join(next(box.runs(_HEAD_BYTES)))
