"""The records in an external engine, with the semantics of a kvtwist cluster.

**The engine has these keys.** All begin with ``kvtwist/``:

* ``cluster``: the format of the data, and the id of the cluster.
* ``data/KEY``: the bytes of a record (`kvtwist.gateway.record_bytes`).
* ``sessions/``: see `kvtwist.gateway.sessions`.
* ``claim``: see `kvtwist.gateway.turn_records`.

**Versions.** The version of a record is its revision in the engine. All changes of a batch have the
same one.

**Time.** A record has the time at which it expires, by the clocks of the gateways. The engine
deletes the record when its lease has ended (`kvtwist.gateway.leases`), unless a request finds
it expired before (`kvtwist.gateway.expiry`).
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Sequence
from typing import Any, Final

from kvtwist.core.state.records import FoundRecord, with_time_left
from kvtwist.core.state.scan import FoundPage, KeyRange, ScanRange
from kvtwist.errors import ConfigurationError, Unavailable
from kvtwist.gateway.engines import ABSENT, CLUSTER, DATA, DATA_END, Entry, NewEntry, Transaction
from kvtwist.gateway.engines.grouping import GroupedEngine, IsLate, never
from kvtwist.gateway.expiry import ExpiredEntries
from kvtwist.gateway.ranges import RangeReads
from kvtwist.gateway.record_bytes import is_expired, stored_record
from kvtwist.gateway.sessions import ExternalSessions
from kvtwist.gateway.writes import ExternalWrites

FORMAT: Final = b"2"
OLD_FORMAT: Final = b"1"
"""It has the same entries. But its gateways do not know how engines number revisions now."""
ATTEMPTS_MAX: Final = 100
"""An atomic read begins again so often, when it has found expired keys."""


class ExternalRecords:
    """The records of one engine.

    :param wall_seconds: the wall clock. The clocks of all gateways must agree.
    :param random: a new number from 0 to 1 at each call, for jitter.

    :ivar engine_name: for people.
    """

    def __init__(
        self,
        reactor: Any,
        engine: GroupedEngine,
        wall_seconds: Callable[[], float],
        random: Callable[[], float],
    ) -> None:
        self._engine = engine
        self.engine_name = engine.name
        self._wall_seconds = wall_seconds
        self.expired = expired = ExpiredEntries(reactor, engine)
        self.sessions = ExternalSessions(reactor, engine)
        self.writes = ExternalWrites(reactor, engine, self.sessions, expired, self._now_ms, random)
        self._ranges = RangeReads(reactor, engine, expired, self._now_ms)

    async def cluster_id(self) -> str:
        """The id of the cluster. The first gateway chooses it.

        :raises ConfigurationError: when another release has written the data.
        """
        await self._engine.prepare()
        while True:
            (entry,) = await self._engine.read([CLUSTER])
            form, _, cluster_id = (entry.data if entry else b"").partition(b" ")
            if form == FORMAT:
                return cluster_id.decode()
            if entry is not None and form != OLD_FORMAT:
                raise ConfigurationError(
                    f"{self._engine.name} has data of another release of kvtwist: start this "
                    "gateway with that release"
                )
            new = NewEntry(FORMAT + b" " + (cluster_id or secrets.token_hex(16).encode()))
            revision = entry.revision if entry else ABSENT
            await self._engine.write(Transaction({CLUSTER: revision}, {CLUSTER: new}))

    async def count(self) -> int:
        """The number of keys. Those that have expired count until the engine deletes them."""
        return await self._engine.count(DATA, DATA_END)

    async def get(
        self, keys: Sequence[bytes], is_stale: bool = False, is_late: IsLate = never
    ) -> list[FoundRecord | None]:
        names = [DATA + key for key in keys]
        entries = await self._engine.read(names, is_stale, is_late)
        now_ms = self._now_ms()
        if is_stale:
            entries = [None if is_expired(entry, now_ms) else entry for entry in entries]
        else:
            entries = await self.expired.for_read(names, entries, now_ms)
        return _found(entries, now_ms)

    async def get_together(self, keys: Sequence[bytes]) -> list[FoundRecord | None]:
        """`get` at one moment. The deletion of an expired record is later, so it reads again."""
        names, began_ms = [DATA + key for key in keys], self._now_ms()
        for _ in range(ATTEMPTS_MAX):
            entries = await self._engine.read(names)
            if await self.expired.for_read(names, entries, began_ms) == entries:
                return _found(entries, self._now_ms())
        raise Unavailable("keys expire as they are written: compare the clocks of the gateways")

    async def scan(self, wanted: ScanRange) -> FoundPage:
        return await self._ranges.scan(wanted)

    async def snapshot(
        self, ranges: Sequence[KeyRange], keys_only: bool, bytes_max: int
    ) -> FoundPage:
        """All records of disjoint, ascending *ranges* at one moment.

        :raises TooLarge: when they count more than *bytes_max*.
        """
        return await self._ranges.snapshot(ranges, keys_only, bytes_max)

    def _now_ms(self) -> int:
        return int(self._wall_seconds() * 1000)


def _found(entries: Sequence[Entry | None], now_ms: int) -> list[FoundRecord | None]:
    records = [entry and stored_record(entry) for entry in entries]
    return [
        with_time_left(record, now_ms) if record and record.expires_at_ms else record
        for record in records
    ]
