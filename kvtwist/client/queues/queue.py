"""What programs call."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from datetime import datetime
from math import inf

from twisted.internet.defer import Deferred

from kvtwist.client.operations import (
    Condition,
    Duration,
    Enqueue,
    Operation,
    checked_bytes,
    checked_timeout,
)
from kvtwist.client.queues import inspection
from kvtwist.client.queues.enqueue import commit_jobs, refusing_functions
from kvtwist.client.queues.inspection import JobInfo, JobState, QueueStats, checked_state
from kvtwist.client.queues.jobs import Job
from kvtwist.client.queues.managing import retry_and_cancel, stats
from kvtwist.client.queues.managing.results import read_result, wait_for_result
from kvtwist.client.queues.managing.workers import WorkerInfo, list_workers
from kvtwist.client.queues.model.layout import Layout, stored
from kvtwist.client.queues.model.policy import (
    JITTER,
    Policy,
    checked_delay,
    checked_due_time,
    checked_policy,
)
from kvtwist.client.queues.putting import put_job
from kvtwist.client.queues.scheduling.listing import ScheduleInfo, list_schedules
from kvtwist.client.queues.scheduling.scheduler import Scheduler, checked_series
from kvtwist.client.queues.scheduling.times import Schedule, checked_name
from kvtwist.client.queues.source import Source, known_queue
from kvtwist.client.queues.typed import HasTypedJobs
from kvtwist.client.queues.working.context_copies import SharingWarning
from kvtwist.client.queues.working.context_variables import TaskVariables
from kvtwist.client.queues.working.handlers import Running, twisted_start
from kvtwist.client.queues.working.scopes import scoped
from kvtwist.client.queues.working.taking import CLAIM_TTL_SECONDS, Taking
from kvtwist.client.queues.working.worker import (
    GRACE_SECONDS,
    checked_options,
    local_worker,
)
from kvtwist.client.recipes.acquisition import Acquisition, checked_callback
from kvtwist.client.recipes.arguments import (
    checked_count,
    checked_lease,
    checked_wait,
    helper_prefix,
)
from kvtwist.client.recipes.held_lock import HeldLock
from kvtwist.client.typed.forms import Twisted
from kvtwist.core.text import quoted


def checked_queue(
    name: bytes | str,
    attempts_max: int | None,
    backoff: Duration | Iterable[Duration] | None,
    strict_attempts: bool | None = None,
    jitter: float = JITTER,
) -> tuple[Layout, Policy]:
    layout = Layout(helper_prefix("queue", name))
    return layout, checked_policy(attempts_max, backoff, strict_attempts, jitter)


class NamedQueue:
    """What the queues of all clients have. It needs no event loop.

    :param whole: returns the layout with the client's prefix, which changes between tests.
    :param is_once: see `Policy.is_once`.
    """

    def __init__(self, whole: Callable[[], Layout], is_once: bool) -> None:
        self._whole_now = whole
        self._is_once = is_once

    @property
    def _whole(self) -> Layout:
        return self._whole_now()

    def __repr__(self) -> str:
        dead = ", dead letters" if self._whole == self._whole.dead else ""
        return f"<Queue {quoted(self._whole.name)}{dead}>"

    @refusing_functions
    def enqueue(
        self,
        value: bytes | str,
        *,
        id: str | None = None,
        delay_seconds: Duration = 0,
        due_at: datetime | None = None,
    ) -> Enqueue:
        """Return an operation that adds a job with `value`.

        Nothing happens until you pass it to `transaction`, `batch` or `Job.done`, and it warns if
        you drop it unused. Its result is the id of the job.

        :param id: the job's id. If a job has it already, the result is ``None``, and the other
            operations still commit.
        :param delay_seconds: no worker gets the job before this delay has passed.
        :param due_at: no worker gets the job before this time, which needs a time zone.
        """
        stored_id, seconds = b"" if id is None else stored(id), checked_delay(delay_seconds)
        due_seconds = checked_due_time(due_at, seconds)
        value = checked_bytes("value", value)
        return Enqueue(
            self._whole, value, stored_id, seconds, due_seconds, self._is_once, _commit=commit_jobs
        )


class Queue(NamedQueue, HasTypedJobs):
    """A durable queue of jobs. `Client.queue` returns it. See docs/guides/queues.md."""

    _form = Twisted()

    def __init__(self, source: Source) -> None:
        super().__init__(lambda: source.whole, source.policy.is_once)
        self._source = source

    @property
    def dead_letters(self) -> Queue:
        """A queue of the jobs that have used up their attempts.

        If you take a job from it, ``job.attempt`` starts at 1 again, and has no limit. The job is
        deleted if your block succeeds, and stays a dead letter if it fails.
        """
        source = self._source
        known = known_queue(source.kv, source.whole.dead)
        policy = Policy(pauses_seconds=source.policy.pauses_seconds, jitter=source.policy.jitter)
        return Queue(source._replace(known=known, layout=source.layout.dead, policy=policy))

    def put(
        self,
        value: bytes | str,
        *operations: Operation,
        id: str | None = None,
        delay_seconds: Duration = 0,
        when: Iterable[Condition] = (),
        held: HeldLock | None = None,
        due_at: datetime | None = None,
        exist_ok: bool | None = None,
    ) -> Deferred[str]:
        """Add a job with `value`, in one transaction with `operations`, and return its id.

        :param id: the job's id. If it is taken, the call changes nothing. It then returns only if
            it repeats the call that made the job, with the same `value` and `operations`, and the
            job is not a dead letter.
        :param delay_seconds: no worker gets the job before this delay has passed.
        :param when: a list of `Condition` objects that must hold before the first operation.
        :param held: write only if this `HeldLock` is still held, and raise `LockLost` otherwise.
        :param due_at: no worker gets the job before this time, which needs a time zone.
        :param exist_ok: if true, return any `id` that is taken. If that drops `operations` or a
            different value, the client logs it. If false, raise even for a repeated call.
        :raises JobExists: if the `id` is taken, except as described above.
        :raises ConditionsFailed: if a condition is false. Nothing is changed.
        :raises KvtwistError: `Unavailable`, `Refused` or `OutcomeUnknown`, as any write can.
        """
        job = self.enqueue(value, id=id, delay_seconds=delay_seconds, due_at=due_at)
        putting = put_job(self._source, job, operations, when, held, exist_ok)
        return putting.addCallback(lambda added: id or added)

    def take(
        self,
        *,
        ttl_seconds: Duration = CLAIM_TTL_SECONDS,
        wait_seconds: Duration | None = None,
        on_lost: Callable[[], object] | None = None,
    ) -> Acquisition[Job]:
        """Return a context manager that waits for a `Job`, and claims it for its block.

        The job is done when the block ends, and has failed if the block raises an exception. After
        Ctrl-C or a cancellation, it returns to the queue. See
        docs/reference/queues.md#write-your-own-worker-loop.

        :param ttl_seconds: the time after which other workers get the job of a crashed worker.
        :param wait_seconds: how long to wait for a job. ``None`` means for ever.
        :param on_lost: called without arguments if the job is lost. It runs on a new thread in the
            blocking client, and on the event loop in the others.
        :raises QueueEmpty: if there is no job within `wait_seconds`.
        :raises LockLost: if another worker has claimed the job.
        :raises KvtwistError: `Unavailable` or `Refused`, as any request can.
        """
        return Taking(
            self._source,
            checked_lease(ttl_seconds, "claim"),
            checked_wait(wait_seconds),
            checked_callback(on_lost, self._source.kv.links.log),
        )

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
    ) -> Deferred[None]:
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
        handle = scoped(handle, job_scope, is_async=True)
        warn = SharingWarning(self._source.kv.links.log)
        variables = TaskVariables(keeps=keep_context, is_empty=empty_context, report=warn)

        def start(job: Job) -> Running:
            return twisted_start(handle, job, None if keep_context else variables.new_context())

        worker = local_worker(self._source, options, start)
        if keep_context and empty_context:  # the jobs then run in the worker's own context
            return variables.new_context().run(worker.run)
        return worker.run()

    def repeat(
        self, name: str, schedule: Schedule, value: bytes | str = b"", *, overlap: bool = True
    ) -> Deferred[None]:
        """Add a job with `value` for each time of a schedule, until this call is stopped.

        Any number of processes can run it, and each time gets exactly one job. Times that pass
        while none runs share one job. It waits through outages, and you stop it as you stop `work`.
        See docs/guides/schedules.md.

        :param name: calls with the same name, on the same queue, share their jobs.
        :param schedule: a cron expression with a time zone, such as ``"0 3 * * * UTC"``; an
            interval in seconds or as a `timedelta`; or a function from one time to the next.
        :param overlap: if false, a time gets no job while the previous job is waiting, delayed or
            running.
        :raises ValueError: at once, if the expression or the interval is invalid.
        :raises KvtwistError: if the cluster refuses its requests or was replaced by a restored one,
            or if the client is closed.
        """
        return Scheduler(self._source, checked_series(name, schedule, value, overlap)).run()

    def schedules(self) -> Deferred[Sequence[ScheduleInfo]]:
        """Return a `ScheduleInfo` for each schedule that `repeat` has run on this queue.

        :raises KvtwistError: `Unavailable` or `Refused`, as any request can.
        """
        return Deferred.fromCoroutine(list_schedules(self._source.kv, self._source.layout))

    def workers(self) -> Deferred[Sequence[WorkerInfo]]:
        """Return a `WorkerInfo` for each worker command that serves this queue.

        Programs that call `work` or `take` themselves are not listed.

        :raises KvtwistError: `Unavailable` or `Refused`, as any request can.
        """
        return Deferred.fromCoroutine(list_workers(self._source.kv, self._source.layout))

    def unschedule(self, name: str) -> Deferred[bool]:
        """Remove the schedule with this `name`, and return whether it existed. Its jobs stay.

        A process that still runs the schedule starts it again, without its missed times.

        :raises KvtwistError: `Unavailable`, `Refused` or `OutcomeUnknown`, as any write can.
        """
        return self._source.kv.delete(self._source.layout.schedule(checked_name(name)))

    def wait(self, id: str, *, timeout_seconds: Duration | None = None) -> Deferred[bytes | None]:
        """Wait until the job with this `id` is done, and return its result.

        Returns ``None`` if the job has no result or does not exist.

        :param timeout_seconds: how long to wait. ``None`` means for ever, even during an outage,
            and 0 checks once.
        :raises TimeoutError: after `timeout_seconds`.
        :raises JobFailed: if the job is a dead letter, or was cancelled within the last day.
        :raises KvtwistError: `Unavailable` or `Refused`, as any request can.
        """
        seconds = inf if timeout_seconds is None else checked_timeout(timeout_seconds)
        return wait_for_result(self._source, stored(id), seconds)

    def result(self, id: str) -> Deferred[bytes | None]:
        """Return what the last finished job with this `id` has passed to ``done(result=...)``.

        Returns ``None`` if there is no result, or it has expired. This does not wait for the job.

        :raises KvtwistError: `Unavailable` or `Refused`, as any request can.
        """
        return read_result(self._source, stored(id))

    def count(self) -> Deferred[int]:
        """Return the number of waiting, delayed and running jobs. This reads all their keys.

        :raises KvtwistError: `Unavailable` or `Refused`, as any request can.
        """
        return Deferred.fromCoroutine(inspection.count_jobs(self._source.kv, self._source.layout))

    def stats(self) -> Deferred[QueueStats]:
        """Return the number of jobs in each state, as `QueueStats`. This reads all their keys.

        :raises KvtwistError: `Unavailable` or `Refused`, as any request can.
        """
        return Deferred.fromCoroutine(stats.stats(self._source))

    def list(
        self, state: JobState | None = None, *, limit: int | None = 100
    ) -> Deferred[Sequence[JobInfo]]:
        """Return a `JobInfo` for each job, ordered by due time, and then for each dead letter.

        :param state: return only the jobs in this state.
        :param limit: the maximum number of jobs. ``None`` means all.
        :raises KvtwistError: `Unavailable` or `Refused`, as any request can.
        """
        most = inf if limit is None else checked_count("limit", limit, 10**9)
        return Deferred.fromCoroutine(inspection.listed(self._source, checked_state(state), most))

    def show(self, id: str) -> Deferred[JobInfo | None]:
        """Return the `JobInfo` of the job or dead letter with this `id`, or ``None``.

        :raises KvtwistError: `Unavailable` or `Refused`, as any request can.
        """
        return Deferred.fromCoroutine(inspection.described(self._source, stored(id)))

    def retry(self, id: str) -> Deferred[bool]:
        """Restart the dead letter with this `id`, or make a delayed job due now.

        Returns false if the job was in neither state.

        :raises KvtwistError: `Unavailable`, `Refused` or `OutcomeUnknown`, as any write can.
        """
        return Deferred.fromCoroutine(retry_and_cancel.retry(self._source, stored(id)))

    def retry_all(self) -> Deferred[int]:
        """Restart all dead letters, and return their number.

        :raises KvtwistError: `Unavailable`, `Refused` or `OutcomeUnknown`, as any write can.
        """
        return Deferred.fromCoroutine(retry_and_cancel.retry_all(self._source))

    def cancel(self, id: str) -> Deferred[bool]:
        """Remove the job with this `id`, in any state, and return whether it existed.

        If the job is running, its `done` fails. `wait` raises `JobFailed` for it.

        :raises KvtwistError: `Unavailable`, `Refused` or `OutcomeUnknown`, as any write can.
        """
        return Deferred.fromCoroutine(retry_and_cancel.cancel(self._source, stored(id)))


def cancel_all(
    queue: Queue,
    report: retry_and_cancel.Report = lambda *_: None,
    warn: Callable[[str], None] = lambda _: None,
) -> Deferred[int]:
    """Remove all jobs and dead letters for ``kvcli queue cancel --all``. Returns their number."""
    return Deferred.fromCoroutine(retry_and_cancel.cancel_all(queue._source, report, warn))
