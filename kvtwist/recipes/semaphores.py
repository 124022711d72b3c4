"""A semaphore has one key for each of its permits, so there can never be more.

A client that finds none free, or finds others waiting, queues for the lock ``gate``. Only its
holder watches the permits. So a semaphore is as fair as a lock, and safe even if the gate is lost.

The key of a permit has the limit. A client looks again after it has added one: of two that name
different limits at the same moment, at least one sees the other.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import aclosing, suppress
from typing import Any, Final, NamedTuple

from twisted.internet.defer import Deferred
from twisted.internet.defer import TimeoutError as TimedOut

from kvtwist.api.operations import Duration
from kvtwist.api.records import Change, Item
from kvtwist.core.text import quoted
from kvtwist.errors import Compacted, KvtwistError, LockTaken, Refused, Unavailable
from kvtwist.recipes.acquisition import Acquisition, add_key, checked_callback, unique_name
from kvtwist.recipes.arguments import checked_count, checked_lease, checked_wait, helper_prefix
from kvtwist.recipes.context import Context, Stream
from kvtwist.recipes.held import HeldLock
from kvtwist.recipes.locks import Lock, hold
from kvtwist.recipes.renewal import is_in_time

LIMIT_MAX: Final = 10_000
GATE_TTL_SECONDS_MAX: Final = 3.0
"""A dead waiter delays the others so long."""
EXPIRY_SECONDS: Final = 0.05
"""A waiter looks so long after a permit would expire. A gateway's watch would report that later."""


class _State(NamedTuple):
    permits: dict[bytes, Item]
    has_waiters: bool
    cursor: bytes | None


class Permit(Acquisition[HeldLock]):
    """`kvtwist.client.Client.semaphore`."""

    def __init__(
        self,
        context: Context,
        name: bytes | str,
        limit: int,
        ttl_seconds: Duration,
        wait_seconds: Duration | None,
        on_lost: Callable[[], object] | None,
    ) -> None:
        self._prefix = helper_prefix("semaphore", name)
        super().__init__(f"semaphore({quoted(name)})")
        self._context = context
        self._what = f"the semaphore {quoted(name)}"
        self._limit = checked_count("limit", limit, LIMIT_MAX)
        self._ttl_seconds = checked_lease(ttl_seconds, "permit")
        self._wait_seconds = checked_wait(wait_seconds)
        self._on_lost = checked_callback(on_lost)
        self._permits = self._prefix + b"permit:"
        self._name = unique_name()

    async def _take(self) -> HeldLock:
        end_seconds = self._context.seconds() + self._wait_seconds
        return await self._context.persist(lambda: self._compete(end_seconds), end_seconds)

    async def _give_back(self, held: HeldLock) -> None:
        await held.give_back()

    async def _compete(self, end_seconds: float) -> HeldLock:
        while not (state := await self._look()).has_waiters and len(state.permits) < self._limit:
            if held := await self._try(state):
                return held
        left_seconds = end_seconds - self._context.seconds()
        if left_seconds > 0:
            ttl_seconds = min(self._ttl_seconds, GATE_TTL_SECONDS_MAX)
            gate = Lock(self._context, self._prefix + b"gate", ttl_seconds, left_seconds, None)
            try:
                await gate.take()
                held = await self._wait(end_seconds)
            except LockTaken:
                held = None
            except Exception:
                _quietly(gate.give_back())
                raise
            leaving = _quietly(gate.give_back())
            if held is not None:
                return held
            await leaving  # the program may exit next
        raise LockTaken(f"{self._what} has no free permit: its limit is {self._limit}")

    async def _wait(self, end_seconds: float) -> HeldLock | None:
        context = self._context
        while True:
            state = await self._look()
            if len(state.permits) < self._limit:
                if held := await self._try(state):
                    return held
                continue
            left_seconds = end_seconds - context.seconds()
            if left_seconds <= 0:
                return None
            ttl = min(each.ttl_seconds or self._ttl_seconds for each in state.permits.values())
            watch = context.store.watch(self._permits, after=state.cursor)
            waiting = Deferred.fromCoroutine(_one_change(watch))
            with suppress(TimedOut, Compacted):
                await waiting.addTimeout(min(left_seconds, ttl + EXPIRY_SECONDS), context.reactor)

    async def _try(self, state: _State) -> HeldLock | None:
        """Take a random permit of those that were free."""
        context, ttl_seconds = self._context, self._ttl_seconds
        keys = (b"%s%d:%d" % (self._permits, self._limit, each) for each in range(self._limit))
        free = [each for each in keys if each not in state.permits]
        key, began = free[int(context.random() * len(free))], context.seconds()
        version = await add_key(context.store, key, self._name, ttl_seconds)
        if version is None:
            return None
        try:
            await self._look(key)
            if not is_in_time(context, began, ttl_seconds):
                raise Unavailable(f"taking a permit of {self._what} took as long as its TTL")
        except Exception:
            _quietly(context.store.delete(key, version=version))
            raise
        what = f"the permit of {self._what}"
        return hold(context, what, key, version, ttl_seconds, began, self._on_lost)

    async def _look(self, taken: bytes = b"") -> _State:
        """:raises Refused: when a permit has another limit."""
        store = self._context.store
        scan, permits, has_waiters = store.scan(self._prefix), {}, False
        for item in [each async for each in scan]:
            limit = item.key.removeprefix(self._permits).partition(b":")[0]
            if not item.key.startswith(self._permits):
                has_waiters = True
            elif limit != b"%d" % self._limit:
                raise Refused(
                    f"{self._what} is held with a limit of {limit.decode(errors='replace')}, not "
                    f"{self._limit}: all its users must name the same"
                )
            elif item.value == self._name and item.key != taken:  # its answer was lost
                await _quietly(store.delete(item.key, version=item.version))
            else:
                permits[item.key] = item
        return _State(permits, has_waiters, scan.cursor)


async def _one_change(watch: Stream[Change]) -> None:
    async with aclosing(watch):
        await anext(watch)


def _quietly(work: Deferred[Any]) -> Deferred[Any]:
    return work.addErrback(lambda failure: failure.trap(KvtwistError))
