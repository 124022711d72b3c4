"""What a leader knows about another replica's log, and how it sends entries to it.

There are three modes::

    PROBE       the leader does not know where the logs agree. It sends one message, and waits for
                its answer or for the next heartbeat's.
    REPLICATE   the logs agree up to ``match``. The leader sends messages without waiting, up to the
                limits.
    SNAPSHOT    the entries that the replica needs are compacted. The leader sends no entries until
                a snapshot has arrived or failed.

    PROBE --accepted--> REPLICATE --rejected, or lost--> PROBE
    PROBE, REPLICATE --compacted--> SNAPSHOT --arrived, or failed--> PROBE

**Invariant:** ``match < next``.

``match`` and ``next`` are the paper's *matchIndex* and *nextIndex* (figure 2).
"""

from __future__ import annotations

from collections import deque
from typing import Final

from kvtwist.core.raft_terms import SendMode

# A global is faster to look up than a member of an enum.
PROBE: Final = SendMode.PROBE
REPLICATE: Final = SendMode.REPLICATE
SNAPSHOT: Final = SendMode.SNAPSHOT


class Progress:
    """The progress of one replica.

    :ivar match: the replica has the leader's entries up to here on disk. Never goes back (R12).
    :ivar next: the entry to send next.
    :ivar is_waiting: in `SendMode.PROBE`: a message was sent and has no answer yet.
    :ivar pending_snapshot_index: in `SendMode.SNAPSHOT`: the index of the snapshot that is being
        sent; 0 if there is none yet.
    :ivar is_active: whether it has answered since the leader's last check. There is one check in
        each election timeout.
    :ivar was_active: whether it had answered at the last check.
    :ivar round: the latest round of heartbeats that it has answered.
    :ivar sent_commit: the commit index in the latest `AppendRequest` to it.
    """

    __slots__ = (
        "_bytes_max",
        "_inflight",
        "_inflight_bytes",
        "_messages_max",
        "is_active",
        "is_waiting",
        "match",
        "next",
        "pending_snapshot_index",
        "round",
        "sending",
        "sent_commit",
        "was_active",
    )

    def __init__(self, next_index: int, messages_max: int, bytes_max: int) -> None:
        self.match = 0
        self.next = next_index
        self.sending = PROBE
        self.is_waiting = False
        self.is_active = True
        self.was_active = True
        self.pending_snapshot_index = 0
        self.round = 0
        self.sent_commit = 0
        self._messages_max = messages_max
        self._bytes_max = bytes_max
        self._inflight: deque[tuple[int, int]] = deque()
        self._inflight_bytes = 0

    @property
    def is_alive(self) -> bool:
        """Whether it has answered within the last one or two election timeouts. Only users see
        this."""
        return self.is_active or self.was_active

    @property
    def may_send(self) -> bool:
        """Whether an `AppendRequest` can be sent now."""
        if self.sending is REPLICATE:
            return not self.is_full
        return self.sending is PROBE and not self.is_waiting

    @property
    def is_full(self) -> bool:
        """In `SendMode.REPLICATE`: whether the limit for messages in flight is reached (R16)."""
        full = len(self._inflight) >= self._messages_max or self._inflight_bytes >= self._bytes_max
        return self.sending is REPLICATE and full

    @property
    def inflight(self) -> tuple[int, int]:
        """The number of messages with entries in flight, and their size in bytes."""
        return len(self._inflight), self._inflight_bytes

    def sent(self, last_index: int, size_bytes: int) -> None:
        """Note that entries up to *last_index* were sent. It is lower than ``next`` for a message
        without entries."""
        if self.sending is PROBE:
            self.is_waiting = True
        elif last_index >= self.next:
            self.next = last_index + 1
            self._inflight.append((last_index, size_bytes))
            self._inflight_bytes += size_bytes

    def accepted(self, index: int) -> bool:
        """Note that the replica has all entries up to *index*. Returns whether that is new."""
        while self._inflight and self._inflight[0][0] <= index:
            self._inflight_bytes -= self._inflight.popleft()[1]
        is_new = index > self.match
        if is_new:
            self.match = index
        if self.sending is PROBE:
            self._become(REPLICATE)
            self.next = self.match + 1
        elif self.next <= self.match:
            self.next = self.match + 1
        return is_new

    def rejected(self, index: int, hint_index: int) -> bool:
        """Note that the replica lacks the entry at *index*, and may have the one at *hint_index*.

        Returns whether that is new. An old rejection does not change what the leader has learned
        since. Neither does one of a replica that has lost entries: another probe would only be
        rejected again.
        """
        if index <= self.match:
            return False
        if self.sending is REPLICATE:
            self._become(PROBE)
            self.next = self.match + 1
            return True
        if self.sending is SNAPSHOT or index != self.next - 1:
            return False
        self.next = max(min(index, hint_index + 1), self.match + 1)
        self.is_waiting = False
        return True

    def probe(self) -> None:
        """Find out where its log ends."""
        self.next = max(self.match, self.pending_snapshot_index) + 1
        self._become(PROBE)

    def snapshot_failed(self) -> None:
        """The snapshot did not arrive: find out where its log ends without it."""
        self.pending_snapshot_index = 0
        self.probe()

    def need_snapshot(self) -> None:
        """The next entry that it needs is compacted."""
        self._become(SNAPSHOT)

    def note_response(self) -> None:
        """It has answered a heartbeat. A lost probe can be sent again."""
        self.is_active = True
        self.is_waiting = False

    def _become(self, sending: SendMode) -> None:
        self.sending = sending
        self.is_waiting = False
        self.pending_snapshot_index = 0
        self._inflight.clear()
        self._inflight_bytes = 0
