"""The log of one replica, from its last compaction on.

It knows five positions::

    compacted_index    this entry and all before it are deleted; a snapshot has their effect
    applying_index     all entries up to here were given out to be applied
    commit_index       all entries up to here are committed, as far as this replica knows
    durable_index      all entries up to here are on this replica's disk
    last_index         the last entry

**Invariants**

* ``compacted_index <= applying_index <= min(commit_index, durable_index)``. The last two are at
  most ``last_index``.
* ``applying_index`` and ``commit_index`` never go back.
* ``durable_index`` goes back when durable entries are replaced. A snapshot sets it to 0 until the
  snapshot is on disk. Only then it is lower than ``compacted_index`` and ``applying_index``.

``commit_index`` can be higher than ``durable_index``. A leader's entries can be committed by the
other replicas before they are on its own disk.

Source: the paper, section 5.3 and figure 2; the dissertation, 10.2.1 for parallel writes.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from enum import IntEnum
from typing import Final

from kvtwist.core.raft.configuration import Configuration

ENTRY_OVERHEAD_BYTES: Final = 16
"""The size of an entry without its data, for all limits in bytes."""


class EntryKind(IntEnum):
    """The kind of an entry. A replica that does not know a kind must stop."""

    NOOP = 0
    DATA = 1
    CONFIGURATION = 2


@dataclass(slots=True, unsafe_hash=True)
class Entry:
    """One entry of the log.

    :ivar index: its position; the first entry has 1.
    :ivar term: the term of the leader that created it.
    :ivar data: the proposal, or the encoded configuration.
    """

    index: Final[int]
    term: Final[int]
    kind: Final[EntryKind]
    data: Final[bytes]

    def __init__(
        self, index: int, term: int, kind: EntryKind = EntryKind.DATA, data: bytes = b""
    ) -> None:
        self.index = index
        self.term = term
        self.kind = kind
        self.data = data

    @property
    def size_bytes(self) -> int:
        """The size for all limits in bytes."""
        return ENTRY_OVERHEAD_BYTES + len(self.data)


_CONFIGURATION: Final = EntryKind.CONFIGURATION  # faster than a look-up in the enum


def total_bytes(entries: Sequence[Entry]) -> int:
    """The sum of `Entry.size_bytes`."""
    size_bytes = ENTRY_OVERHEAD_BYTES * len(entries)
    for entry in entries:
        size_bytes += len(entry.data)
    return size_bytes


@dataclass(slots=True, unsafe_hash=True)
class _Write:
    """A write of entries that is in progress.

    ``first`` is 0 if a snapshot replaces the whole log.
    """

    number: Final[int]
    first: Final[int]
    last: Final[int]

    def __init__(self, number: int, first: int, last: int) -> None:
        self.number = number
        self.first = first
        self.last = last


class Log:
    """The log of one replica.

    :param configuration: the configuration at *compacted_index*.
    :param entries: all entries after *compacted_index*. They are on disk.
    :raises ValueError: when an entry is missing, or has a lower term than the one before it.
    """

    __slots__ = (
        "_configurations",
        "_entries",
        "_unwritten",
        "_writes",
        "applying_index",
        "commit_index",
        "compacted_index",
        "compacted_term",
        "durable_index",
        "has_unwritten",
        "is_replaced",
        "last_index",
    )

    def __init__(
        self,
        configuration: Configuration,
        compacted_index: int = 0,
        compacted_term: int = 0,
        entries: Sequence[Entry] = (),
    ) -> None:
        self.compacted_index = compacted_index
        self.compacted_term = compacted_term
        self._entries: list[Entry] = []
        self.last_index = compacted_index
        """The last entry; ``compacted_index`` when none is here."""
        self._configurations = [(compacted_index, configuration)]
        self.applying_index = compacted_index
        self.commit_index = compacted_index
        self.durable_index = compacted_index + len(entries)
        self._unwritten = self.durable_index + 1
        self._writes: deque[_Write] = deque()
        self.is_replaced = False
        """A snapshot has taken the place of the log, and that has not been handed out yet."""
        self.has_unwritten = False
        """Whether there is anything to write to disk: new entries, or such a snapshot."""
        self.append(entries)

    # -- queries ------------------------------------------------------------------------------

    @property
    def first_index(self) -> int:
        """The first entry that is not compacted. It is ``last_index + 1`` if there is none."""
        return self.compacted_index + 1

    @property
    def last_term(self) -> int:
        """The term of the last entry; 0 for an empty log."""
        return self._entries[-1].term if self._entries else self.compacted_term

    def term_at(self, index: int) -> int | None:
        """The term of the entry at *index*; ``None`` if that entry is compacted or does not
        exist."""
        at = index - self.compacted_index
        if at == 0:
            return self.compacted_term
        return self._entries[at - 1].term if 0 < at <= len(self._entries) else None

    def has(self, index: int, term: int) -> bool:
        """Whether the log has an entry with this index and term."""
        return self.term_at(index) == term

    def entries(self, first: int, last: int, bytes_max: int | None = None) -> tuple[Entry, ...]:
        """The entries from *first* to *last*, with both.

        :param bytes_max: the limit for their total size. The first entry is always included.
        :raises IndexError: when some of them are not in the log.
        """
        if first > last:
            return ()
        base = self.compacted_index
        if first <= base or last > self.last_index:
            raise IndexError(
                f"entries {first} to {last} are not all in {self.first_index} to {self.last_index}"
            )
        if bytes_max is None or first == last:
            return tuple(self._entries[first - base - 1 : last - base])
        # More entries cannot fit. This avoids a copy of a million entries for a slow follower.
        last = min(last, first + bytes_max // ENTRY_OVERHEAD_BYTES)
        found = self._entries[first - base - 1 : last - base]
        total = 0
        for at, entry in enumerate(found):
            total += ENTRY_OVERHEAD_BYTES + len(entry.data)
            if total > bytes_max and at:
                return tuple(found[:at])
        return tuple(found)

    def is_up_to_date(self, last_index: int, last_term: int) -> bool:
        """Whether a log with this end is at least as up-to-date as this one (paper, 5.4.1)."""
        return (last_term, last_index) >= (self.last_term, self.last_index)

    @property
    def configuration(self) -> Configuration:
        """The latest configuration, committed or not."""
        return self._configurations[-1][1]

    @property
    def configuration_index(self) -> int:
        """The index of the latest configuration."""
        return self._configurations[-1][0]

    @property
    def committed_configuration(self) -> Configuration:
        """The latest configuration that is committed, as far as this replica knows."""
        return self.configuration_at(self.commit_index)

    def configuration_at(self, index: int) -> Configuration:
        """The configuration that is valid at *index*, which must not be before
        ``compacted_index``."""
        for at, configuration in reversed(self._configurations):
            if at <= index:
                return configuration
        raise IndexError(f"the configuration at {index} is compacted")

    # -- changes ------------------------------------------------------------------------------

    def append(self, entries: Sequence[Entry]) -> None:
        """:raises ValueError: when they do not follow the last entry. Then nothing has changed."""
        known, index = self._entries, self.last_index
        term = known[-1].term if known else self.compacted_term
        configurations: list[tuple[int, Configuration]] = []
        for entry in entries:
            index += 1
            if entry.index != index:
                raise ValueError(f"entry {entry.index} is in the place of entry {index}")
            if entry.term < term:
                raise ValueError(f"entry {index} is of term {entry.term}, after one of term {term}")
            term = entry.term
            if entry.kind is _CONFIGURATION:
                configurations.append((index, Configuration.decode(entry.data)))
        self._configurations += configurations
        known += entries
        self.last_index = index
        self.has_unwritten = self._unwritten <= index or self.is_replaced

    def merge(self, entries: Sequence[Entry]) -> None:
        """Add the *entries* of a leader. The log has the entry before them already.

        The message can be an old one. So entries that are in the log stay, with all that follow
        them. The log is truncated only where the terms differ (paper, figure 2, "AppendEntries
        RPC", 3; R12).
        """
        for at, entry in enumerate(entries):
            if entry.index > self.last_index:
                self.append(entries[at:])
                return
            if entry.index > self.compacted_index and not self.has(entry.index, entry.term):
                self._truncate(entry.index)
                self.append(entries[at:])
                return

    def _truncate(self, index: int) -> None:
        """Delete the entry at *index* and all later ones."""
        assert index > self.commit_index, "a committed entry would be lost"
        del self._entries[index - self.first_index :]
        self.last_index = index - 1
        while self._configurations[-1][0] >= index:
            self._configurations.pop()
        self.durable_index = min(self.durable_index, index - 1)
        self._unwritten = min(self._unwritten, index)

    def commit(self, index: int) -> bool:
        """Mark all entries up to *index* as committed. Returns whether that is new."""
        assert index <= self.last_index, "cannot commit an entry that is not in the log"
        if index <= self.commit_index:
            return False
        self.commit_index = index
        return True

    def replace(self, index: int, term: int, configuration: Configuration) -> None:
        """Replace the whole log by a snapshot."""
        assert index > self.commit_index, "an old snapshot must be ignored (R13)"
        self.compacted_index = self.last_index = index
        self.applying_index = self.commit_index = index
        self.compacted_term = term
        self._entries.clear()
        self._configurations = [(index, configuration)]
        self.durable_index = 0
        self._unwritten = index + 1
        self.is_replaced = self.has_unwritten = True

    def compact(self, index: int) -> None:
        """Delete all entries up to *index*. They must have been given out to be applied."""
        if index <= self.compacted_index:
            return
        assert index <= self.applying_index, "cannot compact an entry that is not applied"
        term, configuration = self.term_at(index), self.configuration_at(index)
        assert term is not None
        del self._entries[: index - self.compacted_index]
        later = [each for each in self._configurations if each[0] > index]
        self._configurations = [(index, configuration), *later]
        self.compacted_index, self.compacted_term = index, term

    def find_agreement(self, index: int, term: int) -> tuple[int, int]:
        """The highest index up to *index* where the term in this log is at most *term*.

        Between this index and *index* the logs cannot agree. So the leader need not try these
        entries, and skips a whole term at a time (paper, 5.3, the end). Returns the index and its
        term. If the index is compacted, the term is 0.
        """
        at = min(index, self.last_index)
        while at >= self.compacted_index and (self.term_at(at) or 0) > term:
            at -= 1
        return at, self.term_at(at) or 0

    # -- writes and applying ------------------------------------------------------------------

    def take_unwritten(self, number: int) -> tuple[Entry, ...]:
        """The entries to write to disk. They belong to write *number* from now on."""
        if not self.has_unwritten:
            return ()
        self.has_unwritten = False
        found = self.entries(self._unwritten, self.last_index)
        if self.is_replaced:
            self._writes.append(_Write(number, 0, self.last_index))
            self.is_replaced = False
        elif found:
            self._writes.append(_Write(number, found[0].index, self.last_index))
        self._unwritten = self.last_index + 1
        return found

    def written(self, number: int) -> None:
        """All writes up to *number* are on disk.

        A later write may replace some of their entries. Such entries do not count as durable.
        Otherwise a replica could acknowledge an entry that its disk is about to lose (R2).
        """
        durable = None
        while self._writes and self._writes[0].number <= number:
            durable = self._writes.popleft().last
        if durable is None or self.is_replaced:
            return
        for write in self._writes:
            durable = min(durable, write.first - 1)
        if durable >= self._unwritten:
            durable = self._unwritten - 1
        if durable > self.durable_index:
            self.durable_index = durable

    @property
    def appliable_index(self) -> int:
        """The last entry that can be applied: it is committed, and on this replica's disk."""
        durable = self.durable_index
        return durable if durable < self.commit_index else self.commit_index  # faster than `min`

    def take_appliable(self, bytes_max: int) -> tuple[Entry, ...]:
        """The next entries to apply. There is at least one if any can be applied."""
        if self.applying_index == self.commit_index:
            return ()
        found = self.entries(self.applying_index + 1, self.appliable_index, bytes_max)
        if found:
            self.applying_index = found[-1].index
        return found
