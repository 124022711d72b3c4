"""Decides which old entries the log of a replica can drop.

The log is in memory and on disk. When it has more entries or bytes than its limit, it is cut to
half of the limit. The rest is for followers that lag behind.

A leader also keeps entries longer than that:

* A follower that answers keeps the entries that it still needs. Otherwise it would need a snapshot.
* A snapshot that is on its way keeps the entries after it. Otherwise the follower would need
  another snapshot at once.

No follower can stop compaction for ever. When the log reaches some multiple of its limit, its
entries are dropped anyway (R14).

A snapshot is a copy of the whole partition, which takes long if the partition is large. If the log
dropped entries meanwhile, the next copy would begin, and the one after that. So a log may grow much
longer for a learner, and for a voter from the start of its snapshot until it has caught up.

All logs that a node keeps for followers, for either reason, share `CATCH_UP_LOGS_BYTES_MAX`. So its
memory depends neither on the layout nor on how many of its partitions have a lagging follower.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Final

from kvtwist.core.raft import Entry, Raft, SnapshotMetadata
from kvtwist.core.raft.log import total_bytes
from kvtwist.core.raft.progress import SendMode

LOG_ENTRIES_MAX = 2048
LOG_BYTES_MAX = 1 << 20
"""A log with more entries or more bytes is cut to half. A single entry may be larger. Both are
for each partition of its group."""
LOW_LOG_BYTES_MAX: Final = 16 << 10
"""The limit on a low disk, where the values in old entries must not outlast their deletion."""
HELD_LOG_FACTOR = 32
"""For followers the log may grow to so many times its limit."""
CATCH_UP_LOGS_BYTES_MAX = 256 << 20
"""For followers, learners and snapshots, the logs of a node may grow to so many bytes together."""
CUT_ENTRIES_MAX = 1 << 15
"""Dropping a million entries at once would stop the reactor for an election timeout."""
INACTIVE_TICKS = 40
"""The log keeps no entries for a follower that has sent nothing for so long."""
_CUTS_PER_LIMIT = 8
"""Each cut drops at least this fraction (1/8) of the limit, because each cut costs the disk a
write."""


class Compaction:
    """The compaction of one replica's log.

    :param catch_up_logs_bytes: returns the sum of `catch_up_log_bytes` over the whole node.

    :ivar catching_up: the followers that have not caught up since a snapshot for them began.
    :ivar is_long: whether the last cut has left more than the limit.
    :ivar is_disk_low: see `kvtwist.storage.space`.
    :ivar standing_back: followers that answer, but must not get the entries that they lack.
    """

    def __init__(
        self, raft: Raft, catch_up_logs_bytes: Callable[[], int], partitions: int = 1
    ) -> None:
        self._raft = raft
        self._partitions = partitions
        self._catch_up_logs_bytes = catch_up_logs_bytes
        self._log_bytes = 0
        self._ticks = 0
        self._last_message_tick: dict[int, int] = {}
        self._held: dict[int, int] = {}
        self.catching_up: set[int] = set()
        self.is_long = False
        self.is_disk_low = False
        self.standing_back: Collection[int] = ()
        self.measure()

    # -- the size of the log --------------------------------------------------------------------

    def measure(self) -> None:
        """Count the bytes of the log again, because another log has replaced it."""
        log = self._raft.log
        self._log_bytes = total_bytes(log.entries(log.first_index, log.last_index))

    def appended(self, entries: Sequence[Entry]) -> None:
        self._log_bytes += total_bytes(entries)

    @property
    def catch_up_log_bytes(self) -> int:
        """The size of the log if a leader lets it grow for other replicas, else 0."""
        return self._log_bytes if self._raft.progress() and (self.is_long or self._copies()) else 0

    def _copies(self) -> tuple[int, ...]:
        """The replicas for which the log may grow to `CATCH_UP_LOGS_BYTES_MAX`."""
        return (*self._raft.configuration.learners, *self.catching_up)

    # -- the followers that need entries --------------------------------------------------------

    def tick(self) -> None:
        """Time does not count while the group is quiescent, because then nobody sends messages."""
        if not self._raft.is_quiescent:
            self._ticks += 1
        if self.catching_up:
            self.catching_up &= {
                replica
                for replica, progress in self._raft.progress().items()
                if progress.sending is not SendMode.REPLICATE
                or not self._raft.has_caught_up(replica)
            }

    def message_received(self, replica: int) -> None:
        """*replica* has sent a message."""
        self._last_message_tick[replica] = self._ticks

    def hold(self, replica: int, index: int) -> None:
        """A snapshot up to *index* is on its way to *replica*: keep the entries after it."""
        self._held[replica] = index
        self.catching_up.add(replica)

    def release(self, replica: int) -> None:
        """No snapshot is on its way to *replica* any more."""
        self._held.pop(replica, None)

    def keeps_entries_for(self, replica: int) -> bool:
        """Whether *replica* gets a snapshot, or replays entries after it that only this log has."""
        return replica in self.catching_up and (replica in self._held or self.is_long)

    def _needed_index(self, replicas: Collection[int]) -> int:
        """The last entry that none of *replicas* needs. Those that are not active need none."""
        needed_index = self._raft.last_index
        for replica, progress in self._raft.progress().items():
            if replica not in replicas:
                continue
            index = self._held.get(replica)
            if index is not None:
                index = max(index, progress.match)
                if index >= self._raft.log.compacted_index:  # else its snapshot is outdated anyway
                    needed_index = min(needed_index, index)
            elif progress.sending is not SendMode.SNAPSHOT and self._is_active(replica):
                needed_index = min(needed_index, progress.match)
        return needed_index

    def _is_active(self, replica: int) -> bool:
        is_heard = self._ticks - self._last_message_tick.get(replica, 0) <= INACTIVE_TICKS
        return is_heard and replica not in self.standing_back

    # -- the cut --------------------------------------------------------------------------------

    def compact(self, saved: int) -> SnapshotMetadata | None:
        """Drop entries. Returns the new start of the log; ``None`` if nothing was dropped.

        :param saved: the store has the changes of all entries up to this index.
        """
        log = self._raft.log
        entries_max = self._partitions * LOG_ENTRIES_MAX
        bytes_max = LOW_LOG_BYTES_MAX if self.is_disk_low else self._partitions * LOG_BYTES_MAX
        if self.standing_back:
            bytes_max = 0  # only a snapshot can shrink its data, and entries would preclude one
        if log.last_index - log.compacted_index <= entries_max and self._log_bytes <= bytes_max:
            self.is_long = False
            return None
        index, left_bytes = self._find_cut(saved, bytes_max)
        self.is_long = self._exceeds(log.last_index - index, left_bytes, 1)
        forgotten, forgotten_bytes = index - log.compacted_index, self._log_bytes - left_bytes
        if not forgotten or not (
            forgotten > min(entries_max, CUT_ENTRIES_MAX) // _CUTS_PER_LIMIT
            or forgotten_bytes > bytes_max // _CUTS_PER_LIMIT
        ):
            return None
        base = self._raft.describe(index)
        self._log_bytes = left_bytes
        self._raft.compact(index)
        return base

    def _find_cut(self, saved: int, bytes_max: int) -> tuple[int, int]:
        """The last entry to drop, and the bytes that are left then."""
        log = self._raft.log
        index, size_bytes = log.compacted_index, self._log_bytes
        saved, copies = min(saved, index + CUT_ENTRIES_MAX), self._copies()
        allowed_bytes = self._allowed_bytes()
        if copies and size_bytes <= allowed_bytes:
            saved = min(saved, self._needed_index(copies))
        needed_index = min(saved, self._needed_index(self._raft.configuration.replicas))
        is_held = self._may_hold(log.last_index - index, size_bytes, allowed_bytes)
        kept = self._partitions * LOG_ENTRIES_MAX // 2
        for entry in log.entries(index + 1, needed_index if is_held else saved):
            count = log.last_index - index
            if index >= needed_index and self._may_hold(count, size_bytes, allowed_bytes):
                break
            if count <= kept and size_bytes <= bytes_max // 2:
                break
            index, size_bytes = entry.index, size_bytes - entry.size_bytes
        return index, size_bytes

    def _allowed_bytes(self) -> int:
        """What the other logs of the node leave of their common limit."""
        if not (own_bytes := self.catch_up_log_bytes):
            return CATCH_UP_LOGS_BYTES_MAX  # this saves the sum in the usual case
        return CATCH_UP_LOGS_BYTES_MAX - self._catch_up_logs_bytes() + own_bytes

    def _may_hold(self, entries: int, size_bytes: int, allowed_bytes: int) -> bool:
        """Whether the log may be so long for a follower that needs no snapshot."""
        is_too_long = self._exceeds(entries, size_bytes, HELD_LOG_FACTOR)
        return size_bytes <= allowed_bytes and not is_too_long

    def _exceeds(self, entries: int, size_bytes: int, factor: int) -> bool:
        factor *= self._partitions
        return entries > factor * LOG_ENTRIES_MAX or size_bytes > factor * LOG_BYTES_MAX
