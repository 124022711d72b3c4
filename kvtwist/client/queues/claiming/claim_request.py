"""The write that claims one job, and takes the claim back if nobody can use it."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from twisted.internet.defer import CancelledError, Deferred

from kvtwist.client.operations import Condition, Delete, Get, Put
from kvtwist.client.queues.claiming.attempt import IS_DONE, STOP_SECONDS, Attempt, wait_at_most
from kvtwist.client.queues.claiming.claims import Claim
from kvtwist.client.queues.model.layout import CLAIM, JOB, id_of
from kvtwist.client.queues.model.metadata import JobMetadata
from kvtwist.client.recipes.renewal import is_in_time
from kvtwist.errors import KvtwistError, OutcomeUnknown, TooLarge, Unavailable
from kvtwist.runtime.waiting import shielded


@dataclass(frozen=True, slots=True)
class ClaimRequest:
    """Claims the job of *attempt*.

    :ivar when: hold while the job is as a scan has found it.
    :ivar before: its metadata without this attempt.
    :ivar finished: a job of the same queue that the same log entry removes.
    """

    attempt: Attempt
    when: list[Condition]
    before: JobMetadata
    ttl_seconds: float
    finished: Attempt | None

    async def send(self) -> None:
        """Call `Attempt.claimed`, or remove the job if somebody has deleted its value.

        :raises ConditionsFailed: when another worker was faster.
        """
        attempt, source, sort_key = self.attempt, self.attempt.source, self.attempt.sort_key
        kv, layout = source.kv, source.layout
        began, data = kv.seconds(), layout.data(id_of(sort_key))
        try:
            results = await self._write_or_undo(Get(data))
            record = results[-1]
        except TooLarge:  # for a batch to read
            # The refused batch has claimed nothing. The conditions of the second one prove that the
            # job, and so its value, has not changed since this read.
            record = await kv.get(data)
            results = await self._write_or_undo()
        fence = self._fence(results)
        if record is None:
            deletes = (*layout.leave(sort_key), *layout.cleanup(sort_key), *self._undo_first_put())
            await kv.batch(*deletes, when=[fence])
            return
        if not is_in_time(kv, began, self.ttl_seconds):
            # The claim may have expired, so the job must not begin. If the undo fails, this client
            # still knows that the attempt has not run.
            source.known.finder.unanswered.append(attempt.metadata.worker)
            with suppress(KvtwistError):
                await self._undo(results)
            raise Unavailable(f"claiming a job of {source.what} took as long as its ttl_seconds")
        what = source.name_job(sort_key)
        claim = Claim(attempt, kv, what, self._put(), results[0], fence, began)
        attempt.claimed(claim, record.value)

    async def _write_or_undo(self, *reads: Get) -> tuple[Any, ...]:
        writing = Deferred.fromCoroutine(self._write(*reads))
        try:
            return await shielded(writing, self._undo)
        except CancelledError:  # the program may exit next, and the claim would look like a crash
            undoing = shielded(writing).addCallback(lambda _: None)
            await wait_at_most(self.attempt.source.kv, STOP_SECONDS, undoing)
            raise

    async def _write(self, *reads: Get) -> tuple[Any, ...]:
        attempt, source, finished = self.attempt, self.attempt.source, self.finished
        layout, when = source.layout, [*self.when]
        writes: list[Put | Delete] = [
            self._put(),
            *layout.enter(attempt.sort_key, attempt.metadata),
        ]
        if attempt.first_put is not None:
            writes.append(attempt.first_put)
        if finished is not None:
            writes += [*layout.remove(finished.sort_key), *layout.cleanup(finished.sort_key)]
            writes += finished.writes.progress_cleanup()
            when.append(finished.claim.fence)
        try:
            results = await source.kv.batch(*writes, *reads, when=when)
        except OutcomeUnknown:
            # The claim is not repeated. If it was stored, this client's scans see the job as free,
            # and do not count the attempt. The removal of *finished* may have committed with it.
            source.known.finder.unanswered.append(attempt.metadata.worker)
            if finished is not None:
                finished.writes.unanswered += 1
            raise
        if finished is not None:
            finished.written(IS_DONE)
        return results

    def _undo(self, results: tuple[Any, ...]) -> Deferred[Any]:
        source = self.attempt.source
        writes: tuple[Put | Delete, ...] = (
            Delete(self._key(CLAIM)),
            *source.layout.enter(self.attempt.sort_key, self.before),
            *self._undo_first_put(),
        )
        return source.kv.batch(*writes, when=[self._fence(results)])

    def _undo_first_put(self) -> list[Delete]:
        return [] if (put := self.attempt.first_put) is None else [Delete(put.key)]

    def _put(self) -> Put:
        return Put(self._key(CLAIM), self.attempt.metadata.worker, self.ttl_seconds)

    def _fence(self, results: tuple[Any, ...]) -> Condition:
        return Condition(self._key(JOB), results[1])

    def _key(self, kind: bytes) -> bytes:
        return self.attempt.source.layout.key(self.attempt.sort_key, kind)
