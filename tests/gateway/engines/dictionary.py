"""An external engine in a dictionary, for tests in virtual time."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from kvtwist.core.state.changes import DELETED, EXPIRED, PUT
from kvtwist.errors import EngineUnavailable, OutcomeUnknown
from kvtwist.gateway.engines import (
    ABSENT,
    DATA,
    ChangePage,
    Entry,
    EntryChange,
    EntryPage,
    EntryScan,
    Forgotten,
    LeaseEnded,
    NewEntry,
    Transaction,
)


class DictionaryEngine:
    """An `kvtwist.gateway.engines.ExternalEngine`.

    :param seconds: a clock. Entries disappear when their lease ends.

    :ivar is_down: whether it can do nothing.
    :ivar is_read_only: whether it refuses writes.
    :ivar history: the changes, by revision.
    :ivar answers_lost: so many of the next writes are done, but get no answer.
    :ivar write_count: the number of transactions that were carried out.
    """

    name = "a dictionary"

    def __init__(self, seconds: Callable[[], float]) -> None:
        self._seconds = seconds
        self._revision = 0
        self._entries: dict[bytes, tuple[Entry, int]] = {}
        self._leases: dict[int, tuple[int, float]] = {}
        self._lease_count = 0
        self.history: dict[int, list[EntryChange]] = {0: []}
        self.is_down = self.is_read_only = False
        self.answers_lost = 0
        self.write_count = 0

    def all_keys(self) -> list[bytes]:
        self._begin()
        return sorted(self._entries)

    def _begin(self) -> None:
        if self.is_down:
            raise EngineUnavailable("the dictionary is closed")
        now = self._seconds()
        self._leases = {id: lease for id, lease in self._leases.items() if lease[1] > now}
        ended = [key for key, (_, id) in self._entries.items() if id and id not in self._leases]
        if ended:
            self._apply(dict.fromkeys(ended), EXPIRED)

    def _apply(self, changes, deletion):
        self._revision += 1
        self.history[self._revision] = [
            EntryChange(PUT, key, new.data) if new else EntryChange(deletion, key, b"")
            for key, new in changes.items()
            if key.startswith(DATA)
        ]
        for key, change in changes.items():
            if change is None:
                self._entries.pop(key, None)
            else:
                self._entries[key] = Entry(change.data, self._revision), change.lease

    async def prepare(self) -> None:
        self._begin()

    async def revision(self) -> int:
        self._begin()
        return self._revision

    async def changes(self, first: int) -> ChangePage:
        self._begin()
        if first not in self.history:
            raise Forgotten
        later = [each for each in self.history.items() if each[0] >= first]
        return ChangePage(later[:20], len(later) <= 20)

    async def heartbeat(self) -> None:
        self._begin()
        if self.is_read_only:
            raise EngineUnavailable("the dictionary is read-only")

    async def sweep(self) -> bool:
        self._begin()
        return False

    def _get(self, key: bytes) -> Entry | None:
        entry, _ = self._entries.get(key, (None, 0))
        return entry

    async def read(self, keys: Sequence[bytes], is_stale: bool = False) -> list[Entry | None]:
        self._begin()
        return [*map(self._get, keys)]

    async def write(self, transaction: Transaction) -> int | None:
        await self.heartbeat()
        for key, revision in transaction.revisions.items():
            entry = self._get(key)
            if revision != (ABSENT if entry is None else entry.revision):
                return None
        for key, most in transaction.at_most.items():
            entry = self._get(key)
            if entry is None or entry.data > most:
                return None
        new = [each for each in transaction.changes.values() if isinstance(each, NewEntry)]
        if any(each.lease and each.lease not in self._leases for each in new):
            raise LeaseEnded("there is no such lease")
        self.write_count += 1
        self._apply(transaction.changes, EXPIRED if transaction.is_expiry else DELETED)
        if self.answers_lost:
            self.answers_lost -= 1
            raise OutcomeUnknown("the answer was lost")
        return self._revision

    async def advance(self, count):
        await self.heartbeat()
        for _ in range(count):
            self._apply({}, DELETED)
        return range(self._revision - count + 1, self._revision + 1)

    async def scan(self, wanted: EntryScan) -> EntryPage:
        found: list[tuple[bytes, Entry]] = []
        size_bytes, keys = 0, self.all_keys()
        matching = [key for start, end in wanted.spans for key in keys if start <= key < end]
        for key in reversed(matching) if wanted.reverse else matching:
            data, revision = self._entries[key][0]
            found.append((key, Entry(data[-(wanted.tail_bytes or 0) :], revision)))
            size_bytes += len(key) + len(found[-1][1].data)
            if len(found) == wanted.entries_max or size_bytes > wanted.bytes_max:
                break
        return EntryPage(found, len(found) == len(matching), self._revision)

    async def count(self, start: bytes, end: bytes) -> int:
        return sum(start <= key < end for key in self.all_keys())

    async def delete(self, start: bytes, end: bytes) -> None:
        for key in [key for key in self.all_keys() if start <= key < end]:
            del self._entries[key]

    async def lease(self, seconds: int, is_renewable: bool) -> int:
        self._begin()
        id = self._lease_count = self._lease_count + 1
        self._leases[id] = seconds, self._seconds() + seconds
        return id

    async def renew(self, lease: int) -> None:
        self._begin()
        if lease in self._leases:
            seconds, _ = self._leases[lease]
            self._leases[lease] = seconds, self._seconds() + seconds

    def close(self) -> None:
        """There is nothing to close."""
