"""Makes the workers and schedulers of a plan, each worker with its pool."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from math import inf

from twisted.internet.defer import Deferred, maybeDeferred

from kvtwist import aio, blocking
from kvtwist.aio import work as aio_work
from kvtwist.blocking.work import Threads
from kvtwist.client import django_connections
from kvtwist.client.queues.jobs import Job
from kvtwist.client.queues.scheduling.scheduler import Scheduler
from kvtwist.client.queues.source import Source
from kvtwist.client.queues.working.context_copies import ReportShared
from kvtwist.client.queues.working.context_variables import ThreadVariables
from kvtwist.client.queues.working.handlers import Running, Start
from kvtwist.client.queues.working.worker import Worker, local_worker
from kvtwist.core.text import quoted
from kvtwist.errors import ConfigurationError
from kvtwist.workers.group import Group
from kvtwist.workers.plan import Consumer, QueueSchedule
from kvtwist.workers.pool.parent import ProcessPool
from kvtwist.workers.reporter import reporters_of
from kvtwist.workers.watchdog import Watchdog


def assemble(
    consumers: Sequence[Consumer],
    schedules: Sequence[QueueSchedule],
    variables: ThreadVariables,
    threads: Threads | None,
) -> Group:
    """Call this on the clients' event loop. Without *threads*, local handlers run as tasks."""
    log = consumers[0].queue._twisted()._source.kv.links.log

    def refuse(names: Sequence[str]) -> None:
        """Objects that a late import has made. Their first job is safe, and no other gets them."""
        group.refuse(sharing_error(names))

    watchdog, task_variables = Watchdog(), consumers[0].pool.task_variables(refuse)
    variables.report = partial(_call_on, asyncio.get_running_loop(), refuse)
    # With the threads of schedules, handlers would have more database connections than slots.
    schedule_threads = None if threads is None else Threads()

    def end() -> None:
        watchdog.stop()
        if schedule_threads is not None:
            schedule_threads.close()

    def start(consumer: Consumer, job: Job) -> Running:
        handle = consumer.handle
        if threads is None:
            return aio_work.start(partial(handle, aio.Job(job)), task_variables.new_context())
        own = blocking.Job(job)
        return threads.start(partial(handle, own), partial(consumer.run, variables, own))

    workers, repeats = [], []
    listed: dict[Worker, tuple[Source, int]] = {}
    for each in consumers:
        source = each.queue._twisted()._source
        source = source._replace(policy=source.policy._replace(**each.policy))
        what, most = f"the queue {quoted(source.whole.name)}", source.policy.attempts_max
        slots, attempts = each.options.concurrency, "unlimited" if most == inf else most
        peers = ",".join(map(str, source.kv.links.named))
        log.info(
            f"working on {what}:", f"concurrency {slots}, attempts {attempts}, cluster {peers}"
        )
        worker = _worker(source, each, partial(start, each), watchdog, refuse)
        workers.append((what, worker))
        listed[worker] = source, slots
    call = (
        maybeDeferred if schedule_threads is None else partial(_step, schedule_threads, variables)
    )
    for queue, series in schedules:
        what = f"the schedule {series.name!r} of the queue {quoted(queue._whole.name)}"
        log.info("running", what)
        repeats.append((what, Scheduler(queue._twisted()._source, series, call)))
    group = Group(workers, repeats, reporters_of(listed), log, end)
    return group


def sharing_error(names: Sequence[str]) -> ConfigurationError:
    return ConfigurationError(
        "jobs would share the mutable objects in these context variables: "
        f"{', '.join(sorted({*names}))}. Set the variables only in a --job-scope, or pass "
        "--empty-context to run jobs without them, or --keep-context to share them"
    )


def _call_on(loop: asyncio.AbstractEventLoop, report: ReportShared, names: Sequence[str]) -> None:
    loop.call_soon_threadsafe(report, names)


def _step(
    threads: Threads, variables: ThreadVariables, step: Callable[[], None]
) -> Deferred[object]:
    def run() -> None:
        try:
            step()
        finally:
            django_connections.close_all()

    return threads.start(run, variables.run_schedule).result


def _worker(
    source: Source, consumer: Consumer, start: Start, watchdog: Watchdog, refuse: ReportShared
) -> Worker:
    options, pool = consumer.options, consumer.pool
    if pool.jobs_per_process:
        children = ProcessPool(source, options.ttl_seconds, pool.jobs_per_process, refuse)
        return Worker(source, options, children)
    if pool.has_watchdog:  # after both times, the job has failed, and all claims are lost
        start = partial(watchdog.watch, start, max(options.timeout_seconds, options.ttl_seconds))
    return local_worker(source, options, start)
