"""``put``. If its id is taken, it returns only where it has dropped nothing."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import fields, replace
from datetime import timedelta
from hashlib import blake2b

from twisted.internet.defer import Deferred

from kvtwist.client.operations import Condition, Enqueue, Operation
from kvtwist.client.queues.enqueue import Commit, checked_commit
from kvtwist.client.queues.inspection import located, version_of_value
from kvtwist.client.queues.model.layout import Layout, shown
from kvtwist.client.queues.source import Source
from kvtwist.client.recipes.held_lock import HeldLock, check_held
from kvtwist.errors import JobExists


def put_job(
    source: Source,
    job: Enqueue,
    operations: Sequence[Operation] = (),
    when: Iterable[Condition] = (),
    held: HeldLock | None = None,
    exist_ok: bool | None = None,
) -> Deferred[str]:
    """Commit *job* with *operations*. Returns its id, or an empty text if it was there already."""
    call = "put(value, ..., id=..., delay_seconds=...)"
    conditions = checked_commit("transaction", (*operations, job), when, call)
    check_held(held)
    digest = ""
    if job._stored_id and operations:
        others = [(e._layout, e._stored_id) for e in operations if isinstance(e, Enqueue)]
        if (job._layout, job._stored_id) in others:
            raise ValueError(f"put and one of its operations have the id {shown(job._stored_id)!r}")
        digest = _digest(operations)
    commit = Commit(
        source.kv, source.root, (*operations, job), conditions, held, job, put_digest=digest
    )
    return Deferred.fromCoroutine(_put(source, job, commit, exist_ok))


async def _put(source: Source, job: Enqueue, commit: Commit, exist_ok: bool | None) -> str:
    """Commit the job, and decide what it means if its id is taken.

    With *exist_ok* ``None``, the caller may be repeating a ``put`` whose outcome was unknown. So a
    job that the same call has made counts as success, and any other job is an error.
    """
    kv, has_operations = source.kv, len(commit.operations) > 1
    end_seconds = kv.seconds() + kv.timeout_seconds
    while True:
        try:
            results = await commit.send("transaction" if has_operations or commit.when else "batch")
            return str(results[-1])
        except JobExists as error:
            if exist_ok:
                if has_operations or error.value not in (None, job.value):
                    dropped = "its value and its operations" if has_operations else "its value"
                    kv.links.log.report(
                        f"{source.what} has a job {shown(job._stored_id)!r} already,",
                        f"so put has dropped {dropped}. To handle that, leave out exist_ok=True",
                    )
                return ""
            if exist_ok is not None:
                raise
            value = error.value
        timed = source._replace(kv=kv.with_timeout(end_seconds - kv.seconds()))
        if await _is_repeated(timed, job, commit.put_digest, value):
            return ""
        # The job with the id has left meanwhile. The refused commit has written nothing, so it is
        # sent again in the time that is left.
        commit = replace(commit, kv=kv.with_timeout(end_seconds - kv.seconds()))


async def _is_repeated(source: Source, job: Enqueue, digest: str, value: bytes | None) -> bool:
    """Whether the same call has made the job that has the id; false if that job has left.

    :raises JobExists: when another call has made it, or it is a dead letter.
    """
    stored_id, queue = job._stored_id, source._replace(layout=Layout(source.layout.prefix))
    if (record := await source.kv.get(source.layout.data(stored_id))) is None:
        return False
    found = await located(queue, stored_id)
    if await version_of_value(source, stored_id) != record.version:
        return False
    advice = "Choose another id, or cancel that job first"
    if found is not None and found.layout == found.layout.dead:
        holder, advice = "a dead letter", "Retry or cancel that first"
    elif record.value != job.value:
        holder = "a job with another value"
    elif found is None:
        holder, advice = "a job that cannot be found", "Try again, or cancel that job"
    elif found.entry.read_metadata().put_digest != digest:
        holder = "a job that was put with other operations"
    else:
        return True
    text = f"{holder} has the id {shown(stored_id)!r} in {source.what}: nothing was written"
    raise JobExists(f"{text}. {advice}", value=value)


def _digest(operations: Sequence[Operation]) -> str:
    """It is stored, so it depends only on what the operations mean, and not on their spelling."""
    digest = blake2b(digest_size=16)
    for each in operations:
        parts = [getattr(each, field.name) for field in fields(each) if field.compare]
        for part in map(_spelled, (type(each).__name__, *parts)):
            digest.update(b"%d:" % len(part))
            digest.update(part)
    return digest.hexdigest()


def _spelled(part: object) -> bytes:
    if isinstance(part, timedelta):
        part = part.total_seconds()
    if isinstance(part, float) and part.is_integer():
        part = int(part)
    if isinstance(part, tuple):
        return b"".join(part)
    return part if isinstance(part, bytes) else str(part).encode()
