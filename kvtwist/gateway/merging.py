"""Computes what several writes do one after the other, so that they can commit together. Pure.

The engine stores only the last change of each key, and its version is the revision of the commit.
But each change needs a version of its own: with a shared one, a client could overwrite the changes
after its own by compare-and-set. So *overwritten* changes get the highest of some *spare* revisions
(`ExternalEngine.advance`). Those above the key's present revision are its *room*::

    revision of the entry < overwritten changes, all spare < revision of the commit

An absent key has no room, because nobody knows its earlier versions.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from typing import Any

from kvtwist.core.state.answers import NotWritten, WriteAnswer, Written
from kvtwist.core.state.commands import Write
from kvtwist.core.state.execution import execute
from kvtwist.core.state.operations import Delete, Increment, Put
from kvtwist.core.state.outcomes import FOUND_BYTES_MAX, Changed, value_bytes
from kvtwist.core.state.records import StateRecord
from kvtwist.gateway.engines import Entry
from kvtwist.gateway.engines.grouping import BYTES_MAX
from kvtwist.gateway.record_bytes import NEW, stored_record


class MergedWrites:
    """:param entries: of all keys that decide what the writes do. None has expired.

    :ivar changes: the last record of each key; ``None`` deletes it.
    :ivar overtaken: keys whose room another gateway's write has taken.
    """

    def __init__(self, entries: Mapping[bytes, Entry | None], spare: range, now_ms: int) -> None:
        self._entries = entries
        self._spare = spare
        self._now_ms = now_ms
        self._records = {key: entry and stored_record(entry) for key, entry in entries.items()}
        self._provisional = NEW  # the highest version so far
        self._versions: dict[bytes, list[list[int]]] = {}  # by key, of each write that changes it
        self._answers: list[WriteAnswer] = []
        self._size_bytes = 0
        self.overtaken: list[bytes] = []
        self.changes: dict[bytes, StateRecord | None] = {}

    def add(self, write: Write) -> bool:
        """Return false if it must wait for the next commit. The first one never has to."""
        answer, plain, noted = execute(write, self._records.get, self._provisional, self._now_ms)
        changes = {key: record and StateRecord(*record) for key, record in plain.items()}
        versions: dict[bytes, list[int]] = {}
        for version, key, _ in noted:
            versions.setdefault(key, []).append(version)
        outcomes = answer.results if isinstance(answer, Written) else answer.failures
        size_bytes = self._size_bytes + min(value_bytes(outcomes), FOUND_BYTES_MAX)
        size_bytes += _bytes_of(changes.values()) - _bytes_of(map(self.changes.get, changes))
        is_full = size_bytes > max(BYTES_MAX, self._size_bytes)
        if self._answers and (is_full or not all(map(self._has_room, versions))):
            return False
        for key, own in versions.items():
            self._versions.setdefault(key, []).append(own)
        self._provisional += len(write.operations)
        self._size_bytes = size_bytes
        self._records |= changes
        self.changes |= changes
        self._answers.append(answer)
        return True

    def _has_room(self, key: bytes) -> bool:
        """A deletion is never overwritten, so watchers see that a key was gone."""
        entry, earlier = self._entries.get(key), len(self._versions.get(key, ()))
        if not earlier:
            return True
        if entry is None or self._records[key] is None or earlier > len(self._spare):
            return False
        if self._spare[-earlier] <= entry.revision:
            self.overtaken.append(key)
            return False
        return True

    def answers(self) -> list[WriteAnswer]:
        """Return the answers of the added writes.

        Only the versions of the last changes still need `with_revision`.
        """
        real = {
            version: self._spare[-back]
            for writes in self._versions.values()
            for back, versions in enumerate(reversed(writes[:-1]), 1)
            for version in versions
        }
        if not real:
            return self._answers
        return [_with_versions(each, lambda new: real.get(new, new)) for each in self._answers]


def _bytes_of(records: Iterable[StateRecord | None]) -> int:
    return sum(len(record.value) for record in records if record)


def room_wanted(writes: Iterable[Write]) -> int:
    """An estimate. Of the writes that expect a version of a key, one at most changes it."""
    counts, expected, deleted = Counter[bytes](), set[bytes](), set[bytes]()
    for write in writes:
        changing = [each for each in write.operations if isinstance(each, Put | Delete | Increment)]
        keys = {each.key for each in changing}
        if keys & deleted:  # the commit ends before it
            break
        deleted |= {each.key for each in changing if isinstance(each, Delete)}
        checked = {each.key for each in write.conditions}
        checked |= {each.key for each in changing if getattr(each, "version", None) is not None}
        counts.update(keys - checked)
        expected |= keys & checked
    counts.update(expected)
    return max(counts.values(), default=1) - 1


def overwritten_puts(writes: Iterable[Write]) -> dict[tuple[bytes, int], int]:
    """How many of its own puts a write overwrites, by the key and version that it expects.

    Such a write has the updates of several callers. Its answer has one version, and the client
    gives the overwritten puts the numbers below it. So they need room, too.
    """
    counts: dict[tuple[bytes, int], int] = {}
    for write in writes:
        if write.conditions and len(write.operations) > 1:
            puts = Counter(each.key for each in write.operations if isinstance(each, Put))
            for each in write.conditions:
                if puts[each.key] - 1 > counts.get((each.key, each.version), 0):
                    counts[each.key, each.version] = puts[each.key] - 1
    return counts


def with_revision(answer: WriteAnswer, revision: int) -> WriteAnswer:
    """The same answer with the real versions: those above `NEW` are *revision*."""
    return _with_versions(answer, lambda _: revision)


def _with_versions(answer: WriteAnswer, version_of: Callable[[int], int]) -> WriteAnswer:
    def real(outcome: Any) -> Any:
        version = getattr(outcome, "version", 0)
        if version <= NEW:
            return outcome
        if type(outcome) is Changed:  # nearly all, and `replace` is slow
            return Changed(version_of(version))
        return replace(outcome, version=version_of(version))

    if isinstance(answer, Written):
        return Written(tuple(map(real, answer.results)))
    return NotWritten(tuple(map(real, answer.failures)))
