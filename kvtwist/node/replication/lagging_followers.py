"""What a leader does for followers that need a snapshot.

A follower needs a snapshot when the leader's log has dropped entries that the follower lacks.
`kvtwist.node.snapshots.sender` sends the snapshot. This module connects it with the Raft core and
with the compaction of the log.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from kvtwist.core.raft import Raft, Role
from kvtwist.core.raft.messages import InstallSnapshot
from kvtwist.core.raft.progress import SendMode
from kvtwist.errors import Unavailable
from kvtwist.node.replication.compaction import Compaction


class _Snapshot(NamedTuple):
    """The latest snapshot for a follower.

    :ivar outdated_before: see `LaggingFollowers.outdated_snapshots`.
    """

    last_index: int
    outdated_before: int


class LaggingFollowers:
    """The followers of one replica that need a snapshot: a
    `kvtwist.node.snapshots.sender.SnapshotSource`.

    :param on_change: called when the replica may have new work.
    """

    def __init__(
        self,
        group: int,
        partition_count: int,
        raft: Raft,
        compaction: Compaction,
        on_change: Callable[[], None],
    ) -> None:
        self.group = group
        self.partition_count = partition_count
        self._raft = raft
        self._compaction = compaction
        self._on_change = on_change
        self._has_stopped = False
        self._latest: dict[int, _Snapshot] = {}

    def give_up(self) -> None:
        """The replica has stopped."""
        self._has_stopped = True

    def wants_snapshot(self, to: int) -> int:
        """The term of this leader, if *to* needs a snapshot from it; else 0."""
        progress = self._raft.progress().get(to)
        if self._has_stopped or self._raft.role is not Role.LEADER or progress is None:
            return 0
        return self._raft.term if progress.sending is SendMode.SNAPSHOT else 0

    def hold(self, to: int, index: int | None = None) -> None:
        """Keep all log entries after *index* for replica *to*. Default: all that are in the log
        now."""
        if to not in self._compaction.catching_up:
            self._latest.pop(to, None)
        self._compaction.hold(to, self._raft.log.compacted_index if index is None else index)

    def release(self, to: int) -> None:
        """Keep no more entries for *to* than for other followers."""
        self._compaction.release(to)

    def send_snapshot(self, to: int, index: int) -> InstallSnapshot:
        """Tell the Raft core that *to* gets a snapshot up to *index*, and return the message for
        it.

        The core makes the same message, but that one is not sent: the message must arrive after the
        data.

        :raises Unavailable: when the log has dropped the entry at *index*.
        """
        raft = self._raft
        try:
            snapshot = raft.describe(index)
        except ValueError as error:
            raise Unavailable(f"the log was compacted in the meantime: {error}") from error
        self._remember(to, index)
        raft.send_snapshot(to, snapshot)
        self._on_change()
        return InstallSnapshot(raft.replica, to, raft.term, snapshot)

    def _remember(self, to: int, index: int) -> None:
        followers, outdated = self._raft.progress(), self.outdated_snapshots(to)
        before = self._latest.get(to)
        if before is not None and followers[to].match >= before.last_index:
            outdated += 1  # the follower has that snapshot, and needs another one
        self._latest = {id: each for id, each in self._latest.items() if id in followers}
        self._latest[to] = _Snapshot(index, outdated)

    def outdated_snapshots(self, to: int) -> int:
        """How many snapshots have reached *to* in vain since it was last up to date.

        The log dropped entries that it needed, during the transfer or while it replayed them.
        """
        latest = self._latest.get(to)
        is_behind = to in self._compaction.catching_up
        return latest.outdated_before if latest is not None and is_behind else 0

    def snapshot_sent(self, to: int, delivered: bool) -> None:
        self._raft.snapshot_sent(to, delivered)
        self._on_change()
