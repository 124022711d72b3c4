"""Keeps a key with a TTL alive, and knows how long the client can count on it.

The TTL is the *lease*. Every third of it, the key is touched on condition of its version.

1. The client counts the lease from *before* the request that wrote or renewed the key. The answer
   to a retry may be the answer to an earlier attempt.
2. The program can count on the key for 0.9 of the lease. Until then it cannot have expired, even if
   the clocks of the two machines run differently. A program that asks or listens after that is told
   of a loss, which is final.
3. The lease goes on while the machine sleeps (`kvtwist.wire.clock.lease_clock`).
4. While the holder itself changes the key, a request that finds another version proves no loss.
5. The end of that time proves no loss either: the process may have stalled, or be a forked child.
   So the cluster judges each fenced write, and also renewals and the deletion if nobody was told.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, TypeVar

from twisted.internet.defer import Deferred, DeferredList, fail, succeed
from twisted.internet.defer import TimeoutError as TimedOut
from twisted.python.failure import Failure

from kvtwist.client.kv.kv import KV
from kvtwist.client.operations import Condition, Fence
from kvtwist.core.text import quoted
from kvtwist.errors import (
    ConditionsFailed,
    KvtwistError,
    LockLost,
    OutcomeUnknown,
    Unavailable,
    VersionMismatch,
)
from kvtwist.runtime.semaphore import Semaphore
from kvtwist.runtime.waiting import shielded

SAFE_PART: Final = 0.9
"""The client counts on the key for this part of the lease."""
RENEWAL_PART: Final = 1 / 3
RETRY_PART: Final = 1 / 30
"""The pause after a failed renewal, as a part of the lease."""
STALL_PART: Final = (SAFE_PART - RENEWAL_PART) / 2
"""A timer that is late by this part of the lease has taken half of the time for a renewal."""

LEASE_OVER: Final = "its lease expired before it could be renewed"
GIVEN_BACK: Final = "it was given back"
_DELETED: Final = "its key was deleted, or has expired"

_Result = TypeVar("_Result")


class Renewal:
    """One key that this client has written. `check` and `seconds_left` work in any thread.

    :param what: the key stands for, in errors.
    :param began: when the request that wrote it has begun.
    :ivar logs_loss: unlike `when_lost`, that does not make the end of the time a loss (rule 5).
    :ivar token: its first version.
    :ivar why_over: empty while it is renewed. It begins with `LEASE_OVER` if the time ran out.
    """

    def __init__(
        self,
        kv: KV,
        what: str,
        key: bytes,
        version: int,
        ttl_seconds: float,
        began: float,
    ) -> None:
        self.kv = kv
        self.key = key
        self.token = self.version = version
        self.why_over = ""
        self.logs_loss = False
        self._what = what
        self._whole_key = kv.prefix + key
        self._ttl_seconds = ttl_seconds
        self._end_seconds = began + SAFE_PART * ttl_seconds
        self._waiting: list[Deferred[LockLost]] = []
        self._overtaken: list[tuple[Deferred[None], Deferred[None]]] = []
        self._changes = 0
        self._turns = Semaphore(1)
        self._is_cut_off = False
        self._is_gone = False  # given back, or lost by the cluster's word
        self._told = ""  # why the lease has run out, once the program knows; set by any thread
        self._stall = began, 0.0  # the end and the length of the longest one
        self._problem = ""  # of the last renewal
        self._request: Deferred[bool] | None = None
        self._timer: Any = None
        self._due_seconds = began
        self._renew_at(began + RENEWAL_PART * ttl_seconds)

    @property
    def seconds_left(self) -> float:
        is_over = self.why_over or self._told
        return 0.0 if is_over else max(0.0, self._end_seconds - self.kv.seconds())

    def tell(self) -> str:
        """Why the program cannot count on the key, which is final; empty while it can."""
        if not self.seconds_left:
            self._told = self._told or self.why_over or self._why_late()
        return self.why_over or self._told

    def check(self) -> None:
        """:raises Unavailable: in a forked child, once its copy of the lease has run out."""
        if reason := self.tell():
            if self.kv.links.is_inherited and not self._is_gone:
                raise Unavailable(
                    f"{self._what} belongs to the parent process, whose renewals this one does not "
                    "see: write with held=, or read the token before the fork"
                )
            raise self._loss(reason)

    def when_lost(self) -> Deferred[LockLost]:
        if reason := self.tell():
            return succeed(self._loss(reason))
        waiting: Deferred[LockLost] = Deferred(self._waiting.remove)
        self._waiting.append(waiting)
        return waiting

    def protect(self) -> None:
        """Let the client refuse writes that would take the key's TTL away."""
        self.kv.protected[self._whole_key] = self.give_up

    def stop(self, reason: str = GIVEN_BACK) -> None:
        """Renew the key no more, refuse fenced writes, and leave the key as it is. `when_lost`
        does not fire."""
        self._is_gone = True
        self._halt(reason)

    def give_up(self, reason: str) -> None:
        """Renew the key no more, and fire `when_lost`, although the lease is not over."""
        self._lose(reason)

    def guard(self, send: Callable[[Condition], Deferred[_Result]]) -> Deferred[_Result]:
        """Call *send* with the condition that the key is unchanged, which must be its first.

        If `set_value` has overtaken the request, it is sent again, and the next one waits for it.
        """
        if self._is_gone:
            return fail(self._loss(self.why_over))
        version = self.version

        def failed(failure: Failure, is_last: bool = False) -> Any:
            error = failure.value
            if not isinstance(error, ConditionsFailed) or error._first_key != self._whole_key:
                return failure
            is_overtaken = self._turns.tokens == 0 or version != self.version
            if is_overtaken and not (is_last or self.kv.links.is_inherited):
                return self._after_change(again)
            self._lose_for_sure(_reason(error))
            return Failure(self._loss(self.why_over))

        def again() -> Deferred[_Result]:
            if self._is_gone:
                raise self._loss(self.why_over)
            return send(Fence(self._whole_key, self.version)).addErrback(failed, True)

        return send(Fence(self._whole_key, version)).addErrback(failed)

    def set_value(self, value: bytes) -> Deferred[None]:
        """Without its answer the version would be unknown. So the write may take the rest of the
        lease, and goes on when its caller has given up."""

        def late(*_: object) -> None:
            raise OutcomeUnknown(f"{self._what} may or may not get its new value: no answer yet")

        kv = self.kv
        setting = shielded(self._turns.run(self._set_value, value))
        return setting.addTimeout(kv.timeout_seconds, kv.reactor, late)

    async def give_back(self) -> None:
        """Delete the key. If no node can be reached, it is left to expire.

        :raises LockLost: when it was lost before, or may have been.
        """
        if self.why_over == GIVEN_BACK:
            return
        if self.why_over or self._told:
            self._lose_for_sure(self.why_over or self._told)
            raise self._loss(self.why_over)
        kv = self.kv
        late = "" if self.seconds_left or kv.links.is_inherited else self._why_late()
        self.stop()
        deleting = self._turns.run(lambda: kv.delete(self.key, version=self.version))
        try:
            if await deleting.addTimeout(kv.timeout_seconds, kv.reactor):
                return
            reason = _DELETED
        except VersionMismatch as error:
            reason = _reason(error)
        except KvtwistError, TimedOut:
            reason = ""
        if late:
            self.why_over = late
            self._announce()
            raise self._loss(late)
        if reason and kv.seconds() < self._end_seconds:  # or it may have expired just now
            self.why_over = reason
            self._log_loss()
            raise self._loss(reason)

    def _after_change(self, send: Callable[[], Deferred[_Result]]) -> Deferred[_Result]:
        """All overtaken writes share one turn."""

        def late(*_: object) -> None:
            raise Unavailable(f"nothing was written: a change of {self._what} has no answer yet")

        def sent(result: Any) -> Any:
            over.callback(None)
            return result

        turn, over = Deferred[None](), Deferred[None]()
        turn.addTimeout(self.kv.timeout_seconds, self.kv.reactor, late)
        sending = turn.addCallback(lambda _: send()).addBoth(sent)
        self._overtaken.append((turn, over))
        if len(self._overtaken) == 1:
            self._turns.run(self._send_overtaken)
        return sending

    def _send_overtaken(self) -> Deferred[Any]:
        writes, self._overtaken = self._overtaken, []
        for turn, _ in writes:
            if not turn.called:
                turn.callback(None)
        return DeferredList([over for _, over in writes])

    async def _set_value(self, value: bytes) -> None:
        if self.why_over or self._told:
            self.check()
        began, seconds = self.kv.seconds(), self.seconds_left or self.kv.timeout_seconds
        timed = self.kv.with_timeout(seconds)
        self._changes += 1
        try:
            self.version = await timed.compare_and_set(
                self.key, value, self.version, ttl_seconds=self._ttl_seconds
            )
        except VersionMismatch as error:
            self._lose_for_sure(_reason(error))
            raise self._loss(self.why_over) from None
        except OutcomeUnknown:
            self._lose("the change of its value got no answer")
            raise
        finally:
            self._changes -= 1
        self._extend(began)

    def _renew_at(self, seconds: float) -> None:
        # Timers stand still while the machine sleeps. So only the clock says what is left.
        now = self.kv.seconds()
        if now < self._end_seconds or self._waiting:
            seconds = min(seconds, self._end_seconds)
        self._due_seconds = max(now, seconds)
        self._timer = self.kv.reactor.callLater(self._due_seconds - now, self._renew)

    def _renew(self) -> None:
        """It also runs now and then while a request is in flight, to notice a stall."""
        self._timer, kv, began = None, self.kv, self.kv.seconds()
        self._stall = self._longest_stall()
        has_listeners = self._told or self._waiting
        if not self.seconds_left and (has_listeners or kv.links.is_stopped):
            self._lose(LEASE_OVER)
            return
        self._renew_at(began + RETRY_PART * self._ttl_seconds)
        if self._request is None:
            self._request = kv.touch(self.key, self._ttl_seconds, version=self.version)
            self._request.addBoth(self._answered, self.version, began)

    def _answered(self, result: bool | Failure, version: int, began: float) -> None:
        self._request = None
        if self.why_over:
            return
        self._stall = self._longest_stall()
        self._stop_timer()
        error = result.value if isinstance(result, Failure) else None
        is_proof = not self._changes and version == self.version  # rule 4
        self._problem = "" if error is None else str(error)
        if result is True:
            self._extend(began)
            self._renew_at(began + RENEWAL_PART * self._ttl_seconds)
        elif is_proof and isinstance(error, VersionMismatch | None):
            self._problem = ""
            self._lose_for_sure(_DELETED if error is None else _reason(error))
        else:
            self._renew_at(self.kv.seconds() + RETRY_PART * self._ttl_seconds)
            if isinstance(result, Failure):
                result.trap(KvtwistError)

    def _extend(self, began: float) -> None:
        self._end_seconds = max(self._end_seconds, began + SAFE_PART * self._ttl_seconds)

    def _longest_stall(self) -> tuple[float, float]:
        """Since the last renewal began. It may still last."""
        now, (ended, seconds) = self.kv.seconds(), self._stall
        is_recent = ended > self._end_seconds - SAFE_PART * self._ttl_seconds
        late_seconds = now - self._due_seconds
        return self._stall if is_recent and seconds >= late_seconds else (now, late_seconds)

    def _why_late(self) -> str:
        links, (_, seconds) = self.kv.links, self._longest_stall()
        if links.is_stopped:
            return f"{LEASE_OVER}: {links.why_stopped}"
        self._is_cut_off = seconds < STALL_PART * self._ttl_seconds
        if self._is_cut_off:
            return f"{LEASE_OVER}: {self._problem or 'the cluster did not answer'}"
        return (
            f"{LEASE_OVER}: the client did not run for at least {seconds:.1f} s, because the "
            "process was suspended, or a call blocked the event loop or kept the GIL. Avoid that, "
            "or raise ttl_seconds"
        )

    def _lose_for_sure(self, reason: str) -> None:
        self._is_gone = True
        self._lose(reason)

    def _lose(self, reason: str) -> None:
        if self.why_over:
            return
        if self._is_gone and self.kv.links.is_inherited:
            self._halt(reason)
        else:  # if the time has run out, that is why the key is gone
            self._halt(self.tell() or reason)
        self._announce()

    def _log_loss(self) -> None:
        if self.logs_loss:
            self.kv.links.log_change(self._what, f"is lost: {self.why_over}")

    def _announce(self) -> None:
        self._log_loss()
        while self._waiting:
            self._waiting.pop(0).callback(self._loss(self.why_over))

    def _halt(self, reason: str) -> None:
        self.why_over = self.why_over or reason
        if self.kv.protected.get(self._whole_key) == self.give_up:
            del self.kv.protected[self._whole_key]
        self._stop_timer()
        if self._request is not None:
            self._request.cancel()

    def _stop_timer(self) -> None:
        timer, self._timer = self._timer, None
        if timer is not None:
            timer.cancel()

    def _loss(self, reason: str) -> LockLost:
        loss = LockLost(f"{self._what} is lost: {reason}")
        loss.is_outage = self._is_cut_off
        return self.kv.links.mark(loss)


def is_in_time(kv: KV, began: float, ttl_seconds: float) -> bool:
    """Whether a key that was requested at *began* can still be counted on."""
    return kv.seconds() < began + SAFE_PART * ttl_seconds


def _reason(error: VersionMismatch) -> str:
    if not error.version:
        return _DELETED
    return "another client has it" + ("" if error.value is None else f": {quoted(error.value)}")
