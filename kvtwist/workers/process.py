"""Runs a `Group` as the main job of a process, until a signal or an error stops it."""

from __future__ import annotations

import asyncio
import io
import logging
import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import Final

from kvtwist import aio, blocking
from kvtwist.aio import work as aio_work
from kvtwist.blocking import work as blocking_work
from kvtwist.errors import ConfigurationError
from kvtwist.workers import command_line
from kvtwist.workers.assembly import assemble
from kvtwist.workers.group import Group
from kvtwist.workers.plan import Consumer, QueueSchedule
from kvtwist.workers.pool.child import Child

CANCEL_SECONDS: Final = 1.0
EXIT_SECONDS: Final = 5.0
_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM)


def serve(consumers: Sequence[Consumer], schedules: Sequence[QueueSchedule] = ()) -> None:
    """Work until SIGTERM or Ctrl-C, or until each consumer with ``until_empty`` has ended.

    With ``until_empty`` no schedule runs, because its jobs would race the exit.

    :raises ConfigurationError: if blocking and asyncio queues are mixed, or a client cannot start.
    :raises WorkerFailed: after a queue or schedule has failed, and the other jobs had their grace.
    """
    if command_line.CHILD:
        if isinstance(sys.stdout, io.TextIOWrapper):  # a kill would lose the buffer
            sys.stdout.reconfigure(line_buffering=True)
        Child(consumers).serve()
        return
    queues = [each.queue for each in consumers] + [each.queue for each in schedules]
    is_brief = all(each.options.until_empty for each in consumers)
    make = partial(assemble, consumers, () if is_brief else schedules)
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
    timer = threading.Timer(EXIT_SECONDS, _exit_now, [code])
    timer.daemon = True
    timer.start()


def _exit_now(code: int) -> None:
    """This avoids ``logging``, whose lock the hanging code may hold."""
    text = f"kvtwist: the exit cuts off threads or atexit hooks after {EXIT_SECONDS:g} s\n"
    with suppress(OSError):
        os.write(2, text.encode())
    os._exit(code)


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
            closing = loop.create_task(loop.shutdown_asyncgens())
            await asyncio.wait([closing], timeout=CANCEL_SECONDS)
