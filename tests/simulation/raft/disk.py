"""The disk of a member: a journal of atomic writes, with a cache that a crash empties.

**Writes.** A write is in the cache at once. It is durable after a sync that began later has
finished. There is one sync at a time, which covers all earlier writes. So writes gather during a
sync (group commit).

**Crashes.** A crash loses everything that is not durable, or keeps a first part of it, because the
cache may have been on its way to the disk. A write is always there completely or not at all: a half
write fails its checksum. Writes never change their order.

**Failures.** A sync can fail. After that, the member must restart from the data on the disk (S1).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random

from kvtwist.core.raft import Configuration, Entry, HardState, Restored, SnapshotMetadata
from tests.simulation.raft.plan import Disks
from tests.simulation.raft.schedule import Schedule


@dataclass(frozen=True, slots=True)
class Write:
    """One atomic write, with some of these parts.

    :ivar snapshot: replaces log and state.
    :ivar entries: replace the log from the index of the first one on.
    :ivar compacted: the log up to its index is deleted. Its ``data`` is the state at ``applied``.
    :ivar applied: the last applied entry; 0 if it has not changed.
    """

    hard_state: HardState | None = None
    snapshot: SnapshotMetadata | None = None
    entries: tuple[Entry, ...] = ()
    compacted: SnapshotMetadata | None = None
    applied: int = 0


@dataclass(slots=True)
class Image:
    """The content of a disk.

    :ivar entries: the log after ``compacted_index``.
    :ivar state_index: the index at which ``state`` was made. The log has all later entries.
    :ivar applied: the last entry that the state machine on disk has applied.
    """

    configuration: Configuration
    hard_state: HardState = field(default_factory=HardState)
    compacted_index: int = 0
    compacted_term: int = 0
    entries: list[Entry] = field(default_factory=list)
    state_index: int = 0
    state: bytes = b""
    applied: int = 0

    @property
    def last_index(self) -> int:
        """The last entry, or ``compacted_index`` if there is none."""
        return self.compacted_index + len(self.entries)

    def term_at(self, index: int) -> int | None:
        """The term of an entry; ``None`` if it is compacted or does not exist."""
        at = index - self.compacted_index
        if at == 0:
            return self.compacted_term
        return self.entries[at - 1].term if 0 < at <= len(self.entries) else None

    def take(self, write: Write) -> None:
        """Apply *write* to this content."""
        if write.snapshot is not None:
            self._install(write.snapshot)
        if write.hard_state is not None:
            self.hard_state = write.hard_state
        if write.entries:
            del self.entries[write.entries[0].index - self.compacted_index - 1 :]
            self.entries.extend(write.entries)
        if write.applied:
            self.applied = write.applied
        if write.compacted is not None:
            self._compact(write.compacted)

    def _install(self, snapshot: SnapshotMetadata) -> None:
        self.entries.clear()
        self.compacted_index, self.compacted_term = snapshot.index, snapshot.term
        self.configuration = snapshot.configuration
        self.state_index = self.applied = snapshot.index
        self.state = snapshot.data

    def _compact(self, to: SnapshotMetadata) -> None:
        del self.entries[: to.index - self.compacted_index]
        self.compacted_index, self.compacted_term = to.index, to.term
        self.configuration = to.configuration
        self.state_index, self.state = self.applied, to.data

    def copy(self) -> Image:
        return Image(
            self.configuration,
            self.hard_state,
            self.compacted_index,
            self.compacted_term,
            list(self.entries),
            self.state_index,
            self.state,
            self.applied,
        )

    def restored(self, applied: int) -> Restored:
        """The data with which a replica starts, if its state machine is at *applied*."""
        return Restored(
            configuration=self.configuration,
            hard_state=self.hard_state,
            compacted_index=self.compacted_index,
            compacted_term=self.compacted_term,
            entries=tuple(self.entries),
            applied=applied,
        )


class Disk:
    """The disk of one member.

    :param configuration: the first configuration of a new group; nothing for a member that joins.
    :ivar written: the content with all writes, which the member sees.
    :ivar durable: the content that survives any crash.
    :ivar epoch: a number that rises with each start and each crash of the member.
    :ivar stall_moments: the extra time for each sync at present.
    :ivar fails: whether the next sync fails.
    """

    def __init__(
        self, schedule: Schedule, random: Random, disks: Disks, configuration: Configuration
    ) -> None:
        self._schedule = schedule
        self._random = random
        self._disks = disks
        self._unsynced: deque[Write] = deque()
        self._waiting: list[Callable[[bool], None]] = []
        self._is_syncing = False
        self.written = Image(configuration)
        self.durable = Image(configuration)
        self.epoch = 0
        self.stall_moments = 0
        self.fails = False

    def be(self, disks: Disks) -> None:
        """Change speed and reliability to those of *disks*."""
        self._disks = disks

    def start(self) -> int:
        """The member starts. Returns the new epoch."""
        self.epoch += 1
        return self.epoch

    def write(self, write: Write) -> None:
        """Put *write* into the cache."""
        self.written.take(write)
        self._unsynced.append(write)

    def sync(self, done: Callable[[bool], None]) -> None:
        """Make all earlier writes durable. Then call *done* with whether that succeeded."""
        self._waiting.append(done)
        if not self._is_syncing:
            self._begin()

    def _begin(self) -> None:
        waiting, self._waiting = self._waiting, []
        self._is_syncing = True
        moments = 1 + int(self._random.random() * self._disks.sync_moments) + self.stall_moments
        self._schedule.after(moments, self._end, self.epoch, len(self._unsynced), waiting)

    def _end(self, epoch: int, writes: int, waiting: list[Callable[[bool], None]]) -> None:
        if epoch != self.epoch:
            return  # the member has crashed meanwhile
        self._is_syncing = False
        fails, self.fails = self.fails, False
        if not fails:
            for _ in range(writes):
                self.durable.take(self._unsynced.popleft())
        for done in waiting:
            done(not fails)
        if self._waiting and epoch == self.epoch and not fails:
            self._begin()

    def crash(self) -> bool:
        """Lose the writes that are not durable, or all but a first part. Returns whether any were
        lost."""
        survivors = 0
        if self._random.random() < self._disks.keeps_unsynced:
            survivors = self._random.randrange(len(self._unsynced) + 1)
        lost = len(self._unsynced) - survivors
        for _ in range(survivors):
            self.durable.take(self._unsynced.popleft())
        self._unsynced.clear()
        self._waiting.clear()
        self._is_syncing = False
        self.epoch += 1  # a sync that is under way is out of date
        self.written = self.durable.copy()
        return lost > 0
