"""The queues of `kvtwist.blocking`, which imports them at their first use.

A queue makes its Twisted object for each call. So it can be a global that is made before a fork.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, TypeAlias

from kvtwist import client as twisted_client
from kvtwist.blocking import calls
from kvtwist.blocking.calls import blocked, wrapped
from kvtwist.blocking.recipes import _Lock, entered_as
from kvtwist.blocking.work import Threads, work_until_stopped
from kvtwist.client import Condition, Operation, TransactionResult
from kvtwist.client.operations import Duration, checked_function
from kvtwist.client.queue_exports import JobInfo, JobState, QueueStats, ScheduleInfo, WorkerInfo
from kvtwist.client.queues import typed as _typed_queues
from kvtwist.client.queues.jobs import RESULT_TTL_SECONDS, ClaimedJob
from kvtwist.client.queues.model.layout import Layout
from kvtwist.client.queues.queue import NamedQueue
from kvtwist.client.queues.scheduling.scheduler import Scheduler, checked_series
from kvtwist.client.queues.scheduling.times import Schedule
from kvtwist.client.queues.typed import HasTypedJobs
from kvtwist.client.queues.working.context_variables import ThreadVariables
from kvtwist.client.queues.working.handlers import Running
from kvtwist.client.queues.working.scopes import scoped
from kvtwist.client.queues.working.taking import CLAIM_TTL_SECONDS
from kvtwist.client.queues.working.worker import (
    GRACE_SECONDS,
    Worker,
    checked_options,
    local_worker,
)
from kvtwist.client.typed.codecs import T
from kvtwist.client.typed.forms import Blocking, R

__all__ = [
    "Job",
    "JobInfo",
    "JobState",
    "Queue",
    "QueueStats",
    "Schedule",
    "ScheduleInfo",
    "TypedJob",
    "TypedQueue",
    "WorkerInfo",
]

TypedQueue: TypeAlias = _typed_queues.TypedQueue[Blocking, T, R]
TypedJob: TypeAlias = _typed_queues.TypedJob[Blocking, T, R]


class Job(_Lock, ClaimedJob):
    """A claimed job, with its `id`, its `value` and its `attempt`, which counts from 1.

    No other worker has the job for now. It is a `HeldLock`, so it can fence writes as ``held=``.
    """

    def __init__(self, job: twisted_client.Job) -> None:
        ClaimedJob.__init__(self, job._attempt)
        self._twisted = partial(self._own, job)
        self._job = job

    _done = blocked(twisted_client.Job.done)
    _give_back = blocked(twisted_client.Job._give_back)
    retry = blocked(twisted_client.Job.retry)
    release = blocked(twisted_client.Job.release)
    fail = blocked(twisted_client.Job.fail)
    progress = blocked(twisted_client.Job.progress)

    def give_back(self) -> Any:
        """Count this attempt as failed, and run the job again after the queue's backoff.

        After its last attempt, the job becomes a dead letter. This does nothing if you have already
        finished the job.

        :raises KvtwistError: `Unavailable`, `Refused` or `OutcomeUnknown`, as any write can.
        """
        self._give_back()

    def done(
        self,
        *operations: Operation,
        when: Iterable[Condition] = (),
        result: bytes | str | None = None,
        result_ttl_seconds: Duration = RESULT_TTL_SECONDS,
        wait_seconds: Duration | None = None,
    ) -> tuple[TransactionResult, ...]:
        """Remove the job, apply `operations` and store `result`, all in one transaction.

        Returns the results of the operations. See docs/reference/queues.md#during-an-outage.

        :param when: a list of `Condition` objects that must hold before the first operation.
        :param result: what `Queue.wait` and `Queue.result` return for this job.
        :param result_ttl_seconds: how long the result is kept.
        :param wait_seconds: how long to wait during an outage. The default is for ever, or the time
            of `with_timeout`. 0 means the client's timeout.
        :raises LockLost: if another worker has claimed the job, or `Queue.cancel` has removed it.
            The call has then changed nothing.
        :raises OutcomeUnknown: if the job may have left the queue, through this call or otherwise.
        :raises ConditionsFailed: if a condition is false. Nothing is changed.
        """
        try:
            return self._done(
                *operations,
                when=when,
                result=result,
                result_ttl_seconds=result_ttl_seconds,
                wait_seconds=wait_seconds,
            )
        except BaseException:  # perhaps from *when*, before the call has reached the I/O thread
            self._called()
            raise

    def _called(self) -> None:
        calls.worker.loop.call_soon_threadsafe(self._job._called)


class Queue(NamedQueue, HasTypedJobs):
    """A durable queue of jobs, which threads can share. See docs/guides/queues.md."""

    _form = Blocking()

    def __init__(
        self, make: Callable[[], twisted_client.Queue], whole: Callable[[], Layout], is_once: bool
    ) -> None:
        self._twisted = make
        super().__init__(whole, is_once)

    @property
    def dead_letters(self) -> Queue:
        """A queue of the jobs that have used up their attempts.

        If you take a job from it, ``job.attempt`` starts at 1 again, and has no limit. The job is
        deleted if your block succeeds, and stays a dead letter if it fails.
        """
        return Queue(lambda: self._twisted().dead_letters, lambda: self._whole.dead, False)

    put = blocked(twisted_client.Queue.put)
    take = wrapped(twisted_client.Queue.take, entered_as(Job))
    wait = blocked(twisted_client.Queue.wait)
    result = blocked(twisted_client.Queue.result)
    count = blocked(twisted_client.Queue.count)
    stats = blocked(twisted_client.Queue.stats)
    list = blocked(twisted_client.Queue.list)
    show = blocked(twisted_client.Queue.show)
    retry = blocked(twisted_client.Queue.retry)
    retry_all = blocked(twisted_client.Queue.retry_all)
    cancel = blocked(twisted_client.Queue.cancel)
    schedules = blocked(twisted_client.Queue.schedules)
    unschedule = blocked(twisted_client.Queue.unschedule)
    workers = blocked(twisted_client.Queue.workers)

    def work(
        self,
        handle: Callable[[Job], object],
        *,
        concurrency: int = 1,
        ttl_seconds: Duration = CLAIM_TTL_SECONDS,
        timeout_seconds: Duration | None = None,
        grace_seconds: Duration = GRACE_SECONDS,
        until_empty: bool = False,
        hang_seconds: Duration | None = None,
        job_scope: Callable[[Job], object] | None = None,
        raise_errors: bool = False,
        keep_context: bool = False,
        empty_context: bool = False,
        stop: threading.Event | None = None,
    ) -> None:
        """Call ``handle(job)`` for each `Job`, until the worker is stopped.

        A job is done when `handle` returns, and has failed if it raises an exception. Failures and
        outages are logged. The blocking client runs `handle` on other threads. With asyncio or
        Twisted, it can be a coroutine function, and cancelling this call stops the worker. See
        docs/guides/workers.md#run-a-worker-in-your-own-program.

        :param concurrency: the number of jobs that run at the same time.
        :param ttl_seconds: the time after which other workers get the jobs of a crashed worker.
        :param timeout_seconds: a job fails after this time. Its handler is cancelled, unless it
            runs on a thread.
        :param grace_seconds: how long running jobs get after a stop, before they are released.
        :param until_empty: if true, return once no job is waiting and no handler of this call runs.
        :param hang_seconds: raise `TimeoutError` if handlers that have exceeded `timeout_seconds`
            have blocked all slots for this long. With ``None``, the worker logs an error, and waits
            for them.
        :param job_scope: a function from the untyped job to a context manager that surrounds
            `handle`. See docs/guides/workers.md#report-errors-and-tag-logs.
        :param raise_errors: if true, the first exception of `handle` fails its job as usual, stops
            the worker, and is raised here. This is for tests.
        :param keep_context: if true, later jobs get the context variables that a plain handler
            sets. See docs/reference/queues.md#context-variables.
        :param empty_context: if true, jobs get none of the caller's context variables.
        :param stop: an event that stops the worker when you set it. On the main thread, SIGTERM and
            Ctrl-C stop it too. The worker logs to the ``logging`` logger ``kvtwist``.
        """
        options = checked_options(
            handle,
            concurrency,
            ttl_seconds,
            timeout_seconds,
            grace_seconds,
            until_empty,
            hang_seconds,
            raise_errors,
        )
        checked_function("handle", handle)
        handle = scoped(handle, job_scope, is_async=False)
        _check_stop(stop)
        # Calls on other threads may have copies of one context, as with `asyncio.to_thread`.
        is_serial = concurrency == 1 and threading.current_thread() is threading.main_thread()
        variables = ThreadVariables(is_serial=is_serial, keeps=keep_context, is_empty=empty_context)

        def make(threads: Threads) -> Worker:
            def start(job: twisted_client.Job) -> Running:
                return threads.start(partial(handle, Job(job)), variables.run)

            return local_worker(self._twisted()._source, options, start)

        work_until_stopped(make, stop)

    def repeat(
        self,
        name: str,
        schedule: Schedule,
        value: bytes | str = b"",
        *,
        overlap: bool = True,
        stop: threading.Event | None = None,
    ) -> None:
        """Add a job with `value` for each time of a schedule, until this call is stopped.

        Any number of processes can run it, and each time gets exactly one job. Times that pass
        while none runs share one job. It waits through outages, and you stop it as you stop `work`.
        See docs/guides/schedules.md.

        :param name: calls with the same name, on the same queue, share their jobs.
        :param schedule: a cron expression with a time zone, such as ``"0 3 * * * UTC"``; an
            interval in seconds or as a `timedelta`; or a function from one time to the next.
        :param overlap: if false, a time gets no job while the previous job is waiting, delayed or
            running.
        :param stop: an event that ends the call when you set it.
        :raises ValueError: at once, if the expression or the interval is invalid.
        :raises KvtwistError: if the cluster refuses its requests or was replaced by a restored one,
            or if the client is closed.
        """
        series = checked_series(name, schedule, value, overlap)
        _check_stop(stop)
        run = ThreadVariables(is_serial=False, keeps=False).run_schedule

        def make(threads: Threads) -> Scheduler:
            return Scheduler(
                self._twisted()._source, series, lambda f: threads.start(f, run).result
            )

        work_until_stopped(make, stop)


def _check_stop(stop: object) -> None:
    if stop is not None and not callable(getattr(stop, "is_set", None)):
        raise TypeError(f"stop is a threading.Event, not {type(stop).__name__}")
