"""Finds the SQL transactions that a caller is in."""

from __future__ import annotations

import threading
from collections.abc import Callable
from functools import partial
from typing import Any

from asgiref.sync import AsyncToSync
from django.apps import apps
from django.core.exceptions import SynchronousOnlyOperation
from django.db import connections


def is_open(database: Any) -> bool:
    """The blocks of ``TestCase`` do not count, because production has no transaction there."""
    if database.in_atomic_block:
        return not all(map(_is_of_test_case, database.atomic_blocks))
    if database.connection is None:
        return not database.settings_dict["AUTOCOMMIT"]
    return not database.autocommit


def runs_callbacks(database: Any) -> bool:
    """Whether an ``atomic`` block will commit. A manual commit runs no ``on_commit`` callbacks."""
    return bool(
        database.in_atomic_block
        and database.commit_on_exit
        and not any(map(_is_of_test_case, database.atomic_blocks))
    )


def open_databases() -> list[Any]:
    """Return this thread's connections that are in a transaction.

    :raises SynchronousOnlyOperation: if the caller's transaction is on another thread.
    """
    manual = (
        connections[alias] for alias, it in connections.settings.items() if not it["AUTOCOMMIT"]
    )
    found = [*filter(is_open, {*manual, *connections.all(initialized_only=True)})]
    if not any(each.in_atomic_block for each in found) and _is_awaited_in_a_transaction():
        raise SynchronousOnlyOperation(
            "enqueue cannot join the SQL transaction around async_to_sync, which is on another "
            "thread: use `await task.aenqueue(...)`"
        )
    return found


def after_commits(databases: list[Any], function: Callable[[], None]) -> None:
    """Call *function* once all *databases* have committed, and never after a rollback."""
    waiting = {*databases}

    def committed(database: Any) -> None:
        waiting.discard(database)
        if not waiting:
            function()

    for each in databases:
        each.on_commit(partial(committed, each))


def _is_of_test_case(block: Any) -> bool:
    return getattr(block, "_from_testcase", False)


def _is_awaited_in_a_transaction() -> bool:
    """Neither asgiref nor Django has a public way to tell."""
    executor = getattr(getattr(AsyncToSync, "executors", None), "current", None)
    thread = getattr(executor, "_work_thread", None)
    if thread is None or thread is threading.current_thread():
        return False
    if getattr(executor, "_broken", False) or not apps.is_installed("kvtwist.django"):
        return False
    from kvtwist.django.models import CONNECTIONS

    own = (each for each in CONNECTIONS if getattr(each, "_thread_ident", None) == thread.ident)
    return any(each.in_atomic_block and is_open(each) for each in own)
