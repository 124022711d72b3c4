"""Sends the boxes of one connection to its transport.

While a `WriteBatch` is open, small boxes wait for its end, and then leave in one write. Otherwise a
box is written at once. If the transport accepts no more, boxes wait in the `SendQueue`.

**Invariant:** boxes leave in the order of the calls of `write`, except for large ones
(`SendQueue`). After `end` nothing leaves.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from kvtwist.wire.amp.boxes import Parts
from kvtwist.wire.codecs.fragments import FRAGMENT_BYTES_MAX
from kvtwist.wire.connection.direct_write import write_directly
from kvtwist.wire.connection.send_queue import SendQueue, tag_of_request
from kvtwist.wire.write_batch import WriteBatch

BATCH_BYTES_MAX: Final = 1 << 16
"""A batch with more bytes is written at once, so that the transport can say when it is full."""


class ConnectionWriter:
    """The writing side of a connection.

    :param can_join: whether the peer can join fragments.
    :param unread_bytes_max: how much may wait, without the large box that is being sent. ``None``
        for an end without responders, because the limit of requests in flight is enough there.
    :param overrun: called when more waits.
    :param on_flushed: called when a batch was written.

    :ivar send_queue: the boxes that the transport does not accept yet.
    :ivar batched_bytes: the size of the boxes that wait for the end of the batch.
    :ivar is_full: whether the connection must read no more requests. At an open end without
        responders it is always false. Otherwise two ends could wait for each other.
    """

    def __init__(
        self,
        write_batch: WriteBatch,
        can_join: Callable[[], bool],
        unread_bytes_max: int | None,
        overrun: Callable[[], None],
        on_flushed: Callable[[], None],
    ) -> None:
        self._write_batch = write_batch
        self.send_queue = SendQueue(self._write_to_transport, can_join)
        self._unread_bytes_max = unread_bytes_max
        self._overrun = overrun
        self._on_flushed = on_flushed
        self._transport: Any = None
        self._batched: list[Any] = []
        self._batched_one_way_bytes = [0, 0]  # of small boxes, of large ones
        self.batched_bytes = 0
        self.is_full = False

    def begin(self, transport: Any) -> None:
        self._transport = transport

    def end(self) -> set[bytes]:
        """Send nothing more, and forget all waiting boxes.

        Returns the tags of the requests that were not sent.
        """
        self._transport = None
        self.is_full = True
        unsent = self.send_queue.clear()
        unsent.update(tag for box in self._batched if (tag := tag_of_request(box)) is not None)
        self._batched.clear()
        self._batched_one_way_bytes = [0, 0]
        self.batched_bytes = 0
        return unsent

    @property
    def batched_count(self) -> int:
        """The number of boxes that wait for the end of the batch."""
        return len(self._batched)

    @property
    def is_alone_in_batch(self) -> bool:
        return self._write_batch.has_only(self)

    def has_room_for(self, answer: bytes | Parts) -> bool:
        """Whether there is room for *answer* if it has to wait."""
        limit, send_queue = self._unread_bytes_max, self.send_queue
        if limit is None or not send_queue.is_paused:
            return True
        # The batched boxes will go into the queue, too.
        backlog_bytes = send_queue.backlog_bytes + self.batched_bytes
        return not backlog_bytes or backlog_bytes + len(answer) <= limit

    def write(self, data: bytes | Parts) -> None:
        """Send a box now, or at the end of the open batch."""
        batch = self._write_batch
        # In the queue of a paused connection, a request can still be withdrawn.
        if not batch.is_open and (self.send_queue.is_paused or not batch.open_for_iteration()):
            batch.written_bytes += len(data)
            self._send(data)
            return
        if not self._batched:
            self._write_batch.add(self)
        self._batched.append(data)
        self.batched_bytes += len(data)

    def send_one_way(self, data: bytes | Parts, unsent_bytes_max: int) -> bool:
        """Send a command without an answer, unless more than *unsent_bytes_max* of them wait.

        Returns whether it was accepted. Large boxes are counted separately, so that they do not
        stop the small ones. A single box may have any size.
        """
        size_bytes = len(data)
        may_lack_room = self.send_queue.is_paused or self.batched_bytes > 0
        if may_lack_room and not (
            self.has_one_way_room(size_bytes, unsent_bytes_max) and self.has_room_for(data)
        ):
            return False
        self.write(data)
        if self._write_batch.is_open:
            self._batched_one_way_bytes[size_bytes > FRAGMENT_BYTES_MAX] += size_bytes
        return True

    def has_one_way_room(self, size_bytes: int, unsent_bytes_max: int) -> bool:
        is_large = size_bytes > FRAGMENT_BYTES_MAX
        send_queue = self.send_queue
        unsent_bytes = (
            send_queue.large_one_way_bytes if is_large else send_queue.small_one_way_bytes
        )
        unsent_bytes += self._batched_one_way_bytes[is_large]
        return not unsent_bytes or unsent_bytes + size_bytes <= unsent_bytes_max

    @property
    def sends_large_one_way(self) -> bool:
        return self._batched_one_way_bytes[True] > 0 or self.send_queue.has_large_one_way

    def flush(self) -> None:
        """Send the boxes of the batch."""
        batched, self._batched = self._batched, []
        self._batched_one_way_bytes = [0, 0]
        size_bytes, self.batched_bytes = self.batched_bytes, 0
        if not batched:
            return
        self._write_batch.written_bytes += size_bytes
        if size_bytes <= FRAGMENT_BYTES_MAX and not self.send_queue.is_paused:
            # Only here: without a batch, the transport joins the boxes of one reactor iteration.
            data = write_directly(self._transport, b"".join(batched))
            if data:
                self._send(data)
        else:
            # One by one: a large box must not delay the others, and each request can be withdrawn.
            for box in batched:
                self._send(box)
        self._on_flushed()

    def pause(self) -> None:
        """The transport accepts no more. It may say so several times."""
        self.send_queue.pause()
        self._pause_reading_if_full()

    def resume(self) -> bool:
        """The transport has sent everything: send the waiting boxes.

        Returns whether the connection can read requests again.
        """
        self.send_queue.resume()
        return self.resume_reading()

    def pause_reading(self) -> None:
        self.is_full = True
        if self._transport is not None:
            self._transport.pauseProducing()

    def resume_reading(self) -> bool:
        """End `pause_reading` if there is room. Returns whether there is."""
        if not self.is_full or self.send_queue.is_full or self._transport is None:
            return False
        self.is_full = False
        return True

    def flush_all(self) -> None:
        """Write everything, because the transport will be closed."""
        self.flush()
        self.send_queue.flush()

    def _write_to_transport(self, data: bytes) -> None:
        if self._transport is not None:
            self._transport.write(data)

    def _send(self, data: bytes | Parts) -> None:
        transport, send_queue = self._transport, self.send_queue
        if transport is None:
            return
        if send_queue.is_paused or len(data) > FRAGMENT_BYTES_MAX:
            self._enqueue(data)
            return
        transport.write(data)
        if self.send_queue.is_paused:
            send_queue.count_written(len(data))

    def _enqueue(self, data: bytes | Parts) -> None:
        send_queue, limit = self.send_queue, self._unread_bytes_max
        had_backlog = send_queue.backlog_bytes
        send_queue.put(data)
        self._pause_reading_if_full()
        # A single answer may exceed the limit, because a value may be larger.
        if limit is not None and had_backlog and send_queue.backlog_bytes > limit:
            self._overrun()

    def _pause_reading_if_full(self) -> None:
        is_bounded = self._unread_bytes_max is not None
        if is_bounded and not self.is_full and self.send_queue.is_full:
            self.pause_reading()
