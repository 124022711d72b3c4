"""The requests of a gateway to PostgreSQL. `kvtwist.gateway.engines.postgresql.schema` has the
reasons."""

from __future__ import annotations

import secrets
import time
from collections.abc import Sequence
from contextlib import suppress
from itertools import groupby
from typing import Any, Final

from twisted.internet.defer import Deferred

from kvtwist.core.state.changes import DELETED, EXPIRED
from kvtwist.errors import (
    DiskFull,
    EngineUnavailable,
    KvtwistError,
    OutcomeUnknown,
    Refused,
    TooLarge,
)
from kvtwist.gateway.engines import (
    ChangePage,
    Entry,
    EntryPage,
    EntryScan,
    Forgotten,
    LeaseEnded,
    Transaction,
)
from kvtwist.gateway.engines.postgresql import schema, sweep
from kvtwist.gateway.engines.postgresql.change_log import read_changes, write_changes
from kvtwist.gateway.engines.postgresql.pool import (
    SILENT_SECONDS,
    Argument,
    NoAnswer,
    Pool,
    Rows,
    StatementFailed,
    bigints,
    byteas,
)
from kvtwist.runtime.waiting import SingleFlight

ATTEMPTS_MAX: Final = 5
"""For statements that met another one."""
LONG_SECONDS: Final = 60.0
"""For the migration."""
WRITES_PER_ID: Final = 500
"""While any snapshot is open, as that of ``pg_dump``, the old versions of a gateway's row stay, and
each write passes all that have its id. So after so many, a heartbeat gives the row a new id."""
COUNTED_MAX: Final = 100_000
"""More keys are estimated."""
FEW_KEYS: Final = 8
"""For so many, the planner reads a whole table only if that is small."""
CHANGE_ROWS_MAX: Final = 1000
CHANGE_BYTES_MAX: Final = 1 << 20

_NO_SYNC: Final = f"RETURNING {schema.NO_SYNC}"
_ON_STANDBY: Final = "UNION ALL SELECT NULL, NULL, NULL WHERE NOT kvtwist_is_confirmed()"
"""A pooler can lead to a standby, although it was the primary when the connection was made. And a
primary that has restarted can show commits that its standby does not have."""
_RANGE: Final = "FROM kvtwist_entry WHERE key >= $1 AND key < $2"

_READ: Final = f"SELECT key, data, revision FROM kvtwist_entry WHERE key = ANY($1) {_ON_STANDBY}"
_WRITE: Final = f"SELECT kvtwist_write($1, $2, $3, $4, $5, $6, $7, $8) WHERE {schema.SYNC}"
_SPAN: Final = """(
    SELECT key, data, revision FROM kvtwist_entry WHERE key >= ${start} AND key < ${end}
    ORDER BY key {order} LIMIT $1
)"""
_SCAN: Final = f"""
SELECT key, substring(data FROM (octet_length(data) - data_bytes + 1)::int), revision FROM (
    SELECT *, sum(octet_length(key) + data_bytes) OVER (
        ORDER BY key {{order}} ROWS UNBOUNDED PRECEDING
    ) AS total_bytes FROM (
        SELECT *, least(octet_length(data), $3) AS data_bytes FROM ({{spans}}) AS spans
        ORDER BY key {{order}} LIMIT $1
    ) AS counted
) AS page WHERE total_bytes - octet_length(key) - data_bytes <= $2 {_ON_STANDBY}
ORDER BY 1 {{order}}
"""
_CHANGES: Final = f"""
SELECT revision, CASE WHEN dense_rank() OVER (ORDER BY revision) <= 2
    OR sum(size) OVER (ORDER BY revision) <= {CHANGE_BYTES_MAX} THEN changes END, writer FROM (
    SELECT revision, writer, changes, octet_length(changes) AS size FROM kvtwist_change
    WHERE revision BETWEEN $1 AND greatest($1, $2) ORDER BY revision LIMIT {CHANGE_ROWS_MAX}
) AS page {_ON_STANDBY} ORDER BY 1
"""
_NEW_WRITER: Final = f"""
INSERT INTO kvtwist_writer SELECT $1, coalesce(max(revision), 0) FROM kvtwist_writer {_NO_SYNC}
"""
_NEW_ID: Final = f"UPDATE kvtwist_writer SET id = $1 WHERE id = $2 {_NO_SYNC}"
_COUNT: Final = f"""
SELECT CASE WHEN count(*) <= {COUNTED_MAX} THEN count(*) ELSE greatest(count(*), (
    SELECT greatest(pg_stat_get_live_tuples(oid), reltuples::bigint) FROM pg_class
    WHERE oid = 'kvtwist_entry'::regclass
)) END FROM (SELECT 1 {_RANGE} ORDER BY key LIMIT {COUNTED_MAX + 1}) AS counted
"""
"""The first estimate is lost in a crash or promotion, and the second is that of the last vacuum."""

_MET_ANOTHER: Final = ("40001", "40P01")
_READ_ONLY: Final = "25006"
_MADE_BY_ANOTHER: Final = ("23505", "42710", "42P07", "42P01")
_NOT_NOW: Final = ("40", "53", "55", "57", "58", "42P01", "42P10", "42883", _READ_ONLY)
"""SQLSTATEs and their classes. Tables, keys and functions are missing during a restore."""


def open_postgresql(reactor: Any, url: str, is_insecure: bool) -> Postgresql:
    """The engine for ``postgresql://USER@HOST:PORT/DATABASE``."""
    return Postgresql(Pool(reactor, url, is_insecure), url.partition("://")[2].partition("?")[0])


class Postgresql:
    """An `kvtwist.gateway.engines.ExternalEngine`."""

    def __init__(self, pool: Pool, place: str) -> None:
        self.name = f"PostgreSQL at {place}"
        self._pool = pool
        self._writer = _random_id()
        self._write_count = 0  # with this id
        self._expired_keys = sweep.Batch(sweep.KEYS_PER_WRITE)
        self._old_changes = sweep.Batch(sweep.OLD_CHANGES_PER_ROUND)
        self._changing_id = SingleFlight[None]()

    async def prepare(self) -> None:
        """It looks first, because DDL needs the owner of the tables, and stops all writers."""
        if await self._run(schema.IS_CURRENT):
            if await self._run("SELECT 1::bigint WHERE NOT kvtwist_is_confirmed()"):
                await self.heartbeat()  # no other gateway may be there to do that
            if await self._run(schema.HAS_SLOW_WRITE):
                # The old one works, too. Only its owner can replace it, in a writable database.
                with suppress(NoAnswer, StatementFailed):
                    await self._pool.run(schema.REPLACE_WRITE, None)
            return
        try:
            await self._pool.run(schema.CREATE, None, LONG_SECONDS)
        except NoAnswer as error:
            raise _unavailable(error) from error
        except StatementFailed as error:
            if error.code not in _MADE_BY_ANOTHER or not await self._run(schema.IS_CURRENT):
                raise _meaning(error) from error

    async def read(self, keys: Sequence[bytes], is_stale: bool = False) -> list[Entry | None]:
        rows = await self._of_primary(_READ, byteas(keys), is_plain=len(keys) <= FEW_KEYS)
        found = {key: Entry(data, revision) for key, data, revision in rows}
        return [found.get(key) for key in keys]

    async def write(self, transaction: Transaction) -> int | None:
        changes, revisions, at_most = (
            transaction.changes,
            transaction.revisions,
            transaction.at_most,
        )
        keys = sorted({*changes, *revisions, *at_most})
        entries = [changes.get(key) for key in keys]
        leases = [
            entry.lease if entry else schema.DELETE if key in changes else schema.KEEP
            for key, entry in zip(keys, entries, strict=True)
        ]
        arguments = (
            byteas(keys),
            bigints([revisions.get(key, schema.NO_CONDITION) for key in keys]),
            byteas([at_most.get(key) for key in keys]),
            byteas([entry.data if entry else b"" for entry in entries]),
            bigints(leases),
            bigints([lease for lease in {*leases} if lease > 0]),
            write_changes(changes, EXPIRED if transaction.is_expiry else DELETED),
        )
        seconds = SILENT_SECONDS + len(arguments[3].data) / (4 << 20)
        return await self._write(_WRITE, *arguments, is_write=True, is_plain=True, seconds=seconds)

    async def _write(self, sql: str, *arguments: Argument, **options: Any) -> int | None:
        """Run a call of ``kvtwist_write``, with this gateway's id as its first argument."""
        self._write_count += 1
        for _ in range(ATTEMPTS_MAX):
            writer = self._writer
            [[outcome]] = await self._run(sql, writer, *arguments, **options)
            if outcome == schema.LEASE_ENDED:
                raise LeaseEnded("there is no such lease")
            if outcome != schema.NO_WRITER:
                return None if outcome == schema.FAILED else int(outcome)
            if writer == self._writer:  # not this id again: a restore may be about to bring it back
                await self._change_id(_NEW_WRITER)
        raise _unavailable("it loses the row of this gateway")

    async def advance(self, count: int) -> range:
        """Revisions are microseconds, so one write passes them all, unless the clock is behind."""
        sql = f"SELECT greatest({schema.NOW} - $1, max(revision)) FROM kvtwist_writer"
        [[earlier]] = await self._run(sql, count)
        return range(earlier + 1, await self._write_nothing() + 1)[-count:]

    async def _write_nothing(self) -> int:
        try:
            return await self.write(Transaction({}, {})) or 0
        except OutcomeUnknown as error:
            raise _unavailable(f"it confirms no write: {error.__cause__}") from error

    def _change_id(self, sql: str, *arguments: Argument) -> Deferred[None]:
        """Writes that miss their row meanwhile wait for the same change."""

        async def change() -> None:
            new = _random_id()
            await self._run(sql, new, *arguments)
            self._writer, self._write_count = new, 0

        return self._changing_id.run(None, change)

    async def scan(self, wanted: EntryScan) -> EntryPage:
        revision, order = await self.revision(), "DESC" if wanted.reverse else "ASC"
        bounds = [bound for span in wanted.spans for bound in span]
        spans = " UNION ALL ".join(
            _SPAN.format(start=4 + at, end=5 + at, order=order) for at in range(0, len(bounds), 2)
        )
        limits = wanted.entries_max, wanted.bytes_max, wanted.tail_bytes or 1 << 62
        rows = await self._of_primary(_SCAN.format(spans=spans, order=order), *limits, *bounds)
        entries: list[tuple[bytes, Entry]] = []
        size_bytes = 0
        async for turn in self._pool.in_turns(len(rows)):
            for key, data, at in rows[turn.start : turn.stop]:
                entries.append((key, Entry(data, at)))
                size_bytes += len(key) + len(data)
        is_complete = len(entries) < wanted.entries_max and size_bytes <= wanted.bytes_max
        return EntryPage(entries, is_complete, revision)

    async def count(self, start: bytes, end: bytes) -> int:
        """Above `COUNTED_MAX` it is the server's estimate of the whole table."""
        [[count]] = await self._run(_COUNT, start, end, seconds=LONG_SECONDS)
        return int(count)

    async def delete(self, start: bytes, end: bytes) -> None:
        sql = f"""
        WITH gone AS (
            DELETE FROM kvtwist_entry
            WHERE key = ANY(ARRAY(SELECT key {_RANGE} FOR UPDATE SKIP LOCKED))
        ) SELECT {schema.NO_SYNC}
        """
        await self._run(sql, start, end)

    async def revision(self) -> int:
        [[revision]] = await self._run("SELECT coalesce(kvtwist_complete(), 0)")
        return int(revision)

    async def changes(self, first: int) -> ChangePage:
        rows = await self._of_primary(_CHANGES, first, await self.revision())
        if not rows or rows[0][0] != first:
            raise Forgotten(f"PostgreSQL has no write with revision {first}")
        is_complete = len(rows) < CHANGE_ROWS_MAX and rows[-1][1] is not None
        if not is_complete:  # a revision comes with all its rows, and the first two always do
            cut = next((revision for revision, log, _ in rows if log is None), rows[-1][0])
            rows = [row for row in rows if row[0] < cut]
        return ChangePage(
            [
                (revision, [each for _, log, _ in same for each in read_changes(log)])
                for revision, same in groupby(rows, key=lambda row: row[0])
            ],
            is_complete,
        )

    async def heartbeat(self) -> None:
        await self._write_nothing()
        if self._write_count >= WRITES_PER_ID:
            await self._change_id(_NEW_ID, self._writer)

    async def lease(self, seconds: int, is_renewable: bool) -> int:
        lease, ends_at = _random_id(), "now() + $2 * interval '1 second'"
        sql = f"INSERT INTO kvtwist_expiry VALUES ($1, $2, {ends_at}) {_NO_SYNC}"
        await self._run(sql, lease, seconds)
        return lease

    async def renew(self, lease: int) -> None:
        sql = f"""
        UPDATE kvtwist_expiry SET ends_at = now() + seconds * interval '1 second'
        WHERE lease = $1 AND seconds > 0 {_NO_SYNC}
        """
        await self._run(sql, lease)

    async def sweep(self) -> bool:
        """One round. If it gets nowhere, others have locked what is left, so nothing waits."""
        try:
            return await self._expire()
        finally:
            with self._old_changes.timed():
                await self._run(sweep.TIDY.format(rows=self._old_changes.rows), is_script=True)

    async def _expire(self) -> bool:
        leases = [row[0] for row in await self._run(sweep.END_LEASES)]
        if not leases:
            return False
        rows = await self._run(
            sweep.FIND_KEYS, bigints(leases), sweep.KEYS_PER_ROUND // len(leases)
        )
        has_deleted, batch = False, self._expired_keys
        ends_at = time.monotonic() + sweep.ROUND_SECONDS
        while rows and time.monotonic() < ends_at:
            keys, rows = byteas([key for (key,) in rows[: batch.rows]]), rows[batch.rows :]
            with batch.timed():
                has_deleted |= await self._write(sweep.DELETE_KEYS, keys) is not None
        [[empty_count, _]] = await self._run(sweep.PUT_BACK, bigints(leases))
        is_finished = empty_count == len(leases) < sweep.LEASES_PER_ROUND
        return not is_finished and (has_deleted or empty_count > 0)

    def close(self) -> None:
        self._pool.close()

    async def _of_primary(self, sql: str, *arguments: Argument, is_plain: bool = False) -> Rows:
        """Run a statement that has `_ON_STANDBY`."""
        rows = await self._run(sql, *arguments, is_plain=is_plain)
        if any(row[0] is None for row in rows):
            self._pool.drop_idle()
            raise _unavailable("the server is a standby, or has confirmed no write since its start")
        return rows

    async def _run(
        self,
        sql: str,
        *arguments: Argument,
        is_write: bool = False,
        is_plain: bool = False,
        is_script: bool = False,
        seconds: float = SILENT_SECONDS,
    ) -> Rows:
        """:param is_write: whether its outcome matters to a client."""
        for _ in range(ATTEMPTS_MAX):
            try:
                return await self._pool.run(
                    sql, None if is_script else arguments, seconds, is_plain
                )
            except NoAnswer as error:
                if not is_write:
                    raise _unavailable(error) from error
                raise OutcomeUnknown(
                    "the write was sent to PostgreSQL, and its outcome is unknown"
                ) from error
            except StatementFailed as error:
                if error.code == _READ_ONLY:
                    self._pool.drop_idle()  # another server may be the primary now
                if error.code not in _MET_ANOTHER:
                    raise _meaning(error) from error
        raise _unavailable("other transactions use the same rows")


def _random_id() -> int:
    return secrets.randbits(62) | 1 << 62


def _unavailable(why: object) -> EngineUnavailable:
    return EngineUnavailable(f"PostgreSQL does not work ({why})")


def _meaning(error: StatementFailed) -> KvtwistError:
    """What an error of the database means for a request. Nothing was done."""
    if error.code == "53100":
        return DiskFull(f"PostgreSQL accepts no writes: {error}")
    if error.code == "54000":
        return TooLarge(f"PostgreSQL takes keys of up to about 2,600 bytes: {error}")
    if error.code.startswith(_NOT_NOW):
        return _unavailable(error)
    return Refused(f"PostgreSQL refuses the request: {error}")
