"""What programs call."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from datetime import datetime
from functools import partial
from math import inf
from typing import Any

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvtwist.api.operations import (
    Condition,
    Duration,
    Enqueue,
    Operation,
    checked_bytes,
    checked_timeout,
)
from kvtwist.core.text import quoted
from kvtwist.errors import JobExists
from kvtwist.recipes.acquisition import Acquisition, checked_callback
from kvtwist.recipes.arguments import checked_count, checked_lease, checked_wait, helper_prefix
from kvtwist.recipes.held import HeldLock, check_held
from kvtwist.recipes.queues import inspection, repair, stats
from kvtwist.recipes.queues.enqueue import Commit, checked_commit, commit_jobs
from kvtwist.recipes.queues.handlers import twisted_start
from kvtwist.recipes.queues.inspection import JobInfo, JobState, QueueStats, checked_state
from kvtwist.recipes.queues.jobs import Job
from kvtwist.recipes.queues.layout import Layout, stored
from kvtwist.recipes.queues.policy import Policy, checked_delay, checked_due_time, checked_policy
from kvtwist.recipes.queues.results import read_result, wait_for_result
from kvtwist.recipes.queues.source import Source, known_queue
from kvtwist.recipes.queues.taking import CLAIM_TTL_SECONDS, Taking
from kvtwist.recipes.queues.typed import HasTypedJobs
from kvtwist.recipes.queues.worker import GRACE_SECONDS, Worker, checked_options
from kvtwist.recipes.typed.forms import Twisted


def checked_queue(
    name: bytes | str,
    attempts_max: int | None,
    backoff: Duration | Iterable[Duration] | None,
    strict_attempts: bool | None = None,
) -> tuple[Layout, Policy]:
    layout = Layout(helper_prefix("queue", name))
    return layout, checked_policy(attempts_max, backoff, strict_attempts)


class NamedQueue:
    """What the queues of all clients have. It needs no event loop.

    :param whole: returns the layout with the client's prefix, which changes between tests.
    """

    def __init__(self, whole: Callable[[], Layout]) -> None:
        self._whole_now = whole

    @property
    def _whole(self) -> Layout:
        return self._whole_now()

    def __repr__(self) -> str:
        dead = ", dead letters" if self._whole == self._whole.dead else ""
        return f"<Queue {quoted(self._whole.name)}{dead}>"

    def enqueue(
        self,
        value: bytes | str,
        *,
        id: str | None = None,
        delay_seconds: Duration = 0,
        due_at: datetime | None = None,
    ) -> Enqueue:
        """`put` as an operation, for ``done``, ``transaction`` and ``batch``. Its result is the
        job's id, or ``None`` if a job has that id already. The other operations commit even then.

        By itself it adds nothing, and warns if it is dropped unused.
        """
        stored_id, seconds = b"" if id is None else stored(id), checked_delay(delay_seconds)
        due_seconds = checked_due_time(due_at, seconds)
        value = checked_bytes("value", value)
        return Enqueue(self._whole, value, stored_id, seconds, due_seconds, _commit=commit_jobs)


class Queue(NamedQueue, HasTypedJobs):
    """`kvtwist.client.Client.queue`."""

    _form = Twisted()

    def __init__(self, source: Source) -> None:
        super().__init__(lambda: source.whole)
        self._source = source

    @property
    def dead_letters(self) -> Queue:
        """The jobs that have used up their attempts, as a queue whose attempts have no limit."""
        source = self._source
        known = known_queue(source.kv, source.whole.dead)
        policy = Policy(pauses_seconds=source.policy.pauses_seconds)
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
        exist_ok: bool = True,
    ) -> Deferred[str]:
        """Add a job, in one transaction with *operations*. Returns its id.

        :param id: while a job has it, also a dead letter, this call changes nothing.
        :param delay_seconds: no worker gets it earlier.
        :param due_at: no worker gets it before this time, which needs a time zone.
        :param exist_ok: whether a taken *id* is returned, or raises `JobExists`. If that drops
            *operations* or another value, it is logged.
        """

        def exists(failure: Failure) -> Failure | None:
            error = failure.value
            if not (exist_ok and isinstance(error, JobExists)):
                return failure
            if operations or error.value not in (None, job.value):
                dropped = "its value and its operations" if operations else "its value"
                source.kv.links.log.report(
                    f"{source.what} has a job {id!r} already,",
                    f"so put has dropped {dropped}. To handle that, pass exist_ok=False",
                )
            return None

        source = self._source
        job = self.enqueue(value, id=id, delay_seconds=delay_seconds, due_at=due_at)
        call = "put(value, ..., id=..., delay_seconds=...)"
        conditions = checked_commit("transaction", (*operations, job), when, call)
        check_held(held)
        commit = Commit(source.kv, source.root, (*operations, job), conditions, held, job)
        sending = commit.send("transaction" if operations or conditions else "batch")
        sent: Deferred[Any] = Deferred.fromCoroutine(sending).addErrback(exists)
        return sent.addCallback(lambda results: id or results[-1])

    def take(
        self,
        *,
        ttl_seconds: Duration = CLAIM_TTL_SECONDS,
        wait_seconds: Duration | None = None,
        on_lost: Callable[[], object] | None = None,
    ) -> Acquisition[Job]:
        """Wait for a job, and keep it until the block ends. Then it is done. After an exception it
        has failed; after Ctrl-C or a cancellation it comes back.

        :param ttl_seconds: after a crash of this program, the job comes back after this time.
        :param wait_seconds: then the block raises `QueueEmpty`. ``None`` means for ever.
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
    ) -> Deferred[None]:
        """Call ``handle(job)`` for each job, until the result is cancelled. *handle* may be async,
        and ends a job as the block of `take` does. Failures and outages are logged.

        :param concurrency: so many jobs run at a time.
        :param timeout_seconds: then a job has failed, and its handler is cancelled.
        :param grace_seconds: after a stop, running jobs have so long. Then they are released.
        :param until_empty: also return once no job is waiting, and no handler of this call runs.
        """
        options = checked_options(
            handle, concurrency, ttl_seconds, timeout_seconds, grace_seconds, until_empty
        )
        return Worker(self._source, options, partial(twisted_start, handle)).run()

    def wait(self, id: str, *, timeout_seconds: Duration | None = None) -> Deferred[bytes | None]:
        """Wait until the job with this id has left the queue, and return its `result`.

        :param timeout_seconds: then it raises `TimeoutError`. ``None`` means for ever, also during
            an outage, and 0 looks once.
        :raises JobFailed: when the job is a dead letter.
        """
        seconds = inf if timeout_seconds is None else checked_timeout(timeout_seconds)
        return wait_for_result(self._source, stored(id), seconds)

    def result(self, id: str) -> Deferred[bytes | None]:
        """What the last job with this id has passed to ``done(result=...)``, until it expires."""
        return read_result(self._source, stored(id))

    def count(self) -> Deferred[int]:
        """The number of jobs, with delayed and claimed ones. It scans them."""
        return Deferred.fromCoroutine(inspection.count_jobs(self._source.kv, self._source.layout))

    def stats(self) -> Deferred[QueueStats]:
        """The number of jobs in each state. It scans them."""
        return Deferred.fromCoroutine(stats.stats(self._source))

    def list(
        self, state: JobState | None = None, *, limit: int | None = 100
    ) -> Deferred[Sequence[JobInfo]]:
        """The first jobs in the order of their due times, and then the dead letters."""
        most = inf if limit is None else checked_count("limit", limit, 10**9)
        return Deferred.fromCoroutine(inspection.listed(self._source, checked_state(state), most))

    def show(self, id: str) -> Deferred[JobInfo | None]:
        """The job with this id, also a dead letter."""
        return Deferred.fromCoroutine(inspection.described(self._source, stored(id)))

    def retry(self, id: str) -> Deferred[bool]:
        """Let a dead letter begin again, or end a delay. Returns whether the job was either."""
        return Deferred.fromCoroutine(repair.retry(self._source, stored(id)))

    def retry_all(self) -> Deferred[int]:
        """Let all dead letters begin again. Returns their number."""
        return Deferred.fromCoroutine(repair.retry_all(self._source))

    def cancel(self, id: str) -> Deferred[bool]:
        """Remove a job, and return whether there was one. If it runs, its ``done`` fails."""
        return Deferred.fromCoroutine(repair.cancel(self._source, stored(id)))


def cancel_all(queue: Queue) -> Deferred[int]:
    """Remove all jobs and dead letters for ``kvcli queue cancel --all``. Returns their number."""
    return Deferred.fromCoroutine(repair.cancel_all(queue._source))
