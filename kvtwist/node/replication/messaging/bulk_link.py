"""The `AppendRequest`s for one member that travel on its bulk link. Sans-I/O.

Raft expects that appends arrive in order and within a heartbeat. It takes a gap for a loss, and
repeats a probe at each heartbeat. But small boxes overtake a large one, which can take seconds.
Without these rules, one value would be sent many times, and crowd out all other groups.

Rule 1. The appends for one replica leave in order. Those after a large one use the bulk link too,
until that has been answered for `BULK_TICKS`.

Rule 2. An append waits here until the connection has room, and the replicas take turns. It refers
to entries of the log, so it costs no copy. Raft's limit of entries in flight bounds each queue.

Rule 3. A large append is not repeated until the replica has rejected something. An empty append
after its last entry takes the place of the copy: it has the same answer if the first one arrived,
and is rejected otherwise.

Rule 4. To encode a huge append delays the heartbeats of all groups. So it waits for a tick, and
does not add to the turn that writes it, or to the copies for the other members.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

from kvtwist.core.raft.log import total_bytes
from kvtwist.core.raft.messages import AppendRequest, AppendResponse
from kvtwist.wire.codecs.raft_codec import ENVELOPE_BYTES_MAX, PAYLOAD_BYTES_MAX, Item

LARGE_BYTES: Final = 64 << 10
"""Messages with more bytes of entries use the bulk link, so that no node heartbeat waits for
them."""
HUGE_BYTES: Final = 6 << 20
"""A larger append waits for a tick (rule 4), and marks the node as busy."""
BULK_TICKS: Final = 20
"""A replica's appends stay on the bulk link for so long after a large one (rule 1). With less, an
append on the control link may overtake earlier ones."""
_HEADER_BYTES_MAX: Final = 128
"""An upper bound for the bytes of an append besides its entries."""


def is_large(message: AppendRequest) -> bool:
    size_bytes = 0
    for entry in message.entries:
        size_bytes += len(entry.data)
    return size_bytes > LARGE_BYTES


class _Stream:
    """The appends of one term for one replica.

    :ivar unanswered: the indexes in the last large one that has left, until it has an answer.
    """

    def __init__(self, term: int) -> None:
        self.term = term
        self.waiting: deque[AppendRequest] = deque()
        self.unanswered = range(0)
        self.idle_ticks = 0

    def add(self, message: AppendRequest) -> None:
        """It replaces a probe before it, and all that the leader is now sending again."""
        waiting = self.waiting
        while waiting and waiting[-1].prev_index >= message.prev_index:
            waiting.pop()
        waiting.append(message)
        if self.unanswered or is_large(message):
            self.idle_ticks = 0

    def first(self) -> AppendRequest:
        """The next one, without the entries that are on their way."""
        first = self.waiting[0]
        if not first.entries or first.prev_index + 1 not in self.unanswered:
            return first
        count = min(len(first.entries), self.unanswered[-1] - first.prev_index)
        last, rest = first.entries[count - 1], first.entries[count:]
        return AppendRequest(
            first.sender, first.to, first.term, last.index, last.term, rest, first.commit
        )

    def sent(self, message: AppendRequest) -> None:
        self.waiting.popleft()
        if is_large(message):
            self.unanswered = range(message.prev_index + 1, message.entries[-1].index + 1)
            self.idle_ticks = 0


class BulkLinkQueue:
    """:ivar streams: by group and replica, the next in turn first. Their appends belong here.
    :ivar may_send_huge: allows one append of over `HUGE_BYTES`, which resets it.
    """

    def __init__(self) -> None:
        self.streams: dict[tuple[int, int], _Stream] = {}
        self.may_send_huge = False
        self._in_fragments: _Stream | None = None

    def add(self, group: int, message: AppendRequest) -> None:
        stream = self.streams.get((group, message.to))
        if stream is None or stream.term != message.term:
            stream = self.streams[group, message.to] = _Stream(message.term)
        stream.add(message)

    def answered(self, group: int, response: AppendResponse) -> None:
        stream = self.streams.get((group, response.sender))
        if stream is None or not stream.unanswered:
            return
        if response.rejected:
            if stream is not self._in_fragments:  # otherwise it is about an earlier append
                stream.unanswered = range(0)
        elif response.index >= stream.unanswered[-1]:
            stream.unanswered = range(0)

    def take(self, has_room: Callable[[int], bool], sends_fragments: bool) -> list[Item]:
        """Choose the appends for the next box, at most one of each replica; none if all must wait.

        The replicas take turns. One is skipped while its last append is still leaving in fragments,
        if its next append needs fragments while another has them, or if that append is huge and may
        not leave yet. The box ends when it is full, or the connection has no more room.

        :param has_room: whether the connection accepts a box of so many bytes.
        :param sends_fragments: whether a part of an earlier large box has yet to leave.
        """
        if not sends_fragments:
            self._in_fragments = None
        items: list[Item] = []
        payload_bytes, is_reserved = 0, False
        for key, stream in [*self.streams.items()]:
            # A small box would overtake the fragments, and Raft would take the gap for a loss.
            if not stream.waiting or stream is self._in_fragments:
                continue
            message = stream.first()
            size_bytes = total_bytes(message.entries) + _HEADER_BYTES_MAX
            needs_fragments = size_bytes > PAYLOAD_BYTES_MAX
            is_huge = size_bytes > HUGE_BYTES
            # Only one box at a time travels in fragments. Small appends of others may pass it.
            if needs_fragments and (sends_fragments or is_reserved):
                continue
            if is_huge and not self.may_send_huge:
                # It waits for a tick (rule 4). Meanwhile no later append may begin its fragments,
                # or those would always be in its way.
                is_reserved = True
                continue
            payload_bytes += size_bytes
            # The first append may have any size, but others must not make the box need fragments.
            if items and payload_bytes > PAYLOAD_BYTES_MAX:
                break
            # Near the size of a fragment, the box may count as a small or as a large one.
            # The two kinds have separate limits, so both must have room.
            if not (has_room(payload_bytes + ENVELOPE_BYTES_MAX) and has_room(payload_bytes)):
                break
            stream.sent(message)
            items.append((key[0], message))
            # This replica goes to the end of the line.
            self.streams[key] = self.streams.pop(key)
            if needs_fragments:
                self._in_fragments = stream
                self.may_send_huge &= not is_huge
        return items

    def tick(self) -> None:
        for key, stream in [*self.streams.items()]:
            stream.idle_ticks += 1
            is_busy = bool(stream.waiting) or stream is self._in_fragments
            if stream.idle_ticks >= BULK_TICKS and not is_busy:
                del self.streams[key]

    def clear(self) -> None:
        """There is no connection. Raft sends everything again."""
        self.streams.clear()
        self._in_fragments = None
