"""The writes of one replica that wait until their entries are applied.

1. A write that is refused was not proposed, and nothing was done.
2. A write gets the answer to its own entry only. The entry is identified by index and term.
3. A proposed write is called back exactly once: with its answer, or with `OutcomeUnknown`. Another
   leader may commit its entry, and so may this replica when it is loaded again.
4. No write waits beyond the end of the log, where a later one would take its index.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from kvtwist.core.raft import Dropped, Entry, Raft, Reason, Role
from kvtwist.core.state.answers import Answer
from kvtwist.core.state.logtime import LogClock
from kvtwist.errors import KvtwistError, NotLeader, OutcomeUnknown, Overloaded, TooLarge
from kvtwist.node.partitions.callbacks import WriteCallback, notify
from kvtwist.wire.codecs.raft_codec import entry_bytes_for
from kvtwist.wire.connection.limits import MEMBER_BOXES

ENTRY_BYTES_MAX = entry_bytes_for(MEMBER_BOXES)
"""A longer entry is refused, because it would not fit into a message to the followers."""

TICK_SECONDS_MAX: Final = 1.0
"""A longer time between two ticks does not count as log time: the process was frozen."""

DEPOSED_TICKS: Final = 10
"""After a replica has lost the leadership, its writes wait so long for the next leader to commit
them. That mostly happens after a planned hand-over. Then their outcome is unknown."""

_DEPOSED: Final = "the leader was deposed before the write was committed"


class _Followed:
    """A `WriteCallback` for whose end others wait."""

    def __init__(self, callback: WriteCallback) -> None:
        self._callback = callback
        self.followers: list[Callable[[None], None]] = []

    def applied(self, answer: Answer) -> None:
        notify(self._callback.applied, answer)
        self._end()

    def lost(self, error: KvtwistError) -> None:
        notify(self._callback.lost, error)
        self._end()

    def _end(self) -> None:
        for then in self.followers:
            notify(then, None)


class Proposals:
    """The waiting writes of one replica.

    :ivar waiting: by the index of its entry, each with the term of the entry.
    """

    def __init__(self, group: int, raft: Raft) -> None:
        self._group = group
        self._raft = raft
        self.waiting: dict[int, tuple[int, WriteCallback]] = {}
        self._deposed_ticks = 0

    def propose(self, entry: bytes, callback: WriteCallback) -> KvtwistError | None:
        """Propose an entry. Returns the error if that fails."""
        if len(entry) > ENTRY_BYTES_MAX:
            return _too_large(len(entry))
        proposed = self._raft.propose((entry,))
        if isinstance(proposed, Dropped):
            return dropped_error(self._group, proposed)
        self.waiting[proposed.index] = proposed.term, callback
        return None

    def after_all(self, then: Callable[[None], None]) -> None:
        """Call *then* when the last waiting write has ended."""
        if not self.waiting:
            then(None)
            return
        index = next(reversed(self.waiting))
        term, callback = self.waiting[index]
        followed = callback if isinstance(callback, _Followed) else _Followed(callback)
        followed.followers.append(then)
        self.waiting[index] = term, followed

    def applied(self, entry: Entry, answer: Answer | None) -> None:
        """*entry* was applied: report to the write that waits for it, if any.

        :param answer: ``None`` if the entry was not a write.
        """
        proposal = self.waiting.pop(entry.index, None)
        if proposal is None:
            return
        term, callback = proposal
        if term == entry.term and answer is not None:
            notify(callback.applied, answer)
        else:
            lost = "the leader was deposed, and another entry took the place in the log"
            notify(callback.lost, OutcomeUnknown(lost))

    def tick(self) -> None:
        """After the loss of the leadership, end the wait when `DEPOSED_TICKS` have passed."""
        if not self.waiting:
            return
        raft = self._raft
        if raft.role is Role.LEADER and all(term == raft.term for term, _ in self.waiting.values()):
            self._deposed_ticks = 0
            return
        self._deposed_ticks += 1
        if self._deposed_ticks >= DEPOSED_TICKS:
            self._deposed_ticks = 0
            self.fail_all(OutcomeUnknown(_DEPOSED))

    def log_truncated(self) -> None:
        """Another leader's entries or snapshot have replaced the end of the log (rule 4)."""
        last = self._raft.last_index
        beyond = [self.waiting.pop(index) for index in [*self.waiting] if index > last]
        for _, callback in beyond:
            notify(callback.lost, OutcomeUnknown(_DEPOSED))

    def fail_all(self, error: OutcomeUnknown) -> None:
        """Report *error* to all waiting writes."""
        waiting, self.waiting = self.waiting, {}
        for _, callback in waiting.values():
            notify(callback.lost, error)


class LogTimestamps:
    """The log time of a partition, as one replica counts it.

    Log time moves only when an entry is applied. If there are no writes for an hour, and then the
    leader fails, this hour must still count. So each replica measures how long it has applied
    nothing. Time without a leader does not count (`kvtwist.core.state.logtime`).

    :param seconds: a monotonic clock.
    :param has_unapplied: whether the log has entries with stamps that are not applied yet. Then
        nobody knows here how long log time has stood still. An earlier leader may have counted less
        time than this replica, for example after a restart. If this replica went on from its own
        count, the records in these entries would expire early.
    :param command_index: changes with each applied command. Log time may not, if the command's
        leader had not applied its predecessor's entries.
    """

    def __init__(
        self,
        raft: Raft,
        seconds: Callable[[], float],
        has_unapplied: Callable[[], bool],
        command_index: Callable[[], int],
    ) -> None:
        self._raft = raft
        self._has_unapplied = has_unapplied
        self._seconds = seconds
        self._clock: LogClock | None = None
        self._clock_term = 0
        self._clock_applied_ms = 0
        self._command_index = command_index
        self._applied = 0, 0
        self._idle_seconds = 0.0
        self._ticked_at = seconds()

    def tick(self, log_time_ms: int) -> None:
        """Called at regular intervals, with the log time of the last applied entry."""
        now = self._seconds()
        if (applied := (log_time_ms, self._command_index())) != self._applied:
            self._applied, self._idle_seconds = applied, 0.0
        elif self._raft.leader:
            self._idle_seconds += min(now - self._ticked_at, TICK_SECONDS_MAX)
        self._ticked_at = now

    def stamp_ms(self, log_time_ms: int) -> int:
        """The current log time. It goes on from what the replica had applied when it became the
        leader.

        :param log_time_ms: the log time of the last applied entry.
        """
        now, clock = self._seconds(), self._clock
        if clock is None or self._clock_term != self._raft.term:
            applied = log_time_ms, self._command_index()
            is_idle = applied == self._applied and not self._has_unapplied()
            idle_seconds = self._idle_seconds if is_idle else 0.0
            clock = self._clock = LogClock(log_time_ms + int(idle_seconds * 1000), now)
            self._clock_term, self._clock_applied_ms = self._raft.term, log_time_ms
        elif log_time_ms != self._clock_applied_ms:
            clock.applied(log_time_ms, now)
            self._clock_applied_ms = log_time_ms
        return clock.stamp_ms(now)


def dropped_error(group: int, dropped: Dropped) -> KvtwistError:
    """The error for a request that the Raft core has refused. Nothing was done."""
    error = f"group {group} refuses the request: {dropped.reason.value}"
    if dropped.reason is Reason.UNCOMMITTED_BYTES:
        return Overloaded(error, setting="uncommitted_bytes_max")
    return NotLeader(error)


def _too_large(size_bytes: int) -> TooLarge:
    return TooLarge(
        f"the write needs a log entry of {size_bytes} bytes, and the limit is "
        f"{ENTRY_BYTES_MAX}: write less in one batch",
        setting="box_bytes_max",
        limit=ENTRY_BYTES_MAX,
        actual=size_bytes,
    )
