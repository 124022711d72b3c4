"""One scan of a queue for free jobs. It passes the keys that transactions have locked."""

from __future__ import annotations

from collections import deque
from collections.abc import Container, Sequence
from contextlib import suppress
from dataclasses import dataclass
from math import inf
from typing import Final, NamedTuple

from kvtwist.client.kv.kv import KV
from kvtwist.client.kv.watching.peek import Peeked
from kvtwist.client.operations import Condition, Delete
from kvtwist.client.queues.finding.clock import ClusterClock, is_delayed
from kvtwist.client.queues.model.layout import JOB, METADATA, Entry, Layout, due_seconds, is_timed
from kvtwist.client.records import Item
from kvtwist.errors import KvtwistError, Unavailable

PAGE_KEYS: Final = 1000
SKEW_SECONDS: Final = 1.0
"""A scan ends with the first page that has a delayed job that is due so much later."""
RECHECK_SECONDS: Final = 20.0
"""A clock can step. So no reminder is further away, and no reading of the clock is older."""
LOCK_SECONDS: Final = 1.0
"""So long does a job that is being put hold up those behind it. A locked job is looked at again
after the same time, since an abort is no change."""
READING_SECONDS: Final = 0.05
"""A job that may be due is judged by a reading of the clock that is so young."""
ORPHANS_MAX: Final = 100


class Reminder(NamedTuple):
    """At that time of the client, a job from *sort_key* on may be free."""

    seconds: float
    sort_key: bytes

    def joined(self, other: Reminder) -> Reminder:
        return Reminder(min(self.seconds, other.seconds), min(self.sort_key, other.sort_key))


NEVER: Final = Reminder(inf, b"\xff")


@dataclass(slots=True)
class Survey:
    """:ivar claiming: sort keys to leave out.
    :ivar unanswered: names of claims that hold no job.
    :ivar passed: jobs for whose put this client has waited long enough.
    :ivar cursor: from before the first page.
    :ivar unread: the sort key at which the scan has ended among delayed jobs, if more jobs follow.
    """

    kv: KV
    layout: Layout
    clock: ClusterClock
    claiming: Container[bytes]
    unanswered: Sequence[str]
    passed: deque[bytes]
    cursor: bytes = b""
    reminder: Reminder = NEVER
    unread: bytes | None = None

    async def free_jobs(self, start: bytes, wanted: int) -> list[Entry]:
        """Return the free jobs of the first page that has any. A page holds about *wanted* jobs."""
        layout, carried = self.layout, list[Item]()
        key, limit = layout.sort_keys + start, 2 * wanted
        while True:
            page = await self.kv.peek(layout.sort_keys, key, limit)
            self.cursor = self.cursor or page.cursor
            entries, carried = layout.whole_entries(carried + page.items, page.next_start is None)
            arriving = self._arriving(page)
            await self._read_clock(entries)
            free, is_over = self._judge(entries, page, arriving)
            await self._remove_orphans(entries, page)
            if is_over and page.next_start is not None:
                self.unread = entries[-1].sort_key
            if free or is_over:
                return free
            if arriving is not None:
                await self._wait_for(arriving)
                key, carried = layout.sort_keys + arriving, []
            elif page.next_start is None:
                return []
            else:
                key, limit = page.next_start, PAGE_KEYS

    def _judge(
        self, entries: Sequence[Entry], page: Peeked, arriving: bytes | None
    ) -> tuple[list[Entry], bool]:
        """The free jobs, and whether only delayed ones follow, unless a clock was wrong."""
        kv, free, is_over = self.kv, list[Entry](), False
        bounds, now = self.clock.bounds(kv), kv.seconds()
        for entry in entries:
            sort_key = entry.sort_key
            if arriving is not None and sort_key > arriving:
                break
            if entry.job is None or sort_key in self.claiming or self._has_worker(entry):
                continue
            if is_delayed(entry, bounds[0]):
                seconds = self._seconds_until(entry, bounds)
                reminder = Reminder(now + min(seconds, RECHECK_SECONDS), sort_key)
                self.reminder = self.reminder.joined(reminder)
                is_over = due_seconds(sort_key) - self.clock.seconds(kv) > SKEW_SECONDS
            elif entry.job.key in page.locked:
                self.reminder = self.reminder.joined(Reminder(now + LOCK_SECONDS, sort_key))
            else:
                free.append(entry)
        return free, is_over

    def _has_worker(self, entry: Entry) -> bool:
        if not entry.is_claimed:
            return False
        assert entry.claim is not None
        return entry.claim.value.decode(errors="replace") not in self.unanswered

    def _seconds_until(self, entry: Entry, bounds: tuple[float, float]) -> float:
        due = due_seconds(entry.sort_key)
        if is_timed(entry.sort_key) and due > bounds[0]:
            return due - (bounds[1] if due > bounds[1] else bounds[0])
        # The end of its TTL is a change. The reminder is for the jobs that it may hide.
        seconds = due - self.clock.seconds(self.kv)
        return seconds if seconds > SKEW_SECONDS else inf

    async def _read_clock(self, entries: Sequence[Entry]) -> None:
        kv, clock, key = self.kv, self.clock, self.layout.prefix
        await clock.read(kv, key, RECHECK_SECONDS)
        bounds = clock.bounds(kv)
        if any(_is_in_doubt(each, *bounds) for each in entries):
            await clock.read(kv, key, READING_SECONDS)

    def _arriving(self, page: Peeked) -> bytes | None:
        """The first job whose put may have been acknowledged, though it is not there yet."""
        absent = page.locked - {each.key for each in page.items} if page.locked else ()
        sort_keys = [sort_key for sort_key, kind in map(self.layout.parse, absent) if kind == JOB]
        return min((each for each in sort_keys if each not in self.passed), default=None)

    async def _wait_for(self, sort_key: bytes) -> None:
        self.passed.append(sort_key)
        timed = self.kv.with_timeout(LOCK_SECONDS)
        with suppress(Unavailable):
            await timed.get(self.layout.key(sort_key, JOB))

    async def _remove_orphans(self, entries: Sequence[Entry], page: Peeked) -> None:
        """Delete stored metadata whose job is gone."""
        key = self.layout.key
        sort_keys = [each.sort_key for each in entries if each.metadata and not each.job]
        sort_keys = [each for each in sort_keys if key(each, JOB) not in page.locked][:ORPHANS_MAX]
        if sort_keys:
            when = [Condition(key(each, JOB), 0) for each in sort_keys]
            with suppress(KvtwistError):
                await self.kv.batch(*(Delete(key(p, METADATA)) for p in sort_keys), when=when)


def _is_in_doubt(entry: Entry, low: float, high: float) -> bool:
    """Whether the clock's bounds leave open if a job is due, or its TTL contradicts them."""
    if entry.job is None or entry.is_claimed or not is_timed(entry.sort_key):
        return False
    due = due_seconds(entry.sort_key)
    return due <= high if entry.claim else due > low
