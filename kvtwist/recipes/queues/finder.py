"""Finds jobs that are probably free, for all workers of one client. Only a claim decides.

1. **Workers spread out.** A scan yields a run of free jobs. After a lost claim, the next run begins
   at a random multiple of `LANE_JOBS` behind the head. Without rivals the order is FIFO.
2. **A scan goes on from the first job that was free.** Finished jobs leave tombstones before that.
   Only now and then does one begin at the head, to find jobs that have come back.
3. **Idle workers watch.** All notice a job at once, so those that keep losing pause at random.

**Invariant:** a free job is at or after ``_start``, or is being claimed by this client, or has a
change after ``_cursor``, or is behind a delayed job that is due at ``_due_seconds``.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Coroutine
from contextlib import aclosing, suppress
from math import inf
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.internet.defer import TimeoutError as TimedOut

from kvtwist.api.records import Change
from kvtwist.core.backoff import backoff
from kvtwist.errors import Compacted
from kvtwist.recipes.context import Context, Stream
from kvtwist.recipes.queues.layout import CLAIM, JOB, Layout, due_seconds
from kvtwist.semaphore import Semaphore

LANE_JOBS: Final = 24
LANES_MAX: Final = 32
RUN_JOBS: Final = 48
PAGE_KEYS: Final = 1000
FRESH_SECONDS: Final = 0.1
"""A run that nobody has taken from for so long is out of date."""
HEAD_SECONDS: Final = 1.0
HEAD_SECONDS_MAX: Final = 10.0
HEAD_FACTOR: Final = 200
"""Between two scans from the head pass so many times their duration, within those bounds."""
SKEW_SECONDS: Final = 1.0
"""A scan ends at the first delayed job that is due so much later."""
PAUSE_SECONDS: Final = 0.002
PAUSE_SECONDS_MAX: Final = 0.25
MISSES_MAX: Final = 8


class Finder:
    """The state of one queue in one client. It has no timer or request while nobody takes a job."""

    def __init__(self) -> None:
        self._run: deque[bytes] = deque()
        self._claiming: set[bytes] = set()
        self._start: bytes | None = None
        self._cursor: bytes | None = None
        self._used_seconds = self._head_seconds = -inf
        self._due_seconds = inf
        self._lanes = 1.0
        self._misses = 0
        self._turns = Semaphore(1)
        self._watch: Stream[Change] | None = None
        self._stamp_us = 0

    def stamp_us(self, context: Context) -> int:
        """The wall clock, but always rising: one client's jobs keep their order."""
        self._stamp_us = max(self._stamp_us + 1, int(context.wall_seconds() * 1e6))
        return self._stamp_us

    async def find(self, context: Context, layout: Layout, end_seconds: float) -> bytes | None:
        """The place of a job; ``None`` if none is free at *end_seconds*. `tried` must follow."""
        while context.seconds() < end_seconds:
            with suppress(TimedOut):
                if place := self._next(context) or await _until(
                    context, end_seconds, self._in_turn(context, layout)
                ):
                    return place
        return (
            self._next(context)
            or await self._search(context, layout)
            or await self._search(context, layout, from_head=True)
        )

    def tried(self, place: bytes, is_claimed: bool | None) -> None:
        """:param is_claimed: ``None`` after an error: the job may still be free."""
        self._claiming.discard(place)
        if is_claimed:
            self._misses //= 2
        elif is_claimed is None:
            self.announce(place)
        else:
            self._run.clear()
            self._lanes = min(LANES_MAX, 2 * self._lanes + 1)
            self._misses = min(MISSES_MAX, self._misses + 1)
            self.announce(place)  # it may have come back while scans left it out

    def announce(self, place: bytes) -> None:
        """There may be free jobs from *place* on."""
        self._start = place if self._start is None else min(self._start, place)
        watch, self._watch = self._watch, None
        if watch is not None:
            Deferred.fromCoroutine(watch.aclose())

    def _next(self, context: Context) -> bytes | None:
        now = context.seconds()
        if self._run and now - self._used_seconds > FRESH_SECONDS:
            self._lanes = max(1.0, self._lanes * FRESH_SECONDS / (now - self._used_seconds))
            self._run.clear()
        if not self._run:
            return None
        self._used_seconds, place = now, self._run.popleft()
        self._claiming.add(place)
        return place

    async def _in_turn(self, context: Context, layout: Layout) -> bytes:
        """Only one of the waiting workers sends requests."""
        place: bytes = await self._turns.run(self._wait, context, layout)
        return place

    async def _wait(self, context: Context, layout: Layout) -> bytes:
        if not self._run and self._start is not None and self._misses > 1:
            await context.connections.pause(self._pause_seconds(context))
        place = self._next(context) or await self._search(context, layout)
        while place is None:
            if self._start is None:
                await self._follow(context, layout)
            place = await self._search(context, layout)
            if place is None:
                self._misses = min(MISSES_MAX, self._misses + 1)
        return place

    def _pause_seconds(self, context: Context) -> float:
        if not self._misses:
            return 0.0
        return context.random() * backoff(self._misses, PAUSE_SECONDS, PAUSE_SECONDS_MAX)

    async def _search(
        self, context: Context, layout: Layout, from_head: bool = False
    ) -> bytes | None:
        """Scan for another run, and take its first job."""
        began = context.seconds()
        from_head = from_head or began >= min(self._head_seconds, self._due_seconds)
        start, self._start = b"" if from_head else self._start, None
        if start is None:
            return None
        skipped = 0 if from_head else LANE_JOBS * int(context.random() * self._lanes)
        if from_head:
            self._due_seconds = inf
        try:
            free, cursor = await self._scan(context, layout, start, skipped + RUN_JOBS)
        except Exception:
            self.announce(start)
            raise
        now = self._used_seconds = context.seconds()
        if not start:
            seconds = min(HEAD_SECONDS_MAX, max(HEAD_SECONDS, HEAD_FACTOR * (now - began)))
            self._cursor, self._head_seconds = cursor, now + seconds
        if not free:
            return None
        if skipped >= len(free):
            skipped = int(context.random() * len(free))
        self._run, self._lanes = deque(free[skipped:]), max(1.0, 0.75 * self._lanes)
        place = self._next(context)
        self.announce(free[0])
        return place

    async def _scan(
        self, context: Context, layout: Layout, start: bytes, limit: int
    ) -> tuple[list[bytes], bytes | None]:
        """The free jobs of the first page that has any, and the cursor from before that."""
        key, claimed, cursor = layout.places + start, b"", None
        limit += 2 * int(self._lanes) + len(self._claiming)
        while True:
            scan = context.store.scan(layout.places, start=key, limit=limit)
            items = [each async for each in scan]
            cursor = cursor or scan.cursor
            free: list[bytes] = []
            for item in items:
                place, kind = layout.parse(item.key)
                if kind == JOB and place != claimed and place not in self._claiming:
                    free.append(place)
                elif kind == CLAIM:
                    claimed, ahead_seconds = place, due_seconds(place) - context.wall_seconds()
                    if not item.value and ahead_seconds > SKEW_SECONDS:
                        seconds = context.seconds() + ahead_seconds
                        self._due_seconds = min(self._due_seconds, seconds)
                        return free, cursor
            if free or len(items) < limit:
                return free, cursor
            key, limit = items[-1].key + b"\0", PAGE_KEYS

    async def _follow(self, context: Context, layout: Layout) -> None:
        """Wait until a job may be free. Those that others take during the pause do not count."""
        free: set[bytes] = set()
        watch = self._watch = context.store.watch(layout.places, after=self._cursor)

        async def collect(count: int) -> None:
            async for change in watch:
                place, kind = layout.parse(change.key)
                if kind == (JOB if change.kind == "put" else CLAIM):
                    free.add(place)  # unless the same batch goes on to claim or delete it
                else:
                    free.discard(place)
                if len(free) >= count:
                    return

        try:
            async with aclosing(watch):
                while not free and self._watch is watch:
                    await _until(context, self._due_seconds, collect(1))
                    with suppress(TimedOut):
                        end_seconds = context.seconds() + self._pause_seconds(context)
                        await _until(context, end_seconds, collect(PAGE_KEYS))
        except (TimedOut, Compacted):
            self._head_seconds = -inf
            return
        finally:
            self._watch = None
        if free:
            self._cursor = watch.cursor
            self._head_seconds = max(self._head_seconds, context.seconds() + HEAD_SECONDS)
            self.announce(min(free))


def _until(context: Context, end_seconds: float, work: Coroutine[Any, Any, Any]) -> Deferred[Any]:
    working = Deferred.fromCoroutine(work)
    if end_seconds == inf or working.called:
        return working
    return working.addTimeout(max(0.0, end_seconds - context.seconds()), context.reactor)
