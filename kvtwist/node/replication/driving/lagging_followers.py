"""What a leader does for followers that need a snapshot.

A follower needs a snapshot when the leader's log has dropped entries that the follower lacks.
`kvtwist.node.snapshots.sender` sends the snapshot. This module connects it with the Raft core and
with the compaction of the log.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple

from kvtwist.core.raft import Raft, Role
from kvtwist.core.raft.messages import InstallSnapshot
from kvtwist.core.raft_terms import SendMode
from kvtwist.core.status.replica_status import FAILED_SNAPSHOTS_MAX, OUTDATED_SNAPSHOTS_MAX
from kvtwist.errors import DiskFull, KvtwistError, StorageError, Unavailable
from kvtwist.node.replication.log.compaction import Compaction

_ERROR_CHARACTERS_MAX = 200
"""The error of a transfer is cut to this length for status."""
_IN_FLIGHT_BYTES_MAX = 8 << 20
"""Transfers that fail for the same reason may differ by so many sent bytes. With a smaller margin,
a transfer that will fail again looks like progress."""


@dataclass(slots=True)
class Transfers:
    """The attempts to send a snapshot to a follower, since the last one arrived.

    :ivar sent_bytes: by the running attempt, of about *size_bytes*.
    :ivar failed_bytes: the most that a failed attempt has sent.
    :ivar error: why the last attempt has failed.
    :ivar is_unreadable: whether that was an error of this node's store.
    """

    sent_bytes: int = 0
    size_bytes: int = 0
    failed_count: int = 0
    failed_bytes: int = 0
    error: str = ""
    is_unreadable: bool = False

    @property
    def failures(self) -> int:
        """The failed attempts; 0 if the running one has got clearly further."""
        margin_bytes = min(self.failed_bytes, _IN_FLIGHT_BYTES_MAX)
        return 0 if self.sent_bytes > self.failed_bytes + margin_bytes else self.failed_count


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
        self._transfers: dict[int, Transfers] = {}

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
            self._transfers = {id: self.transfers(id) for id in self._compaction.catching_up}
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

    # -- how the transfers are doing ------------------------------------------------------------

    def note_progress(self, to: int, sent_bytes: int, size_bytes: int) -> None:
        transfers = self._transfers.setdefault(to, Transfers())
        transfers.sent_bytes, transfers.size_bytes = sent_bytes, size_bytes

    def note_end(self, to: int, error: KvtwistError | None) -> None:
        before = self._transfers.pop(to, Transfers())
        if error is not None:
            self._transfers[to] = Transfers(
                failed_count=before.failed_count + 1,
                failed_bytes=max(before.failed_bytes, before.sent_bytes),
                error=ascii(str(error))[1:-1][:_ERROR_CHARACTERS_MAX],
                # The receiver reports no error of its own store but `DiskFull`.
                is_unreadable=isinstance(error, StorageError) and not isinstance(error, DiskFull),
            )

    def is_catching_up(self, to: int) -> bool:
        """Whether a snapshot for *to* has begun, and *to* has not caught up since."""
        return to in self._compaction.catching_up

    def transfers(self, to: int) -> Transfers:
        progress = self._raft.progress().get(to)
        is_waiting = progress is not None and progress.sending is not SendMode.REPLICATE
        found = self._transfers.get(to) if is_waiting and self.is_catching_up(to) else None
        return found or Transfers()

    @property
    def waiting(self) -> list[int]:
        """The followers that can store no entries until a snapshot has arrived."""
        followers = self._raft.progress()
        return [to for to in followers if self.wants_snapshot(to) or self.transfers(to).failures]

    def is_copying_to(self, to: int) -> bool:
        """Whether follower *to* gets or awaits a copy that has a chance to succeed."""
        if not self._raft.progress()[to].is_alive:
            return False
        is_failing = self.transfers(to).failures >= FAILED_SNAPSHOTS_MAX
        if is_failing or self.outdated_snapshots(to) >= OUTDATED_SNAPSHOTS_MAX:
            return False
        return bool(self.wants_snapshot(to)) or self._compaction.keeps_entries_for(to)

    @property
    def is_copying(self) -> bool:
        """Whether another leader would have to begin a copy again."""
        return any(map(self.is_copying_to, self._raft.progress()))

    @property
    def is_unreadable(self) -> bool:
        """Whether a follower waits for a snapshot that this node could not read."""
        return any(self.transfers(to).is_unreadable for to in self._transfers)
