"""Turns each `Enqueue` of a batch or a transaction into the writes of a job.

A job with a chosen id is put on condition that no value has that id. If one has, the request is
sent again without the job, on the opposite condition. So the choice is part of the commit.

Hints must not take the room of a program's operations. So if a request is too large with them, it
is sent without them, and they follow. A job's trace context is then left out.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial, wraps
from secrets import randbits
from typing import Any, Final, Literal, TypeVar, cast

from twisted.internet.defer import Deferred

from kvtwist.client.kv.kv import KV
from kvtwist.client.operations import (
    TTL_SECONDS_MAX,
    Condition,
    Delete,
    Enqueue,
    Fence,
    Operation,
    Put,
    WholePut,
    checked_batch,
    checked_bytes,
    checked_list,
)
from kvtwist.client.queues.model.failures import type_name
from kvtwist.client.queues.model.layout import (
    HINT_SECONDS,
    JOB,
    METADATA,
    TIMED,
    Layout,
    due_seconds,
    first_sort_key,
    shown,
    sort_key_of,
)
from kvtwist.client.queues.model.metadata import JobMetadata
from kvtwist.client.queues.model.spans import JobSpan, JobTracer, begin_span
from kvtwist.client.queues.source import Source, known_queue
from kvtwist.client.recipes.held_lock import HeldLock, check_held, fenced
from kvtwist.errors import ConditionsFailed, JobExists, KvtwistError, TooLarge

Kind = Literal["batch", "transaction"]
_Method = TypeVar("_Method", bound=Callable[..., object])
HINTS_AT_ONCE: Final = 50
"""With their conditions, they fit into one transaction of etcd."""


@dataclass(slots=True)
class _NewJob:
    source: Source
    wanted: Enqueue
    stored_id: bytes
    sort_key: bytes
    delay_seconds: float
    exists: bool = False
    span: JobSpan | None = None
    put_digest: str = ""

    @property
    def data(self) -> bytes:
        return self.source.layout.data(self.stored_id)

    def puts(self, with_trace: bool) -> list[Put]:
        source, seconds = self.source, self.delay_seconds
        due_at = 0.0 if self.wanted._due_seconds is None else due_seconds(self.sort_key)
        metadata = JobMetadata(put_at=source.seconds(), due_at=due_at) if seconds else None
        trace_metadata = []
        if with_trace and self.span is not None and self.span.context[0]:
            parent, state = self.span.context
            traced = (metadata or JobMetadata(put_at=source.seconds()))._replace(
                traceparent=parent, tracestate=state
            )
            if metadata is None:  # it has only the trace, so it expires as a hint does
                trace_metadata = [
                    Put(source.layout.key(self.sort_key, METADATA), traced.encoded(), HINT_SECONDS)
                ]
            else:
                metadata = traced
        job, *others = source.layout.enter(self.sort_key, metadata, seconds)
        if self.wanted._is_once or self.put_digest:
            said = JobMetadata(is_once=self.wanted._is_once, put_digest=self.put_digest)
            job = Put(job.key, said.encoded())
        return _whole([Put(self.data, self.wanted.value), job, *others, *trace_metadata])

    def hints(self) -> list[Put]:
        return _whole(self.source.layout.hints(self.sort_key, self.delay_seconds))


def generated_id(stamp_us: int) -> bytes:
    """Return a new id for a job, which begins with this Unix time."""
    return b"%014x%016x" % (stamp_us, randbits(64))


def _send_spans(tracer: JobTracer, jobs: Sequence[_NewJob]) -> list[JobSpan]:
    """Begin one span for the jobs of each queue."""
    by_queue: dict[Layout, list[_NewJob]] = {}
    for job in jobs:
        by_queue.setdefault(job.source.layout, []).append(job)
    for queue, own in by_queue.items():
        span = begin_span(
            own[0].source.kv.links.log,
            tracer._send_span,
            queue,
            [shown(job.stored_id) for job in own],
        )
        for job in own:
            job.span = span
    return [own[0].span for own in by_queue.values() if own[0].span is not None]


async def _send_hints(root: KV, jobs: Sequence[_NewJob], end_seconds: float) -> None:
    """Write the hints of the jobs that are still at their first sort key."""
    by_queue: dict[Layout, list[tuple[bytes, Put]]] = {}
    for job in jobs:
        key = job.source.layout.key(job.sort_key, JOB)
        by_queue.setdefault(job.source.layout, []).extend((key, each) for each in job.hints())
    for hints in by_queue.values():
        for first in range(0, len(hints), HINTS_AT_ONCE):
            left = dict(hints[first : first + HINTS_AT_ONCE])
            while left:
                timed = root.with_timeout(end_seconds - root.seconds())
                try:
                    await timed.batch(*left.values(), when=[Condition(k, None) for k in left])
                    break
                except ConditionsFailed as error:
                    # These jobs have moved or left, so their hints would be wrong.
                    for each in error.failures:
                        del left[each.key]


def _whole(puts: list[Put]) -> list[Put]:
    return [WholePut(each.key, each.value, each.ttl_seconds) for each in puts]


def _sort_key_at(source: Source, stored_id: bytes, due_at: float) -> tuple[bytes, float]:
    """Return the sort key and the delay of a job that is due at this Unix time."""
    earliest, _ = source.known.clock.bounds(source.kv)
    seconds = max(0.0, due_at - earliest)
    if seconds > TTL_SECONDS_MAX:
        raise ValueError(f"due_at is at most {TTL_SECONDS_MAX:,} seconds from now")
    if seconds:
        return sort_key_of(int(due_at * 1e6) + 1 | TIMED, stored_id), seconds
    return source.new_sort_key(stored_id), 0.0


@dataclass(frozen=True, slots=True)
class Commit:
    """One batch or transaction. Its arguments are checked when it is made, by `checked_commit`.

    :ivar root: *kv* without a prefix.
    :ivar own: come after *operations* but before their jobs, and have no results.
    :ivar needed: if this job exists, nothing is done, and `send` raises `JobExists`.
    :ivar cleanup: come after *own*, and are sent as hints are.
    :ivar put_digest: is stored with *needed*.
    """

    kv: KV
    root: KV
    operations: Sequence[Operation]
    when: Sequence[Condition]
    held: HeldLock | None = None
    needed: Enqueue | None = None
    own: Sequence[Put | Delete] = ()
    cleanup: Sequence[Delete] = ()
    put_digest: str = ""

    async def send(self, kind: Kind) -> tuple[Any, ...]:
        """Returns the results of `operations`, within the timeout of `kv`."""
        kv = self.kv
        end_seconds = kv.seconds() + kv.timeout_seconds
        wanted = [each for each in self.operations if isinstance(each, Enqueue)]
        jobs = [await self._new_job(each, end_seconds) for each in wanted]
        keys = {each.data for each in jobs}
        if len({each.removeprefix(kv.prefix) for each in keys}) < len(keys):
            raise ValueError(
                "two queues with one name, but two prefixes, cannot get the same id here"
            )
        indexing = [each.source.register() for each in jobs]
        tracer, error_type = kv.links.on_call, ""
        spans = _send_spans(tracer, jobs) if isinstance(tracer, JobTracer) else []
        try:
            while True:
                try:
                    results = await self._send(kind, jobs, end_seconds)
                    break
                except ConditionsFailed as error:
                    # Nothing was written. `_learn` returns only if all that failed were guesses of
                    # which ids exist, and has corrected them. An unknown outcome is not retried,
                    # because the operations could be applied twice.
                    self._learn(jobs, error)
        except Exception as error:
            error_type = "" if isinstance(error, JobExists | ConditionsFailed) else type_name(error)
            raise
        finally:
            for span in spans:
                span.end(kv.links.log, error_type)
        for each in indexing:  # the program may exit next
            await each
        return results

    async def _new_job(self, wanted: Enqueue, end_seconds: float) -> _NewJob:
        root, layout = self.root, Layout(*wanted._layout)
        timed = root.with_timeout(end_seconds - root.seconds())
        source = Source(timed, root, known_queue(root, layout), layout)
        seconds, due_at = wanted.delay_seconds, wanted._due_seconds
        await source.read_clock(seconds > 0 or due_at is not None)
        stamp_us = source.known.clock.stamp_us(root)
        stored_id = wanted._stored_id or generated_id(stamp_us)
        if due_at is not None:
            sort_key, seconds = _sort_key_at(source, stored_id, due_at)
        elif seconds or wanted._stored_id:
            sort_key = source.new_sort_key(stored_id, seconds)
        else:
            sort_key = first_sort_key(stored_id)
        digest = self.put_digest if wanted is self.needed else ""
        return _NewJob(source, wanted, stored_id, sort_key, seconds, put_digest=digest)

    async def _send(
        self, kind: Kind, jobs: Sequence[_NewJob], end_seconds: float
    ) -> tuple[Any, ...]:
        kv = self.kv
        plain = [each for each in self.operations if not isinstance(each, Enqueue)]
        # A job that is done frees its id for its own successor.
        freed = {kv.prefix + checked_bytes("key", each.key) for each in self.own}
        when, added, ids, seen = [*self.when], [], [], set()
        for job in jobs:
            # Of several jobs with one id, only the first can be added, so only it gets a condition.
            is_new = not job.exists and job.data not in seen
            if job.wanted._stored_id and job.data not in freed and job.data not in seen:
                when.append(Fence(job.data, None if job.exists else 0))
            added += [job] if is_new else []
            ids.append(shown(job.stored_id) if is_new else None)
            seen.add(job.data)
        timed = kv
        if jobs:
            timed = timed.with_timeout(end_seconds - kv.seconds())
        send = partial(fenced, self.held, timed.batch if kind == "batch" else timed.transaction)
        writes = [*plain, *self.own, *(put for job in added for put in job.puts(with_trace=True))]
        hints = [*self.cleanup, *(put for job in added for put in job.hints())]
        try:
            results = iter(await send(*writes, *hints, when=when))
        except TooLarge:
            # The refusal is certain: after an attempt without an answer, the error would be
            # `OutcomeUnknown`. So a smaller request may follow, if there is anything to leave out.
            if not hints and not any(job.span for job in added):
                raise
            writes = [
                *plain,
                *self.own,
                *(put for job in added for put in job.puts(with_trace=False)),
            ]
            results = iter(await send(*writes, when=when))
            # The commit has succeeded. An error from here on would make the caller repeat it.
            if self.cleanup:
                with suppress(KvtwistError):
                    await timed.with_timeout(end_seconds - kv.seconds()).batch(*self.cleanup)
            with suppress(KvtwistError):
                await _send_hints(self.root, added, end_seconds)
        new_ids = iter(ids)
        return tuple(next(new_ids if isinstance(e, Enqueue) else results) for e in self.operations)

    def _learn(self, jobs: Sequence[_NewJob], error: ConditionsFailed) -> None:
        """Note which jobs exist.

        :raises JobExists: when `needed` does, even if a condition of the caller has failed. The
            first put of that job may have seen to that.
        :raises ConditionsFailed: when a condition of the caller has failed.
        """
        versions = {each.key: each.version for each in error.failures}
        found = set[bytes]()
        for job in jobs:
            key = job.data.removeprefix(self.kv.prefix)
            if job.wanted._stored_id and bool(versions.get(key, job.exists)) != job.exists:
                job.exists = not job.exists
                found.add(key)
            if job.exists and job.wanted is self.needed:
                value = next(each.value for each in error.failures if each.key == key)
                text = f"a job has the id {shown(job.stored_id)!r} already: nothing was written"
                raise JobExists(text, value=value) from None
        if not found:
            raise error
        if others := [each for each in error.failures if each.key not in found]:
            own = ConditionsFailed(error.args[0], failures=others)
            own._call = error._call
            raise own from None


def commit_jobs(
    kv: KV,
    kind: Kind,
    operations: Sequence[Operation],
    when: Iterable[Condition],
    held: HeldLock | None,
) -> Deferred[tuple[Any, ...]]:
    """Send a batch or a transaction that has an `Enqueue`."""
    conditions = checked_commit(kind, operations, when, kind)
    check_held(held)
    commit = Commit(kv, kv.without_prefix(), operations, conditions, held)
    return Deferred.fromCoroutine(commit.send(kind))


def refusing_functions(enqueue: _Method) -> _Method:
    """Explain the `TypeError` of ``enqueue(function, *arguments)``, which is how RQ adds a job."""

    @wraps(enqueue)
    def call(queue: object, /, *arguments: object, **keywords: object) -> object:
        try:
            return enqueue(queue, *arguments, **keywords)
        except TypeError as error:
            if len(arguments) > 1 or any(map(callable, arguments)):
                advice = "The worker chooses a job's function. Add the job with put(value)"
                raise TypeError(f"{error}. {advice}") from None
            raise

    return cast("_Method", call)


def checked_commit(
    kind: Kind, operations: Sequence[Operation], when: Iterable[Condition], call: str
) -> list[Condition]:
    """Check the arguments of a `Commit`, and return its conditions.

    :raises TypeError, ValueError: when an argument is invalid.
    """
    for each in operations:
        if isinstance(each, Enqueue):
            each._warning.dismiss()
    conditions = checked_list("when", when)
    plain = [each for each in operations if not isinstance(each, Enqueue)]
    given: Sequence[object] = plain
    if wrong := [each for each in given if not isinstance(each, Operation)]:
        raise TypeError(
            f"{call} takes operations such as Put(...), not a {type(wrong[0]).__name__}"
        )
    if plain or conditions:
        checked_batch(plain, conditions, kind)
    return conditions
