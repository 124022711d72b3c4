"""Paces a follower that replays entries which were committed without it.

It can store such entries much faster than it can apply them. If it acknowledged them at once, they
would pile up in its memory. The leader would also take it for current and hand it the leadership,
and clients would then wait for the rest of the replay. So it acknowledges a missed entry only when
it has applied it. Raft tolerates any delay of a message.

That delays the acknowledgements of later entries too. So the pacing ends when the leader reports
that it cannot commit. The follower cannot see that itself: it may have only committed entries.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from kvtwist.core.raft.log import Log
from kvtwist.core.raft.messages import AppendRequest, AppendResponse

REPLAY_TICKS: Final = 20
"""Missed entries are overdue if they are not applied within this time, or at most twice that. With
less, a short lag counts as a replay, which costs a leadership and the node's readiness."""


class MissedEntries:
    """What one replica has missed.

    :ivar overdue_index: it has known for `REPLAY_TICKS` that it has missed the entries up to here.
    :ivar delayed: the acknowledgements that wait until entries are applied, in their order.
    """

    def __init__(self, log: Log) -> None:
        self._log = log
        self._missed_index = 0  # of the last entry that was committed before it reached this log
        self._loaded_index = log.last_index
        self._paced_index = 0  # the same, but 0 once the leader has needed this follower
        self._noted_index = self.overdue_index = 0
        self.delayed: deque[AppendResponse] = deque()

    def note(self, request: AppendRequest, last_index: int) -> None:
        """*request* was valid, and has arrived when the log ended at *last_index*."""
        if request.commit > last_index:
            self._missed_index = self._paced_index = request.commit

    @property
    def last_index(self) -> int:
        """The end of the replay. The committed entries that the log had at the start count too,
        because the node may have restarted during a replay."""
        return max(self._missed_index, min(self._loaded_index, self._log.commit_index))

    def tick(self, number: int) -> None:
        if number % REPLAY_TICKS == 0:
            self.overdue_index, self._noted_index = self._noted_index, self.last_index

    def stop_pacing(self) -> None:
        """Delay nothing, until further entries arrive that are committed already."""
        self._paced_index = 0

    def delays(self, response: AppendResponse, applied_index: int) -> bool:
        """Whether *response* must wait. It never waits for a further message of the leader."""
        missed_index = min(response.index, self._paced_index, self._log.commit_index)
        return applied_index < missed_index and not response.rejected

    def take_due(self, applied_index: int) -> list[AppendResponse]:
        due = []
        while self.delayed and not self.delays(self.delayed[0], applied_index):
            due.append(self.delayed.popleft())
        return due
