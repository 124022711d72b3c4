"""Retries and cancels jobs that the caller has not claimed."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final, TypeAlias, TypeVar

from twisted.internet.defer import Deferred

from kvtwist.client.operations import Condition, Delete, Put
from kvtwist.client.queues.inspection import (
    Found,
    entries,
    located,
    sort_keys,
    state_of,
    version_of_value,
)
from kvtwist.client.queues.model.layout import CANCELLED, JOB, Layout, id_of
from kvtwist.client.queues.model.lifecycle import after_crash
from kvtwist.client.queues.source import Source
from kvtwist.core.state.commands import OPERATIONS_MAX
from kvtwist.errors import (
    ConditionsFailed,
    DiskFull,
    KvtwistError,
    NotDone,
    OutcomeUnknown,
    TooLarge,
    Unavailable,
)
from kvtwist.runtime.gather import all_of

AT_ONCE: Final = OPERATIONS_MAX // 6
"""So many dead letters move in one batch: each has three deletes and three puts."""
CANCELS_AT_ONCE: Final = OPERATIONS_MAX // 7
"""So many jobs are cancelled in one batch: each has up to seven writes."""
CANCELLED_SECONDS: Final = 86_400.0
"""So long does ``wait`` know that a job was cancelled."""
BATCH_BYTES: Final = 1 << 20
"""A batch ends once its jobs' values have this size: each replica reads a value to delete it."""
BATCHES_IN_FLIGHT: Final = 4
CANCELS_IN_FLIGHT: Final = 32
REPORT_JOBS: Final = 1000
"""While `cancel_all` lists the jobs, it reports its progress after so many."""

Report: TypeAlias = Callable[[int, int], None]
"""Gets the number of listed jobs that have left the queue, and the number listed so far."""
_Work = TypeVar("_Work")


async def retry(source: Source, stored_id: bytes) -> bool:
    while found := await located(source, stored_id):
        if state_of(source, found) in ("waiting", "running"):
            break
        # If the job has changed since it was found, nothing is written, so look again.
        with suppress(ConditionsFailed):
            await _move(source, [found])
            return True
    return False


async def retry_all(source: Source) -> int:
    """A job that dies again meanwhile stays dead.

    :raises NotDone: only if no job was retried; else `OutcomeUnknown`.
    """
    dead, counts, jobs = source.layout.dead, list[int](), list[Found]()
    await source.read_clock()
    moved = set[bytes]()
    try:
        async for entry in entries(source.kv, dead):
            if id_of(entry.sort_key) not in moved and not entry.is_claimed:
                moved.add(id_of(entry.sort_key))
                jobs.append(Found(dead, entry))
            if len(jobs) == AT_ONCE:
                await _move_in_parts(source, jobs, counts)
                jobs = []
        await _move_in_parts(source, jobs, counts)
    except NotDone as error:
        if not (total := sum(counts)):
            raise
        message = f"{total:,} dead letters were retried, and others may remain: {error}"
        raise OutcomeUnknown(message, advice="") from error
    return sum(counts)


async def cancel(source: Source, stored_id: bytes) -> bool:
    while version := await version_of_value(source, stored_id):
        found, data = await located(source, stored_id), source.layout.data(stored_id)
        if found is None and source.layout == source.layout.dead:
            # It is not among the dead letters, so a call on those must leave it alone.
            break
        # A value without a job is left of a copy that was interrupted, and would keep its id.
        keys = data, source.layout.hint(stored_id), source.layout.progress(stored_id)
        deletes = [*map(Delete, keys)]
        when = [Condition(data, version)]
        if found is not None and found.entry.job is not None:
            deletes = _deletes(found.layout, found.entry.sort_key)
            when.append(Condition(found.entry.job.key, None))
        # A new job with this id may replace the hint before a waiter has read it.
        lasting = Put(source.layout.cancelled(stored_id), b"%d" % version, CANCELLED_SECONDS)
        # If the job has moved or left since it was found, nothing is written, so look again. An
        # unknown outcome is raised: another round would take its own success for a missing job.
        with suppress(ConditionsFailed):
            await _write_marked(source, deletes, [_mark(source, stored_id), lasting], when)
            return True
    return False


async def cancel_all(source: Source, report: Report, warn: Callable[[str], None]) -> int:
    """Cancel the jobs that are there now, and return their number.

    Listing them first lets the call end beside a producer. Jobs that have moved since are followed
    last: that is slow, and meanwhile workers would move the rest. If *source* is the dead letters,
    none is followed, so a job that was retried meanwhile stays, even if it has died again.

    :param warn: is called if the number may be too low.
    :raises NotDone: only if no job was cancelled; else `OutcomeUnknown`.
    """
    by_id = dict[bytes, tuple[Layout, bytes]]()
    async for layout, sort_key in sort_keys(source):
        by_id[id_of(sort_key)] = layout, sort_key
        if not len(by_id) % REPORT_JOBS:
            report(0, len(by_id))
    return await _cancel_listed(source, by_id, report, warn, source.layout != source.layout.dead)


async def purge(source: Source) -> int:
    """Like `cancel_all`, for the jobs that are waiting or delayed now."""
    layout, free = source.layout, entries(source.kv, source.layout)
    by_id = {
        id_of(each.sort_key): (layout, each.sort_key) async for each in free if not each.is_claimed
    }
    return await _cancel_listed(source, by_id, lambda *_: None, lambda _: None, False)


async def _cancel_listed(
    source: Source,
    by_id: Mapping[bytes, tuple[Layout, bytes]],
    report: Report,
    warn: Callable[[str], None],
    follows_moved: bool,
) -> int:
    if not by_id:
        return 0
    batches = _batches(by_id.values(), await _value_sizes(source, max(by_id)))
    run = _Cancellation(source, lambda done: report(done, len(by_id)))
    await run.for_each(batches, run.delete, BATCHES_IN_FLIGHT)
    if follows_moved:
        await run.for_each(run.moved, run.follow, CANCELS_IN_FLIGHT)
    total, errors = run.cancelled, run.errors
    is_unknown = run.in_doubt or any(isinstance(each, OutcomeUnknown) for each in errors)
    if errors and (total or is_unknown):
        message = f"at least {total:,} jobs were cancelled, and others may remain: {errors[0]}"
        raise OutcomeUnknown(message, advice="") from errors[0]
    if errors:
        raise errors[0]
    if run.in_doubt:
        warn("the count may be too low: a write got no answer, and its jobs have left the queue")
    return total


async def _value_sizes(source: Source, last_id: bytes) -> dict[bytes, int]:
    """Return the bytes of each value up to *last_id*, by id, as far as the nodes can tell."""
    prefix, end = source.layout.data(b""), source.layout.data(last_id) + b"\0"
    sizes = dict[bytes, int]()
    with suppress(Unavailable):  # a producer's transaction in doubt must not stop the call
        async for item in source.kv.scan(prefix, end=end, keys_only=True, has_sizes=True):
            sizes[item.key.removeprefix(prefix)] = int(item.value)
    return sizes


def _batches(
    jobs: Iterable[tuple[Layout, bytes]], sizes: Mapping[bytes, int]
) -> Iterator[list[tuple[Layout, bytes]]]:
    batch, size_bytes = [], 0
    for layout, sort_key in jobs:
        batch.append((layout, sort_key))
        size_bytes += sizes.get(id_of(sort_key), 0)
        if len(batch) == CANCELS_AT_ONCE or size_bytes >= BATCH_BYTES:
            yield batch
            batch, size_bytes = [], 0
    if batch:
        yield batch


@dataclass(slots=True)
class _Cancellation:
    """The state of one `cancel_all`.

    :ivar gone: the number of listed jobs that somebody else has finished or cancelled.
    :ivar moved: the ids of the jobs that were no longer at their listed sort keys.
    :ivar in_doubt: the number of batches that an attempt without an answer may have applied. Their
        jobs count as `gone`.
    """

    source: Source
    report: Callable[[int], None]
    cancelled: int = 0
    gone: int = 0
    in_doubt: int = 0
    moved: list[bytes] = field(default_factory=list)
    errors: list[KvtwistError] = field(default_factory=list)

    async def for_each(
        self, work: Iterable[_Work], step: Callable[[_Work], Awaitable[object]], in_flight: int
    ) -> None:
        """After an error no step begins, but those in flight end, so that their jobs count."""
        left = iter(work)

        async def take_steps() -> None:
            while not self.errors and (each := next(left, None)) is not None:
                try:
                    await step(each)
                except KvtwistError as error:
                    self.errors.append(error)
                self.report(self.cancelled + self.gone)

        await all_of(Deferred.fromCoroutine(take_steps()) for _ in range(in_flight))

    async def delete(self, jobs: Sequence[tuple[Layout, bytes]]) -> int:
        """Cancel the *jobs* that are still at their sort keys, and return their number.

        No sort key is used twice, so the conditions need no versions, and a claim fails no batch.

        A batch is atomic, so one missing job fails it, and the rest is sent again. Each further
        batch is smaller, which ends the recursion.
        """
        if not jobs or self.errors:
            return 0
        keys = [
            (layout.key(sort_key, JOB), layout.data(id_of(sort_key))) for layout, sort_key in jobs
        ]
        deletes = [each for layout, sort_key in jobs for each in _deletes(layout, sort_key)]
        when = [Condition(key, None) for pair in keys for key in pair]
        try:
            marks = [_mark(self.source, id_of(sort_key)) for _, sort_key in jobs]
            await _write_marked(self.source, deletes, marks, when)
            self.cancelled += len(jobs)
            return len(jobs)
        except ConditionsFailed as error:
            missing, unchanged = {each.key for each in error.failures}, []
            for (layout, sort_key), (job, data) in zip(jobs, keys, strict=True):
                if data in missing:
                    # A move keeps the value, so the job was finished or cancelled.
                    self.gone += 1
                elif job in missing:
                    # It has another sort key, or has become a dead letter. `follow` can find it.
                    self.moved.append(id_of(sort_key))
                else:
                    unchanged.append((layout, sort_key))
            return await self.delete(unchanged)
        except (TooLarge, OutcomeUnknown) as error:
            is_unknown, half = isinstance(error, OutcomeUnknown), len(jobs) // 2
            # Only a refusal for size is mended here, by halves, and one job cannot be halved. Any
            # other unknown outcome ends the call, which reports it.
            if not (half and _is_too_large(error)):
                raise
            # An attempt before the refusal may have been applied. The halves are safe even then,
            # because their conditions fail. But they count its jobs as `gone`, not as `cancelled`.
            self.in_doubt += is_unknown
            if cancelled := await self.delete(jobs[:half]) + await self.delete(jobs[half:]):
                self.in_doubt -= is_unknown  # a job was still there, so nothing had been applied
            return cancelled

    async def follow(self, stored_id: bytes) -> None:
        if await cancel(self.source, stored_id):
            self.cancelled += 1
        else:
            self.gone += 1


def _is_too_large(error: KvtwistError) -> bool:
    """Whether a batch was refused for its size: a gateway's database may allow fewer operations.

    After an attempt without an answer, that refusal is only the cause of the error.
    """
    return isinstance(error.__cause__ if isinstance(error, OutcomeUnknown) else error, TooLarge)


def _deletes(layout: Layout, sort_key: bytes) -> list[Delete]:
    """Return the writes that cancel the job at *sort_key*."""
    return [
        *layout.remove(sort_key),
        *layout.cleanup(sort_key),
        Delete(layout.progress(id_of(sort_key))),
    ]


def _mark(source: Source, stored_id: bytes) -> Put:
    return Put(source.layout.hint(stored_id), CANCELLED, CANCELLED_SECONDS)


async def _write_marked(
    source: Source, deletes: Sequence[Delete], marks: Sequence[Put], when: Sequence[Condition]
) -> None:
    """Cancelling is how one frees a full disk, so it does without the marks if it must."""
    marked = {each.key for each in marks}
    try:
        await source.kv.batch(*(e for e in deletes if e.key not in marked), *marks, when=when)
    except DiskFull:
        await source.kv.batch(*deletes, when=when)


async def _move_in_parts(source: Source, jobs: Sequence[Found], counts: list[int]) -> None:
    """Move *jobs*, in halves if they are too many for one batch.

    :param counts: gets the number of jobs that each batch has moved, even if a later one fails.
    """
    try:
        counts.append(await _move_unchanged(source, jobs))
    except (TooLarge, OutcomeUnknown) as error:
        # An `OutcomeUnknown` can be a refusal for size after an attempt without an answer. The
        # halves are safe even then: each move is conditional on the job's old key.
        half, first = len(jobs) // 2, len(counts)
        if not (half and _is_too_large(error)):
            raise
        try:
            await _move_in_parts(source, jobs[:half], counts)
            await _move_in_parts(source, jobs[half:], counts)
        except NotDone:
            # `NotDone` may pass only if the whole batch is known not to be applied. Otherwise the
            # unknown outcome is raised below.
            if isinstance(error, TooLarge) or any(counts[first:]):
                raise
        if isinstance(error, OutcomeUnknown) and not any(counts[first:]):
            raise  # only a job that was still there proves that nothing had been applied


async def _move_unchanged(source: Source, jobs: Sequence[Found]) -> int:
    while jobs:
        try:
            await _move(source, jobs)
            break
        except ConditionsFailed as error:
            # Nothing was moved. A job that somebody has claimed, retried or cancelled is left out.
            changed = {each.key for each in error.failures}
            jobs = [each for each in jobs if each.entry.job and each.entry.job.key not in changed]
    return len(jobs)


async def _move(source: Source, jobs: Sequence[Found]) -> None:
    """To the end of the queue. A dead letter has all its attempts again."""
    writes, when, queue = list[Put | Delete](), list[Condition](), Layout(source.layout.prefix)
    for layout, entry in jobs:
        assert entry.job is not None
        metadata = after_crash(entry.read_metadata(), entry.attempts, source.policy, 0.0)
        metadata = metadata.afresh() if layout == layout.dead else metadata
        writes += layout.move(
            entry.sort_key, queue, source.new_sort_key(id_of(entry.sort_key)), metadata
        )
        when.append(Condition(entry.job.key, entry.job.version))
    await source.kv.batch(*writes, when=when)
