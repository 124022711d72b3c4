"""A transactional outbox: a task is a row of its SQL transaction, which moves to the cluster later.

The producer moves the row after the commit. If it cannot, a worker does (`sweeps`). A move is
SELECT, put, DELETE, and holds no SQL lock while it waits for the cluster. Anyone may repeat a move:
the put adds no job if the job, its dead letter, its result or the key ``moved:ID`` exists. That key
covers a job that was cancelled, or whose result has a short TTL.
"""

from __future__ import annotations

import time
from collections.abc import Generator, Iterator, Sequence
from contextlib import contextmanager, nullcontext
from datetime import UTC, datetime
from functools import partial
from itertools import batched
from math import inf
from typing import Any, Final, NamedTuple
from weakref import WeakValueDictionary

from django.apps import apps
from django.core.exceptions import ImproperlyConfigured
from django.db import DatabaseError, connections, router, transaction

from kvtwist.blocking import Client
from kvtwist.client.log import write_record
from kvtwist.client.operations import Condition, Enqueue, Put
from kvtwist.client.queues.enqueue import generated_id
from kvtwist.client.queues.model.failures import error_text
from kvtwist.client.queues.model.layout import Layout, stored
from kvtwist.client.recipes.arguments import helper_prefix
from kvtwist.django.tasks.transactions import after_commits, is_open, open_databases, runs_callbacks
from kvtwist.errors import ConditionsFailed, KvtwistError, OutcomeUnknown, TooLarge, Unavailable
from kvtwist.runtime.real_clock import real_seconds

ROWS_AT_ONCE: Final = 16
"""A row takes up to seven of a batch's 128 operations."""
BYTES_AT_ONCE: Final = 512 << 10
MOVED_TTL_SECONDS: Final = 86_400.0
"""Each move renews the key, so it outlives a row that workers cannot delete."""
SMALL_BYTES_MAX: Final = 64 << 10
"""Only for a larger task does ``enqueue`` ask the nodes whether they accept its size."""
DEFAULT_VALUE_BYTES_MAX: Final = 16 << 20
"""The limit of nodes without options, which applies while they do not answer."""
OUTAGE_SECONDS: Final = 5.0
"""After a move has timed out, a process leaves its rows to the workers for this long."""

NO_QUERIES: Final = (AssertionError, RuntimeError)
"""How ``SimpleTestCase`` and pytest-django forbid queries. Such a test has written no row."""


class MissingTable(ImproperlyConfigured):  # type: ignore[misc]
    """The app is not installed, or not migrated."""


class Row(NamedTuple):
    """The fields of a ``PendingTask``, without its queue."""

    id: str
    value: str
    due_seconds: float | None
    is_once: bool


class _Commit:
    """The rows of one transaction. Only its callbacks refer to this, so a rollback frees it."""

    outage_ends_at = -inf

    def __init__(self, database: Any) -> None:
        self._database = database
        self._rows: dict[str, tuple[Outbox, list[str]]] = {}

    def add(self, outbox: Outbox, job_id: str) -> None:
        self._rows.setdefault(outbox.name, (outbox, []))[1].append(job_id)
        self._database.on_commit(self._move)

    def _move(self) -> None:
        """The first callback moves all rows. It raises nothing, because the tasks are safe."""
        rows, self._rows = self._rows, {}
        for outbox, ids in rows.values():
            if real_seconds() < _Commit.outage_ends_at:
                return
            try:
                outbox.move(self._database, ids)
            except Exception as error:
                if isinstance(error, Unavailable | OutcomeUnknown):
                    _Commit.outage_ends_at = real_seconds() + OUTAGE_SECONDS
                news = f"tasks of {outbox.name!r} stay in the outbox until a worker moves them"
                write_record(f"{news}: {error_text(error)}", None)


_commits: Final = WeakValueDictionary[Any, _Commit]()


class Outbox:
    """The rows of the queue *name*. Those that it adds run at most once if *is_once*."""

    def __init__(self, kv: Client, name: str, is_once: bool) -> None:
        self.name = name
        self._kv = kv
        self._is_once = is_once
        self._layout = Layout(helper_prefix("queue", name))
        self._refused: set[str] = set()

    def add(self, value: bytes, due_at: datetime | None) -> str | None:
        """Tie a job to the caller's transaction, and return its id. Without one, return ``None``.

        :raises MissingTable, TooLarge: and then the job will not run.
        """
        if not (databases := open_databases()):
            return None
        database, others = outbox_database(), [*filter(runs_callbacks, databases)]
        if not is_open(database) and not others:
            return None
        job_id = generated_id(time.time_ns() // 1000).decode()
        self._check_size(job_id, value)
        due_seconds = due_at.timestamp() if due_at else None
        row = Row(job_id, value.decode(), due_seconds, self._is_once)
        if is_open(database):
            self._insert(database, row)
        else:
            after_commits(others, partial(self._insert_late, database, row))
        return job_id

    def find(self, job_id: str) -> bytes | None:
        """Return the value of a row that this thread can see."""
        if stored(job_id) != job_id.encode():  # not a generated id
            return None
        try:
            if not has_engine(database := outbox_database()):
                return None
            # On PostgreSQL, a missing table would abort the caller's transaction.
            savepoint = transaction.atomic(database.alias)
            with _explained(database), savepoint if database.in_atomic_block else nullcontext():
                rows = self._select(database, [job_id])
        except (MissingTable, *NO_QUERIES):
            return None
        return rows[0].value.encode() if rows else None

    def sweep(self, database: Any, age_seconds: float | None) -> None:
        """Move the rows that are at least so old, or all."""
        rows, last = self._rows(database).order_by("id").values_list("id", flat=True), ""
        if age_seconds is not None:
            rows = rows.filter(id__lt=generated_id(int((time.time() - age_seconds) * 1e6)).decode())
        with _explained(database):
            while ids := [*rows.filter(id__gt=last)[:ROWS_AT_ONCE]]:
                self.move(database, ids)
                last = ids[-1]

    def move(self, database: Any, ids: Sequence[str]) -> None:
        """Move those of the rows that exist, in this order. A savepoint may have dropped some."""
        for some in batched(ids, ROWS_AT_ONCE, strict=False):
            for rows in _batches(self._select(database, some)):
                self._move(database, rows)

    def _move(self, database: Any, rows: Sequence[Row]) -> None:
        try:
            self._put(rows)
        except TooLarge as error:  # such a row must not hold up the others
            if len(rows) > 1:
                for each in rows:
                    self._move(database, [each])
            elif rows[0].id not in self._refused:
                self._refused.add(rows[0].id)
                news = f"the task {rows[0].id} of {self.name!r} stays in the outbox"
                write_record(f"{news} until the nodes accept its size", error)
            return
        # `delete` would send signals, whose receivers may enqueue a task for each deleted row.
        self._rows(database).filter(id__in=[each.id for each in rows])._raw_delete(database.alias)

    def _put(self, rows: Sequence[Row]) -> None:
        marks = [Put(self._moved(each.id), b"", MOVED_TTL_SECONDS) for each in rows]
        while True:
            when = [Condition(key, 0) for each in rows for key in self._traces(each)]
            try:
                self._kv.batch(*marks, *map(self._job, rows), when=when)
                return
            except ConditionsFailed as error:
                found = {each.key for each in error.failures}
                left = [each for each in rows if found.isdisjoint(self._traces(each))]
                if len(left) == len(rows):
                    raise
                rows = left

    def _job(self, row: Row) -> Enqueue:
        """The producer's settings decide, and not those of whoever moves the row."""
        jobs = self._kv.queue(self.name, attempts_max=1, strict_attempts=row.is_once)
        return jobs.enqueue(row.value, id=row.id, due_at=_due_at(row))

    def _insert(self, database: Any, row: Row) -> None:
        rows = self._rows(database)
        with _explained(database):  # unlike `create`, this sends no signals
            rows.bulk_create([rows.model(queue=self.name, **row._asdict())])
        if database.in_atomic_block and database.commit_on_exit:
            _commits.setdefault(database, _Commit(database)).add(self, row.id)

    def _insert_late(self, database: Any, row: Row) -> None:
        """Another database has committed, so only an error of both stores may lose the task."""
        try:
            with transaction.atomic(database.alias):
                self._insert(database, row)
        except Exception as error:
            write_record(f"the task {row.id} of {self.name!r} bypasses the outbox", error)
            self._put([row])

    def _check_size(self, job_id: str, value: bytes) -> None:
        """The nodes check the size of a write before its condition, which is false here."""
        if len(value) <= SMALL_BYTES_MAX:
            return
        key = self._moved(job_id)
        try:
            self._kv.batch(Put(key, value), when=[Condition(key, None)])
        except ConditionsFailed:
            pass
        except TooLarge:
            raise
        except KvtwistError as error:
            if len(value) > (limit := DEFAULT_VALUE_BYTES_MAX):
                text = f"a task has at most {limit:,} bytes, not {len(value):,}: pass ids instead"
                raise TooLarge(text, limit=limit, actual=len(value)) from error

    def _select(self, database: Any, ids: Sequence[str]) -> list[Row]:
        found = self._rows(database).filter(id__in=ids).values_list(*Row._fields)
        return sorted(map(Row._make, found), key=lambda row: ids.index(row.id))

    def _rows(self, database: Any) -> Any:
        return _model().objects.using(database.alias).filter(queue=self.name)

    def _moved(self, job_id: str) -> bytes:
        return self._layout.prefix + b"moved:" + job_id.encode()

    def _traces(self, row: Row) -> tuple[bytes, bytes]:
        return self._moved(row.id), self._layout.result(stored(row.id))


def outbox_database() -> Any:
    """Return this thread's connection to the database that Django's routers choose.

    :raises MissingTable: if the app is not installed.
    """
    return connections[router.db_for_write(_model())]


def has_engine(database: Any) -> bool:
    return bool(database.settings_dict["ENGINE"] != "django.db.backends.dummy")


def _model() -> Any:
    if not apps.is_installed("kvtwist.django"):
        raise MissingTable(
            'a task in an SQL transaction needs the outbox: add "kvtwist.django" to '
            "INSTALLED_APPS, and run `manage.py migrate`"
        )
    return apps.get_model("kvtwist", "PendingTask")


@contextmanager
def _explained(database: Any) -> Generator[None]:
    try:
        yield
    except DatabaseError as error:
        cause = error.__cause__
        codes = getattr(cause, "sqlstate", None), getattr(cause, "pgcode", None), *error.args[:1]
        is_known = "42P01" in codes or 1146 in codes  # PostgreSQL, MySQL
        if not is_known and not str(error).startswith(("no such table", "ORA-00942")):
            raise
        raise MissingTable(
            f"the database {database.alias!r} has no table for the outbox of tasks: run "
            f"`manage.py migrate kvtwist --database {database.alias}`"
        ) from error


def _batches(rows: Sequence[Row]) -> Iterator[Sequence[Row]]:
    """Large rows go alone, or their batch might never finish within a timeout."""
    if sum(len(each.value) for each in rows) > BYTES_AT_ONCE:
        yield from ([each] for each in rows)
    elif rows:
        yield rows


def _due_at(row: Row) -> datetime | None:
    return None if row.due_seconds is None else datetime.fromtimestamp(row.due_seconds, UTC)
