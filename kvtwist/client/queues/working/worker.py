"""The loop of ``work``, for all three clients. They differ in how a handler runs and is stopped."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from enum import IntEnum, auto
from itertools import count
from math import inf
from typing import Any, Final, Protocol, TypeVar

from twisted.internet.defer import CancelledError, Deferred, DeferredList

from kvtwist.client.operations import Duration, Put, checked_seconds
from kvtwist.client.queues.claiming.attempt import STOP_SECONDS, Attempt, wait_at_most
from kvtwist.client.queues.finding.finder import PATIENT_SECONDS, Where
from kvtwist.client.queues.jobs import Job
from kvtwist.client.queues.model.failures import ChildError
from kvtwist.client.queues.model.lifecycle import Event, State
from kvtwist.client.queues.source import Source
from kvtwist.client.queues.working.activity import Activity
from kvtwist.client.queues.working.handlers import WORKER_STOPS, Ending, Start, supervise
from kvtwist.client.queues.working.pools import LocalPool, Pool, Slot, SlotFailed
from kvtwist.client.queues.working.taking import next_job, next_job_after
from kvtwist.client.queues.working.timeout_stacks import as_cause
from kvtwist.client.recipes.arguments import checked_count, checked_lease
from kvtwist.client.recipes.outages import (
    OUTAGES,
    RETRY_SECONDS,
    RETRY_SECONDS_MAX,
    pause_up_to,
    stops_waiting,
)
from kvtwist.core.backoff import backoff
from kvtwist.errors import KvtwistError, QueueEmpty, Refused
from kvtwist.runtime.waiting import Waiters

CONCURRENCY_MAX: Final = 10_000
GRACE_SECONDS: Final = 8.0
"""Docker kills a container 10 s after SIGTERM."""
ANNOUNCE_SECONDS: Final = 10.0
"""A slot waits so long for `Options.announce`, so that a worker does not exit before it."""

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
    raises_errors: bool = False
    first_write: Callable[[str, int], Put] | None = None
    """Like `Source.first_write`, but also gets the id of the process that will run the job."""
    announce: Callable[[str, bytes, Exception], Deferred[None]] | None = None
    """Gets the id, value and error of a job whose handler could not see it become a dead letter,
    because the last attempt timed out or its process crashed. It is called at most once."""


def checked_options(
    handle: object,
    concurrency: int,
    ttl_seconds: Duration,
    timeout_seconds: Duration | None,
    grace_seconds: Duration,
    until_empty: bool,
    hang_seconds: Duration | None = None,
    raise_errors: bool = False,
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
        raises_errors=raise_errors,
    )


class Phase(IntEnum):
    """How far a worker is on its way to its end. It only goes forward."""

    WORKING = auto()
    DRAINING = auto()  # it takes no more jobs, and those that run may finish
    GRACE = auto()  # the same, but only until the grace time is over
    INTERRUPTING = auto()  # it ends the handlers, and releases their jobs


class Stoppable(Protocol):
    """What runs until it is stopped: a `Worker`, a scheduler, or a group of both."""

    def run(self) -> Deferred[None]: ...
    def stop(self) -> None: ...


class Worker:
    """Each of its *slots* takes one job after the other.

    With ``until_empty``, a slot that finds no job sleeps while another slot is looking, until that
    one finds a job. The last slot decides that the queue is empty, when no claim is in flight.
    """

    def __init__(self, source: Source, options: Options, pool: Pool) -> None:
        self._source = source._replace(policy=source.policy.for_work())
        self._kv = source.kv
        self._options = options
        self._pool = pool
        self.activity = Activity()
        self._error: BaseException | None = None
        """The handler's exception that ``raise_errors`` passes on."""
        self._report = source.kv.links.log.report
        self._phase = Phase.WORKING
        self._waits: dict[Deferred[Any], Phase] = {}
        """What the slots wait for, each with the phase that cancels it."""
        self._grace_timer: Any = None
        self._is_cut_off = False
        # For ``until_empty``: the slots that sleep and that look, and all jobs so far.
        self._sleeping: Waiters[None] = Waiters()
        self._seeking = self._started = 0

    @property
    def _is_stopping(self) -> bool:
        return self._phase is not Phase.WORKING

    def run(self) -> Deferred[None]:
        """Ends after `stop`, or after an error that no waiting mends. A cancellation is a stop."""
        slots = [self._serve(self._pool.slot()) for _ in range(self._options.concurrency)]
        return Deferred.fromCoroutine(self._until_stopped([*map(Deferred.fromCoroutine, slots)]))

    def stop(self) -> None:
        """Take no more jobs. A second call ends the grace time."""
        self._enter(Phase.INTERRUPTING if self._phase >= Phase.GRACE else Phase.GRACE)

    def drain(self) -> None:
        """Take no more jobs, and let those that run finish without a grace time's limit."""
        self._enter(Phase.DRAINING)

    def _enter(self, phase: Phase) -> None:
        if phase <= self._phase:
            return
        before, self._phase = self._phase, phase
        if phase is Phase.GRACE and self._options.grace_seconds < inf:
            self._grace_timer = self._kv.reactor.callLater(self._options.grace_seconds, self.stop)
        elif self._grace_timer is not None and self._grace_timer.active():
            self._grace_timer.cancel()
        for each in [each for each, last in self._waits.items() if before < last <= phase]:
            each.cancel()

    async def _until(self, phase: Phase, work: Deferred[_Result]) -> _Result:
        """Wait for *work*, which is cancelled when the worker enters *phase*."""
        if self._phase >= phase:
            work.cancel()
        self._waits[work] = phase
        try:
            return await work
        finally:
            self._waits.pop(work, None)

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
        self._enter(Phase.INTERRUPTING)
        for is_well, result in ended[0]:
            if not is_well:
                result.raiseException()
        if self._error is not None:
            raise self._error

    async def _serve(self, slot: Slot) -> None:
        source = self._source
        if (write := self._options.first_write) is not None:
            source = source._replace(first_write=lambda job_id: write(job_id, slot.pid))
        try:
            with suppress(CancelledError):
                while not self._is_stopping:
                    if not slot.is_ready:
                        await self._until(Phase.DRAINING, Deferred.fromCoroutine(slot.prepare()))
                        continue
                    attempt = await self._until(
                        Phase.DRAINING, Deferred.fromCoroutine(self._take(source))
                    )
                    if attempt is None:
                        # With ``until_empty``, the queue is empty. That ends all slots.
                        self._enter(Phase.GRACE)
                    while attempt is not None:
                        attempt = await self._handle(attempt, slot)
        except SlotFailed as error:
            # The jobs of the other slots are not at fault, so no grace time limits them.
            news = f"takes no more jobs, and its running jobs may finish: {error}"
            self._kv.links.log.error(f"the worker of {self._source.what}", news)
            self.drain()
            await slot.close()
            raise
        except Exception:
            self._enter(Phase.GRACE)
            await slot.close()
            raise
        await slot.close()

    async def _take(self, source: Source) -> Attempt | None:
        """Return the next job, or ``None`` if the queue is empty and that ends the work."""
        if not self._options.until_empty:
            while (attempt := await self._next_job(source, inf)) is None:
                # `_next_job` returns early at the end of an outage.
                pass
            return attempt
        may_be_empty = self._options.concurrency == 1  # several slots first share their scans
        while True:
            # A running job may come back or add others, and another slot may be claiming one. Only
            # without both does a look that finds nothing count.
            is_last = may_be_empty and not self._seeking and not self.activity.running
            started, self._seeking = self._started, self._seeking + 1
            try:
                attempt = await self._next_job(source, 0.0 if is_last else PATIENT_SECONDS)
            finally:
                self._seeking -= 1
            if attempt is not None:
                return attempt
            may_be_empty = not self._seeking
            if self._seeking:
                await self._sleeping.wait()
            elif is_last and started == self._started and await self._is_empty():
                # No job has started during the look, so none can have added another.
                return None

    async def _is_empty(self) -> bool:
        """Whether no job is free, not even one that a wrong clock has put behind delayed ones."""
        known = self._source.known
        with suppress(*OUTAGES):
            where = Where(self._kv, self._source.layout, known.clock)
            return not await known.finder.has_job_behind_delayed(where)
        return False

    async def _next_job(self, source: Source, wait_seconds: float) -> Attempt | None:
        """Claim a job, and wait through an outage. At its end, this may return ``None`` early.

        A claim whose outcome is unknown does no harm: its job has not begun, and the finder offers
        it again (`Finder.unanswered`).
        """
        kv, is_probing = self._kv, False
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
                if isinstance(error, Refused) or stops_waiting(kv):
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

    async def _handle(self, attempt: Attempt, slot: Slot) -> Attempt | None:
        """Run one job. Return the next, if that was claimed when this one was removed."""
        if self._is_stopping or not slot.is_ready:  # its process may have died meanwhile
            await self._interrupted(attempt, Ending(Event.STOP))
            return None
        began_seconds = self.activity.running[attempt] = self._kv.seconds()
        self._started += 1
        self._sleeping.wake(None)
        try:
            ending, runs_on = await self._run(attempt, slot)
            seconds = self._kv.seconds() - began_seconds
            self.activity.count(attempt, ending.event, seconds)
            if attempt.is_dead:
                self._report(_subject(attempt), "has become a dead letter by its handler's call")
            if ending.event is Event.RETURN:
                if self._options.logs_jobs:
                    how = "without being done" if attempt.is_put_back else "with success"
                    news = f"has ended after {seconds:.3f} s {how}"
                    self._kv.links.log.info(_subject(attempt), news)
                return await self._finish(attempt, slot)
            # With ``raise_errors``, the first exception stops the worker. `run` raises it, so it is
            # not logged.
            if self._error is not None:
                self._enter(Phase.GRACE)
            if ending.cause is not self._error:
                self._log(attempt, ending, runs_on)
            # These two wait only briefly for their write, which goes on behind them. A failure
            # waits through an outage, until the worker interrupts its handlers.
            if ending.event in (Event.STOP, Event.LOSS):
                await self._interrupted(attempt, ending)
            else:
                await self._fail(attempt, ending)
        finally:
            del self.activity.running[attempt]
        return None

    async def _fail(self, attempt: Attempt, ending: Ending) -> None:
        announce, error = self._options.announce, ending.cause
        await self._until(Phase.INTERRUPTING, attempt.end(*ending))
        if announce is None or not isinstance(error, TimeoutError | ChildProcessError):
            return
        if attempt.is_dead and attempt.may_announce("worker"):
            announcing = announce(attempt.id, attempt.value, error)
            await self._until(
                Phase.INTERRUPTING, wait_at_most(self._kv, ANNOUNCE_SECONDS, announcing)
            )

    async def _run(self, attempt: Attempt, slot: Slot) -> tuple[Ending, bool]:
        """Return how the attempt ends, and whether its handler's thread runs on."""
        attempt.begin()
        attempt.is_worker_stopping = lambda: self._phase >= Phase.GRACE
        limit_at_seconds = self._kv.seconds() + self._options.timeout_seconds
        try:
            running = slot.start(Job(attempt))
        except Exception as error:
            await self._interrupted(attempt, Ending(Event.STOP, error))
            raise
        ended, returned = supervise(attempt, running, self._options.timeout_seconds)
        ending = await self._until(Phase.INTERRUPTING, ended)
        if (
            self._options.raises_errors
            and self._error is None
            and isinstance(ending.cause, BaseException)
        ):
            self._error = ending.cause
        if not returned.called:
            running.interrupt()
            await slot.abandon(returned, limit_at_seconds)
            if isinstance(ending.cause, TimeoutError):
                ending.cause.__cause__ = as_cause(running.stack())
        elif attempt.is_worker_stopping() and ending.event not in (Event.RETURN, Event.MISUSE):
            # The signal or the cancellation may have reached the handler, or its subprocess.
            cause = ending.cause
            how = (
                f"failed: {cause}"
                if isinstance(cause, ChildError | ChildProcessError)
                else f"raised {cause!r}"
            )
            ending = Ending(Event.STOP, f"{WORKER_STOPS}, and the handler has {how}")
        return ending, running.is_thread and not returned.called

    async def _finish(self, attempt: Attempt, slot: Slot) -> Attempt | None:
        attempt.end_span()
        following = None
        if not self._is_stopping and slot.is_ready:
            claiming = Deferred.fromCoroutine(next_job_after(attempt, self._options.ttl_seconds))
            with suppress(CancelledError):
                following = await self._until(Phase.DRAINING, claiming)
        try:
            await self._until(Phase.INTERRUPTING, attempt.end(Event.RETURN))
        except KvtwistError as error:
            self._report(_subject(attempt), f"has run, but {error}")
        return following

    def _interrupted(self, attempt: Attempt, ending: Ending) -> Deferred[None]:
        return wait_at_most(self._kv, STOP_SECONDS, attempt.end(*ending))

    def _log(self, attempt: Attempt, ending: Ending, runs_on: bool) -> None:
        subject = _subject(attempt) + (" whose thread runs on," if runs_on else "")
        move = attempt.foreseen_move(ending.event)
        if move is None:
            has_left = attempt.state is State.LEFT
            fate = "had left the queue before" if has_left else "was no longer this worker's"
        elif move.is_dead:
            fate = "becomes a dead letter"
        else:
            fate = f"comes back in {move.pause_seconds:g} s"
        why = ending.cause
        if ending.event is Event.LOSS and attempt.claim.is_gone:
            why = f"it was cancelled, or has lost its claim ({why})"
        if isinstance(ending.cause, ChildError):  # the child has logged the traceback
            self._report(subject, f"{fate}: {ending.cause}")
        elif not isinstance(ending.cause, str):
            self._report(subject, f"has failed, and {fate}", ending.cause)
        elif ending.event is Event.STOP and move is not None and move.is_dead:
            self._kv.links.log.error(subject, f"is interrupted, and {fate}: {ending.cause}")
        elif move is not None and move.is_dead:
            fate += " unless another worker has it"
            self._report(subject, f"is interrupted: {why}; it {fate}")
        else:
            self._report(subject, f"is interrupted: {why}")


def local_worker(source: Source, options: Options, start: Start) -> Worker:
    """Return a worker whose handlers run in this process."""
    return Worker(
        source, options, LocalPool(source, start, options.concurrency, options.hang_seconds)
    )


def _subject(attempt: Attempt) -> str:
    return f"{attempt.source.name_job(attempt.sort_key)}, attempt {attempt.metadata.attempt},"
