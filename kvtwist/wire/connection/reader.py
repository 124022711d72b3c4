"""Reads the boxes that arrive on a connection, and passes each on.

In: chunks of the stream. Answers go to `CallsInFlight`, and requests to `IncomingRequests`.
Fragments are joined first. While this end cannot send more answers, boxes wait here. A stream that
is not AMP, or has too many useless boxes, ends the connection.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvtwist.wire.amp.boxes import (
    ANSWER,
    BOX_BYTES,
    COMMAND,
    ERROR,
    Box,
    BoxLimits,
    BoxReader,
    FramingError,
    size_bytes,
)
from kvtwist.wire.codecs.fragments import FRAGMENT, Joiner
from kvtwist.wire.connection.calls import CallsInFlight
from kvtwist.wire.connection.requests import IncomingRequests
from kvtwist.wire.connection.writer import BATCH_BYTES_MAX, ConnectionWriter
from kvtwist.wire.overload.run_queue import RunQueue

INVALID_BOXES_MAX: Final = 100
"""How many useless boxes a connection may have: boxes that are neither a request nor an answer, and
requests to an end without responders."""
ANSWERS_LEFT_MIN: Final = 8
"""A batch is sent early only while at least so many received answers wait to be handled. With
fewer, the time saved is not worth another write and another round of Raft."""


class BoxDispatcher:
    """The reading side of a connection.

    :param has_responders: whether this end answers requests.
    :param resume: called when the run queue reaches this connection.
    :param drop: ends the connection. It gets the reason, and more details for the log.
    :param drop_foreign: the same for a chunk that is not AMP. It gets the chunk, and the details.

    :ivar run_queue: the connection waits here if the requests of one read take long. ``None``: it
        never waits.
    :ivar unparsed: bytes that wait for the run queue. They follow the waiting boxes.
    :ivar reader: cuts the stream into boxes.
    :ivar joiner: joins fragments to boxes.
    """

    def __init__(
        self,
        limits: BoxLimits,
        calls: CallsInFlight,
        requests: IncomingRequests,
        writer: ConnectionWriter,
        has_responders: bool,
        resume: Callable[[], None],
        drop: Callable[[str, str, str], None],
        drop_foreign: Callable[[bytes, str], None],
    ) -> None:
        self.reader = BoxReader(limits)
        self.joiner = Joiner(limits)
        self._calls = calls
        self._requests = requests
        self._writer = writer
        self._has_responders = has_responders
        self.run_queue: RunQueue | None = None
        self.unparsed = b""
        self._resume = resume
        self._drop = drop
        self._drop_foreign = drop_foreign
        self._is_over = False
        self._invalid_boxes = 0
        self._waiting: list[Box] = []
        self._waiting_bytes = 0

    @property
    def has_waiting(self) -> bool:
        """Whether boxes wait here."""
        return bool(self._waiting)

    @property
    def held_bytes(self) -> int:
        """The memory for unfinished and waiting boxes."""
        waiting_bytes = self._waiting_bytes + len(self.unparsed)
        return self.reader.held_bytes + self.joiner.reader.held_bytes + waiting_bytes

    def set_limits(self, limits: BoxLimits) -> None:
        self.reader.limits = self.joiner.reader.limits = limits

    def read(self, data: bytes) -> None:
        try:
            boxes = self.reader.feed(data)
        except FramingError as error:
            self._drop_foreign(data, str(error))
            return
        if self._writer.is_full:
            self._keep_waiting(boxes)
        else:
            self._take(boxes)
        if self.reader.is_inside_box or self.joiner.reader.is_inside_box:
            if self._has_responders:
                self._requests.send_progress_notice()
            else:
                self._calls.has_progress = True

    def take_waiting(self) -> None:
        """Pass on the waiting boxes, as long as this end can send the answers."""
        boxes, self._waiting, self._waiting_bytes = self._waiting, [], 0
        queue = self.run_queue
        if queue is not None:
            queue.begin()
        self._take(boxes)
        if queue is not None:
            queue.end()

    def postpone(self, data: bytes) -> None:
        """Keep *data*, and read nothing more until the run queue reaches this connection."""
        self.unparsed += data
        if self.run_queue is not None and not self._writer.is_full:
            self._writer.pause_reading()
            self.run_queue.wait(self._resume)

    def clear(self) -> None:
        """Forget everything, and read nothing more."""
        self._is_over = True
        self._waiting, self._waiting_bytes, self.unparsed = [], 0, b""
        self.reader.clear()
        self.joiner.reader.clear()

    def _take(self, boxes: list[Box]) -> None:
        """Pass on *boxes* in order, until one must wait. The rest is kept for `take_waiting`.

        A request waits if requests that await admission have taken its room. After each box, the
        method returns if the connection has ended, and flushes the batch if that is large or the
        peer is idle. It then stops if the connection's time slice is over, or the writer is full.
        """
        writer, queue, last = self._writer, self.run_queue, len(boxes) - 1
        for at, box in enumerate(boxes):
            # Requests that only wait for admission are no reason to refuse another.
            # So stop reading, and try this box again when the run queue comes back.
            if queue and self._requests.waiting and not self._requests.has_room_for(box):
                writer.pause_reading()
                queue.wait(self._resume)
                self._keep_waiting(boxes[at:])
                return
            self._box_received(box)
            # Handling the box has closed the connection.
            if self._is_over:
                return
            # Only a write shows whether the transport is full. A client also writes early so that
            # the node can work on new requests while the client handles the other answers.
            if writer.batched_bytes > BATCH_BYTES_MAX or (
                last - at >= ANSWERS_LEFT_MIN and self._leaves_peer_idle()
            ):
                writer.flush()
            # Let other connections and the timers run. After the last box there is nothing to put
            # off, and a full writer resumes by itself when the peer has read.
            if queue is not None and at < last and not writer.is_full and queue.is_over():
                writer.pause_reading()
                queue.wait(self._resume)
            # Either the peer does not read its answers, or `pause_reading` above has set this.
            if writer.is_full:
                self._keep_waiting(boxes[at + 1 :])
                return

    def _leaves_peer_idle(self) -> bool:
        """Whether the open batch holds back half of this end's calls, and none for other peers.

        If it took them all, the two ends would work by turns instead of at the same time.
        """
        writer = self._writer
        # A smaller share would cost more writes; with a larger one, the peer runs out of work.
        is_half = 2 * writer.batched_count >= self._calls.count()
        return is_half and not self._has_responders and writer.is_alone_in_batch

    def _keep_waiting(self, boxes: list[Box]) -> None:
        if not self._is_over:
            self._waiting += boxes
            self._waiting_bytes += sum(map(size_bytes, boxes)) + BOX_BYTES * len(boxes)

    def _box_received(self, box: Box) -> None:
        if (tag := box.get(ANSWER)) is not None:
            self._calls.answered(tag, box)
        elif (tag := box.get(ERROR)) is not None:
            self._calls.failed(tag, box)
        elif (name := box.get(COMMAND)) is None:
            self._invalid_received()
        elif name == FRAGMENT:
            self._fragment_received(box)
        else:
            self._requests.received(name, box)
            if not self._has_responders:  # nothing else limits the errors that it sends back
                self._invalid_received()

    def _fragment_received(self, fragment: Box) -> None:
        try:
            whole = self.joiner.feed(fragment)
        except FramingError as error:
            self._drop("it sends fragments that make no box", "", str(error))
            return
        if whole is not None:
            self._box_received(whole)

    def _invalid_received(self) -> None:
        self._invalid_boxes += 1
        if self._invalid_boxes > INVALID_BOXES_MAX:
            self._drop("it sends invalid boxes, or requests to an end that answers none", "", "")
