"""A worker moves the rows that their producers have left in the outbox."""

from __future__ import annotations

import threading
from collections.abc import Generator, Sequence
from contextlib import contextmanager, suppress
from typing import Final

from django.db import Error, connections

from kvtwist.client.log import write_record
from kvtwist.client.queues.model.failures import error_text
from kvtwist.django.tasks.outbox import NO_QUERIES, MissingTable, has_engine, outbox_database
from kvtwist.django.tasks.queues import TaskQueue
from kvtwist.django.tasks.transactions import is_open
from kvtwist.errors import KvtwistError, Unavailable
from kvtwist.workers import child_invocation

SWEEP_SECONDS: Final = 5.0
"""Also the age before which a row is left to its producer, which spares SQLite a second writer."""
NO_TABLE_SECONDS: Final = 60.0
"""Each query for a missing table is an error in the database's log."""


@contextmanager
def sweeping(queues: Sequence[TaskQueue], until_empty: bool) -> Generator[None]:
    """Sweep on a thread during the block, or once before it. A failed sweep stops no job.

    :raises Unavailable: after the block, if the single sweep met an error of the cluster or of SQL.
    """
    sweeper = _Sweeper(queues)
    if child_invocation.CHILD:
        pass  # the pool's parent sweeps
    elif not until_empty:
        threading.Thread(target=sweeper.repeat, name="kvtwist-outbox", daemon=True).start()
    elif is_open(outbox_database()):  # the caller's own rows may still be rolled back
        thread = threading.Thread(target=sweeper.sweep_apart, args=(None,), daemon=True)
        thread.start()
        thread.join()
    else:
        sweeper.sweep(None)  # only this thread sees the rows of a TestCase
    try:
        yield
    finally:
        sweeper.stopped.set()
    if until_empty and any(issubclass(each, KvtwistError | Error) for each in sweeper.errors):
        raise Unavailable("tasks may be left in the outbox (see the log): run the worker again")


class _Sweeper:
    def __init__(self, queues: Sequence[TaskQueue]) -> None:
        self.stopped = threading.Event()
        self._outboxes = [each.outbox for each in queues]
        # Without on_commit, an earlier deploy or another backend may still have left rows.
        self._needs_table = any(each._options.on_commit for each in queues)
        self.errors: set[type[Exception]] = set()  # of the last sweep, which are logged already

    def repeat(self) -> None:
        while not self.stopped.is_set():
            self.sweep_apart(SWEEP_SECONDS)
            self.stopped.wait(NO_TABLE_SECONDS if MissingTable in self.errors else SWEEP_SECONDS)

    def sweep_apart(self, age_seconds: float | None) -> None:
        """Sweep on a thread that has no other use for its connection."""
        self.sweep(age_seconds)
        with suppress(Exception):  # a broken connection must not end the thread
            connections.close_all()

    def sweep(self, age_seconds: float | None) -> None:
        logged, self.errors = self.errors, set()
        for outbox in self._outboxes:
            try:
                if has_engine(database := outbox_database()):
                    if not database.in_atomic_block:
                        database.set_autocommit(True)  # whatever AUTOCOMMIT says
                    outbox.sweep(database, age_seconds)
            except Exception as error:
                if self._is_news(error, age_seconds) and type(error) not in logged | self.errors:
                    write_record(f"cannot move tasks from the outbox: {error_text(error)}", None)
                self.errors.add(type(error))

    def _is_news(self, error: Exception, age_seconds: float | None) -> bool:
        if isinstance(error, MissingTable):
            return self._needs_table
        return age_seconds is not None or not isinstance(error, NO_QUERIES)
