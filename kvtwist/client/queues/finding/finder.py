"""Finds jobs that are probably free, for all workers of one client. Only a claim decides.

1. **Workers spread out.** A scan yields a run of free jobs. After a lost claim, the next run begins
   at a random multiple of `SCAN_RANGE_JOBS` behind the head. Without contenders the order is FIFO.
2. **A scan goes on from the first job that was free.** Finished jobs leave tombstones before that.
   Only now and then does one begin at the head, to find jobs that have come back.
3. **Idle clients take turns**: the node tells one of them of a change. To ask for the next turn is
   to say that no job is free, so a client does that only when none of its claims is on its way.
4. **Idle clients sweep the delayed jobs**, a page at a time. A scan ends among them, but a wrong
   clock may have placed a free job behind them.

**Invariant:** a free job is at or after ``_start``, or is being claimed by this client, or has a
change after ``_cursor``, or is at or after the sort key of ``_reminder``, or another client knows
it, or it is behind delayed jobs, where ``_sweep`` will reach it.
"""

from __future__ import annotations

from collections import ChainMap, deque
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from math import inf
from typing import Any, Final, NamedTuple

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.defer import TimeoutError as TimedOut
from twisted.python.failure import Failure

from kvtwist.client.kv.kv import KV
from kvtwist.client.queues.finding.clock import ClusterClock
from kvtwist.client.queues.finding.survey import (
    NEVER,
    PAGE_KEYS,
    RECHECK_SECONDS,
    Reminder,
    Survey,
)
from kvtwist.client.queues.model.layout import CLAIM, JOB, Entry, Layout, due_seconds, is_timed
from kvtwist.client.records import Change
from kvtwist.core.backoff import backoff
from kvtwist.errors import Compacted
from kvtwist.runtime.semaphore import Semaphore

SCAN_RANGE_JOBS: Final = 24
SCAN_RANGES_MAX: Final = 32
RUN_JOBS: Final = 48
FRESH_SECONDS: Final = 10.0
"""A run is out of date after so long."""
HEAD_SECONDS: Final = 1.0
HEAD_SECONDS_MAX: Final = 10.0
HEAD_FACTOR: Final = 200
"""Between two scans from the head pass so many times their duration, within those bounds."""
AUDIT_SECONDS: Final = 60.0
"""Once or twice so long after it has relied on other clients, an idle one scans from the head."""
LOOK_BACK_SECONDS: Final = 1.0
"""Without contenders a scan begins so much earlier: a put in a transaction shows after its
answer."""
PATIENT_SECONDS: Final = 0.5
"""Whoever has waited for so long has heard of such a put. Others scan before they give up."""
TURN_SECONDS: Final = 30.0
BACKLOG_PAUSES: Final = (0.004, 0.25)
CROWD_PAUSES: Final = (0.1, 2.0)
"""The first and the longest pause after a lost claim. With few jobs, there are too many workers."""
MISSES_MAX: Final = 8
UNANSWERED_MAX: Final = 1024


class Where(NamedTuple):
    """A queue, as one of its workers has it."""

    kv: KV
    layout: Layout
    clock: ClusterClock


class Finder:
    """The state of one queue in one client. It has no timer or request while nobody takes a job.

    :ivar unanswered: the names of claims whose outcome is unknown. Their jobs have not run.
    """

    def __init__(self) -> None:
        self.unanswered: deque[str] = deque(maxlen=UNANSWERED_MAX)
        self._run: deque[Entry] = deque()
        self._claiming: dict[bytes, None] = {}
        self._passed: deque[bytes] = deque(maxlen=UNANSWERED_MAX)
        self._start: bytes | None = None
        self._cursor = b""
        self._reminder = self._sweep = NEVER
        self._run_seconds = self._head_seconds = self._heard_seconds = -inf
        self._audit_seconds = inf
        self._scan_ranges = 1.0
        self._misses = 0
        self._turns = Semaphore(1)
        self._waiting: Deferred[Any] | None = None
        self._backlog_searches: dict[Deferred[Any], None] = {}
        self._is_idle = self._has_lost = self._is_short = False
        self._backoff_end_seconds = -inf

    def find_at_once(self, where: Where) -> Deferred[Entry | None]:
        """Like `find`, for a backlog. It may scan, but returns ``None`` rather than wait."""

        def ended(result: Any) -> Any:
            if finding not in self._backlog_searches:  # `_cancel_backlog_searches` has ended it
                is_cancelled = isinstance(result, Failure) and result.check(CancelledError)
                return None if is_cancelled else result
            del self._backlog_searches[finding]
            return result

        kv = where.kv
        if entry := self._next(kv):
            return succeed(entry)
        if self._is_short or self._waiting is not None or kv.seconds() < self._backoff_end_seconds:
            return succeed(None)
        finding: Deferred[Entry | None] = Deferred[Any]().addCallback(
            lambda _: Deferred.fromCoroutine(self.find(where, inf, True))
        )
        self._backlog_searches[finding] = None
        finding.addBoth(ended)
        finding.callback(None)
        return finding

    async def has_job_behind_delayed(self, where: Where) -> bool:
        """Read all delayed jobs now. If a free job is among them, the next `find` begins there."""
        sort_key = None if self._sweep == NEVER else b""
        while sort_key is not None:
            survey = self._survey(where)
            if free := await survey.free_jobs(sort_key, PAGE_KEYS // 2):
                self._sweep = Reminder(-inf, free[0].sort_key)
                return True
            sort_key = survey.unread
        return False

    async def find(self, where: Where, end_seconds: float, is_patient: bool) -> Entry | None:
        """A job; ``None`` if none is free at *end_seconds*. `tried` must follow."""
        kv = where.kv
        if entry := self._next(kv):
            return entry
        if kv.seconds() < end_seconds and await self._has_turn(kv, end_seconds):
            release = self._turns.release
            try:
                entry = await self._wait(where, end_seconds)
            except CancelledError:  # the others may be next, and need not each send a request
                release = partial(kv.reactor.callLater, 0, release)
                raise
            finally:
                release()
        if entry := entry or self._next(kv):
            return entry
        if not (is_patient and self._is_idle):
            return await self._search(where) or await self._search(where, from_head=True)
        if self._heard_seconds < end_seconds:  # an outage must not look like an empty queue
            await kv.get(where.layout.sort_keys)
        return None

    def tried(self, kv: KV, sort_key: bytes, is_claimed: bool | None) -> None:
        """:param is_claimed: ``None`` if the job may still be free."""
        self._claiming.pop(sort_key, None)
        if is_claimed:
            self._misses //= 2
            self._wake()
            return
        self._run.clear()
        if is_claimed is not None:
            self._scan_ranges = min(SCAN_RANGES_MAX, 2 * self._scan_ranges + 1)
            self._step_back(kv)
        self._announce(sort_key)  # it may have come back while scans left it out

    def _step_back(self, kv: KV) -> None:
        """Once for each run, however many of its claims are lost."""
        if not self._has_lost:
            now, pauses = kv.seconds(), CROWD_PAUSES if self._is_short else BACKLOG_PAUSES
            misses = self._misses if now - self._backoff_end_seconds < FRESH_SECONDS else 0
            self._backoff_end_seconds = now + kv.random() * backoff(misses, *pauses)
            self._misses, self._has_lost = min(MISSES_MAX, misses + 1), True

    def _announce(self, sort_key: bytes) -> None:
        """There may be free jobs from *sort_key* on."""
        self._start = sort_key if self._start is None else min(self._start, sort_key)
        self._is_idle = False
        self._wake()

    def _wake(self) -> None:
        waiting, self._waiting = self._waiting, None
        if waiting is not None:
            waiting.cancel()

    def _next(self, kv: KV) -> Entry | None:
        if kv.seconds() >= min(self._run_seconds, self._head_seconds):
            self._run.clear()
        if not self._run:
            return None
        self._claiming[self._run[0].sort_key] = None
        return self._run.popleft()

    async def _has_turn(self, kv: KV, end_seconds: float) -> bool:
        """Only one of the waiting workers sends requests."""
        try:
            await _until(kv, end_seconds, self._turns.acquire())
        except TimedOut:
            return False
        return True

    async def _wait(self, where: Where, end_seconds: float) -> Entry | None:
        kv = where.kv
        seconds = min(self._backoff_end_seconds, end_seconds) - kv.seconds()
        if seconds > 0 and not self._run:
            await kv.links.pause(seconds)
        while not (entry := self._next(kv) or await self._search(where)):
            if kv.seconds() >= end_seconds and self._is_idle:
                break
            if self._start is None:
                await self._follow(where, end_seconds)
            if kv.seconds() >= end_seconds:
                break
        return entry

    async def _search(self, where: Where, from_head: bool = False) -> Entry | None:
        """Scan for another run, and take its first job."""
        return await self._scan(where, from_head) or await self._sweep_page(where)

    async def _sweep_page(self, where: Where) -> Entry | None:
        """The sweep stays at a page for as long as that has free jobs."""
        kv, sweep = where.kv, self._sweep
        if kv.seconds() < sweep.seconds or self._start is not None:
            return None
        next_seconds = kv.seconds() + RECHECK_SECONDS
        self._sweep = Reminder(next_seconds, sweep.sort_key)
        survey = self._survey(where)
        if free := await survey.free_jobs(sweep.sort_key, PAGE_KEYS // 2):
            self._sweep = Reminder(sweep.seconds, free[0].sort_key)
            return self._begin_run(kv, free, free[0].sort_key)
        # The next pass begins at the first delayed job.
        sort_key = survey.unread or self._reminder.sort_key
        self._sweep = NEVER if sort_key == NEVER.sort_key else Reminder(next_seconds, sort_key)
        return None

    async def _scan(self, where: Where, from_head: bool) -> Entry | None:
        kv, began = where.kv, where.kv.seconds()
        if began >= self._reminder.seconds:
            sort_key, self._reminder = self._reminder.sort_key, NEVER
            self._announce(sort_key)
        from_head = from_head or began >= min(self._head_seconds, self._audit_seconds)
        # Cleared before the request, `_start` keeps what is announced during the scan.
        start, self._start = b"" if from_head else self._start, None
        if start is None:
            return None
        skipped = SCAN_RANGE_JOBS * int(kv.random() * self._scan_ranges)
        survey = self._survey(where)
        wanted = skipped + RUN_JOBS + int(self._scan_ranges) + len(self._claiming)
        try:
            free = await survey.free_jobs(
                start if self._scan_ranges > 1 else _before(start), wanted
            )
        except Exception:
            # The jobs from *start* on are still unseen, so the next scan must cover them.
            self._announce(start)
            raise
        self._note(survey, began if not start else None)
        if not free:
            return None
        self._is_short = len(free) < SCAN_RANGE_JOBS
        if skipped >= len(free):
            # There are too few jobs for the chosen offset. Contenders still spread out (rule 1).
            skipped = int(kv.random() * len(free))
        first = free[0].sort_key
        if from_head and free[0].attempts:  # it has come back, so it is taken before those skipped
            free, skipped = [free[0], *free[max(1, skipped) :]], 0
        return self._begin_run(kv, free[skipped:], first)

    def _survey(self, where: Where) -> Survey:
        """A claim that is in flight now may be answered before the scan, and yet not be in it."""
        claiming = ChainMap(self._claiming, self._claiming.copy())
        return Survey(*where, claiming, self.unanswered, self._passed)

    def _begin_run(self, kv: KV, run: list[Entry], first: bytes) -> Entry:
        """:param first: the sort key at which the next scan goes on."""
        self._run, self._has_lost = deque(run), False
        self._scan_ranges = max(1.0, 0.75 * self._scan_ranges)
        self._run_seconds = kv.seconds() + FRESH_SECONDS
        self._claiming[self._run[0].sort_key] = None
        entry = self._run.popleft()
        self._announce(first)
        return entry

    def _note(self, survey: Survey, head_began: float | None) -> None:
        now = survey.kv.seconds()
        if head_began is not None:
            seconds = min(HEAD_SECONDS_MAX, max(HEAD_SECONDS, HEAD_FACTOR * (now - head_began)))
            self._cursor, self._head_seconds = survey.cursor, now + seconds
            self._audit_seconds = inf
        if survey.unread is not None and self._sweep == NEVER:
            self._sweep = Reminder(now + RECHECK_SECONDS, survey.unread)
        before, self._reminder = self._reminder, self._reminder.joined(survey.reminder)
        if self._reminder.seconds < before.seconds:
            self._wake()

    async def _follow(self, where: Where, end_seconds: float) -> None:
        """Wait until a job may be free, or for a while."""
        kv, layout, _ = where
        if self._backlog_searches:  # one of them may be the caller
            kv.reactor.callLater(0, self._cancel_backlog_searches)
        until_seconds = min(
            end_seconds, self._reminder.seconds, self._sweep.seconds, self._audit_seconds
        )
        waiting: Deferred[Any]
        if self._claiming:
            waiting = _until(kv, until_seconds, Deferred())
        else:
            waiting = Deferred.fromCoroutine(self._take_turn(kv, layout, until_seconds))
        self._waiting = waiting
        try:
            with suppress(TimedOut):
                await waiting
        except CancelledError:
            if self._waiting is waiting:  # not by `_wake`
                raise
        finally:
            self._waiting = None

    def _cancel_backlog_searches(self) -> None:
        searches, self._backlog_searches = self._backlog_searches, {}
        for each in searches:
            each.cancel()

    async def _take_turn(self, kv: KV, layout: Layout, until_seconds: float) -> None:
        seconds = min(TURN_SECONDS, max(0.0, until_seconds - kv.seconds()))
        self._is_idle = True
        try:
            turn = await kv.take_turn(layout.sort_keys, self._cursor, seconds)
        except CancelledError:
            raise
        except Exception as error:  # delays have stood still, and the history may be gone
            self._head_seconds, self._is_idle = -inf, False
            if isinstance(error, Compacted):
                return
            raise
        now = self._heard_seconds = kv.seconds()
        self._cursor, self._head_seconds = turn.cursor, max(self._head_seconds, now + HEAD_SECONDS)
        if turn.has_skipped:
            audit_seconds = now + AUDIT_SECONDS * (1 + kv.random())
            self._audit_seconds = min(self._audit_seconds, audit_seconds)
        if sort_keys := _perhaps_free(layout, turn.changes):
            self._waiting = None
            self._announce(min(sort_keys))


def _perhaps_free(layout: Layout, changes: Iterable[Change]) -> list[bytes]:
    """The sort keys that have changed, unless their job has left or has a worker. A delayed job
    with a worker counts too: those behind it may be due, which is no change."""
    gone: dict[bytes, bool] = {}
    claimed: dict[bytes, bool] = {}
    for change in changes:
        sort_key, kind = layout.parse(change.key)
        if kind == JOB:
            gone[sort_key] = change.kind != "put"
        elif kind == CLAIM:
            claimed[sort_key] = change.value != b"" and not is_timed(sort_key)
    return [each for each in {*gone, *claimed} if not gone.get(each) and not claimed.get(each)]


def _before(sort_key: bytes) -> bytes:
    return sort_key and b"%016x" % max(0, int((due_seconds(sort_key) - LOOK_BACK_SECONDS) * 1e6))


def _until(kv: KV, end_seconds: float, work: Deferred[Any]) -> Deferred[Any]:
    if end_seconds == inf or work.called:
        return work
    return work.addTimeout(max(0.0, end_seconds - kv.seconds()), kv.reactor)
