"""The key that keeps other workers away from a running job.

The version of the ``job`` key fences the job, and each claim changes that. So the claim only saves
work, and its worker may write it again for as long as nobody else has claimed the job:

* **After a stall** it does that before it tells the program of a loss.
* **After an outage** it does that although it has told the program. Otherwise the job would look
  as if it had crashed.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from math import inf
from typing import Any, Final, Protocol, TypeVar

from twisted.internet.defer import CancelledError, Deferred, fail
from twisted.python.failure import Failure

from kvtwist.client.kv.kv import KV
from kvtwist.client.operations import Condition, Fence, Put
from kvtwist.client.queues.model.lifecycle import ENDED, Event, State
from kvtwist.client.recipes.outages import (
    persist,
)
from kvtwist.client.recipes.renewal import GIVEN_BACK, RENEWAL_PART, Renewal
from kvtwist.errors import ConditionsFailed, KvtwistError, LockLost

LATE_PART: Final = 0.01
"""A loss that is noticed so much of the lease too late can wait for one more request."""

_Result = TypeVar("_Result")


def send_fenced(
    kv: KV,
    fence: Condition,
    send: Callable[[Condition], Deferred[_Result]],
    overtaken: Callable[[ConditionsFailed], LockLost],
) -> Deferred[_Result]:
    """Send a write with a job's *fence*. If the fence fails, *overtaken* makes the error."""
    assert isinstance(fence.key, bytes)
    key = kv.prefix + fence.key

    def failed(failure: Failure) -> Failure:
        error = failure.value
        if isinstance(error, ConditionsFailed) and error._first_key == key:
            return Failure(overtaken(error))
        return failure

    return send(Fence(key, fence.version)).addErrback(failed)


def why_overtaken(error: ConditionsFailed) -> str:
    return "another worker has claimed it" if error.version else "it has left the queue"


class Holder(Protocol):
    """`kvtwist.client.queues.claiming.attempt.Attempt`."""

    state: State

    def fire(self, event: Event) -> object: ...


class Claim(Renewal):
    """Renews the claim of one attempt, and tells that attempt when the claim is gone.

    :param claim: has written the key, as *version*.
    :ivar fence: holds until another worker claims the job.
    :ivar worker: the key's value.
    :ivar is_gone: whether the cluster has said that the claim is no longer this worker's.
    """

    def __init__(
        self,
        holder: Holder,
        kv: KV,
        what: str,
        claim: Put,
        version: int,
        fence: Condition,
        began: float,
    ) -> None:
        assert isinstance(claim.key, bytes) and isinstance(claim.ttl_seconds, int | float)
        super().__init__(kv, what, claim.key, version, claim.ttl_seconds, began)
        self.fence = fence
        self.worker = claim.value
        self.is_gone = False
        self._holder = holder
        self._claim = claim
        self._keeping: Deferred[None] | None = None

    def guard(self, send: Callable[[Condition], Deferred[_Result]]) -> Deferred[_Result]:
        if self._holder.state in ENDED:
            return fail(self.loss())
        return send_fenced(self.kv, self.fence, send, self.overtaken)

    def loss(self) -> LockLost:
        """The error that says why the claim has ended."""
        return self._loss(self.why_over)

    def overtaken(self, error: ConditionsFailed) -> LockLost:
        """Note that the fence has failed."""
        reason = why_overtaken(error)
        before = self.tell()
        super()._lose(reason)
        self._has_gone()
        return self._loss(f"{before}. Since then {reason}" if before else reason)

    def stop(self, reason: str = GIVEN_BACK) -> None:
        super().stop(reason)
        if self._keeping is not None:
            self._keeping.cancel()

    def _has_gone(self) -> None:
        self.is_gone = True
        self._holder.fire(Event.CLAIM_GONE)

    def _lose(self, reason: str) -> None:
        if self.why_over or self._keeping is not None:
            return
        if self.seconds_left:
            # The lease has time left, so the cluster has said that the key is gone or replaced.
            super()._lose(reason)
            self._has_gone()
            return
        # In an outage the timer notices the end of the lease on time. If it is late, this process
        # was stalled, and the cluster may well answer.
        late_seconds = self.kv.seconds() - self._end_seconds
        is_stalled = late_seconds > LATE_PART * self._ttl_seconds
        self._keeping = started = Deferred[None]()
        started.addCallback(lambda _: Deferred.fromCoroutine(self._keep(reason, is_stalled)))
        started.addErrback(lambda failure: failure.trap(CancelledError, KvtwistError))
        started.callback(None)

    async def _keep(self, reason: str, is_stalled: bool) -> None:
        """Write the claim again, after its lease has ended.

        Any number of these writes may be applied, also without an answer: they are all the same
        put, and the fence stops them once the job is claimed again or has left.
        """
        kv, seconds = self.kv, RENEWAL_PART * self._ttl_seconds
        if is_stalled and not self._told:
            # The program knows of no loss yet, so one short try can still undo it.
            began, timed = kv.seconds(), kv.with_timeout(seconds)
            with suppress(KvtwistError):
                (version,) = await timed.batch(self._claim, when=[self.fence])
                # During the write, the program may have ended or heard of the loss, which is final.
                if not (self.why_over or self._told):
                    self.version, self._keeping = version, None
                    self._stop_timer()
                    self._extend(began)
                    self._renew_at(began + seconds)
                    return
        super()._lose(reason)
        try:
            while self._holder.state not in ENDED and not kv.links.is_stopped:
                await persist(kv, self._write, inf)
                await kv.links.pause(seconds)
        except ConditionsFailed:
            self._has_gone()

    def _write(self) -> Deferred[Any]:
        return self.kv.batch(self._claim, when=[self.fence])
