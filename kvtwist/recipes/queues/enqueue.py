"""Turns each `Enqueue` of a batch or a transaction into the writes of a job.

A job with a chosen id is put on condition that no value has that id. If one has, the request is
sent again without the job, on the opposite condition. So the choice is part of the commit.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from secrets import randbits
from typing import Any, Literal

from kvtwist.api.operations import (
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
from kvtwist.errors import ConditionsFailed
from kvtwist.recipes.context import Context
from kvtwist.recipes.held import HeldLock
from kvtwist.recipes.queues.layout import Layout, shown
from kvtwist.recipes.queues.notes import Note
from kvtwist.recipes.queues.source import KnownQueues, Source

Kind = Literal["batch", "transaction"]


@dataclass(slots=True)
class _NewJob:
    source: Source
    wanted: Enqueue
    stored_id: bytes
    exists: bool = False

    @property
    def data(self) -> bytes:
        return self.source.layout.data(self.stored_id)

    def puts(self) -> list[Put]:
        source, seconds = self.source, self.wanted.delay_seconds
        note = Note(put_at=source.seconds()) if seconds else None
        entering = source.layout.enter(source.new_place(self.stored_id, seconds), note, seconds)
        puts = Put(self.data, self.wanted.value), *entering
        return [WholePut(each.key, each.value, each.ttl_seconds) for each in puts]


@dataclass(frozen=True, slots=True)
class Commit:
    """One batch or transaction. Its arguments are checked when it is made, by `checked_commit`.

    :ivar root: *context* without a prefix.
    :ivar own: come after *operations* but before their jobs, and have no results.
    :ivar needed: if this job exists, nothing is done, and all results are ``None``.
    """

    context: Context
    root: Context
    queues: KnownQueues
    operations: Sequence[Operation]
    when: Sequence[Condition]
    held: HeldLock | None = None
    needed: Enqueue | None = None
    own: Sequence[Put | Delete] = ()

    async def send(self, kind: Kind) -> tuple[Any, ...]:
        """Returns the results of `operations`, within the timeout of `context`."""
        context = self.context
        end_seconds = context.seconds() + context.timeout_seconds
        wanted = [each for each in self.operations if isinstance(each, Enqueue)]
        jobs = [await self._new_job(each, end_seconds) for each in wanted]
        keys = {each.data for each in jobs}
        if len({each.removeprefix(context.prefix) for each in keys}) < len(keys):
            raise ValueError(
                "two queues with one name, but two prefixes, cannot get the same id here"
            )
        indexing = [each.source.register() for each in jobs]
        while True:
            try:
                results = await self._send(kind, jobs, end_seconds)
                break
            except ConditionsFailed as error:
                if self._learn(jobs, error):
                    return (None,) * len(self.operations)
        for each in indexing:  # the program may exit next
            await each
        return results

    async def _new_job(self, wanted: Enqueue, end_seconds: float) -> _NewJob:
        root, layout = self.root, Layout(*wanted._layout)
        root = replace(root, timeout_seconds=max(0.0, end_seconds - root.seconds()))
        source = Source(root, root, self.queues, self.queues.get(layout.places), layout)
        await source.read_clock(wanted.delay_seconds > 0)
        stamp_us = source.known.clock.stamp_us(root)
        return _NewJob(
            source, wanted, wanted._stored_id or b"%014x%016x" % (stamp_us, randbits(64))
        )

    async def _send(
        self, kind: Kind, jobs: Sequence[_NewJob], end_seconds: float
    ) -> tuple[Any, ...]:
        context = self.context
        plain = [each for each in self.operations if not isinstance(each, Enqueue)]
        # A job that is done frees its id for its own successor.
        freed = {context.prefix + checked_bytes("key", each.key) for each in self.own}
        when, puts, ids, seen = [*self.when], [], [], set()
        for job in jobs:
            is_new = not job.exists and job.data not in seen
            if job.wanted._stored_id and job.data not in freed and job.data not in seen:
                when.append(Fence(job.data, None if job.exists else 0))
            puts += job.puts() if is_new else []
            ids.append(shown(job.stored_id) if is_new else None)
            seen.add(job.data)
        store = context.store
        if jobs:
            store = store.with_timeout(end_seconds - context.seconds())
        send = store.batch if kind == "batch" else store.transaction
        results = iter(await send(*plain, *self.own, *puts, when=when, held=self.held))
        new_ids = iter(ids)
        return tuple(next(new_ids if isinstance(e, Enqueue) else results) for e in self.operations)

    def _learn(self, jobs: Sequence[_NewJob], error: ConditionsFailed) -> bool:
        """Note which jobs exist. Returns whether `needed` does.

        :raises ConditionsFailed: when a condition of the caller has failed.
        """
        versions = {each.key: each.version for each in error.failures}
        found = set[bytes]()
        for job in jobs:
            key = job.data.removeprefix(self.context.prefix)
            if job.wanted._stored_id and bool(versions.get(key, job.exists)) != job.exists:
                job.exists = not job.exists
                found.add(key)
        if any(job.exists and job.wanted is self.needed for job in jobs):
            return True  # even if the caller's conditions fail: the first put may have seen to that
        if not found:
            raise error
        if others := [each for each in error.failures if each.key not in found]:
            raise ConditionsFailed(str(error), failures=others) from None
        return False


def checked_commit(
    kind: Kind, operations: Sequence[Operation], when: Iterable[Condition], call: str
) -> list[Condition]:
    """Returns the conditions.

    :raises TypeError, ValueError: when an argument is invalid.
    """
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
