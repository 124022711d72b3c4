"""Claims jobs of several queues for a framework that runs them itself, and finishes them later.

All queues share one limit of held jobs. Each has a *seeker*, which finds the next job, and then
waits in line for room. So an idle queue takes no room, and busy queues take turns. The room of a
finished job goes to the first in line. If that has the same queue, one log entry does both.

A held job may never have started, so a crash makes none of them a suspect.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import count
from math import inf
from typing import Any, Final

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.python.failure import Failure

from kvtwist.client.queues.claiming.attempt import Attempt
from kvtwist.client.queues.finding.finder import HEAD_SECONDS
from kvtwist.client.queues.model.layout import Entry
from kvtwist.client.queues.model.lifecycle import Event, State
from kvtwist.client.queues.source import Known, Source
from kvtwist.client.queues.working.activity import Activity
from kvtwist.client.queues.working.taking import CLAIM_TTL_SECONDS, find_job, next_job, try_job
from kvtwist.client.queues.working.worker import CONCURRENCY_MAX
from kvtwist.client.recipes.outages import (
    RETRY_SECONDS,
    RETRY_SECONDS_MAX,
    pause_up_to,
    stops_waiting,
)
from kvtwist.core.backoff import backoff
from kvtwist.errors import KvtwistError, QueueEmpty, Refused
from kvtwist.runtime.waiting import Waiters

STOPPED: Final = "its worker has stopped"


@dataclass(eq=False, slots=True)
class Supply:
    """One queue of a feed.

    :ivar deliver: gets each claimed job.
    :ivar failed: gets the error that has ended the supply, which no waiting mends.
    """

    source: Source
    deliver: Callable[[Attempt], None]
    failed: Callable[[BaseException], None]
    activity: Activity = field(default_factory=Activity)
    seeking: Deferred[None] | None = None
    is_open: bool = True
    is_cut_off: bool = False


def unisolated(source: Source) -> Source:
    """The queue as a feed uses it. A seeker keeps a job from its finder, so it has its own."""
    return source._replace(known=Known(), policy=source.policy._replace(isolates=False))


class Feed:
    """It needs no event loop until a supply is added."""

    def __init__(self) -> None:
        self._limit = CONCURRENCY_MAX
        self._used = 0  # the jobs that are held, or being claimed
        self._line: deque[tuple[Supply, Deferred[Attempt | None]]] = deque()
        self._held: dict[Attempt, Activity] = {}
        self._working: dict[Deferred[None], None] = {}
        self._idle: Waiters[None] = Waiters()

    def set_limit(self, jobs: int) -> None:
        """Hold at most so many jobs. 0 means as many as a worker can."""
        self._limit = jobs or CONCURRENCY_MAX
        self._admit()

    def add(self, supply: Supply) -> None:
        supply.seeking = self._spawn(self._seek(supply), supply)

    def remove(self, supply: Supply) -> None:
        """Claim no more of its jobs. Those that were delivered stay held."""
        supply.is_open = False
        if supply.seeking is not None:
            supply.seeking.cancel()

    async def take(self, source: Source) -> Attempt | None:
        """Claim a job if one is free now, even beyond the limit."""
        with suppress(QueueEmpty):
            attempt = await next_job(source, CLAIM_TTL_SECONDS, source.kv.seconds(), False)
            self._used += 1
            self._hold(attempt, Activity())
            return attempt
        return None

    def done(self, attempt: Attempt) -> None:
        if not self._let_go(attempt, Event.RETURN):
            return
        is_plain = attempt.state is State.RUNNING and attempt.claim.seconds_left
        is_next = self._line and self._line[0][0].source is attempt.source
        if is_plain and is_next and self._used <= self._limit:
            self._line.popleft()[1].callback(attempt)
        else:
            self._end(attempt, attempt.end(Event.RETURN))

    def retry(self, attempt: Attempt) -> None:
        """Put the job at the end of its queue, and count this attempt."""
        if self._let_go(attempt, Event.FAILURE):
            self._end(attempt, attempt.put_back(Event.RETRY, 0, inf))

    def release(self, attempt: Attempt) -> None:
        """Put a job back that the framework has not seen."""
        if self._let_go(attempt, Event.STOP):
            self._end(attempt, attempt.end(Event.STOP))

    def dead_letter(self, attempt: Attempt, cause: BaseException | str) -> None:
        """Make the job a dead letter."""
        if self._let_go(attempt, Event.FAILURE):
            self._end(attempt, attempt.fail(cause, inf))

    async def close(self) -> None:
        """Put all held jobs back, and wait for all writes. The supplies must be removed."""
        for attempt in [*self._held]:
            self._let_go(attempt, Event.STOP)
            self._end(attempt, attempt.end(Event.INTERRUPT, STOPPED))
        while self._working:
            await self._idle.wait()

    async def _seek(self, supply: Supply) -> None:
        source, kv = supply.source, supply.source.kv
        while supply.is_open:
            entry = await self._find(supply, inf)
            if entry is None:
                continue
            found_seconds = kv.seconds()
            try:
                finished = await self._room(supply)
            except CancelledError:
                # No claim was sent, so the finder must offer the job again.
                source.known.finder.tried(kv, entry.sort_key, None)
                raise
            if kv.seconds() - found_seconds > HEAD_SECONDS:  # another worker probably has it now
                source.known.finder.tried(kv, entry.sort_key, None)
                entry = await self._find_again(supply, finished)
                finished = None
            if entry is not None:
                self._spawn(self._claim(supply, entry, finished), supply)

    def _room(self, supply: Supply) -> Deferred[Attempt | None]:
        """Reserve room for a job. Fires with the finished job that the caller must remove."""
        if not self._line and self._used < self._limit:
            self._used += 1
            return succeed(None)
        waiting: Deferred[Attempt | None] = Deferred(lambda own: self._line.remove((supply, own)))
        self._line.append((supply, waiting))
        return waiting

    async def _find_again(self, supply: Supply, finished: Attempt | None) -> Entry | None:
        """Without a job, this gives the room up."""
        entry = None
        if finished is not None:
            self._report(finished, finished.end(Event.RETURN))
        try:
            entry = await self._find(supply, supply.source.kv.seconds())
        finally:
            if entry is None:
                self._free()
        return entry

    async def _find(self, supply: Supply, end_seconds: float) -> Entry | None:
        """In an outage this waits, unless it has an end."""
        source, log = supply.source, supply.source.kv.links.log
        for tries in count():
            try:  # in an outage it does not wait for a job, and so logs the outage's end
                is_patient = end_seconds == inf and not supply.is_cut_off
                entry = await find_job(
                    source, inf if is_patient else source.kv.seconds(), is_patient
                )
            except KvtwistError as error:
                self._note_outage(supply, error)
                # The caller has reserved room, which other queues could use during the outage.
                if end_seconds < inf:
                    return None
                await pause_up_to(source.kv, backoff(tries, RETRY_SECONDS, RETRY_SECONDS_MAX))
                continue
            if supply.is_cut_off:
                supply.is_cut_off = False
                log.report(f"the cluster of {source.what}", "answers again")
            return entry
        raise AssertionError("unreachable: counting never ends")

    def _note_outage(self, supply: Supply, error: KvtwistError) -> None:
        """Raises *error* unless waiting can mend it."""
        source = supply.source
        if isinstance(error, Refused) or stops_waiting(source.kv):
            raise error
        if not supply.is_cut_off:
            supply.is_cut_off = True
            source.kv.links.log.report(f"waiting for the cluster of {source.what}:", str(error))

    async def _claim(self, supply: Supply, entry: Entry, finished: Attempt | None) -> None:
        attempt = None
        try:
            attempt = await try_job(supply.source, entry, CLAIM_TTL_SECONDS, finished)
        except KvtwistError as error:
            # The claim is not repeated here: the finder offers the job again, even if the claim was
            # stored. The pause keeps the room, which limits the rate of failing claims.
            self._note_outage(supply, error)
            await pause_up_to(supply.source.kv, RETRY_SECONDS_MAX)
        finally:
            if finished is not None:  # this does nothing if the claim has removed it
                self._report(finished, finished.end(Event.RETURN))
            if attempt is None:
                self._free()
        if attempt is not None:
            self._hold(attempt, supply.activity)
            (supply.deliver if supply.is_open else self.release)(attempt)

    def _hold(self, attempt: Attempt, activity: Activity) -> None:
        def lost() -> None:
            job, why = attempt.source.name_job(attempt.sort_key), attempt.claim.why_over
            kv.links.log.report(job, f"has lost its claim, and may be delivered again: {why}")

        kv = attempt.source.kv
        self._held[attempt], activity.running[attempt] = activity, kv.seconds()
        attempt.begin()
        attempt.listen(lost)

    def _let_go(self, attempt: Attempt, ending: Event) -> bool:
        """Return whether the job was held. Its room stays in use."""
        if (activity := self._held.pop(attempt, None)) is None:
            return False
        activity.count(attempt, ending, attempt.source.kv.seconds() - activity.running.pop(attempt))
        return True

    def _end(self, attempt: Attempt, writing: Deferred[None]) -> None:
        self._report(attempt, writing)
        self._free()

    def _report(self, attempt: Attempt, writing: Deferred[None]) -> None:
        """Follow the last write of an attempt."""

        def failed(error: BaseException) -> None:
            attempt.fire(Event.GIVE_UP)
            attempt.claim.stop()
            job = attempt.source.name_job(attempt.sort_key)
            attempt.source.kv.links.log.report(job, f"could not be finished: {error}")

        if attempt.state is not State.LEFT:
            self._follow(writing, failed)

    def _free(self) -> None:
        self._used -= 1
        self._admit()

    def _admit(self) -> None:
        while self._line and self._used < self._limit:
            self._used += 1
            self._line.popleft()[1].callback(None)

    def _spawn(self, work: Coroutine[Any, Any, None], supply: Supply) -> Deferred[None]:
        def failed(error: BaseException) -> None:
            if supply.is_open:
                self.remove(supply)
                supply.failed(error)

        return self._follow(Deferred.fromCoroutine(work), failed)

    def _follow(
        self, work: Deferred[None], failed: Callable[[BaseException], None]
    ) -> Deferred[None]:
        def ended(result: Failure | None) -> None:
            del self._working[work]
            if result is not None and result.value is not None and not result.check(CancelledError):
                failed(result.value)
            if not self._working:
                self._idle.wake(None)

        self._working[work] = None
        return work.addBoth(ended)
