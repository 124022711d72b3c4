"""The writes that end an attempt: they remove a job, put it back, or make it a dead letter.

Each is conditional on the job's fence, which holds until somebody claims the job again. A job is
claimed only while it exists, and ``done`` deletes it. So of all attempts, only one commits its
operations, and each of these writes can be repeated until the cluster answers.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import count
from math import inf
from typing import Any, Final, NamedTuple

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvtwist.client.operations import Condition, Delete, Get, Operation, Put
from kvtwist.client.queues.claiming.claims import Claim
from kvtwist.client.queues.enqueue import Commit
from kvtwist.client.queues.model.failures import STORE_PROBLEM
from kvtwist.client.queues.model.layout import JOB, METADATA, Layout, id_of
from kvtwist.client.queues.model.lifecycle import Move
from kvtwist.client.queues.model.metadata import LOST, read_metadata
from kvtwist.client.queues.source import Source
from kvtwist.client.recipes.outages import (
    RETRY_SECONDS,
    RETRY_SECONDS_MAX,
    pause_up_to,
)
from kvtwist.client.recipes.renewal import GIVEN_BACK
from kvtwist.core.backoff import backoff
from kvtwist.errors import ConditionsFailed, DiskFull, OutcomeUnknown, Refused, TooLarge

WRITE_SECONDS: Final = 60.0
"""The timeout of each try, or less under a limit. Within one try the client learns its outcome."""
OVERTIME_SECONDS: Final = 0.25
"""A write is cancelled so long after its limit. The request's own error, which says more, usually
comes first."""


class Removal(NamedTuple):
    """What commits together with the removal of a job."""

    operations: Sequence[Operation] = ()
    when: Sequence[Condition] = ()
    result: Put | None = None


@dataclass(slots=True)
class JobWrites:
    """Sends those writes for one attempt.

    :ivar layout: the queue, or its dead letters once the job has been found there.
    :ivar unanswered: the number of writes whose outcome is unknown.
    """

    source: Source
    layout: Layout
    sort_key: bytes
    claim: Claim
    unanswered: int = 0
    has_progress: bool = False

    def progress_cleanup(self) -> list[Delete]:
        return [Delete(self.layout.progress(id_of(self.sort_key)))] if self.has_progress else []

    def send(self, write: Removal | Move, limit_seconds: float) -> Deferred[tuple[Any, ...]]:
        """Repeat *write* during an outage, and return the results of its operations.

        :raises LockLost: when the job was claimed again or cancelled, and nothing was written.
        """

        def late(result: Any, _: float) -> Any:
            if not isinstance(result, Failure):  # only the queue's index was still being written
                return result
            self.unanswered += 1
            raise self._unknown(f"no answer within {limit_seconds:g} s")

        def refused(failure: Failure) -> Failure:
            # Rights can change between two tries. `TooLarge` passes, so that the caller can try a
            # smaller result, which the fence makes safe.
            error = failure.value
            if self.unanswered and isinstance(error, Refused) and not isinstance(error, TooLarge):
                raise self._unknown(error) from error
            return failure

        kv = self.source.kv
        sending = Deferred.fromCoroutine(self._repeat(write, kv.seconds() + limit_seconds))
        sending.addErrback(refused)
        if limit_seconds < inf:
            sending.addTimeout(limit_seconds + OVERTIME_SECONDS, kv.reactor, late)
        return sending

    async def _repeat(self, write: Removal | Move, end_seconds: float) -> tuple[Any, ...]:
        """Send *write* until it commits, a condition fails, or waiting is no longer possible.

        Each try is a new request, which the session does not recognize as a repetition. The fence
        makes that safe: every write deletes or rewrites the ``job`` key that it is conditional on.
        """
        kv, claim = self.source.kv, self.claim
        fenced: ConditionsFailed | None = None
        for tries in count():
            try:
                # After a failed fence, the job may be a dead letter only because its claim has
                # expired. Nobody has run it since, so the write can still commit there. The search
                # is in the ``try`` because an outage can hit it too.
                if fenced is not None and not await self._find_in_dead_letters():
                    break
                fenced = None
                return await self._commit(write, end_seconds)
            except ConditionsFailed as error:
                if error.failures[0].key != claim.fence.key:
                    # The fence comes first, so it holds, and no earlier try has committed. A
                    # condition of the caller has failed.
                    raise
                fenced = error
            except STORE_PROBLEM as error:
                self.unanswered += isinstance(error, OutcomeUnknown)
                seconds = backoff(tries, RETRY_SECONDS, RETRY_SECONDS_MAX)
                has_time = kv.seconds() + seconds < end_seconds
                if not (has_time and kv.links.may_recover(inf)):
                    # The last error may say that nothing was done, but an earlier write may have
                    # committed.
                    if self.unanswered:
                        raise self._unknown(error) from error
                    raise
                if isinstance(error, DiskFull) and not tries:
                    kv.links.log.report(self._what, f"waits for disk space: {error}")
                await pause_up_to(kv, seconds)
        assert fenced is not None
        raise self._fenced_out(write, fenced)

    def _fenced_out(self, write: Removal | Move, fenced: ConditionsFailed) -> Exception:
        """Return the error for a failed fence, which our own write without an answer may have
        caused. Such a write deletes the ``job`` key, or rewrites it if the job was a dead letter
        already. Otherwise a new version of that key is another worker's claim."""
        loss = self.claim.overtaken(fenced)
        stays = isinstance(write, Move) and write.is_dead and self.layout == self.layout.dead
        if self.unanswered and (stays or not fenced.version):
            change = "has changed" if fenced.version else "has left"
            return OutcomeUnknown(f"{self._what} {change}, perhaps by a call whose answer was lost")
        return loss

    async def _commit(self, write: Removal | Move, end_seconds: float) -> tuple[Any, ...]:
        source, kv = self.source, self.source.kv
        operations, when, result = write if isinstance(write, Removal) else Removal()
        if isinstance(write, Move):
            own, cleanup = await self._moving(write), []
        else:
            own = [*self.layout.remove(self.sort_key), *([result] if result else [])]
            cleanup = self.layout.cleanup(self.sort_key, keeps_result=result is not None)
        cleanup += self.progress_cleanup()
        seconds = min(max(WRITE_SECONDS, kv.timeout_seconds), end_seconds - kv.seconds())
        kv = kv.with_timeout(seconds)
        conditions = [self.claim.fence, *when]
        commit = Commit(kv, source.root, operations, conditions, own=own, cleanup=cleanup)
        return await commit.send("transaction" if operations or when else "batch")

    async def _moving(self, move: Move) -> list[Put | Delete]:
        source, sort_key, seconds = self.source, self.sort_key, move.pause_seconds
        if move.is_dead:
            return self.layout.dead_letter(sort_key, move.metadata)
        await source.read_clock(seconds > 0)
        later = source.new_sort_key(id_of(sort_key), seconds)
        return self.layout.move(sort_key, source.layout, later, move.metadata, seconds)

    async def _find_in_dead_letters(self) -> bool:
        """Whether another worker has taken this attempt for a crash, and made the job a dead
        letter. Further writes then go there."""
        dead, claim = self.layout.dead, self.claim
        if self.layout == dead:
            return False
        key, kv = dead.key(self.sort_key, JOB), self.source.kv
        job, record = await kv.batch(Get(key), Get(dead.key(self.sort_key, METADATA)))
        metadata = read_metadata(record.value if record else b"")
        if (
            job is None
            or job.value != b"0"
            or (metadata.worker, metadata.error) != (claim.worker, LOST)
        ):
            return False
        claim.stop(claim.tell() or GIVEN_BACK)
        self.layout, claim.fence = dead, Condition(key, job.version)
        return True

    def _unknown(self, reason: object) -> OutcomeUnknown:
        return OutcomeUnknown(f"{self._what} may or may not have left: {reason}")

    @property
    def _what(self) -> str:
        return self.source.name_job(self.sort_key)
