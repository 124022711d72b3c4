"""Waits for the end of a job, and reads its result."""

from __future__ import annotations

from contextlib import suppress
from math import inf
from typing import Final

from twisted.internet.defer import Deferred

from kvtwist.client.queues.inspection import located, version_of_value
from kvtwist.client.queues.model.layout import CANCELLED, Layout, shown
from kvtwist.client.queues.source import Source
from kvtwist.client.recipes.outages import (
    persist,
)
from kvtwist.errors import JobFailed, KvtwistError

SEARCH_SECONDS: Final = 1.0
"""A job that has a value, but was not found, is searched for again after so long."""


def read_result(source: Source, stored_id: bytes) -> Deferred[bytes | None]:
    reading = source.kv.get(source.layout.result(stored_id))
    return reading.addCallback(lambda record: None if record is None else record.value)


def wait_for_result(source: Source, stored_id: bytes, seconds: float) -> Deferred[bytes | None]:
    """Return the result of a job once it has left. With *seconds* of 0, look once.

    :raises JobFailed: when it is a dead letter, or was cancelled.
    :raises TimeoutError: after *seconds*.
    """
    kv, source = source.kv, source._replace(layout=Layout(source.layout.prefix))
    what = f"the job {shown(stored_id)!r} of {source.what}"
    first_version = 0  # of its value: a later job with the same id has another
    outage: KvtwistError | None = None

    def late(*_: object) -> None:
        news = "has not ended" if outage is None else f"could not be read ({outage})"
        raise TimeoutError(f"{what} {news} within {seconds:g} s") from outage

    async def follow() -> None:
        nonlocal first_version, outage
        while True:
            found = await located(source, stored_id)
            version, outage = await version_of_value(source, stored_id), None
            first_version = first_version or version
            if not version or version != first_version:
                # The job has left. Another version belongs to a later job with the same id.
                return
            if found is not None and found.layout == found.layout.dead:
                error = found.entry.read_metadata().error or "its error is unknown"
                raise JobFailed(f"{what} is a dead letter: {error}")
            if not seconds:
                late()
            if found is not None and found.entry.job is not None:
                # Each claim changes this key, but only a move or the job's end deletes it.
                await _until_deleted(source, found.entry.job.key, found.entry.job.version)
                continue
            # The search can miss a job that keeps moving.
            with suppress(TimeoutError):
                data = source.layout.data(stored_id)
                await kv.wait(data, version, timeout_seconds=SEARCH_SECONDS)

    async def result() -> bytes | None:
        nonlocal outage
        try:
            await follow()
            return await _result_unless_cancelled(source, stored_id, first_version)
        except KvtwistError as error:
            outage = error
            raise

    # `persist` must not give up before the timer, or an outage would raise either of two errors.
    waiting = Deferred.fromCoroutine(persist(kv, result, kv.seconds() + 2 * seconds))
    return waiting.addTimeout(seconds, kv.reactor, late) if 0 < seconds < inf else waiting


async def _result_unless_cancelled(source: Source, stored_id: bytes, version: int) -> bytes | None:
    """:param version: of the job's value; 0 if the job had left before the wait."""
    if (value := await read_result(source, stored_id)) is not None:
        return value
    kv, layout = source.kv, source.layout
    hint = await kv.get(layout.hint(stored_id))
    if hint is None or hint.value != CANCELLED:
        mark = await kv.get(layout.cancelled(stored_id)) if version else None
        if mark is None or mark.value != b"%d" % version:
            return None
    raise JobFailed(f"the job {shown(stored_id)!r} of {source.what} was cancelled")


async def _until_deleted(source: Source, key: bytes, version: int) -> None:
    while record := await source.kv.wait(key, version):
        version = record.version
