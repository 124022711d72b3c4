"""The loop of ``work``, for all three clients. They differ in how a handler runs and is stopped."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from inspect import isasyncgen, isawaitable, isgenerator
from itertools import count
from math import inf
from typing import Any, Final, NamedTuple, TypeAlias, TypeVar

from twisted.internet.defer import CancelledError, Deferred, DeferredList, maybeDeferred
from twisted.python.failure import Failure

from kvtwist.api.operations import Duration, checked_seconds
from kvtwist.core.backoff import backoff
from kvtwist.errors import KvtwistError, QueueEmpty, Refused
from kvtwist.recipes.arguments import checked_count, checked_lease
from kvtwist.recipes.context import RETRY_SECONDS, RETRY_SECONDS_MAX
from kvtwist.recipes.queues.company import company_of
from kvtwist.recipes.queues.jobs import Job
from kvtwist.recipes.queues.source import Source
from kvtwist.recipes.queues.taking import next_job

CONCURRENCY_MAX: Final = 10_000
GRACE_SECONDS: Final = 8.0
"""Docker kills a container 10 s after SIGTERM."""
RECHECK_SECONDS: Final = 1.0

_Result = TypeVar("_Result")


class Running(NamedTuple):
    """One call of a handler. *interrupt* asks it to end, which it may not do."""

    result: Deferred[Any]
    interrupt: Callable[[], object]


Start: TypeAlias = Callable[[Job], Running]


@dataclass(frozen=True, slots=True)
class Options:
    """The checked arguments of ``work``."""

    concurrency: int
    ttl_seconds: float
    timeout_seconds: float
    grace_seconds: float


def checked_options(
    handle: object,
    concurrency: int,
    ttl_seconds: Duration,
    timeout_seconds: Duration | None,
    grace_seconds: Duration,
) -> Options:
    if not callable(handle):
        raise TypeError(f"handle must be callable, not {type(handle).__name__}")
    limit = inf if timeout_seconds is None else checked_seconds("timeout_seconds", timeout_seconds)
    if limit <= 0:
        raise ValueError(f"timeout_seconds is more than 0, not {limit:g}; None means no limit")
    return Options(
        checked_count("concurrency", concurrency, CONCURRENCY_MAX),
        checked_lease(ttl_seconds, "claim"),
        limit,
        max(0.0, checked_seconds("grace_seconds", grace_seconds)),
    )


class Worker:
    """Each of its *slots* takes one job after the other."""

    def __init__(self, source: Source, options: Options, start: Start) -> None:
        self._source = source._replace(policy=source.policy.for_work())
        self._context = source.context
        self._options = options
        self._start = start
        self._report = source.context.connections.log.report
        self._stops = 0
        self._idle: dict[Deferred[Any], None] = {}
        self._busy: dict[Deferred[Any], None] = {}
        self._left_running = 0
        self._is_cut_off = False
        self._grace: Any = None

    def run(self) -> Deferred[None]:
        """Ends after `stop`, or after an error that no waiting mends. A cancellation is a stop."""
        slots = [self._slot() for _ in range(self._options.concurrency)]
        return Deferred.fromCoroutine(self._until_stopped([*map(Deferred.fromCoroutine, slots)]))

    def stop(self) -> None:
        """Take no more jobs. A second call ends the grace time."""
        self._stops += 1
        if self._stops == 1 and self._options.grace_seconds < inf:
            self._grace = self._context.reactor.callLater(self._options.grace_seconds, self.stop)
        for each in [*(self._idle if self._stops == 1 else self._busy)]:
            each.cancel()

    async def _until_stopped(self, slots: list[Deferred[None]]) -> None:
        ended, waiting = list[Any](), Deferred[None]()

        def end(results: Any) -> None:
            ended.append(results)
            waiting.callback(None)

        DeferredList(slots, consumeErrors=True).addCallback(end)
        while not ended:
            try:
                await waiting
            except CancelledError:
                waiting = Deferred()
                self.stop()
        self._stops = 2
        if self._grace is not None and self._grace.active():
            self._grace.cancel()
        for is_well, result in ended[0]:
            if not is_well:
                result.raiseException()

    async def _slot(self) -> None:
        try:
            with suppress(CancelledError):
                while not self._stops:
                    taking = Deferred.fromCoroutine(self._take())
                    await self._handle(await _within(self._idle, taking))
        except Exception:
            if not self._stops:
                self.stop()
            raise

    async def _take(self) -> Job:
        source, context, is_probing = self._source, self._context, False
        for attempt in count():
            try:  # in an outage the slot that has logged it does not wait, and so logs its end
                end_seconds = -inf if is_probing else inf
                job = await next_job(
                    source, self._options.ttl_seconds, end_seconds, end_seconds > 0
                )
            except QueueEmpty:
                job = None
            except KvtwistError as error:
                # A worker may start before its cluster. But it cannot follow into a restored one.
                if isinstance(error, Refused) or not context.connections.may_recover(0):
                    raise
                if not self._is_cut_off:
                    self._report(f"waiting for the cluster of {source.what}:", str(error))
                    self._is_cut_off = is_probing = True
                await context.pause_up_to(backoff(attempt, RETRY_SECONDS, RETRY_SECONDS_MAX))
                continue
            if is_probing:
                self._report(f"the cluster of {source.what}", "answers again")
                self._is_cut_off = is_probing = False
            if job is not None:
                return job
        raise AssertionError("unreachable: counting never ends")

    async def _handle(self, job: Job) -> None:
        what = f"the job {job.id!r} of {self._source.what}, attempt {job.attempt},"
        if self._stops:
            await job._abandon(CancelledError())
            return
        try:
            running = self._start(job)
        except Exception:
            await job._abandon(CancelledError())
            raise
        call = _Call(job, running, self._options.timeout_seconds, self._context.reactor)
        await _within(self._busy, call.over)
        error = call.end(self._stops > 0)
        if isinstance(error, CancelledError):
            self._report(what, f"is interrupted: {error}")
            await job._abandon(error)
        elif error is not None:
            self._report(what, f"has failed, and {job._fate(error)}", error)
            await _within(self._busy, job._abandon(error))
        else:
            try:
                await _within(self._busy, job._finish())
            except KvtwistError as failure:
                self._report(what, f"has run, but {failure}")
        await self._let_go(call)

    async def _let_go(self, call: _Call) -> None:
        """A thread cannot be ended. So its slot goes on without it, unless as many such calls are
        left as there are slots."""

        def returned(_: object) -> None:
            self._left_running -= 1

        if call.returned.called or self._stops:
            return
        company_of(self._context).is_shared = True
        if self._left_running < self._options.concurrency:
            self._left_running += 1
            call.returned.addCallback(returned)
            return
        self._report(
            f"handlers of {self._source.what}",
            "hang: it runs one job fewer until this one ends",
        )
        await _within(self._idle, call.returned)


class _Call:
    """The handler of one job.

    :ivar over: fires when it returns, or when the job ends before: by its time limit, by another
        worker, or by a cancellation of this Deferred.
    """

    def __init__(self, job: Job, running: Running, limit_seconds: float, reactor: Any) -> None:
        self.over: Deferred[None] = Deferred(lambda _: self._interrupt("the worker stops"))
        self.returned: Deferred[None] = Deferred()
        self._job = job
        self._running = running
        self._reactor = reactor
        self._error: BaseException | None = None
        self._timer: Any = None
        if limit_seconds < inf:
            self._timer = reactor.callLater(limit_seconds, self._late, limit_seconds)
        job._claim.on_gone = self._gone
        running.result.addBoth(self._return)

    def end(self, is_stopping: bool) -> BaseException | None:
        """Why the job is not done."""
        if self._timer is not None and self._timer.active():
            self._timer.cancel()
        error = self._error
        if not self.returned.called:
            self._running.interrupt()
            return error
        error = self._job._unfinished() if error is None else error
        if is_stopping and not isinstance(error, CancelledError | None):
            # The signal or the cancellation may have reached the handler, or its subprocess.
            return CancelledError(f"the worker stops, and the handler has raised {error!r}")
        return error

    def _return(self, result: object) -> None:
        error = result.value if isinstance(result, Failure) else None
        if isinstance(error, CancelledError) or not isinstance(error, Exception | None):
            cause, error = error, RuntimeError(f"the handler has raised {error!r}")  # it is no stop
            error.__cause__ = cause
        self.returned.callback(None)
        self._decide(error)

    def _late(self, limit_seconds: float) -> None:
        if self._job._writes:  # an outage is not the job's fault
            self._timer = self._reactor.callLater(RECHECK_SECONDS, self._late, limit_seconds)
        else:
            self._decide(TimeoutError(f"the job took longer than {limit_seconds:g} s"))

    def _gone(self) -> None:
        if not self._job._writes:
            self._interrupt(self._job._claim.why_over)

    def _interrupt(self, reason: str) -> None:
        self._decide(CancelledError(reason))

    def _decide(self, error: BaseException | None) -> None:
        if not self.over.called:
            self._error = error
            self.over.callback(None)


async def _within(waits: dict[Deferred[Any], None], work: Deferred[_Result]) -> _Result:
    waits[work] = None
    try:
        return await work
    finally:
        waits.pop(work, None)


def check_result(result: object) -> None:
    """:raises TypeError: when a handler has returned what would do its work, if anybody ran it."""
    if isawaitable(result) or isgenerator(result) or isasyncgen(result):
        getattr(result, "close", lambda: None)()
        raise TypeError(f"the handler has returned a {type(result).__name__}, which nothing runs")


def twisted_start(handle: Callable[[Job], object], job: Job) -> Running:
    result: Deferred[Any] = maybeDeferred(handle, job).addCallback(check_result)
    return Running(result, result.cancel)
