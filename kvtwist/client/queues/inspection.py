"""Looks at the jobs of a queue without changing a key. None of it is a snapshot."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing, suppress
from typing import Final, Literal, NamedTuple, TypeAlias, get_args

from kvtwist.client.kv.kv import KV
from kvtwist.client.queues.claiming.progress import read_progress_text
from kvtwist.client.queues.finding.clock import is_delayed
from kvtwist.client.queues.finding.survey import LOCK_SECONDS, PAGE_KEYS
from kvtwist.client.queues.model.layout import (
    JOB,
    Entry,
    Layout,
    due_seconds,
    first_sort_key,
    id_of,
    prefix_of,
    shown,
)
from kvtwist.client.queues.model.lifecycle import after_crash
from kvtwist.client.queues.source import Source
from kvtwist.client.records import Item
from kvtwist.core.rights import INDEX_PREFIX
from kvtwist.core.ring import tag
from kvtwist.errors import Unavailable
from kvtwist.pickles import pickled_in
from kvtwist.runtime.gather import all_of

JobState: TypeAlias = Literal["waiting", "delayed", "running", "dead"]
STATES: Final[tuple[JobState, ...]] = get_args(JobState)
QUEUES_AT_ONCE: Final = 16
PASSES: Final = 3
"""A search can miss a job that moves meanwhile. So it is repeated."""
YEAR_10000_SECONDS: Final = 253_402_300_800.0


@pickled_in("kvtwist.client")
class QueueStats(NamedTuple):
    """The number of jobs in each state.

    :ivar oldest_seconds: how long the first waiting job has been due; 0 without one.
    :ivar prefix: the start of *name* that comes from ``with_prefix``. The queues
        ``with_prefix("app:").queue("mail")`` and ``queue("app:mail")`` differ only in this.
    """

    name: bytes
    waiting: int
    delayed: int
    running: int
    dead: int
    oldest_seconds: float
    prefix: bytes


class _JobFields(NamedTuple):
    id: str
    state: JobState
    value: bytes
    attempts: int
    error: str | None
    worker: str | None
    put_at: float | None
    due_at: float
    started_at: float | None
    failed_at: float | None


@pickled_in("kvtwist.client")
class JobInfo(_JobFields):
    """The state of one job.

    Times are Unix times in seconds. A field is ``None`` if it is unknown, or the event has not
    happened.

    :ivar attempts: the number of attempts, including a running one, but not those that were
        released.
    :ivar worker: the host name, process id and a random suffix of the last attempt's worker.
    :ivar traceback: the traceback of a dead letter's error. It is an attribute, and not in the
        tuple.
    :ivar progress: what the running attempt has last passed to `Job.progress`. It is an attribute
        too.
    """

    traceback: str | None = None
    progress: str | None = None


class Found(NamedTuple):
    """A job, in its queue or among the dead letters."""

    layout: Layout
    entry: Entry


async def entries(kv: KV, layout: Layout, sort_key: bytes = b"") -> AsyncGenerator[Entry]:
    """All jobs, or the one at *sort_key*. A transaction in doubt counts as not yet done."""
    prefix, carried = layout.sort_keys + sort_key, list[Item]()
    start: bytes | None = prefix
    while start is not None:
        page = await kv.peek(prefix, start, PAGE_KEYS)
        if locked := [key for key in page.locked if layout.parse(key)[1] == JOB]:
            timed = kv.with_timeout(LOCK_SECONDS)
            with suppress(Unavailable):
                await all_of(timed.get(key) for key in locked)
            page = await kv.peek(prefix, start, PAGE_KEYS)
        found, carried = layout.whole_entries(carried + page.items, page.next_start is None)
        start = page.next_start
        for each in found:
            if each.job is not None:
                yield each


async def _entries_backwards(kv: KV, layout: Layout) -> AsyncGenerator[Entry]:
    """All jobs, from the last one. Unlike `entries`, it waits for transactions in doubt."""
    end, carried, is_end = None, list[Item](), False
    while not is_end:
        scan = kv.scan(layout.sort_keys, end=end, limit=PAGE_KEYS, reverse=True)
        page = [each async for each in scan]
        is_end, end = len(page) < PAGE_KEYS, page[-1].key if page else None
        found, carried = layout.whole_entries(carried + page, is_end)
        for each in found:
            if each.job is not None:
                yield each


async def count_jobs(kv: KV, layout: Layout) -> int:
    return sum([1 async for _ in entries(kv, layout)])


async def listed(
    source: Source, state: JobState | None, limit: float, reverse: bool = False
) -> list[JobInfo]:
    chosen: list[Found] = []
    async with aclosing(_all(source, state, reverse)) as jobs:
        async for found in jobs:
            if state in (None, state_of(source, found)):
                chosen.append(found)
            if len(chosen) >= limit:
                break
    return await _described(source, chosen)


async def sort_keys(source: Source) -> AsyncGenerator[tuple[Layout, bytes]]:
    """Yield the sort keys of all jobs and dead letters. A job that moves meanwhile may come
    twice."""
    async for found in _all(source, None):
        yield found.layout, found.entry.sort_key


async def described(source: Source, stored_id: bytes) -> JobInfo | None:
    found = await located(source, stored_id)
    return next(iter(await _described(source, [found] if found else [])), None)


async def located(source: Source, stored_id: bytes) -> Found | None:
    """Find a job by its id. Only if its hint is missing or outdated does it read the queue up to
    that job."""
    kv, layout = source.kv, source.layout
    await source.read_clock(True)
    searches, missed = 0, b""
    while searches < PASSES and await version_of_value(source, stored_id):
        hint = await kv.get(layout.hint(stored_id))
        sort_key = hint.value[:1000] if hint and hint.value else first_sort_key(stored_id)
        if sort_key != missed:  # after a miss, it looks whether the job has just moved or left
            found = await _search(kv, _parts(Layout(layout.prefix)), sort_key, stored_id)
            missed = sort_key
        else:
            found = await _search(kv, _parts(layout)[::-1], b"", stored_id)
            searches += 1
        if found is not None:
            return found if found.layout in _parts(layout) else None
    return None


async def _search(kv: KV, parts: list[Layout], sort_key: bytes, stored_id: bytes) -> Found | None:
    for part in parts:
        async with aclosing(entries(kv, part, sort_key)) as jobs:
            async for entry in jobs:
                if id_of(entry.sort_key) == stored_id:
                    return Found(part, entry)
    return None


async def version_of_value(source: Source, stored_id: bytes) -> int:
    key = source.layout.data(stored_id)
    scan = source.kv.scan(key, end=key + b"\0", keys_only=True)
    return sum([each.version async for each in scan])


async def prefixes(
    kv: KV, prefix: bytes, is_thorough: bool, scan: Callable[..., AsyncIterator[Item]] | None = None
) -> list[bytes]:
    """Return the prefixes of the queues in the index. If *is_thorough*, search all keys too.

    :param scan: replaces `KV.scan`, for whole keys.
    """
    found, scan = set[bytes](), scan or kv.without_prefix().scan
    for whole in _readable(kv, kv.prefix + prefix):
        for hidden in (INDEX_PREFIX, b"") if is_thorough else (INDEX_PREFIX,):
            async for item in scan(hidden + whole, keys_only=True):
                if hidden or not item.key.startswith(INDEX_PREFIX):
                    found.add(prefix_of(item.key.removeprefix(hidden + kv.prefix)))
    # Any client can write keys that only look like those of a queue.
    tagged = (each for each in found if each and tag(each) != each)
    return sorted(tagged, key=lambda each: (Layout(each).name, Layout(each).client_prefix))


def _readable(kv: KV, whole: bytes) -> list[bytes]:
    """The parts of *whole* that the certificate allows. Without any, a node shall refuse it."""
    allowed = kv.links.readable_prefixes()
    parts = [each for each in allowed if each.startswith(whole)]
    return parts if parts and not whole.startswith(allowed) else [whole]


def state_of(source: Source, found: Found) -> JobState:
    if found.layout == found.layout.dead:
        return "dead"
    if found.entry.is_claimed:
        return "running"
    earliest, _ = source.known.clock.bounds(source.kv)
    return "delayed" if is_delayed(found.entry, earliest) else "waiting"


def checked_state(state: JobState | None) -> JobState | None:
    if state not in (None, *STATES):
        raise ValueError(f"state is one of {', '.join(STATES)}, or None, not {state!r}")
    return state


def _parts(layout: Layout) -> list[Layout]:
    return [*dict.fromkeys((layout, layout.dead))]


async def _all(
    source: Source, state: JobState | None, reverse: bool = False
) -> AsyncGenerator[Found]:
    await source.read_clock(True)
    read = _entries_backwards if reverse else entries
    for part in _parts(source.layout)[:: -1 if reverse else 1]:
        if state is None or (state == "dead") == (part == part.dead):
            async with aclosing(read(source.kv, part)) as jobs:
                async for entry in jobs:
                    yield Found(part, entry)


async def _described(source: Source, jobs: list[Found]) -> list[JobInfo]:
    layout, ids = source.layout, [id_of(each.entry.sort_key) for each in jobs]
    running = [id_of(each.entry.sort_key) for each in jobs if each.entry.is_claimed]
    records = await source.kv.get_many([*map(layout.data, ids), *map(layout.progress, running)])
    infos = []
    for found, stored_id in zip(jobs, ids, strict=True):
        if record := records[layout.data(stored_id)]:
            infos.append(info := _info(source, found, record.value))
            if found.entry.claim and (report := records.get(layout.progress(stored_id))):
                info.progress = read_progress_text(report.value, found.entry.claim.value)
    return infos


def _info(source: Source, found: Found, value: bytes) -> JobInfo:
    entry, metadata = found.entry, found.entry.read_metadata()
    if entry.claim is not None and entry.is_claimed:
        metadata = metadata._replace(worker=entry.claim.value.decode(errors="replace"))
    else:
        metadata = after_crash(metadata, entry.attempts, source.policy, 0.0)
    info = JobInfo(
        shown(id_of(entry.sort_key)),
        state_of(source, found),
        value,
        metadata.buried_after or entry.attempts,
        _text(metadata.error),
        _text(metadata.worker),
        _time(metadata.put_at),
        round(due_seconds(entry.sort_key), 3),
        _time(metadata.started_at),
        _time(metadata.failed_at),
    )
    info.traceback = _text(metadata.traceback)
    return info


def _text(text: str) -> str | None:
    """An error may have lone surrogates, which no encoding takes."""
    return text.encode(errors="backslashreplace").decode() or None


def _time(seconds: float) -> float | None:
    """Damaged metadata may have any number, also NaN."""
    return seconds if 0 < seconds < YEAR_10000_SECONDS else None
