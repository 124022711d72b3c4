"""Runs a `Group` as the main job of a process, until a signal or an error stops it."""

from __future__ import annotations

import asyncio
import io
import sys
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing, suppress
from contextvars import copy_context
from functools import partial
from typing import Final

from kvtwist import aio, blocking
from kvtwist.aio import work as aio_work
from kvtwist.blocking import work as blocking_work
from kvtwist.client.log import write_record
from kvtwist.client.queues.working.context_copies import copy_values
from kvtwist.core.text import excerpt
from kvtwist.errors import ConfigurationError
from kvtwist.workers import child_invocation
from kvtwist.workers.assembly import assemble, sharing_error
from kvtwist.workers.exit_timeout import ExitLimit
from kvtwist.workers.group import Group
from kvtwist.workers.plan import Consumer, PoolOptions, QueueSchedule
from kvtwist.workers.pool.child import Child
from kvtwist.workers.signals import serving
from kvtwist.workers.signals import starting as starting

CANCEL_SECONDS: Final = 1.0
EXIT_SECONDS: Final = 5.0


def serve(consumers: Sequence[Consumer], schedules: Sequence[QueueSchedule] = ()) -> None:
    """Work until a signal, or until each consumer with ``until_empty`` has ended.

    With ``until_empty`` no schedule runs, because its jobs would race the exit.

    :raises ConfigurationError: if blocking and asyncio queues are mixed, if jobs would share
        mutable objects, or if a client cannot start.
    :raises WorkerFailed: after a queue or schedule has failed, and the other jobs had their grace.
    """
    if child_invocation.CHILD:
        if isinstance(sys.stdout, io.TextIOWrapper):  # a kill would lose the buffer
            sys.stdout.reconfigure(line_buffering=True)
        Child(consumers).serve()
        return
    queues = [each.queue for each in consumers] + [each.queue for each in schedules]
    is_brief = all(each.options.until_empty for each in consumers)
    slots = sum(each.options.concurrency for each in consumers)
    pool = consumers[0].pool
    if slots == 1 or pool.jobs_per_process or isinstance(queues[0], aio.Queue):
        _check_context(pool)  # jobs on several threads get none of these objects
    variables = pool.thread_variables(slots == 1)
    grace_seconds = max(each.options.grace_seconds for each in consumers)
    make = partial(assemble, consumers, () if is_brief else schedules, variables)
    if all(isinstance(each, blocking.Queue) for each in queues):
        if any(each.pool.jobs_per_process for each in consumers):
            _check_gevent()
        with serving(grace_seconds) as connect:
            blocking_work.work_until_stopped(lambda threads: connect(make(threads)), None, ())
    elif all(isinstance(each, aio.Queue) for each in queues):
        # `asyncio.run` would wait for ever for a handler that hangs.
        with closing(asyncio.new_event_loop()) as loop, serving(grace_seconds) as connect:
            loop.run_until_complete(_serve_tasks(lambda: connect(make(None))))
    else:
        raise ConfigurationError(
            "a worker has either plain handlers and blocking queues, or async handlers and asyncio "
            "queues: run one worker for each kind"
        )


def warn_of_commas(names: Iterable[str]) -> None:
    """Warn of arguments that look like Celery's list of queues, but are valid names."""
    for name in names:
        if "," in name and not child_invocation.CHILD:
            advice = "To serve several queues, separate their names with spaces"
            write_record(f"{excerpt(name)} is the name of one queue. {advice}", None)


def limit_exit(code: int) -> None:
    """Call this just before the exit, at which Python would wait for a handler's hanging thread."""
    for stream in (sys.stdout, sys.stderr):
        with suppress(OSError, ValueError):
            stream.flush()
    ExitLimit(code, EXIT_SECONDS).start()


def _check_context(pool: PoolOptions) -> None:
    shared: list[str] = []
    if not pool.keeps_context and not pool.has_empty_context:
        copy_context().run(copy_values, shared.extend)
    if shared:
        raise sharing_error(shared)


def _check_gevent() -> None:
    """Refuse a process pool if gevent's `subprocess` would run on a real I/O thread, and fail."""
    is_patched = getattr(sys.modules.get("gevent.monkey"), "is_module_patched", None)
    if is_patched and is_patched("subprocess") and not is_patched("threading"):
        raise ConfigurationError(
            "--pool process cannot start children, because gevent has patched subprocess but not "
            "threading, as `import grequests` does: call gevent.monkey.patch_all() before that "
            "import, or use --pool thread"
        )


async def _serve_tasks(make: Callable[[], Group]) -> None:
    try:
        await aio_work.work_until_stopped(make(), None)
    finally:
        if others := asyncio.all_tasks() - {asyncio.current_task()}:
            for task in others:
                if not task.cancelling():
                    write_record(f"the exit cancels the task {_name_of(task)}", None)
                    task.cancel()
            await asyncio.wait(others, timeout=CANCEL_SECONDS)
        finalizing = asyncio.create_task(asyncio.get_running_loop().shutdown_asyncgens())
        await asyncio.wait([finalizing], timeout=CANCEL_SECONDS)


def _name_of(task: asyncio.Task[object]) -> str:
    return getattr(task.get_coro(), "__qualname__", task.get_name())
