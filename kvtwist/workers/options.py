"""Parses the options that the worker commands share. Invalid text raises `ValueError`."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from math import inf
from typing import TypeVar

from kvtwist.client.queues.model.policy import checked_delay, checked_jitter
from kvtwist.client.queues.working.worker import CONCURRENCY_MAX
from kvtwist.core.text import excerpt
from kvtwist.core.units import parse_duration
from kvtwist.workers import logs
from kvtwist.workers.plan import PoolOptions

_T = TypeVar("_T")


def parse_concurrency(texts: Iterable[str], queues: Iterable[str]) -> dict[str, int]:
    """Return the slots of each queue. ``QUEUE=N`` overrides ``N``, and the default is 1."""
    parse = partial(_count, most=CONCURRENCY_MAX, usage="--concurrency is N or QUEUE=N")
    return _by_queue("--concurrency", texts, queues, parse, 1)


def parse_timeouts(texts: Iterable[str], queues: Iterable[str]) -> dict[str, float]:
    """Return the time limit of each queue. ``QUEUE=TIME`` overrides ``TIME``."""
    return _by_queue("--job-timeout", texts, queues, _timeout_seconds, inf)


def parse_pool(
    pool: str | None,
    jobs_per_process: str | None,
    owns_process: bool,
    *,
    no_watchdog: bool,
    keep_context: bool,
    empty_context: bool = False,
    is_async: bool = False,
) -> PoolOptions:
    """Call this after the application's import, which may patch threads or open log files.

    :param pool: the default is ``process`` where only that can end a job that has timed out.
    :param owns_process: whether the command line of this process has started the worker.
    """
    if pool is None:
        can_start_children = os.name == "posix" and owns_process
        pool = "process" if can_start_children and not is_async and not _has_gevent() else "thread"
    if pool != "process":
        if jobs_per_process is not None:
            raise ValueError("--jobs-per-process needs --pool process")
        return PoolOptions(0, owns_process and not no_watchdog, keep_context, empty_context)
    if os.name != "posix":
        raise ValueError("--pool process needs Unix's signals and sessions, which Windows lacks")
    if not owns_process:
        raise ValueError(
            "--pool process repeats the worker's command line for each child, so it does not work "
            "under call_command or from within a program"
        )
    logs.check_files()
    usage = "--jobs-per-process is N"
    jobs = inf if jobs_per_process is None else _count(jobs_per_process, 10**9, usage)
    return PoolOptions(jobs, keeps_context=keep_context, has_empty_context=empty_context)


def _has_gevent() -> bool:
    is_patched = getattr(sys.modules.get("gevent.monkey"), "is_anything_patched", None)
    return bool(is_patched and is_patched())


def _timeout_seconds(text: str) -> float:
    with suppress(ValueError):
        if seconds := parse_duration(text):
            return seconds
    raise ValueError(f"--job-timeout is TIME or QUEUE=TIME, such as 5m, not {excerpt(text)}")


def _by_queue(
    option: str,
    texts: Iterable[str],
    queues: Iterable[str],
    parse: Callable[[str], _T],
    default: _T,
) -> dict[str, _T]:
    names, named = [*queues], {}
    for text in texts:
        queue, has_queue, value = text.rpartition("=")
        if not has_queue:
            default = parse(value)
        elif queue in names:
            named[queue] = parse(value)
        else:
            raise ValueError(f"{option} names {excerpt(queue)}, which is not among the queues")
    return {queue: named.get(queue, default) for queue in names}


def parse_backoff(text: str) -> tuple[float, ...]:
    """Return the seconds of pauses such as ``5,1m,1h``."""
    try:
        return tuple(checked_delay(parse_duration(each), "a pause") for each in text.split(","))
    except ValueError as error:
        raise ValueError(f"--backoff is a list of pauses, such as 5s,1m,1h: {error}") from None


def parse_attempts(text: str) -> int | None:
    """Return ``attempts_max``, which is ``None`` for ``unlimited``."""
    return None if text == "unlimited" else _count(text, 10**9, "--attempts is N or unlimited")


def parse_jitter(text: str) -> float:
    with suppress(ValueError):
        return checked_jitter(float(text))
    raise ValueError(f"--jitter is a fraction from 0 to 1, such as 0.5, not {excerpt(text)}")


def parse_policy(
    attempts: str | None, backoff: str | None, is_strict: bool | None, jitter: str | None = None
) -> dict[str, object]:
    """Return the fields of a queue's `Policy` that these options override."""
    policy: dict[str, object] = {} if is_strict is None else {"strict_attempts": is_strict}
    if attempts is not None:
        policy["attempts_max"] = parse_attempts(attempts) or inf
    if backoff is not None:
        policy["pauses_seconds"] = parse_backoff(backoff)
    if jitter is not None:
        policy["jitter"] = parse_jitter(jitter)
    return policy


def _count(text: str, most: int, usage: str) -> int:
    if not (text.isdecimal() and len(text) < 20 and 1 <= int(text) <= most):
        raise ValueError(f"{usage}, with N from 1 to {most:,}, not {excerpt(text)}")
    return int(text)
