"""Retries and cancels jobs that the caller has not claimed."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from twisted.internet.defer import Deferred

from kvtwist.api.operations import Condition, Delete, Put
from kvtwist.concurrency.gather import all_of
from kvtwist.core.state.commands import OPERATIONS_MAX
from kvtwist.errors import ConditionsFailed, KvtwistError, NotDone, OutcomeUnknown
from kvtwist.recipes.queues.inspection import (
    Found,
    entries,
    located,
    state_of,
    stored_ids,
    version_of_value,
)
from kvtwist.recipes.queues.model.layout import Layout, id_of
from kvtwist.recipes.queues.model.lifecycle import after_crash
from kvtwist.recipes.queues.source import Source

AT_ONCE: Final = OPERATIONS_MAX // 6
"""So many dead letters move in one batch: each has three deletes and three puts."""
CANCELS_IN_FLIGHT: Final = 32


async def retry(source: Source, stored_id: bytes) -> bool:
    while found := await located(source, stored_id):
        if state_of(source, found) in ("waiting", "running"):
            break
        with suppress(ConditionsFailed):
            await _move(source, [found])
            return True
    return False


async def retry_all(source: Source) -> int:
    """A job that dies again meanwhile stays dead.

    :raises NotDone: only if no job was retried; else `OutcomeUnknown`.
    """
    dead, total, jobs = source.layout.dead, 0, list[Found]()
    await source.read_clock()
    moved = set[bytes]()
    try:
        async for entry in entries(source.kv, dead):
            if id_of(entry.place) not in moved and not entry.is_claimed:
                moved.add(id_of(entry.place))
                jobs.append(Found(dead, entry))
            if len(jobs) == AT_ONCE:
                total, jobs = total + await _move_unchanged(source, jobs), []
        return total + await _move_unchanged(source, jobs)
    except NotDone as error:
        if not total:
            raise
        message = f"{total:,} dead letters were retried, and others may remain: {error}"
        raise OutcomeUnknown(message, advice="") from error


async def cancel(source: Source, stored_id: bytes) -> bool:
    kv = source.kv
    while version := await version_of_value(source, stored_id):
        found, data = await located(source, stored_id), source.layout.data(stored_id)
        if found is None and source.layout == source.layout.dead:
            break
        # A value without a job is left of a copy that was interrupted, and would keep its id.
        deletes = [Delete(data), Delete(source.layout.hint(stored_id))]
        when = [Condition(data, version)]
        if found is not None and found.entry.job is not None:
            place = found.entry.place
            deletes = [*found.layout.remove(place), *found.layout.cleanup(place)]
            when.append(Condition(found.entry.job.key, None))
        with suppress(ConditionsFailed):
            await kv.batch(*deletes, Delete(source.layout.progress(stored_id)), when=when)
            return True
    return False


async def cancel_all(source: Source) -> int:
    """Cancel the jobs that are there now, one by one, and return their number.

    :raises NotDone: only if no job was cancelled; else `OutcomeUnknown`.
    """
    ids, total, errors = iter(await stored_ids(source)), 0, list[KvtwistError]()

    async def cancel_some() -> None:
        nonlocal total
        while not errors and (stored_id := next(ids, None)) is not None:
            try:
                is_cancelled = await cancel(source, stored_id)
                total += is_cancelled
            except KvtwistError as error:
                errors.append(error)

    await all_of(Deferred.fromCoroutine(cancel_some()) for _ in range(CANCELS_IN_FLIGHT))
    if errors and (total or any(isinstance(each, OutcomeUnknown) for each in errors)):
        message = f"at least {total:,} jobs were cancelled, and others may remain: {errors[0]}"
        raise OutcomeUnknown(message, advice="") from errors[0]
    if errors:
        raise errors[0]
    return total


async def _move_unchanged(source: Source, jobs: Sequence[Found]) -> int:
    while jobs:
        try:
            await _move(source, jobs)
            break
        except ConditionsFailed as error:
            changed = {each.key for each in error.failures}
            jobs = [each for each in jobs if each.entry.job and each.entry.job.key not in changed]
    return len(jobs)


async def _move(source: Source, jobs: Sequence[Found]) -> None:
    """To the end of the queue. A dead letter has all its attempts again."""
    writes, when, queue = list[Put | Delete](), list[Condition](), Layout(source.layout.prefix)
    for layout, entry in jobs:
        assert entry.job is not None
        note = after_crash(entry.read_note(), entry.attempts, source.policy, 0.0)
        note = note.afresh() if layout == layout.dead else note
        writes += layout.move(entry.place, queue, source.new_place(id_of(entry.place)), note)
        when.append(Condition(entry.job.key, entry.job.version))
    await source.kv.batch(*writes, when=when)
