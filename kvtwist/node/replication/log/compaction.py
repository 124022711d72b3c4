"""Decides which old entries the log of a replica can drop.

The log is in memory and on disk. When it has more entries or bytes than its limit, it is cut to
half of the limit. The rest is for followers that lag behind.

The log keeps more for a replica that needs it. That is a *hold*, and there are three kinds:

* **A copy.** A snapshot is a copy of the whole partition, which takes long if the partition is
  large. If the log dropped entries meanwhile, the next copy would begin, and the one after that. So
  a leader keeps the entries for a learner, and for a voter from the start of its snapshot until it
  has caught up.
* **An active follower.** A leader keeps what a follower that answers still needs, up to a multiple
  of the limit.
* **A replay.** Every replica keeps what a voter has missed, while replaying that is cheaper than
  copying the data. Followers do so too, because one of them may lead when the voter returns. They
  learn from the leader how far each voter is. After a start, a replica assumes that the voters need
  its whole log, until it knows better. A wrong assumption costs only memory, or a snapshot.

No hold can stop compaction for ever (R14). All holds of a node share `CATCH_UP_LOGS_BYTES_MAX`, so
its memory depends neither on the layout nor on how many of its partitions have a lagging replica.
Replays get only what the other kinds leave of that, and nothing on a low disk.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from enum import IntEnum
from typing import Final, NamedTuple

from kvtwist.core.raft import Entry, Raft, SnapshotMetadata
from kvtwist.core.raft.log import total_bytes
from kvtwist.core.raft_terms import SendMode

LOG_ENTRIES_MAX = 2048
"""A log with more entries for each partition of its group is cut to half."""
LOG_BYTES_MAX = 1 << 20
"""`LOG_ENTRIES_MAX` for the bytes of the log. A single entry may be larger."""
LOW_LOG_BYTES_MAX: Final = 16 << 10
"""The limit on a low disk, where the values in old entries must not outlast their deletion."""
HELD_LOG_FACTOR = 32
"""For active followers the log may grow to so many times its limit."""
CATCH_UP_LOGS_BYTES_MAX = 256 << 20
"""For their holds, the logs of a node may grow to so many bytes together. With less, a copy under
load is outdated before it ends, and begins again."""
REPLAY_DATA_BYTES_MIN = 1 << 20
"""With less data for each partition, a copy is so cheap that no log is held for a replay. With a
lower threshold, small groups hold logs and gossip their matches too."""
REPLAYED_ENTRY_BYTES_MIN = 256
"""In a replay, a smaller entry takes about as much time and memory as one of this size."""
CUT_ENTRIES_MAX = 1 << 15
"""One cut drops at most so many entries. Dropping a million at once would stop the reactor for an
election timeout."""
INACTIVE_TICKS = 40
"""A follower that has sent nothing for so long is not active."""
_CUTS_PER_LIMIT = 8
"""Each cut drops at least this fraction (1/8) of the limit, because each cut costs the disk a
write."""


class Match(NamedTuple):
    """The log of a voter reaches this committed entry, as its leader knows."""

    group: int
    replica: int
    last_index: int


class _Hold(IntEnum):
    """Why a log keeps entries beyond its limit."""

    NONE = 0
    COPY = 1
    ACTIVE_FOLLOWER = 2
    REPLAY = 3


class HeldLogs:
    """The sizes of the logs of a node that have a hold.

    :ivar urgent_bytes: of those that are held for a copy or an active follower.
    :ivar replay_bytes: of those that are held for a replay.
    """

    def __init__(self) -> None:
        self.urgent_bytes = self.replay_bytes = 0


class Compaction:
    """The compaction of one replica's log.

    :param held_logs: is shared by all replicas of the node.
    :param copy_bytes: returns about the size of a snapshot.

    :ivar catching_up: the followers that have not caught up since a snapshot for them began.
    :ivar is_long: whether the last cut has left more than the limit.
    :ivar is_disk_low: see `kvtwist.storage.disk_reserve`.
    :ivar paused_followers: followers that answer, but must not get the entries that they lack.
    """

    def __init__(
        self, raft: Raft, held_logs: HeldLogs, copy_bytes: Callable[[], int], partitions: int = 1
    ) -> None:
        self._raft = raft
        self._partitions = partitions
        self._held_logs = held_logs
        self._copy_bytes = copy_bytes
        self._urgent_bytes = self._replay_bytes = 0  # its own part of `held_logs`
        self._matches: dict[int, int] = {}
        self._assumed_matches: dict[int, int] = {}
        self._loaded_index = raft.log.compacted_index
        self._log_bytes = 0
        self._ticks = 0
        self._last_message_tick: dict[int, int] = {}
        self._held: dict[int, int] = {}
        self.catching_up: set[int] = set()
        self.is_long = False
        self.is_disk_low = False
        self.paused_followers: Collection[int] = ()
        self.measure()

    # -- the size of the log --------------------------------------------------------------------

    def measure(self) -> None:
        """Count the bytes of the log again, because another log has replaced it."""
        log = self._raft.log
        self._log_bytes = total_bytes(log.entries(log.first_index, log.last_index))

    def appended(self, entries: Sequence[Entry]) -> None:
        self._log_bytes += total_bytes(entries)

    def stop(self) -> None:
        """The replica has stopped, so the other logs may use its room."""
        self._count_as(_Hold.NONE)

    def _count_as(self, hold: _Hold) -> None:
        """Update the part of this log in `HeldLogs`."""
        urgent_bytes = replay_bytes = 0
        if hold is _Hold.REPLAY:
            log = self._raft.log
            replay_bytes = _replay_cost(log.last_index - log.compacted_index, self._log_bytes)
        elif hold is not _Hold.NONE:
            urgent_bytes = self._log_bytes
        self._held_logs.urgent_bytes += urgent_bytes - self._urgent_bytes
        self._held_logs.replay_bytes += replay_bytes - self._replay_bytes
        self._urgent_bytes, self._replay_bytes = urgent_bytes, replay_bytes

    # -- how far the voters are -----------------------------------------------------------------

    def matches(self) -> Mapping[int, int]:
        """For each voter, a committed index that its log is known to reach. Empty if the group is
        too small for replays."""
        raft = self._raft
        if not self._is_large():
            return {}
        own = {raft.replica: raft.log.durable_index}
        known = own | {id: each.match for id, each in raft.progress().items()}
        for replica, index in known.items():
            self._raise_match(replica, min(index, raft.commit_index))
        return self._matches

    def note_match(self, replica: int, index: int) -> None:
        """The leader says that the log of *replica* has the committed entry at *index*.

        That news is a second old. If the voter makes progress, it is probably further, so it may be
        served by a log that has already dropped that entry.
        """
        compacted_index = self._raft.log.compacted_index
        if 0 < self._matches.get(replica, 0) < index < compacted_index:
            self._assumed_matches[replica] = compacted_index
        self._raise_match(replica, index)

    def _raise_match(self, replica: int, index: int) -> None:
        voters = self._raft.configuration.voters
        if replica in voters and index > self._matches.get(replica, 0):
            if replica not in self._matches:
                self._matches = {id: each for id, each in self._matches.items() if id in voters}
                self._assumed_matches.clear()
            self._matches[replica] = index

    def _is_large(self) -> bool:
        return self._copy_bytes() >= self._partitions * REPLAY_DATA_BYTES_MIN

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

    def _wanted_holds(self) -> list[tuple[int, _Hold]]:
        """Return the holds that other replicas need, each with the last entry that may be dropped.

        1. A leader holds the entries after a snapshot that is on its way, and otherwise those that
           an active follower lacks. For a learner or after a snapshot, that is a hold for a copy.
        2. Each replica holds what the other voters lack, for a replay.
        3. A hold is left out if the log has already dropped an entry that it needs.

        `_first_hold` decides which of these holds the log can afford.
        """
        raft, wanted = self._raft, []
        compacted_index, configuration = raft.log.compacted_index, raft.configuration
        for replica, progress in raft.progress().items():
            # A copy may hold more than an active follower, or it might have to begin again and
            # again.
            is_copy = replica in self.catching_up or replica in configuration.learners
            hold = _Hold.COPY if is_copy else _Hold.ACTIVE_FOLLOWER
            if (index := self._held.get(replica)) is not None:
                wanted.append((max(index, progress.match), hold))
            # A follower whose snapshot has not begun cannot use the log, and a silent one may be
            # gone.
            elif progress.sending is not SendMode.SNAPSHOT and self._is_active(replica):
                # A new leader has a match of 0, which must not count as too late.
                wanted.append((max(progress.match, compacted_index), hold))
        # A small group is cheaper to copy, and a low disk needs the space.
        if self._is_large() and not self.is_disk_low:
            matches = self.matches()
            for replica in configuration.voters:
                # A voter with paused replication must not get these entries anyway.
                if replica != raft.replica and replica not in self.paused_followers:
                    # Without news, assume that the voter needs the whole log as it was loaded.
                    # Gossiped news is old, so `note_match` may have assumed a later index.
                    index = matches.get(replica, self._loaded_index)
                    wanted.append((max(index, self._assumed_matches.get(replica, 0)), _Hold.REPLAY))
        return [each for each in wanted if each[0] >= compacted_index]  # else it is too late

    def _is_active(self, replica: int) -> bool:
        is_heard = self._ticks - self._last_message_tick.get(replica, 0) <= INACTIVE_TICKS
        return is_heard and replica not in self.paused_followers

    # -- the cut --------------------------------------------------------------------------------

    def compact(self, saved: int) -> SnapshotMetadata | None:
        """Drop entries. Returns the new start of the log; ``None`` if nothing was dropped.

        :param saved: the store has the changes of all entries up to this index.
        """
        log = self._raft.log
        entries_max = self._partitions * LOG_ENTRIES_MAX
        bytes_max = LOW_LOG_BYTES_MAX if self.is_disk_low else self._partitions * LOG_BYTES_MAX
        if self.paused_followers:
            bytes_max = 0  # only a snapshot can shrink its data, and entries would preclude one
        if log.last_index - log.compacted_index <= entries_max and self._log_bytes <= bytes_max:
            self.is_long = False
            self._count_as(_Hold.NONE)
            return None
        last, hold = self._first_hold(min(saved, log.compacted_index + CUT_ENTRIES_MAX))
        index, left_bytes = self._find_cut(last, bytes_max)
        self.is_long = self._exceeds(log.last_index - index, left_bytes, 1)
        forgotten, forgotten_bytes = index - log.compacted_index, self._log_bytes - left_bytes
        base = None
        if forgotten and (
            forgotten > min(entries_max, CUT_ENTRIES_MAX) // _CUTS_PER_LIMIT
            or forgotten_bytes > bytes_max // _CUTS_PER_LIMIT
        ):
            base = self._raft.describe(index)
            self._log_bytes = left_bytes
            self._raft.compact(index)
        self._count_as(hold if self.is_long else _Hold.NONE)
        return base

    def _first_hold(self, last: int) -> tuple[int, _Hold]:
        """The last entry up to *last* that may be dropped, and the hold that keeps the rest."""
        log = self._raft.log
        index, size_bytes = log.compacted_index, self._log_bytes
        for needed, hold in sorted(self._wanted_holds()):
            if needed > last:
                break
            index, size_bytes = needed, size_bytes - total_bytes(log.entries(index + 1, needed))
            if self._may_hold(hold, log.last_index - index, size_bytes):
                return index, hold
        return last, _Hold.NONE

    def _may_hold(self, hold: _Hold, entries: int, size_bytes: int) -> bool:
        """Whether the log may be so long for this reason."""
        room_bytes = CATCH_UP_LOGS_BYTES_MAX - self._held_logs.urgent_bytes + self._urgent_bytes
        if hold is _Hold.REPLAY:
            room_bytes -= self._held_logs.replay_bytes - self._replay_bytes
            return _replay_cost(entries, size_bytes) <= min(room_bytes, self._copy_bytes())
        if hold is _Hold.ACTIVE_FOLLOWER and self._exceeds(entries, size_bytes, HELD_LOG_FACTOR):
            return False
        return size_bytes <= room_bytes

    def _find_cut(self, last: int, bytes_max: int) -> tuple[int, int]:
        """The last entry to drop, which is *last* at most, and the bytes that are left then."""
        log = self._raft.log
        index, size_bytes = log.compacted_index, self._log_bytes
        # Keeping more than half would need more cuts; keeping less would serve fewer followers.
        kept = self._partitions * LOG_ENTRIES_MAX // 2
        for entry in log.entries(index + 1, last):
            if log.last_index - index <= kept and size_bytes <= bytes_max // 2:
                break
            index, size_bytes = entry.index, size_bytes - entry.size_bytes
        return index, size_bytes

    def _exceeds(self, entries: int, size_bytes: int, factor: int) -> bool:
        factor *= self._partitions
        return entries > factor * LOG_ENTRIES_MAX or size_bytes > factor * LOG_BYTES_MAX


def _replay_cost(entries: int, size_bytes: int) -> int:
    """In bytes, for comparisons with the size of a copy and with the memory limit."""
    return max(size_bytes, entries * REPLAYED_ENTRY_BYTES_MIN)
