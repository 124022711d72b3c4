"""Locks: only one client at a time has a lock, and it has to renew it.

A lock is a key. Its value names the holder, and its time to live is the *lease*. Its version is the
*fencing token*, which is higher for each later holder. So a lock needs only ordinary requests:

* take: `Client.add`.
* renew, every third of the lease: `Client.touch` with the version.
* give back: `Client.delete` with the version.
* wait for it: `Client.wait`. If the key is still free after a short pause, `Client.add`.

A client that has waited long gets the next turn (`kvtwist.client.lock_claim`).

No client can know for sure that it still has a lock: the process may freeze right after it has
looked. So each write under a lock must carry the token, and its receiver must check it (Kleppmann,
"How to do distributed locking", 2016). With ``held=`` the store does that.

Rules:

1. The client counts the lease from *before* the request that took or renewed the lock. The answer
   to a retry may be the answer to an earlier attempt.
2. The lock counts as lost after 0.9 of the lease. Until then no other client can take it, even if
   the clocks of the two machines run differently.
3. The lease goes on while the machine sleeps (`kvtwist.wire.clock.lease_clock`).
"""

from __future__ import annotations

import os
import socket
from collections.abc import Callable, Iterable
from contextlib import suppress
from math import inf
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, TypeVar
from uuid import uuid4

from twisted.internet.defer import CancelledError, Deferred, fail, succeed
from twisted.internet.defer import TimeoutError as TimedOut
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from kvtwist.api.operations import (
    Condition,
    Duration,
    Operation,
    checked_bytes,
    checked_seconds,
    checked_ttl,
)
from kvtwist.api.records import BatchResult, Record
from kvtwist.client.lock_claim import Claim
from kvtwist.core.backoff import backoff
from kvtwist.core.text import quoted
from kvtwist.errors import (
    ConditionsFailed,
    KvtwistError,
    LockLost,
    LockTaken,
    OutcomeUnknown,
    VersionMismatch,
)
from kvtwist.wire.clock import lease_clock

if TYPE_CHECKING:
    from kvtwist.client.client import Client

TTL_SECONDS: Final = 10.0
TTL_SECONDS_MIN: Final = 1.0
"""A shorter lease could end during an ordinary request."""
SAFE_PART: Final = 0.9
"""The client counts on the lock for this part of the lease."""
RENEWAL_PART: Final = 1 / 3
RETRY_PART: Final = 1 / 30
"""The pause after a failed renewal, as a part of the lease."""
PAUSE_SECONDS: Final = 0.005
"""All waiting clients notice at once that a lock is free. Each of them waits for a random part of
this time. Then most of them see that another client has the lock, and write nothing. The time
doubles whenever another client was faster, so it fits the number of clients."""
PAUSE_SECONDS_MAX: Final = 0.04
YIELD_SECONDS: Final = 0.1
"""While another waiter has claimed a free lock, a client looks at the claim this often."""

_Result = TypeVar("_Result")

_LEASE_OVER: Final = "its lease expired before it could be renewed"
_DELETED: Final = "its key was deleted, or has expired"


class HeldLock:
    """A lock that this client has taken. `token` and `check` can be used in any thread.

    :param began: when the request that took the lock has begun, on the `lease_clock`.
    """

    def __init__(
        self,
        client: Client,
        reactor: Any,
        key: bytes,
        version: int,
        ttl_seconds: float,
        began: float,
    ) -> None:
        self._client = client
        self._reactor = reactor
        self._seconds = lease_clock(reactor)
        self._key = key
        self._version = version
        self._ttl_seconds = ttl_seconds
        self._end_seconds = began + SAFE_PART * ttl_seconds
        self._why_lost = ""
        self._waiting: list[Deferred[LockLost]] = []
        self._renewing = Deferred.fromCoroutine(self._renew(began))
        self._renewing.addCallbacks(self._lose, lambda failure: failure.trap(CancelledError))

    @property
    def token(self) -> int:
        """The fencing token. Send it to other systems, which must refuse a lower one than before.

        :raises LockLost: when the client no longer has the lock.
        """
        self.check()
        return self._version

    @property
    def seconds_left(self) -> float:
        """How long the client can count on the lock if no renewal succeeds; 0 if it is lost."""
        return 0.0 if self._why_lost else max(0.0, self._end_seconds - self._seconds())

    def check(self) -> None:
        """:raises LockLost: when the client no longer has the lock."""
        if self._why_lost:
            raise self._loss(self._why_lost)
        if self._seconds() >= self._end_seconds:
            raise self._loss(_LEASE_OVER)

    def when_lost(self) -> Deferred[LockLost]:
        """Fires when the lock is lost, but not when the client gives it back."""
        if self._why_lost:
            return succeed(self._loss(self._why_lost))
        waiting: Deferred[LockLost] = Deferred(self._waiting.remove)
        self._waiting.append(waiting)
        return waiting

    def write(self, operation: Operation, *when: Condition) -> Deferred[Any]:
        """Carry out *operation* only if this client still has the lock. Returns its result."""
        return self.batch((operation,), when).addCallback(lambda results: results[0])

    def batch(
        self, operations: Iterable[Operation], when: Iterable[Condition]
    ) -> Deferred[tuple[BatchResult, ...]]:
        """The same for a batch."""
        return self._client.batch(*operations, when=when, held=self)

    def guard(self, send: Callable[[Condition], Deferred[_Result]]) -> Deferred[_Result]:
        """Call *send* with the condition that the lock is held. It must be the first one."""
        try:
            condition = Condition(self._key, self.token)
        except LockLost as error:
            return fail(error)

        def failed(failure: Failure) -> Failure:
            error = failure.value
            if isinstance(error, ConditionsFailed) and error.failures[0].key == self._key:
                self._lose(_reason(error))
                return Failure(self._loss(self._why_lost))
            return failure

        return send(condition).addErrback(failed)

    async def give_back(self) -> None:
        """Delete the key. If no node can be reached, the lock is free when its lease ends.

        :raises LockLost: when the client no longer has the lock.
        """
        self.check()
        self._stop("it was given back")
        try:
            if await self._client.delete(self._key, version=self._version):
                return
            reason = _DELETED
        except VersionMismatch as error:
            reason = _reason(error)
        except KvtwistError:
            return
        if self._seconds() < self._end_seconds:  # otherwise it may have expired just now
            raise self._loss(reason)

    def _loss(self, reason: str) -> LockLost:
        return LockLost(f"the lock {quoted(self._key)} is lost: {reason}")

    def _lose(self, reason: str) -> None:
        if not self._why_lost:
            if self._seconds() >= self._end_seconds:
                reason = _LEASE_OVER  # that is why the key is gone
            waiting, self._waiting = self._waiting, []
            self._stop(reason)
            for each in waiting:
                each.callback(self._loss(reason))

    def _stop(self, reason: str) -> None:
        """Renew the lock no more. From now on `check` raises an error with *reason*."""
        self._why_lost = reason
        self._renewing.cancel()

    async def _renew(self, began: float) -> str:
        """Renew the lock again and again. Returns why it is lost.

        :param began: when the request that took the lock has begun.
        """
        next_seconds = began + RENEWAL_PART * self._ttl_seconds
        while True:
            # Timers stand still while the machine sleeps. So only the clock says what is left.
            pause_seconds = min(next_seconds, self._end_seconds) - self._seconds()
            await deferLater(self._reactor, max(0.0, pause_seconds))
            began = self._seconds()
            if began >= self._end_seconds:
                return _LEASE_OVER
            touching = self._client.touch(self._key, self._ttl_seconds, version=self._version)
            touching.addTimeout(self._end_seconds - began, self._reactor)
            try:
                if not await touching:
                    return _DELETED
            except VersionMismatch as error:
                return _reason(error)
            except (KvtwistError, TimedOut):
                next_seconds = self._seconds() + RETRY_PART * self._ttl_seconds
                continue
            if self._seconds() >= self._end_seconds:
                return _LEASE_OVER  # `check` may have said so already
            self._end_seconds = began + SAFE_PART * self._ttl_seconds
            next_seconds = began + RENEWAL_PART * self._ttl_seconds


class Lock:
    """A lock that this client wants to take once. `Client.lock` makes it.

    Use it in ``async with``, or call `take` and `give_back`.
    """

    def __init__(
        self,
        client: Client,
        reactor: Any,
        random: Callable[[], float],
        key: bytes | str,
        ttl_seconds: Duration,
        wait_seconds: Duration | None,
        value: bytes | str | None,
    ) -> None:
        if (checked_ttl(ttl_seconds) or 0) < TTL_SECONDS_MIN * 1000:
            raise ValueError(f"a lock has a time to live of {TTL_SECONDS_MIN:g} second or more")
        ttl_seconds = checked_seconds("ttl_seconds", ttl_seconds)
        self._client = client
        self._reactor = reactor
        self._random = random
        self._seconds = lease_clock(reactor)
        self._key = checked_bytes("key", key)
        self._ttl_seconds = ttl_seconds
        self._wait_seconds = (
            inf if wait_seconds is None else checked_seconds("wait_seconds", wait_seconds)
        )
        self._name = unique_name()
        self._value = self._name if value is None else checked_bytes("value", value)
        self._claim = Claim(client, reactor, random, self._key, self._name, ttl_seconds)
        self._is_used = False
        self._held: HeldLock | None = None

    def take(self) -> Deferred[HeldLock]:
        """Take the lock. If another client has it, wait for it.

        :raises LockTaken: when another client had it for all of the time to wait.
        """
        if self._is_used:
            raise RuntimeError(f"call lock({quoted(self._key)}) again: each Lock can be taken once")
        self._is_used = True
        return Deferred.fromCoroutine(self._take())

    def give_back(self) -> Deferred[None]:
        """Free the lock. If it was not taken, nothing happens.

        :raises LockLost: when the lock was lost before.
        """
        held = self._held
        return succeed(None) if held is None else Deferred.fromCoroutine(held.give_back())

    async def __aenter__(self) -> HeldLock:
        return await self.take()

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        giving_back = self.give_back()
        if isinstance(error, GeneratorExit):  # nobody runs the coroutine any more
            giving_back.addErrback(lambda _: None)
            return
        try:
            await giving_back
        except LockLost:
            if error is None:  # otherwise the program's own error is more important
                raise

    async def _take(self) -> HeldLock:
        try:
            self._held = await self._compete()
        except LockTaken:
            await self._claim.leave()  # the program may exit next
            raise
        except Exception:
            self._claim.leave()
            raise
        self._claim.leave()
        return self._held

    async def _compete(self) -> HeldLock:
        end_seconds, lost_races = self._seconds() + self._wait_seconds, 0
        while True:
            if await self._claim.is_anothers():
                record = await self._read() or await self._wait_until_taken(end_seconds)
            else:
                began = self._seconds()
                version = await self._add()
                if version is not None and self._seconds() < began + SAFE_PART * self._ttl_seconds:
                    return HeldLock(
                        self._client, self._reactor, self._key, version, self._ttl_seconds, began
                    )
                record = await self._read()
                if record is not None and (record.version == version or record.value == self._name):
                    # The answer was late or lost, and the lease may end at any time.
                    with suppress(VersionMismatch, OutcomeUnknown):
                        await self._client.delete(self._key, version=record.version)
                    continue
            pause_seconds = backoff(lost_races, PAUSE_SECONDS, PAUSE_SECONDS_MAX)
            while record is not None:
                self._claim.join(record.version)
                record = await self._wait_until_free(record, end_seconds, pause_seconds)
            lost_races += 1

    async def _wait_until_taken(self, end_seconds: float) -> Record | None:
        """Leave the free lock to the claimant. Returns the next holder, or ``None`` when it is time
        to look at the claim again.

        :raises LockTaken: at *end_seconds*.
        """
        left_seconds = end_seconds - self._seconds()
        if left_seconds <= 0:
            raise LockTaken(f"another client has waited longer for the lock {quoted(self._key)}")
        try:
            return await self._client.wait(
                self._key, 0, timeout_seconds=min(left_seconds, YIELD_SECONDS)
            )
        except TimeoutError:
            return None

    def _add(self) -> Deferred[int | None]:
        """Add the key. Returns its version, or ``None`` if another client has the lock, or if there
        is no answer.

        If the program cancels this, the request goes on. When its answer has come, the client gives
        the lock back. Otherwise nobody could take it until its lease ends.
        """
        waiting: Deferred[int | None] = Deferred()

        def added(result: int | Failure | None) -> None:
            if isinstance(result, Failure) and result.check(OutcomeUnknown):
                result = None
            if not waiting.called:
                waiting.callback(result)
            elif isinstance(result, int):
                deleting = self._client.delete(self._key, version=result)
                deleting.addErrback(lambda failure: failure.trap(KvtwistError))

        self._client.add(self._key, self._value, ttl_seconds=self._ttl_seconds).addBoth(added)
        return waiting

    def _read(self) -> Deferred[Record | None]:
        return self._client.get(self._key, consistency="linearizable")

    async def _wait_until_free(
        self, holder: Record, end_seconds: float, pause_seconds: float
    ) -> Record | None:
        """Wait until *holder* no longer has the lock, and for a part of *pause_seconds*. Returns
        the next holder, or ``None`` if the lock is still free.

        :raises LockTaken: at *end_seconds*.
        """
        left_seconds = end_seconds - self._seconds()
        try:
            record = await self._client.wait(
                self._key, holder.version, timeout_seconds=left_seconds
            )
        except TimeoutError as error:
            raise LockTaken(
                f"another client has the lock {quoted(self._key)}: {quoted(holder.value)}"
            ) from error
        if record is not None or self._claim.is_mine:
            return record
        waiting = self._client.wait(self._key, 0)
        waiting.addTimeout(self._random() * pause_seconds, self._reactor)
        try:
            return await waiting
        except TimedOut:
            return None


def unique_name() -> bytes:
    """The usual value of a lock: who has it, and a random part that tells it from all others."""
    return f"{socket.gethostname()} {os.getpid()} {uuid4().hex[:16]}".encode()


def _reason(error: VersionMismatch) -> str:
    """Why a lock is lost if its key has another version."""
    if not error.version:
        return _DELETED
    return "another client has it" + ("" if error.value is None else f": {quoted(error.value)}")
