"""Carries out jobs on the cluster, with optimistic concurrency.

1. Run the job on a view. If it needs its keys, read them and run it again.
2. Write its changes, on condition that the keys it has seen still have their versions.
3. After a conflict, begin again.

So ``SET`` is one put, ``GET`` one get, and ``INCR`` a get and a conditional write. The cluster's
own increment would save the get, but a stream of those starves an ``EXPIRE`` or a script on the
same key, which is what rate limiters send. In a write of several keys a conflict costs more, so
there `kvtwist.proxies.redis.counters` are increments.

A job that only reads several keys runs once, on an atomic read.

Jobs that write and share a key queue in `kvtwist.runtime.group_commit`. A batch runs on one
view and shares its write, so its jobs do not conflict, and a hot key gets faster with load.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import count
from typing import Any, Final, TypeAlias

from twisted.internet.defer import Deferred, fail
from twisted.internet.defer import TimeoutError as TimedOut

from kvtwist.client import Client, Condition, Delete, Increment, Put, Record
from kvtwist.errors import (
    ConditionsFailed,
    DiskFull,
    KvtwistError,
    ManyFailed,
    NotANumber,
    Overloaded,
    Refused,
    TooLarge,
    Unavailable,
)
from kvtwist.proxies.common.reads import Reads
from kvtwist.proxies.redis.commands.declaration import Call
from kvtwist.proxies.redis.counters import Counter, counters_of
from kvtwist.proxies.redis.jobs import KEYS_MAX, Job, Replies, Watched
from kvtwist.proxies.redis.resp import Reply
from kvtwist.proxies.redis.view import KEEP, NEVER, Unread, View, check_used
from kvtwist.runtime import group_commit
from kvtwist.wire.connection.timeouts import Timeouts

READ_KEYS_MAX: Final = 16
"""In one request. Nothing tells the size of a value before it has arrived."""
RESERVE_PART: Final = 0.2
"""No attempt begins with less of the timeout left: cut short, it would have an unknown outcome."""
TTL_MS_MAX: Final = 10**15
REFUSALS: Final = Refused, DiskFull
"""One command can cause these. Those that were merged with it may succeed by themselves."""
BATCH_JOBS_MAX: Final = 64
BATCH_BYTES_MAX: Final = 2 << 20
"""The size limit of the arguments of a batch of jobs with several keys: half of what a transaction
may write."""
CONTENDED: Final = "other commands on the same keys have used up the time"
_LATE_SECONDS: Final = 0.01

_Records: TypeAlias = dict[bytes, Record | None]


class _Write(group_commit.Call):
    reserve_part, late_text, share = RESERVE_PART, CONTENDED, 1 / BATCH_JOBS_MAX

    def __init__(self, job: Job, now: float, timeout_seconds: float) -> None:
        super().__init__(job.keys, now, timeout_seconds)
        self.job, self.keys = job, job.keys
        if len(job.keys) > 1:
            self.share = max(self.share, job.size_bytes() / BATCH_BYTES_MAX)


_Batch: TypeAlias = group_commit.Batch[_Write]


class Store:
    """The cluster, for all connections. Its methods fail with the errors of the client.

    :param client: has *timeout_seconds* as its timeout.
    :param unix_seconds: the clock for absolute expiry times.
    :param held_bytes_max: for the values that all running jobs have read and made.
    """

    def __init__(
        self,
        reactor: Any,
        client: Client,
        timeout_seconds: float,
        held_bytes_max: int,
        unix_seconds: Callable[[], float],
        random: Callable[[], float],
    ) -> None:
        self._reactor = reactor
        self._client = client
        self._timeout_seconds = timeout_seconds
        self._free_bytes = held_bytes_max
        self._unix_seconds = unix_seconds
        self._random = random
        self._reads = Reads(reactor, client)
        timer = Timeouts(reactor)
        self._writes = group_commit.GroupCommit(timer, self._run_batch, self._probe, KEYS_MAX)

    def run(self, job: Job, attempts_max: int = 0) -> Deferred[Replies]:
        """Carry out *job* within the timeout.

        :param attempts_max: after so many conflicts, fail with `ConditionsFailed`.
        """
        now = self._reactor.seconds()
        if len(job.keys) > KEYS_MAX:
            return fail(_too_many(len(job.keys)))
        if attempts_max or not (job.writes and job.keys):
            work = self._carry_out([job], now + self._timeout_seconds, None, attempts_max)
            return Deferred.fromCoroutine(work).addCallback(lambda replies: replies[0])
        return self._writes.run(_Write(job, now, self._timeout_seconds))

    def read(self, call: Call) -> Deferred[Replies]:
        """`run` for a command that reads one key. It saves the cost of coroutines."""
        return self._reads.get(call.keys[0]).addCallback(self._answer, call)

    def _answer(self, record: Record | None, call: Call) -> Replies:
        return [call.run(self._view({call.keys[0]: record}))]

    async def read_each(
        self, calls: Sequence[Call], watched: Watched | None
    ) -> list[Replies | KvtwistError]:
        """`run` for each of *calls*, which only read. One fails only for its own keys.

        The others share a moment, because that keeps their order.
        """
        keys = Job(calls).keys
        if len(keys) > KEYS_MAX:
            raise _too_many(len(keys))
        deadline = self._reactor.seconds() + self._timeout_seconds
        found, errors = await self._get_available(keys)
        failed = [next(filter(None, map(errors.get, call.keys)), None) for call in calls]
        job = Job([call for call, error in zip(calls, failed, strict=True) if not error], watched)
        replies = iter((await self._run_on(job, found, deadline))[0] or ())
        return [error or [next(replies)] for error in failed]

    def delete(self, keys: Sequence[bytes]) -> Deferred[int]:
        """``DEL`` by itself, which need not fetch the values. Returns how many keys existed.

        :param keys: at most `KEYS_MAX` different ones.
        """
        if len(keys) == 1:
            return self._client.delete(keys[0]).addCallback(int)
        return self._client.transaction(*map(Delete, dict.fromkeys(keys))).addCallback(sum)

    async def watch(self, watched: Watched, keys: Sequence[bytes]) -> None:
        """Add each key as it is at some moment of this call."""
        watched.add(await self._client.observe(keys))

    # -- read, run, commit ----------------------------------------------------------------------

    async def _run_batch(self, batch: _Batch) -> None:
        jobs, oldest = [each.job for each in batch.calls], min([c.deadline for c in batch.calls])
        batch.end(await self._carry_out(jobs, oldest, batch if len(jobs) > 1 else None))

    async def _carry_out(
        self, jobs: list[Job], deadline: float, batch: _Batch | None, attempts_max: int = 0
    ) -> list[Replies]:
        """:param jobs: one, or several that write."""
        if len(jobs[0].keys) > 1 and not jobs[0].writes:
            with suppress(TooLarge, Unread):
                return await self._only_read(jobs[0], deadline)
        records: _Records = {}
        for attempt in count(1):
            if self._is_late(deadline):
                raise Unavailable(CONTENDED)
            began = self._reactor.seconds()
            try:
                return await self._attempt(jobs, records, deadline, batch)
            except ConditionsFailed as conflict:
                if attempt == attempts_max:
                    raise
                took_seconds = self._reactor.seconds() - began
                records = {} if attempt == 1 else await self._follow(conflict, took_seconds)
            except NotANumber:  # a counter is no longer as it was read
                records = {}
        raise AssertionError("unreachable: counting never ends")

    async def _only_read(self, job: Job, deadline: float) -> list[Replies]:
        """It cannot conflict. But it gets no long values."""
        found, errors = await self._get_available(job.keys)
        if errors:
            raise next(iter(errors.values()))
        return await self._run_on(job, found, deadline)

    async def _get_available(
        self, keys: Sequence[bytes]
    ) -> tuple[_Records, dict[bytes, KvtwistError]]:
        try:
            return await self._client.get_available(keys), {}
        except ManyFailed as failed:
            return {**failed.results}, {**failed.errors}

    async def _run_on(self, job: Job, found: _Records, deadline: float) -> list[Replies]:
        view = self._view(found)
        size_bytes = sum(len(each.value) for each in found.values() if each is not None)
        try:
            self._hold(size_bytes)
            return await self._run([job], view, deadline)
        finally:
            self._free_bytes += size_bytes

    async def _attempt(
        self, jobs: list[Job], records: _Records, deadline: float, batch: _Batch | None
    ) -> list[Replies]:
        view, held_bytes = self._view(records), 0
        try:
            try:
                results = await self._run(jobs, view, deadline)
            except Unread:
                needed = {key for job in jobs for key in job.keys_to_read(view.now_ms)}
                unread = sorted(needed - records.keys())
                for at in range(0, len(unread), READ_KEYS_MAX):
                    reading = self._get(unread[at : at + READ_KEYS_MAX], deadline)
                    found = await (reading if batch is None else batch.read(reading))
                    records |= found
                    size_bytes = sum(len(each.value) for each in found.values() if each is not None)
                    held_bytes += size_bytes
                    self._hold(size_bytes)
                    check_used(held_bytes)
                view = self._view(records)
                results = await self._run(jobs, view, deadline)
            if view.changes or len(view.seen) > 1:  # one read is atomic by itself
                size_bytes = sum(len(value) for value, _ in view.changes.values() if value)
                held_bytes += size_bytes
                self._hold(size_bytes)
                has_many = len(view.changes.keys() | view.seen) > 1
                counters = counters_of(jobs, results, records, view.now_ms) if has_many else None
                write = partial(self._commit, view, counters)
                await (write(deadline) if batch is None else batch.send(write))
            return results
        finally:
            self._free_bytes += held_bytes

    async def _follow(self, conflict: ConditionsFailed, took_seconds: float) -> _Records:
        """Wait a little for the contender's next write, which is on its way if the key is hot.

        A read would mostly miss that write, and lose again. This way the record arrives while the
        contender has yet to read it.
        """
        key, version, _ = conflict.failures[0]
        seconds = min((1 + self._random()) * took_seconds, RESERVE_PART * self._timeout_seconds / 2)
        try:
            return {key: await self._client.wait(key, version, timeout_seconds=seconds)}
        except TimeoutError:
            return {}

    async def _run(self, jobs: list[Job], view: View, deadline: float) -> list[Replies]:
        if watching := [job.watched for job in jobs if job.is_exec and job.watched]:
            await self._check_absent(watching, view, deadline)
        results: list[Replies] = []
        for job in jobs:
            watched, replies = job.watched, []
            if watched is not None and job.is_exec and not watched.holds(view, watched.versions):
                results.append(None)
                continue
            for call in job.calls:
                reply = call.run(view)
                if isinstance(reply, Deferred):
                    reply = await self._script(reply, deadline)
                if watched is not None and not job.is_exec:
                    watched.check(view, call.keys)
                replies.append(reply)
            results.append(replies)
        return results

    async def _check_absent(self, watching: list[Watched], view: View, deadline: float) -> None:
        """Find the watched keys that have come and gone. This follows the reads of *view*, to be
        as close to the commit as possible."""
        unsure = [each for each in watching if each.absent and each.holds(view, each.versions)]
        if keys := sorted({key for each in unsure for key in each.absent}):
            found = await self._within(deadline).observe(keys)
            for each in unsure:
                each.check_absent(found)

    async def _script(self, running: Deferred[Reply], deadline: float) -> Reply:
        left_seconds = deadline - RESERVE_PART * self._timeout_seconds - self._reactor.seconds()
        try:
            return await running.addTimeout(max(0, left_seconds), self._reactor)
        except TimedOut:
            raise Unavailable("scripts have used up the time: they run one at a time") from None

    async def _probe(self, write: _Write) -> None:
        for at in range(0, len(write.keys), READ_KEYS_MAX):
            await self._get(write.job.keys[at : at + READ_KEYS_MAX], write.deadline)

    async def _get(self, keys: Sequence[bytes], deadline: float) -> _Records:
        if len(keys) == 1:
            return {keys[0]: await self._within(deadline).get(keys[0])}
        try:
            return await self._within(deadline).get_many(keys)
        except ManyFailed as failed:
            raise next(iter(failed.errors.values())) from None

    def _commit(
        self, view: View, counters: dict[bytes, Counter] | None, deadline: float
    ) -> Awaitable[object]:
        """:param counters: ``None`` if *view* has only one key."""
        client, blind = self._within(deadline), counters or {}
        operations = [
            _operation(key, *change) for key, change in view.changes.items() if key not in blind
        ]
        when = [Condition(key, version) for key, version in view.seen.items() if key not in blind]
        # Deleting an absent key would leave no trace for ``WATCH``.
        traces = [Put(key, b"") for key in view.undone if not view.seen.get(key)]
        del traces[max(0, KEYS_MAX - len(view.changes)) :]
        if counters is not None:
            increments = (Increment(key, each.delta) for key, each in counters.items())
            sent = client.transaction(*increments, *traces, *operations, when=when)
            return sent.addCallback(_correct, counters)
        [only] = operations
        if when or isinstance(only, Delete):
            return client.batch(*traces, only, when=when)
        return client.put(
            only.key, only.value, ttl_seconds=only.ttl_seconds, keep_ttl=only.keep_ttl
        )

    def _view(self, records: _Records) -> View:
        return View(records, int(self._unix_seconds() * 1000))

    def _hold(self, size_bytes: int) -> None:
        self._free_bytes -= size_bytes
        if self._free_bytes < 0:
            raise Overloaded("the values of the running commands are over --held-bytes-max")

    def _within(self, deadline: float) -> Client:
        left_seconds = deadline - self._reactor.seconds()
        if left_seconds > self._timeout_seconds - _LATE_SECONDS:
            return self._client
        return self._client.with_timeout(left_seconds)

    def _is_late(self, deadline: float) -> bool:
        now: float = self._reactor.seconds()
        return deadline - now < RESERVE_PART * self._timeout_seconds


def _correct(results: Sequence[Any], counters: dict[bytes, Counter]) -> None:
    for counter, last in zip(counters.values(), results, strict=False):
        counter.correct(last)


def _too_many(keys: int) -> TooLarge:
    return TooLarge(f"a command, transaction or script has at most {KEYS_MAX:,} keys, not {keys:,}")


def _operation(key: bytes, value: bytes | None, ttl_ms: int) -> Put | Delete:
    if value is None:
        return Delete(key)
    if ttl_ms in (KEEP, NEVER):
        return Put(key, value, keep_ttl=ttl_ms == KEEP)
    return Put(key, value, (min(ttl_ms, TTL_MS_MAX) - 0.5) / 1000)  # the client rounds up
