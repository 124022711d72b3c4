"""Runs a `Group` as the main job of a process, until a signal or an error stops it."""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from contextvars import copy_context
from functools import partial
from math import inf
from typing import Any, Final

from twisted.internet.defer import Deferred, maybeDeferred

from kvtwist import aio, blocking
from kvtwist.aio import work as aio_work
from kvtwist.blocking import work as blocking_work
from kvtwist.core.text import quoted
from kvtwist.errors import ConfigurationError
from kvtwist.recipes.queues.jobs import Job
from kvtwist.recipes.queues.scheduling.scheduler import Scheduler
from kvtwist.recipes.queues.working.handlers import Running
from kvtwist.recipes.queues.working.worker import Worker
from kvtwist.workers.group import Group
from kvtwist.workers.plan import Consumer, Handler, QueueSchedule

CANCEL_SECONDS: Final = 1.0
EXIT_SECONDS: Final = 5.0
_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM)


def serve(consumers: Sequence[Consumer], schedules: Sequence[QueueSchedule] = ()) -> None:
    """Work until SIGTERM or Ctrl-C, or until each consumer with ``until_empty`` has ended.

    With ``until_empty`` no schedule runs, because its jobs would race the exit.

    :raises ConfigurationError: if blocking and asyncio queues are mixed, or a client cannot start.
    :raises WorkerFailed: after a queue or schedule has failed, and the other jobs had their grace.
    """
    queues = [each.queue for each in consumers] + [each.queue for each in schedules]
    is_brief = all(each.options.until_empty for each in consumers)
    make = partial(_group, consumers, () if is_brief else schedules)
    if all(isinstance(each, blocking.Queue) for each in queues):
        blocking_work.work_until_stopped(make, None)
    elif all(isinstance(each, aio.Queue) for each in queues):
        # `asyncio.run` would wait for ever for a handler that hangs.
        loop = asyncio.new_event_loop()
        try:
            loop.run_until_complete(_serve_tasks(make))
        finally:
            loop.close()
    else:
        raise ConfigurationError(
            "a worker has either plain handlers and blocking queues, or async handlers and asyncio "
            "queues: run one worker for each kind"
        )


def configure_logging() -> None:
    """Show the worker's log on standard error, unless the application has chosen otherwise."""
    logger = logging.getLogger("kvtwist")
    if not logger.hasHandlers():
        logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    if not logger.level and not logger.isEnabledFor(logging.INFO):
        logger.setLevel(logging.INFO)


@contextmanager
def starting() -> Iterator[None]:
    """Exit with 0 at a signal in this block. Handlers that the application sets in it stay."""
    with blocking_work.handling_signals(lambda *_: os._exit(0)):
        before = {number: signal.getsignal(number) for number in _SIGNALS}
        yield
        after = {number: signal.getsignal(number) for number in _SIGNALS}
    for number, handler in after.items():
        if handler is not before[number]:
            signal.signal(number, handler)


def limit_exit(code: int) -> None:
    """Call this just before the exit, at which Python would wait for a handler's hanging thread."""
    if threading.current_thread() is threading.main_thread():
        for number in _SIGNALS:
            signal.signal(number, lambda *_: os._exit(code))
    for stream in (sys.stdout, sys.stderr):
        with suppress(OSError, ValueError):
            stream.flush()
    timer = threading.Timer(EXIT_SECONDS, os._exit, [code])
    timer.daemon = True
    timer.start()


async def _serve_tasks(make: Callable[[None], Group]) -> None:
    loop = asyncio.get_running_loop()

    def signalled(*_: object) -> None:
        loop.call_soon_threadsafe(lambda: group.stop())

    with blocking_work.handling_signals(signalled):
        group = make(None)
        try:
            await aio_work.work_until_stopped(group, None)
        finally:
            if others := asyncio.all_tasks() - {asyncio.current_task()}:
                for task in others:
                    if not task.cancelling():
                        task.cancel()
                await asyncio.wait(others, timeout=CANCEL_SECONDS)


def _group(
    consumers: Sequence[Consumer],
    schedules: Sequence[QueueSchedule],
    threads: blocking_work.Threads | None,
) -> Group:
    """Call this on the clients' event loop. Without *threads*, handlers run as tasks."""
    variables = copy_context()

    def start(handle: Handler, job: Job) -> Running:
        if threads is None:
            return aio_work.start(partial(handle, aio.Job(job)), variables)
        return threads.start(partial(handle, blocking.Job(job)))

    def call(function: Callable[[], Any]) -> Deferred[Any]:
        return maybeDeferred(function) if threads is None else threads.start(function).result

    log, workers, repeats = consumers[0].queue._twisted()._source.kv.links.log, [], []
    for queue, handle, options, policy in consumers:
        source = queue._twisted()._source
        source = source._replace(policy=source.policy._replace(**policy))
        what, most = f"the queue {quoted(source.whole.name)}", source.policy.attempts_max
        attempts = "unlimited" if most == inf else most
        log.info(f"working on {what}:", f"concurrency {options.concurrency}, attempts {attempts}")
        workers.append((what, Worker(source, options, partial(start, handle))))
    for queue, series in schedules:
        what = f"the schedule {series.name!r} of the queue {quoted(queue._whole.name)}"
        log.info("running", what)
        repeats.append((what, Scheduler(queue._twisted()._source, series, call)))
    return Group(workers, repeats, log)
