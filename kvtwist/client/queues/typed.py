"""The typed view of a queue, whose jobs and results are objects stored as JSON."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import AbstractContextManager
from datetime import datetime
from functools import cached_property, partial
from typing import Any, Generic, NamedTuple, Protocol, TypedDict, Unpack, overload

from kvtwist.client.operations import Condition, Duration, Enqueue, Operation, checked_function
from kvtwist.client.queues.enqueue import refusing_functions
from kvtwist.client.queues.inspection import JobInfo, JobState, QueueStats
from kvtwist.client.queues.jobs import RESULT_TTL_SECONDS
from kvtwist.client.queues.managing.workers import WorkerInfo
from kvtwist.client.queues.scheduling.listing import ScheduleInfo
from kvtwist.client.queues.scheduling.times import Schedule
from kvtwist.client.recipes.held_lock import HeldLock
from kvtwist.client.records import TransactionResult
from kvtwist.client.typed.codecs import Codec, T, ValueType
from kvtwist.client.typed.forms import (
    Blocking,
    F,
    HasForm,
    R,
    returns_context_manager,
    returns_result,
)
from kvtwist.pickles import pickled_in


class StopEvent(Protocol):
    """A `threading.Event` or an `asyncio.Event`."""

    def is_set(self) -> bool: ...


class WorkOptions(TypedDict, total=False):
    """The keywords of ``work``. Twisted's client has no *stop*."""

    concurrency: int
    ttl_seconds: Duration
    timeout_seconds: Duration | None
    grace_seconds: Duration
    until_empty: bool
    hang_seconds: Duration | None
    job_scope: Callable[[Any], object] | None
    raise_errors: bool
    keep_context: bool
    empty_context: bool
    stop: StopEvent | None


class TakeOptions(TypedDict, total=False):
    """The keywords of ``take``. Only the asyncio client has *cancel*."""

    ttl_seconds: Duration
    wait_seconds: Duration | None
    on_lost: Callable[[], object] | None
    cancel: bool


class _TypedJobFields(NamedTuple, Generic[T]):
    id: str
    state: JobState
    value: T
    attempts: int
    error: str | None
    worker: str | None
    put_at: float | None
    due_at: float
    started_at: float | None
    failed_at: float | None
    traceback: str | None


@pickled_in("kvtwist.typed")
class TypedJobInfo(_TypedJobFields[T]):
    """A `JobInfo` whose value is an object."""

    progress: str | None = None


class HasTypedJobs:
    """Adds `typed` to a queue."""

    @overload
    def typed(
        self: HasForm[F], value_type: ValueType[T], *, check_round_trip: bool = True
    ) -> TypedQueue[F, T, None]: ...
    @overload
    def typed(
        self: HasForm[F],
        value_type: ValueType[T],
        result_type: ValueType[R],
        *,
        check_round_trip: bool = True,
    ) -> TypedQueue[F, T, R]: ...
    @overload
    def typed(
        self: HasForm[F],
        value_type: object,
        result_type: object = None,
        *,
        check_round_trip: bool = True,
    ) -> TypedQueue[F, Any, Any]: ...
    def typed(
        self: HasForm[F],
        value_type: object,
        result_type: object = None,
        *,
        check_round_trip: bool = True,
    ) -> TypedQueue[F, Any, Any]:
        """Return a `TypedQueue`: a view whose jobs and results are objects stored as JSON.

        :param value_type: the type of the jobs' values: a type that pydantic supports, or a pair of
            functions, ``(encode, decode)``.
        :param result_type: the type of their results, in the same form, if they have results.
        :param check_round_trip: if true, a write raises `ValueError` if its object would lose a
            field to another class, be read as another member of a union, or change further with
            each update. See docs/guides/typed.md#what-a-write-checks.
        """
        return TypedQueue(self._form, self, value_type, result_type, check_round_trip)


class TypedQueue(Generic[F, T, R]):
    """A view of a queue whose jobs and results are objects. `Queue.typed` returns it.

    All three clients share this class: where a signature says ``Awaitable[X]``, the blocking client
    returns ``X`` itself.
    """

    def __init__(
        self,
        form: F,
        queue: Any,
        value_type: object,
        result_type: object,
        check_round_trip: bool = True,
    ) -> None:
        def describe(part: str, id: str) -> str:
            return f"the {part} of {f'the job {id!r}' if id else 'a job'} in {queue!r}"

        self._form: F = form
        self._queue = queue
        self._values = Codec[T](value_type, partial(describe, "value"), check_round_trip)
        self._results = Codec[R](
            (_no_result_type, _no_result_type) if result_type is None else result_type,
            partial(describe, "result"),
            check_round_trip,
        )

    def __repr__(self) -> str:
        return f"<TypedQueue of {self._queue!r}>"

    @refusing_functions
    def enqueue(
        self,
        value: T,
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
        :raises ValueError: if an object to write does not fit the type.
        """
        stored = self._values.encode(id or "", value)
        return self._queue.enqueue(stored, id=id, delay_seconds=delay_seconds, due_at=due_at)

    @returns_result
    def put(
        self,
        value: T,
        *operations: Operation,
        id: str | None = None,
        delay_seconds: Duration = 0,
        when: Iterable[Condition] = (),
        held: HeldLock | None = None,
        due_at: datetime | None = None,
        exist_ok: bool | None = None,
    ) -> Awaitable[str]:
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
        :raises ConditionsFailed: if a condition is false. Nothing is changed.
        :raises ValueError: if an object to write does not fit the type.
        :raises JobExists: if the `id` is taken, except as described above.
        :raises KvtwistError: `Unavailable`, `Refused` or `OutcomeUnknown`, as any write can.
        """
        put = partial(self._queue.put, self._values.encode(id or "", value), *operations, id=id)
        return put(
            delay_seconds=delay_seconds, when=when, held=held, due_at=due_at, exist_ok=exist_ok
        )

    @returns_result
    def work(
        self, handle: Callable[[TypedJob[F, T, R]], object], **options: Unpack[WorkOptions]
    ) -> Awaitable[None]:
        """Call ``handle(job)`` for each `TypedJob`, until the worker is stopped.

        A job is done when `handle` returns, and has failed if it raises an exception. A job with an
        invalid value fails without a call of `handle`.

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
        :param stop: an event that stops the worker when you set it. The Twisted client lacks this.
        """
        if isinstance(self._form, Blocking) or not callable(handle):
            checked_function("handle", handle)
        return self._queue.work(self._decoding(handle), **options)

    def _decoding(self, handle: Callable[[TypedJob[F, T, R]], object]) -> Callable[[Any], object]:
        def decode_and_handle(untyped: object) -> object:
            job = TypedJob(self, untyped)
            _ = job.value
            return handle(job)

        return decode_and_handle

    @returns_result
    def repeat(
        self,
        name: str,
        schedule: Schedule,
        value: T,
        *,
        overlap: bool = True,
        stop: StopEvent | None = None,
    ) -> Awaitable[None]:
        """Add a job with `value` for each time of a schedule, until this call is stopped.

        Any number of processes can run it, and each time gets exactly one job. Times that pass
        while none runs share one job. It waits through outages, and you stop it as you stop `work`.
        See docs/guides/schedules.md.

        :param name: calls with the same name, on the same queue, share their jobs.
        :param schedule: a cron expression with a time zone, such as ``"0 3 * * * UTC"``; an
            interval in seconds or as a `timedelta`; or a function from one time to the next.
        :param overlap: if false, a time gets no job while the previous job is waiting, delayed or
            running.
        :param stop: an event that ends the call when you set it. The Twisted client lacks this.
        :raises ValueError: at once, if the expression or the interval is invalid.
        :raises KvtwistError: if the cluster refuses its requests or was replaced by a restored one,
            or if the client is closed.
        """
        options: dict[str, object] = {} if stop is None else {"stop": stop}
        encoded = self._values.encode("", value)
        return self._queue.repeat(name, schedule, encoded, overlap=overlap, **options)

    @returns_context_manager
    def take(self, **options: Unpack[TakeOptions]) -> AbstractContextManager[TypedJob[F, T, R]]:
        """Return a context manager that waits for a `TypedJob`, and claims it for its block.

        The job is done when the block ends, and has failed if the block raises an exception.

        :param ttl_seconds: the time after which other workers get the job of a crashed worker.
        :param wait_seconds: how long to wait for a job. ``None`` means for ever.
        :param on_lost: called without arguments if the job is lost. It runs on a new thread in the
            blocking client, and on the event loop in the others.
        :param cancel: only for asyncio. If false, the block is not cancelled when the job is lost.
        :raises QueueEmpty: if there is no job within `wait_seconds`.
        :raises LockLost: if another worker has claimed the job.
        :raises KvtwistError: `Unavailable` or `Refused`, as any request can.
        """
        return _Taking(self._queue.take(**options), partial(TypedJob, self))

    @returns_result
    def wait(self, id: str, *, timeout_seconds: Duration | None = None) -> Awaitable[R | None]:
        """Wait until the job with this `id` is done, and return its result.

        Returns ``None`` if the job has no result or does not exist.

        :param timeout_seconds: how long to wait. ``None`` means for ever, even during an outage,
            and 0 checks once.
        :raises InvalidValue: if a stored value does not fit the type.
        :raises TimeoutError: after `timeout_seconds`.
        :raises JobFailed: if the job is a dead letter, or was cancelled within the last day.
        :raises KvtwistError: `Unavailable` or `Refused`, as any request can.
        """
        call = partial(self._queue.wait, id, timeout_seconds=timeout_seconds)
        return self._form.then(call, partial(self._decode_result, id))

    @returns_result
    def result(self, id: str) -> Awaitable[R | None]:
        """Return what the last finished job with this `id` has passed to ``done(result=...)``.

        Returns ``None`` if there is no result, or it has expired. This does not wait for the job.

        :raises InvalidValue: if a stored value does not fit the type.
        :raises KvtwistError: `Unavailable` or `Refused`, as any request can.
        """
        return self._form.then(partial(self._queue.result, id), partial(self._decode_result, id))

    @returns_result
    def show(self, id: str) -> Awaitable[TypedJobInfo[T] | None]:
        """Return the job or dead letter with this `id`, or ``None``.

        The result has the fields of `JobInfo`, and its `value` is an object.

        :raises InvalidValue: if a stored value does not fit the type.
        :raises KvtwistError: `Unavailable` or `Refused`, as any request can.
        """
        return self._form.then(
            partial(self._queue.show, id),
            lambda info: None if info is None else self._decode_info(info),
        )

    @returns_result
    def retry(self, id: str) -> Awaitable[bool]:
        """Restart the dead letter with this `id`, or make a delayed job due now.

        Returns false if the job was in neither state.

        :raises KvtwistError: `Unavailable`, `Refused` or `OutcomeUnknown`, as any write can.
        """
        return self._queue.retry(id)

    @returns_result
    def cancel(self, id: str) -> Awaitable[bool]:
        """Remove the job with this `id`, in any state, and return whether it existed.

        If the job is running, its `done` fails. `wait` raises `JobFailed` for it.

        :raises KvtwistError: `Unavailable`, `Refused` or `OutcomeUnknown`, as any write can.
        """
        return self._queue.cancel(id)

    @returns_result
    def count(self) -> Awaitable[int]:
        """Return the number of waiting, delayed and running jobs, even those with invalid values.

        :raises KvtwistError: `Unavailable` or `Refused`, as any request can.
        """
        return self._queue.count()

    @returns_result
    def stats(self) -> Awaitable[QueueStats]:
        """Return the number of jobs in each state, as `QueueStats`. This reads all their keys.

        :raises KvtwistError: `Unavailable` or `Refused`, as any request can.
        """
        return self._queue.stats()

    @returns_result
    def list(
        self, state: JobState | None = None, *, limit: int | None = 100
    ) -> Awaitable[Sequence[TypedJobInfo[T]]]:
        """Return the jobs as `show` does, ordered by due time, and then the dead letters.

        :param state: return only the jobs in this state.
        :param limit: the maximum number of jobs. ``None`` means all.
        :raises InvalidValue: if a stored value does not fit the type.
        :raises KvtwistError: `Unavailable` or `Refused`, as any request can.
        """
        call = partial(self._queue.list, state, limit=limit)
        return self._form.then(call, lambda infos: [*map(self._decode_info, infos)])

    @returns_result
    def retry_all(self) -> Awaitable[int]:
        """Restart all dead letters, and return their number.

        :raises KvtwistError: `Unavailable`, `Refused` or `OutcomeUnknown`, as any write can.
        """
        return self._queue.retry_all()

    @returns_result
    def workers(self) -> Awaitable[Sequence[WorkerInfo]]:
        """Return a `WorkerInfo` for each worker command that serves this queue.

        Programs that call `work` or `take` themselves are not listed.

        :raises KvtwistError: `Unavailable` or `Refused`, as any request can.
        """
        return self._queue.workers()

    @returns_result
    def schedules(self) -> Awaitable[Sequence[ScheduleInfo]]:
        """Return a `ScheduleInfo` for each schedule that `repeat` has run on this queue.

        :raises KvtwistError: `Unavailable` or `Refused`, as any request can.
        """
        return self._queue.schedules()

    def _decode_info(self, info: JobInfo) -> TypedJobInfo[T]:
        value = self._values.decode(info.id, info.value)
        typed: TypedJobInfo[T] = TypedJobInfo(
            **{**info._asdict(), "value": value, "traceback": info.traceback}
        )
        typed.progress = info.progress
        return typed

    def _decode_result(self, id: str, stored: bytes | None) -> R | None:
        return None if stored is None else self._results.decode(id, stored)


class TypedJob(HeldLock, Generic[F, T, R]):
    """A claimed job of a `TypedQueue`. As ``held=`` it fences a write."""

    def __init__(self, queue: TypedQueue[F, T, R], untyped: Any) -> None:
        super().__init__(untyped)
        self._form: F = queue._form
        self._queue = queue
        self._untyped = untyped
        self.id: str = untyped.id
        self.attempt: int = untyped.attempt

    def __repr__(self) -> str:
        return repr(self._untyped)

    @cached_property
    def queue(self) -> str:
        """The name of the job's queue, with its client's prefix."""
        return self._untyped.queue

    @property
    def due_at(self) -> datetime:
        """When the job was due, in UTC. For a job of a schedule, this is its scheduled time."""
        return self._untyped.due_at

    @cached_property
    def value(self) -> T:
        """The job's object. Reading it raises `InvalidValue` if the stored value does not fit."""
        return self._queue._values.decode(self.id, self._untyped.value)

    @returns_result
    def done(
        self,
        *operations: Operation,
        when: Iterable[Condition] = (),
        result: R | None = None,
        result_ttl_seconds: Duration = RESULT_TTL_SECONDS,
        wait_seconds: Duration | None = None,
    ) -> Awaitable[tuple[TransactionResult, ...]]:
        """Remove the job, apply `operations` and store `result`, all in one transaction.

        Returns the results of the operations. See docs/reference/queues.md#during-an-outage.

        :param when: a list of `Condition` objects that must hold before the first operation.
        :param result: what `Queue.wait` and `Queue.result` return for this job.
        :param result_ttl_seconds: how long the result is kept.
        :param wait_seconds: how long to wait during an outage. The default is for ever, or the time
            of `with_timeout`. 0 means the client's timeout.
        :raises ConditionsFailed: if a condition is false. Nothing is changed.
        :raises ValueError: if an object to write does not fit the type.
        :raises LockLost: if another worker has claimed the job, or `Queue.cancel` has removed it.
            The call has then changed nothing.
        :raises OutcomeUnknown: if the job may have left the queue, through this call or otherwise.
        """
        try:
            stored = None if result is None else self._queue._results.encode(self.id, result)
        except ValueError:
            self._untyped._called()
            raise
        done = partial(self._untyped.done, *operations, when=when, wait_seconds=wait_seconds)
        return done(result=stored, result_ttl_seconds=result_ttl_seconds)

    @returns_result
    def retry(
        self, delay_seconds: Duration = 0, *, wait_seconds: Duration | None = None
    ) -> Awaitable[None]:
        """Count this attempt as failed, and put the job at the end of the queue.

        If this was the last attempt, the job becomes a dead letter.

        :param delay_seconds: no worker gets the job before this delay has passed.
        :param wait_seconds: how long to wait during an outage. The default is for ever, or the time
            of `with_timeout`. 0 means the client's timeout.
        :raises LockLost: if another worker has claimed the job, or `Queue.cancel` has removed it.
            The call has then changed nothing.
        :raises KvtwistError: `Unavailable`, `Refused` or `OutcomeUnknown`, as any write can.
        """
        return self._untyped.retry(delay_seconds, wait_seconds=wait_seconds)

    @returns_result
    def release(
        self, delay_seconds: Duration = 0, *, wait_seconds: Duration | None = None
    ) -> Awaitable[None]:
        """Put the job at the end of the queue, without counting this attempt.

        :param delay_seconds: no worker gets the job before this delay has passed.
        :param wait_seconds: how long to wait during an outage. The default is for ever, or the time
            of `with_timeout`. 0 means the client's timeout.
        :raises LockLost: if another worker has claimed the job, or `Queue.cancel` has removed it.
            The call has then changed nothing.
        :raises KvtwistError: `Unavailable`, `Refused` or `OutcomeUnknown`, as any write can.
        """
        return self._untyped.release(delay_seconds, wait_seconds=wait_seconds)

    @returns_result
    def fail(
        self, error: BaseException | str, *, wait_seconds: Duration | None = None
    ) -> Awaitable[None]:
        """Make the job a dead letter at once, however many attempts it has left.

        :param error: an exception, which is stored with its traceback, or a text.
        :param wait_seconds: how long to wait during an outage. The default is for ever, or the time
            of `with_timeout`. 0 means the client's timeout.
        :raises LockLost: if another worker has claimed the job, or `Queue.cancel` has removed it.
            The call has then changed nothing.
        :raises KvtwistError: `Unavailable`, `Refused` or `OutcomeUnknown`, as any write can.
        """
        return self._untyped.fail(error, wait_seconds=wait_seconds)

    @returns_result
    def progress(self, text: str) -> Awaitable[None]:
        """Report `text`, which `Queue.show` has as ``progress`` while this attempt runs.

        Call it as often as you like: the latest text is stored at most once a second, and cut to
        1,000 characters. An outage delays the call by up to a second, and is no error.

        :raises LockLost: once the client knows that the job is cancelled, or no longer its own.
        """
        return self._untyped.progress(text)

    def give_back(self) -> Any:
        """Count this attempt as failed, and run the job again after the queue's backoff.

        After its last attempt, the job becomes a dead letter. This does nothing if you have already
        finished the job.

        :raises KvtwistError: `Unavailable`, `Refused` or `OutcomeUnknown`, as any write can.
        """
        return self._untyped.give_back()

    def when_lost(self) -> Any:
        """Return a Deferred that fires when the claim is lost."""
        return self._untyped.when_lost()


class _Taking(AbstractContextManager[T]):
    def __init__(self, untyped: Any, wrap: Callable[[object], T]) -> None:
        self._untyped = untyped
        self._wrap = wrap

    def __enter__(self) -> T:
        if not hasattr(self._untyped, "__enter__"):
            raise TypeError("this client needs `async with`")
        return self._wrap(self._untyped.__enter__())

    def __exit__(self, *error: object) -> Any:
        return self._untyped.__exit__(*error)

    async def __aenter__(self) -> T:
        if not hasattr(self._untyped, "__aenter__"):
            raise TypeError("the blocking client needs `with`, and not `async with`")
        return self._wrap(await self._untyped.__aenter__())

    async def __aexit__(self, *error: object) -> Any:
        return await self._untyped.__aexit__(*error)


def _no_result_type(_: object) -> bytes:
    raise ValueError("the view has no type for results: use typed(value_type, result_type)")
