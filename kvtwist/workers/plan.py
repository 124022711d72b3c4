"""What a worker process runs. Everything is checked here, before any job is claimed."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from types import MappingProxyType
from typing import Any, Final, NamedTuple, TypeAlias

from twisted.internet.defer import Deferred

from kvtwist import aio, blocking
from kvtwist.blocking import calls
from kvtwist.client.operations import Put
from kvtwist.client.queues.scheduling.scheduler import Series, checked_series
from kvtwist.client.queues.typed import TypedQueue
from kvtwist.client.queues.working.context_copies import ReportShared
from kvtwist.client.queues.working.context_variables import TaskVariables, ThreadVariables
from kvtwist.client.queues.working.scopes import scoped
from kvtwist.client.queues.working.taking import CLAIM_TTL_SECONDS
from kvtwist.client.queues.working.worker import GRACE_SECONDS, Options, checked_options
from kvtwist.runtime.waiting import shielded

HANG_SECONDS: Final = 30.0
_ENTRY_ITEMS: Final = (4, 5)

Queue: TypeAlias = aio.Queue | blocking.Queue
AnyQueue: TypeAlias = Queue | TypedQueue[Any, Any, Any]
Handler: TypeAlias = Callable[[Any], object]


class PoolOptions(NamedTuple):
    """Where handlers run.

    :ivar jobs_per_process: a child is replaced after so many jobs; 0 for threads or tasks.
    :ivar has_watchdog: whether the worker ends its process if a handler freezes it.
    :ivar keeps_context: whether later jobs get the context variables that a job sets.
    :ivar has_empty_context: whether jobs begin without the context variables of the imports.
    """

    jobs_per_process: float = 0
    has_watchdog: bool = False
    keeps_context: bool = False
    has_empty_context: bool = False

    def thread_variables(
        self, is_serial: bool, report: ReportShared | None = None
    ) -> ThreadVariables:
        """Capture the caller's context variables for plain handlers."""
        return ThreadVariables(
            is_serial=is_serial,
            keeps=self.keeps_context,
            is_empty=self.has_empty_context,
            report=report,
        )

    def task_variables(self, report: ReportShared) -> TaskVariables:
        """Capture the caller's context variables for async handlers."""
        return TaskVariables(
            keeps=self.keeps_context, is_empty=self.has_empty_context, report=report
        )


class Consumer(NamedTuple):
    """A queue with its handler. *policy* overrides fields of the queue's `Policy`.

    *load* imports the code that a job's value names, before that job gets its context variables.
    """

    queue: Queue
    handle: Handler
    options: Options
    policy: Mapping[str, Any]
    pool: PoolOptions
    load: Callable[[ThreadVariables, blocking.Job], None] | None = None

    def run(
        self, variables: ThreadVariables, job: blocking.Job, call: Callable[[], object]
    ) -> object:
        """Make the *call* of a plain handler, for this *job*."""
        if self.load is not None:
            self.load(variables, job)
        return variables.run(call)


class QueueSchedule(NamedTuple):
    """A queue with the arguments of its ``repeat``."""

    queue: Queue
    series: Series


def checked_consumer(
    queue: AnyQueue,
    handle: Handler,
    *,
    concurrency: int = 1,
    ttl_seconds: float = CLAIM_TTL_SECONDS,
    timeout_seconds: float | None = None,
    grace_seconds: float = GRACE_SECONDS,
    until_empty: bool = False,
    policy: Mapping[str, Any] | None = None,
    pool: PoolOptions | None = None,
    job_scope: Any = None,
    first_write: Callable[[str, int], Put] | None = None,
    announce: Callable[[str, bytes, Exception], None] | None = None,
) -> Consumer:
    """Takes the arguments of ``work``, and raises `TypeError` or `ValueError` as that does.

    :param announce: as in `Options`, but it runs on a thread of its own.
    """
    options = checked_options(
        handle, concurrency, ttl_seconds, timeout_seconds, grace_seconds, until_empty, HANG_SECONDS
    )
    if is_async(handle) != isinstance(untyped(queue), aio.Queue):
        kind, client = ("an async", "aio") if is_async(handle) else ("a plain", "blocking")
        raise TypeError(f"{untyped(queue)} has {kind} handler, so it must be from kvtwist.{client}")
    if isinstance(queue, TypedQueue):
        handle = queue._decoding(handle)
    handle = scoped(handle, job_scope, is_async=isinstance(untyped(queue), aio.Queue))
    options = replace(options, logs_jobs=True, first_write=first_write)
    if announce is not None:
        options = replace(options, announce=partial(_on_new_thread, announce))
    return Consumer(untyped(queue), handle, options, policy or {}, pool or PoolOptions())


def _on_new_thread(function: Callable[..., None], *arguments: object) -> Deferred[None]:
    """Call *function* away from the I/O thread, where it could cost the worker its claims."""
    loop, ended = asyncio.get_running_loop(), Deferred[None]()

    def run() -> None:
        try:
            function(*arguments)
        finally:
            loop.call_soon_threadsafe(ended.callback, None)

    calls.on_new_thread(run)
    return shielded(ended)


def checked_schedules(given: object, queue_of: Callable[[Any], AnyQueue]) -> list[QueueSchedule]:
    """Check a list of ``(queue, name, schedule, value)``. *queue_of* resolves each first item.

    A fifth item has the keywords of ``repeat``, as in ``{"overlap": False}``.

    :raises ValueError: names the first invalid entry.
    """
    shape = "(queue, name, schedule, value)"
    if not isinstance(given, list | tuple):
        raise ValueError(f"the schedules are a list of {shape}, not {type(given).__name__}")
    found: dict[object, QueueSchedule] = {}
    for number, entry in enumerate(given, 1):
        if not isinstance(entry, list | tuple) or len(entry) not in _ENTRY_ITEMS:
            raise ValueError(f"schedule {number} is not a tuple {shape}")
        try:
            each = _checked_schedule(queue_of(entry[0]), *entry[1:])
        except (TypeError, ValueError) as error:
            raise ValueError(f"schedule {number}: {error}") from error
        if found.setdefault((each.queue._whole, each.series.name), each) is not each:
            raise ValueError(f"{each.queue} has two schedules called {each.series.name!r}")
    return [*found.values()]


def _checked_schedule(
    queue: AnyQueue, name: str, times: Any, value: Any, keywords: object = MappingProxyType({})
) -> QueueSchedule:
    if not isinstance(keywords, Mapping) or keywords.keys() - {"overlap"}:
        raise TypeError(f"a fifth item is a dict such as {{'overlap': False}}, not {keywords!r}")
    if isinstance(queue, TypedQueue):
        value = queue._values.encode("", value)
    return QueueSchedule(untyped(queue), checked_series(name, times, value, **keywords))


def untyped(queue: AnyQueue) -> Queue:
    inner = queue._queue if isinstance(queue, TypedQueue) else queue
    if not isinstance(inner, Queue):
        raise TypeError(f"{inner!r} is not a queue of kvtwist.blocking or kvtwist.aio")
    return inner


def is_async(handle: Handler) -> bool:
    return any(map(inspect.iscoroutinefunction, (handle, type(handle).__call__)))
