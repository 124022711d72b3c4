"""Lets a worker wait through an outage, where giving up would lose a result or a task."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from itertools import count
from math import inf
from threading import current_thread, main_thread
from typing import Final, TypeVar

from celery import current_task
from celery.utils import log as celery_log

from kvtwist.blocking import Client
from kvtwist.celery import gathering, process
from kvtwist.celery.clients import on_io_thread
from kvtwist.errors import DiskFull, ManyFailed, OutcomeUnknown, Overloaded, Unavailable

OUTAGES: Final = (Unavailable, Overloaded, OutcomeUnknown, DiskFull)
TRY_SECONDS: Final = 30.0
"""The timeout of each try. Within one, the client applies a write at most once."""
BRIEF_SECONDS: Final = 3.0
"""The timeout of a write that must not hold a worker up. It outlasts a failover."""
PAUSE_SECONDS: Final = 1.0

_Result = TypeVar("_Result")


def is_outage(error: BaseException | None) -> bool:
    if isinstance(error, ManyFailed):
        return all(map(is_outage, error.errors.values()))
    return isinstance(error, OUTAGES)


def persist(kv: Client, call: Callable[[Client], _Result], retries_max: float = inf) -> _Result:
    """Return ``call(kv)``. A worker repeats it during an outage, until a cold shutdown."""
    if not process.is_worker:
        return call(kv)
    for retries in count():
        try:
            return call(kv.with_timeout(BRIEF_SECONDS if _is_ending() else TRY_SECONDS))
        except (*OUTAGES, ManyFailed) as error:
            if not is_outage(error) or retries >= retries_max or _must_give_up(kv):
                raise
            process.log.warning("the worker waits for the cluster, and then writes: %s", error)
            time.sleep(PAUSE_SECONDS)
    raise AssertionError("unreachable: counting never ends")


def is_in_task() -> bool:
    """The end of a chord counts too, which a worker can also reach outside of a task."""
    return bool(current_task or gathering.active.get())


def persist_in_task(kv: Client, call: Callable[[Client], _Result]) -> _Result:
    """For the broker's requests. An outage must not break a chain, or drop a retry."""
    return persist(kv, call) if is_in_task() else call(kv)


def try_briefly(kv: Client, call: Callable[[Client], object]) -> None:
    """Send an event or a reply of a worker, or drop it.

    After an error kombu would retry for ever, on the thread that also notices a shutdown.
    """
    try:
        call(kv.with_timeout(BRIEF_SECONDS))
    except OUTAGES:
        process.warn_once("the worker drops its events and replies while the cluster is away")


def _must_give_up(kv: Client) -> bool:
    return _is_ending() or not on_io_thread(kv, lambda client: client._kv.links.may_recover(0))


def _is_ending() -> bool:
    """Whether a cold shutdown has begun. Its signal handler stores the states of cancelled tasks
    before it sets the flag."""
    exit_code = getattr(sys.modules.get("celery.worker.state"), "should_terminate", None)
    is_cold = exit_code is not None and exit_code is not False  # 0 is an exit code
    return is_cold or (celery_log._in_sighandler and current_thread() is main_thread())
