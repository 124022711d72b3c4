"""For how long the commit indexes and the followers of a node's leaders have made no progress.

Heartbeats succeed even if a follower stores no entries, so Raft keeps such a leader. Only status
and metrics use this. A busy group always has entries in flight, but its indexes move.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from kvtwist.core.cluster.groups import Group
from kvtwist.core.raft import Raft
from kvtwist.core.raft_terms import SendMode
from kvtwist.node.replication.driving.replica import Replica
from kvtwist.node.ticks import TICK_SECONDS

COMMIT = 0
"""Stands for the commit index in the place of a follower's id."""


class Stalls:
    """Time is counted in ticks, so a node that was frozen does not blame its followers."""

    def __init__(self) -> None:
        self._tick = 0
        self._since: dict[tuple[int, int, int, int], int] = {}  # by group, term, follower, index

    def look(self, tick: int, led: Iterable[tuple[Group, Replica]]) -> None:
        """Note the indexes that are short of the leader's last one. Called regularly."""
        self._tick, before = tick, self._since
        keys = (
            (replica.group, replica.raft.term, follower, index)
            for _, replica in led
            for follower, index in _waiting(replica.raft)
        )
        self._since = {key: before.get(key, tick) for key in keys}

    def stalled_ms(self, replica: Replica, follower: int, index: int) -> int:
        """For how long the match index of *follower*, or `COMMIT`, has stayed at *index* although
        the leader has later entries."""
        since = self._since.get((replica.group, replica.raft.term, follower, index), self._tick)
        return round((self._tick - since) * TICK_SECONDS * 1000)


def _waiting(raft: Raft) -> Iterator[tuple[int, int]]:
    if raft.is_quiescent:
        return
    if raft.commit_index < raft.last_index:
        yield COMMIT, raft.commit_index
    for follower, progress in raft.progress().items():
        takes_entries = progress.is_alive and progress.sending is not SendMode.SNAPSHOT
        if takes_entries and progress.match < raft.last_index:
            yield follower, progress.match
