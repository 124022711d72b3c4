"""Delays the store of a task's job until the open SQL transactions have committed.

The two writes are not atomic. So a store that fails must be seen, although the commit stands.
"""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from typing import Any, Final
from weakref import WeakKeyDictionary

from django.db import connections

from kvtwist.concurrency.real_clock import real_seconds
from kvtwist.errors import OutcomeUnknown, Unavailable
from kvtwist.kv.log import write_record

TIMEOUT_PART_MIN: Final = 0.1
"""With less than this part of its timeout left, a store could not tell a slow node from none."""

is_in_task: Final = ContextVar("kvtwist_is_in_task", default=False)
"""Whether the caller is a task, which is retried if it raises."""


@dataclass
class _Commit:
    """What the jobs of one SQL commit share.

    :ivar lost_seconds: the duration of the stores that have failed.
    """

    has_happened: bool = False
    lost_seconds: float = 0.0


_next_commits: WeakKeyDictionary[Any, _Commit] = WeakKeyDictionary()


def open_databases() -> list[Any]:
    """Return this thread's connections that an ``atomic`` block will commit.

    Without autocommit, the block commits nothing, and a manual commit runs no callbacks.
    """
    used = connections.all(initialized_only=True)
    return [each for each in used if each.in_atomic_block and each.commit_on_exit]


def store_after_commits(
    databases: list[Any], store: Callable[[float], None], timeout_seconds: float, what: str
) -> None:
    """Call *store* with a timeout once all *databases* have committed, and never after a rollback.

    :param timeout_seconds: how long the failing stores of one commit may take together.
    :param what: names the task in the log.
    """
    waiting = {*databases}

    def committed(database: Any, commit: _Commit) -> None:
        commit.has_happened = True
        waiting.discard(database)
        if not waiting:
            _store(commit, store, timeout_seconds, what)

    for database in databases:
        commit = _next_commits.get(database)
        if commit is None or commit.has_happened:
            commit = _next_commits[database] = _Commit()
        database.on_commit(partial(committed, database, commit))


def _store(
    commit: _Commit, store: Callable[[float], None], timeout_seconds: float, what: str
) -> None:
    left_seconds, began = timeout_seconds - commit.lost_seconds, real_seconds()
    try:
        if left_seconds < TIMEOUT_PART_MIN * timeout_seconds:
            raise Unavailable("earlier tasks of this commit have used up the timeout")
        store(left_seconds)
    except Exception as error:
        commit.lost_seconds += real_seconds() - began
        fate = "may not have been" if isinstance(error, OutcomeUnknown) else "was not"
        # Django's own logger would print nothing in production.
        write_record(f"{what} {fate} stored, although its SQL transaction has committed", error)
        if is_in_task.get():
            raise
