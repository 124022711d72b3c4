"""Puts jobs into a queue, and claims them."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from math import inf
from secrets import randbits
from typing import Any, Final

from twisted.internet.defer import Deferred, succeed

from kvtwist.api.operations import (
    Condition,
    Delete,
    Duration,
    Get,
    Increment,
    Operation,
    Put,
    checked_bytes,
)
from kvtwist.core.text import quoted
from kvtwist.errors import ConditionsFailed, KvtwistError, TooLarge, Unavailable
from kvtwist.recipes.acquisition import Acquisition, checked_callback, shielded, unique_name
from kvtwist.recipes.arguments import checked_count, checked_lease, checked_wait, helper_prefix
from kvtwist.recipes.context import Context
from kvtwist.recipes.held import HeldLock
from kvtwist.recipes.locks import hold
from kvtwist.recipes.queues.finder import Finder
from kvtwist.recipes.queues.jobs import Job, Source, checked_delay
from kvtwist.recipes.queues.layout import CLAIM, JOB, Layout, id_of
from kvtwist.recipes.renewal import is_in_time

ATTEMPTS_MAX: Final = 5
CLAIM_TTL_SECONDS: Final = 30.0
FINDERS_MAX: Final = 1024
"""A client remembers its position in so many queues."""


def checked_queue(name: bytes | str, attempts_max: int | None) -> tuple[Layout, float]:
    most = inf if attempts_max is None else checked_count("attempts_max", attempts_max, 10**9)
    return Layout(helper_prefix("queue", name)), most


class Queue:
    """`kvtwist.client.Client.queue`.

    :param finders: of the client, by whole prefix.
    """

    def __init__(
        self,
        context: Context,
        finders: dict[bytes, Finder],
        name: bytes | str,
        layout: Layout,
        attempts_max: float,
    ) -> None:
        self._finders = finders
        self._name = name
        key = context.prefix + layout.places
        finder = finders[key] = finders.pop(key) if key in finders else Finder()
        if len(finders) > FINDERS_MAX:
            del finders[next(iter(finders))]
        self._source = Source(context, layout, finder, attempts_max, f"the queue {quoted(name)}")

    @property
    def dead_letters(self) -> Queue:
        """The jobs that have used up their attempts, as a queue whose attempts have no limit."""
        source = self._source
        return Queue(source.context, self._finders, self._name, source.layout.dead, inf)

    def put(
        self,
        value: bytes | str,
        *operations: Operation,
        delay_seconds: Duration = 0,
        when: Iterable[Condition] = (),
        held: HeldLock | None = None,
    ) -> Deferred[str]:
        """Add a job, in one transaction with *operations*. Returns its id.

        :param delay_seconds: no worker gets it earlier.
        """
        source, seconds = self._source, checked_delay(delay_seconds)
        context, layout = source.context, source.layout
        job_id = b"%014x%016x" % (source.finder.stamp_us(context), randbits(64))
        place = source.new_place(job_id, seconds)
        data = Put(layout.data(place), checked_bytes("value", value))
        putting = source.commit([data, *layout.enter(place, 0, seconds)], operations, when, held)
        return putting.addCallback(lambda _: job_id.decode())

    def take(
        self,
        *,
        ttl_seconds: Duration = CLAIM_TTL_SECONDS,
        wait_seconds: Duration | None = None,
        on_lost: Callable[[], object] | None = None,
    ) -> Acquisition[Job]:
        """Wait for a job, and keep it until the block ends. Then it is done; after an exception,
        it is given back.

        :param ttl_seconds: after a crash of this program, the job comes back after this time.
        :param wait_seconds: then the block raises `TimeoutError`. ``None`` means for ever.
        """
        return _Taking(
            self._source,
            checked_lease(ttl_seconds, "claim"),
            checked_wait(wait_seconds),
            checked_callback(on_lost),
        )

    def count(self) -> Deferred[int]:
        """The number of jobs, with delayed and claimed ones. It scans them."""
        return Deferred.fromCoroutine(self._count())

    async def _count(self) -> int:
        layout, total = self._source.layout, 0
        async for item in self._source.context.store.scan(layout.places):
            total += layout.parse(item.key)[1] == JOB
        return total


class _Taking(Acquisition[Job]):
    def __init__(
        self, source: Source, ttl_seconds: float, wait_seconds: float, on_lost: Callable[[], None]
    ) -> None:
        super().__init__("take()")
        self._source = source
        self._ttl_seconds = ttl_seconds
        self._wait_seconds = wait_seconds
        self._on_lost = on_lost

    def finish(self) -> Deferred[None]:
        return succeed(None) if self._held is None else Deferred.fromCoroutine(self._held._finish())

    async def _take(self) -> Job:
        context = self._source.context
        end_seconds = context.seconds() + self._wait_seconds
        return await context.persist(lambda: self._compete(end_seconds), end_seconds)

    async def _give_back(self, held: Job) -> None:
        await held.give_back()

    async def _compete(self, end_seconds: float) -> Job:
        context, layout, finder, _, what = self._source
        while place := await finder.find(context, layout, end_seconds):
            try:
                job = await self._claim(place)
            except ConditionsFailed:
                finder.tried(place, False)
                continue
            except Exception:
                finder.tried(place, None)
                raise
            finder.tried(place, True)
            if job is not None:
                return job
        raise TimeoutError(f"{what} has no free job")

    async def _claim(self, place: bytes) -> Job | None:
        """Returns ``None`` if the job cannot be run, and has left the queue.

        :raises ConditionsFailed: when another worker was faster.
        """
        source, ttl_seconds = self._source, self._ttl_seconds
        context, layout, began = source.context, source.layout, source.context.seconds()
        claim, job, data = layout.key(place, CLAIM), layout.key(place, JOB), layout.data(place)

        def send(*more: Operation) -> Deferred[tuple[Any, ...]]:
            writes = Increment(job), Put(claim, unique_name(), ttl_seconds)
            when = Condition(claim, 0), Condition(job, None)
            return shielded(context.store.batch(*writes, *more, when=when), lambda r: undo(r[1]))

        def undo(version: int) -> Deferred[Any]:
            when = [Condition(claim, version)]
            return context.store.batch(Increment(job, -1), Delete(claim), when=when)

        try:
            counted, version, record = await send(Get(data))
        except TooLarge:  # for a batch to read
            record = await context.read(data)
            counted, version = await send()
        if record is None or counted.number > source.attempts_max:
            # Somebody has deleted its value, or the last worker has died.
            own = layout.leave(place) if record is None else source.bury(place)
            await context.store.batch(*own, when=[Condition(claim, version)])
            return None
        if not is_in_time(context, began, ttl_seconds):
            with suppress(KvtwistError):
                await undo(version)
            raise Unavailable(f"claiming a job of {source.what} took as long as its ttl_seconds")
        what = f"the job {id_of(place).decode()} of {source.what}"
        held = hold(context, what, claim, version, ttl_seconds, began, self._on_lost)
        return Job(held, source, place, record.value, counted.number)
