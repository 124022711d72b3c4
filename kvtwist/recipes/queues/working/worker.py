"""The loop of ``work``, for all three clients. They differ in how a handler runs and is stopped."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from itertools import count
from math import inf
from typing import Any, Final, Protocol, TypeVar

from twisted.internet.defer import CancelledError, Deferred, DeferredList

from kvtwist.api.operations import Duration, checked_seconds
from kvtwist.concurrency.waiting import Waiters
from kvtwist.core.backoff import backoff
from kvtwist.errors import KvtwistError, QueueEmpty, Refused
from kvtwist.recipes.arguments import checked_count, checked_lease
from kvtwist.recipes.outages import (
    OUTAGES,
    RETRY_SECONDS,
    RETRY_SECONDS_MAX,
    pause_up_to,
)
from kvtwist.recipes.queues.claiming.attempt import STOP_SECONDS, Attempt, wait_at_most
from kvtwist.recipes.queues.claiming.isolation import running_jobs
from kvtwist.recipes.queues.finding.finder import PATIENT_SECONDS, Where
from kvtwist.recipes.queues.jobs import Job
from kvtwist.recipes.queues.model.lifecycle import Event, State
from kvtwist.recipes.queues.source import Source
from kvtwist.recipes.queues.working.handlers import WORKER_STOPS, Ending, Running, Start, supervise
from kvtwist.recipes.queues.working.taking import next_job, next_job_after

CONCURRENCY_MAX: Final = 10_000
GRACE_SECONDS: Final = 8.0
"""Docker kills a container 10 s after SIGTERM."""

_Result = TypeVar("_Result")


@dataclass(frozen=True, slots=True)
class Options:
    """The checked arguments of ``work``."""

    concurrency: int
    ttl_seconds: float
    timeout_seconds: float
    grace_seconds: float
    until_empty: bool
    hang_seconds: float | None = None
    logs_jobs: bool = False
    """Whether the jobs that do not fail are logged too."""


def checked_options(
    handle: object,
    concurrency: int,
    ttl_seconds: Duration,
    timeout_seconds: Duration | None,
    grace_seconds: Duration,
    until_empty: bool,
    hang_seconds: Duration | None = None,
) -> Options:
    if not callable(handle):
        raise TypeError(f"handle must be callable, not {type(handle).__name__}")
    limit = inf if timeout_seconds is None else checked_seconds("timeout_seconds", timeout_seconds)
    if limit <= 0:
        raise ValueError(f"timeout_seconds is more than 0, not {limit:g}; None means no limit")
    hang = None if hang_seconds is None else checked_seconds("hang_seconds", hang_seconds)
    if hang is not None and hang <= 0:
        raise ValueError(f"hang_seconds is more than 0, not {hang:g}; None means no limit")
    return Options(
        checked_count("concurrency", concurrency, CONCURRENCY_MAX),
        checked_lease(ttl_seconds, "claim"),
        limit,
        max(0.0, checked_seconds("grace_seconds", grace_seconds)),
        until_empty,
        hang,
    )


class HandlersHang(TimeoutError):
    """Handlers that have exceeded their time limit have blocked all slots for ``hang_seconds``."""


class Stoppable(Protocol):
    """What runs until it is stopped: a `Worker`, a scheduler, or a group of both."""

    def run(self) -> Deferred[None]: ...
    def stop(self) -> None: ...


class Worker:
    """Each of its *slots* takes one job after the other.

    With ``until_empty``, a slot that finds no job sleeps while another slot is looking, until that
    one finds a job. The last slot decides that the queue is empty, when no claim is in flight.
    """

    def __init__(self, source: Source, options: Options, start: Start) -> None:
        self._source = source._replace(policy=source.policy.for_work())
        self._kv = source.kv
        self._options = options
        self._start = start
        self._report = source.kv.links.log.report
        self._stops = 0
        self._idle: dict[Deferred[Any], None] = {}
        self._busy: dict[Deferred[Any], None] = {}
        self._sleeping: Waiters[None] = Waiters()
        self._seeking = self._handling = self._started = self._left_running = 0
        self._blocked: dict[Deferred[None], None] = {}
        """The slots that wait for a hanging handler."""
        self._hang_timer: Any = None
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
            self._grace = self._kv.reactor.callLater(self._options.grace_seconds, self.stop)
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
                    attempt = await _within(self._idle, Deferred.fromCoroutine(self._take()))
                    if attempt is None:
                        self._stop_once()
                    while attempt is not None:
                        attempt = await self._handle(attempt)
        except Exception:
            self._stop_once()
            raise

    def _stop_once(self) -> None:
        if not self._stops:
            self.stop()

    async def _take(self) -> Attempt | None:
        """Return the next job, or ``None`` if the queue is empty and that ends the work."""
        if not self._options.until_empty:
            while (attempt := await self._next_job(inf)) is None:
                pass
            return attempt
        may_be_empty = self._options.concurrency == 1  # several slots first share their scans
        while True:
            is_last = may_be_empty and not self._seeking and not self._handling
            started, self._seeking = self._started, self._seeking + 1
            try:
                attempt = await self._next_job(0.0 if is_last else PATIENT_SECONDS)
            finally:
                self._seeking -= 1
            if attempt is not None:
                return attempt
            may_be_empty = not self._seeking
            if self._seeking:
                await self._sleeping.wait()
            elif is_last and started == self._started and await self._is_empty():
                return None

    async def _is_empty(self) -> bool:
        """Whether no job is free, not even one that a wrong clock has put behind delayed ones."""
        known = self._source.known
        with suppress(*OUTAGES):
            where = Where(self._kv, self._source.layout, known.clock)
            return not await known.finder.has_job_behind_delayed(where)
        return False

    async def _next_job(self, wait_seconds: float) -> Attempt | None:
        """Claim a job, and wait through an outage. At its end, this may return ``None`` early."""
        source, kv, is_probing = self._source, self._kv, False
        for tries in count():
            try:  # in an outage the slot that has logged it does not wait, and so logs its end
                seconds = 0.0 if is_probing else wait_seconds
                attempt = await next_job(
                    source, self._options.ttl_seconds, kv.seconds() + seconds, seconds > 0
                )
            except QueueEmpty:
                attempt = None
            except KvtwistError as error:
                # A worker may start before its cluster. But it cannot follow into a restored one.
                if isinstance(error, Refused) or not kv.links.may_recover(0):
                    raise
                if not self._is_cut_off:
                    self._report(f"waiting for the cluster of {source.what}:", str(error))
                    self._is_cut_off = is_probing = True
                await pause_up_to(kv, backoff(tries, RETRY_SECONDS, RETRY_SECONDS_MAX))
                continue
            if is_probing:
                self._report(f"the cluster of {source.what}", "answers again")
                self._is_cut_off = False
            return attempt
        raise AssertionError("unreachable: counting never ends")

    async def _handle(self, attempt: Attempt) -> Attempt | None:
        """Run one job. Return the next, if that was claimed when this one was removed."""
        if self._stops:
            await self._interrupted(attempt, Ending(Event.STOP))
            return None
        self._handling += 1
        self._started += 1
        self._sleeping.wake(None)
        try:
            began_seconds = self._kv.seconds()
            ending, returned = await self._run(attempt)
            if ending.event is Event.RETURN:
                if self._options.logs_jobs:
                    seconds = self._kv.seconds() - began_seconds
                    self._kv.links.log.info(_subject(attempt), f"has ended after {seconds:.3f} s")
                return await self._finish(attempt)
            self._log(attempt, ending)
            if ending.event in (Event.STOP, Event.LOSS):
                await self._interrupted(attempt, ending)
            else:
                await self._within_grace(attempt.end(*ending))
        finally:
            self._handling -= 1
        await self._let_go(returned)
        return None

    async def _run(self, attempt: Attempt) -> tuple[Ending, Deferred[None]]:
        attempt.fire(Event.BEGIN)
        attempt.is_worker_stopping = lambda: self._stops > 0
        try:
            running: Running = self._start(Job(attempt))
        except Exception as error:
            await self._interrupted(attempt, Ending(Event.STOP, error))
            raise
        ended, returned = supervise(attempt, running, self._options.timeout_seconds)
        ending = await self._within_grace(ended)
        if not returned.called:
            running.interrupt()
        elif self._stops and ending.event is not Event.RETURN:
            # The signal or the cancellation may have reached the handler, or its subprocess.
            text = f"{WORKER_STOPS}, and the handler has raised {ending.cause!r}"
            ending = Ending(Event.STOP, text)
        return ending, returned

    async def _finish(self, attempt: Attempt) -> Attempt | None:
        following = None
        if not self._stops:
            claiming = Deferred.fromCoroutine(next_job_after(attempt, self._options.ttl_seconds))
            with suppress(CancelledError):
                following = await _within(self._idle, claiming)
        try:
            await self._within_grace(attempt.end(Event.RETURN))
        except KvtwistError as error:
            self._report(_subject(attempt), f"has run, but {error}")
        return following

    def _interrupted(self, attempt: Attempt, ending: Ending) -> Deferred[None]:
        return wait_at_most(self._kv, STOP_SECONDS, attempt.end(*ending))

    async def _within_grace(self, work: Deferred[_Result]) -> _Result:
        """Wait for *work*, which is cancelled when the grace time is over."""
        if self._stops > 1:
            work.cancel()
        return await _within(self._busy, work)

    def _log(self, attempt: Attempt, ending: Ending) -> None:
        move = attempt.foreseen_move(ending.event)
        if move is None:
            has_left = attempt.state is State.LEFT
            fate = "had left the queue before" if has_left else "was no longer this worker's"
        elif move.is_dead:
            fate = "becomes a dead letter"
        else:
            fate = f"comes back in {move.pause_seconds:g} s"
        if not isinstance(ending.cause, str):
            self._report(_subject(attempt), f"has failed, and {fate}", ending.cause)
        elif ending.event is Event.STOP and move is not None and move.is_dead:
            self._report(_subject(attempt), f"is interrupted, and {fate}: {ending.cause}")
        elif move is not None and move.is_dead:
            fate += " unless another worker has it"
            self._report(_subject(attempt), f"is interrupted: {ending.cause}; it {fate}")
        else:
            self._report(_subject(attempt), f"is interrupted: {ending.cause}")

    async def _let_go(self, returned: Deferred[None]) -> None:
        """A thread cannot be ended. So its slot goes on without it, unless as many such calls are
        left as there are slots."""

        def has_returned(_: object) -> None:
            if waiting in self._blocked:
                waiting.callback(None)
            elif self._blocked and self._options.hang_seconds is not None:
                next(iter(self._blocked)).callback(None)  # its call is left running instead
            else:
                self._left_running -= 1

        if returned.called or self._stops:
            return
        running_jobs(self._kv).is_shared = True
        waiting = Deferred[None]()
        returned.addCallback(has_returned)
        if self._left_running < self._options.concurrency:
            self._left_running += 1
            return
        self._report(
            f"handlers of {self._source.what}",
            "hang: it runs one job fewer until this one ends",
        )
        if len(self._blocked) + 1 == self._options.concurrency:
            self._all_hang(waiting)
        try:
            await _within(self._idle, Deferred.fromCoroutine(_within(self._blocked, waiting)))
        finally:
            if self._hang_timer is not None and self._hang_timer.active():
                self._hang_timer.cancel()

    def _all_hang(self, last_slot: Deferred[None]) -> None:
        subject, seconds = f"all handlers of {self._source.what}", self._options.hang_seconds
        if seconds is None:
            self._kv.links.log.error(
                subject,
                "hang, so this worker runs no jobs. Pass hang_seconds to work: it then raises "
                "TimeoutError, so that a supervisor can restart the process",
            )
        elif seconds < inf:
            error = HandlersHang(f"{subject} hang, and none has returned within {seconds:g} s")
            self._hang_timer = self._kv.reactor.callLater(seconds, last_slot.errback, error)


def _subject(attempt: Attempt) -> str:
    return f"{attempt.source.name_job(attempt.place)}, attempt {attempt.note.attempt},"


async def _within(waits: dict[Deferred[Any], None], work: Deferred[_Result]) -> _Result:
    waits[work] = None
    try:
        return await work
    finally:
        waits.pop(work, None)
