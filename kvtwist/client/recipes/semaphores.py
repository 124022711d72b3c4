"""A semaphore has one key for each of its permits, so there can never be more. All else is advice.

A caller that finds none free writes a *ticket*, a key whose version is its place in the line. It
takes a permit when more are free than tickets are before it, so several take theirs at once. Only
the first waiters watch the semaphore. Each of the others waits for one ticket before its own.

The key of a permit has the limit. A client looks again after it has added one: of two that name
different limits at the same moment, at least one sees the other.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import aclosing, suppress
from typing import Any, Final, NamedTuple

from twisted.internet.defer import Deferred, ensureDeferred, succeed
from twisted.internet.defer import TimeoutError as TimedOut

from kvtwist.client.kv.kv import KV
from kvtwist.client.operations import Duration
from kvtwist.client.recipes.acquisition import (
    Acquisition,
    add_key,
    checked_callback,
    unique_name,
)
from kvtwist.client.recipes.arguments import (
    checked_count,
    checked_lease,
    checked_wait,
    helper_prefix,
)
from kvtwist.client.recipes.held_lock import HeldLock
from kvtwist.client.recipes.locks import hold
from kvtwist.client.recipes.outages import (
    persist,
    wait_for_change,
)
from kvtwist.client.recipes.renewal import is_in_time
from kvtwist.client.recipes.semaphore_standing import PERMIT, Standing, ticket_key
from kvtwist.client.records import Item
from kvtwist.core.state.scan import RECORDS_MAX
from kvtwist.core.text import quoted
from kvtwist.errors import Compacted, KvtwistError, LockTaken, Refused, Unavailable
from kvtwist.runtime.waiting import shielded

LIMIT_MAX: Final = 10_000
TICKET_TTL_SECONDS_MAX: Final = 3.0
"""A dead waiter delays the others so long."""
WATCHERS_MAX: Final = 32
"""So many waiters watch, or as many as there are permits. Each change costs a request of each."""
EXPIRY_SECONDS: Final = 0.05
"""A waiter looks so long after a key would expire. A gateway's watch would report that later."""
_KEPT_ALIVE_SECONDS: Final = 0.001


class _Look(NamedTuple):
    """:ivar stale_seconds: when a key may have expired, or a transaction may have ended."""

    standing: Standing
    cursor: bytes
    stale_seconds: float


class Permit(Acquisition[HeldLock]):
    """`kvtwist.client.Client.semaphore`."""

    def __init__(
        self,
        kv: KV,
        name: bytes | str,
        limit: int,
        ttl_seconds: Duration,
        wait_seconds: Duration | None,
        on_lost: Callable[[], object] | None,
    ) -> None:
        self._prefix = helper_prefix("semaphore", name)
        super().__init__(f"semaphore({quoted(name)})")
        self._kv = kv
        self._what = f"the semaphore {quoted(name)}"
        self._limit = checked_count("limit", limit, LIMIT_MAX)
        self._ttl_seconds = checked_lease(ttl_seconds, "permit")
        self._wait_seconds = checked_wait(wait_seconds)
        self._on_lost = checked_callback(on_lost, kv.links.log)
        self._name = b""
        self._written: set[tuple[bytes, bytes]] = set()
        self._ticket: HeldLock | None = None

    async def _take(self) -> HeldLock:
        self._name = unique_name()
        end_seconds = self._kv.seconds() + self._wait_seconds
        try:
            held = await persist(self._kv, lambda: self._compete(end_seconds), end_seconds)
        except LockTaken:
            await shielded(self._leave_line())  # the program may exit next
            raise
        except Exception:
            self._leave_line()
            raise
        self._leave_line()
        return held

    async def _give_back(self, held: HeldLock) -> None:
        await held.give_back()

    @property
    def _ticket_seconds(self) -> float:
        return min(self._ttl_seconds, TICKET_TTL_SECONDS_MAX)

    @property
    def _has_live_ticket(self) -> bool:
        return self._ticket is not None and self._ticket.seconds_left > 0

    async def _compete(self, end_seconds: float) -> HeldLock:
        while True:
            look = await self._look()
            standing = look.standing
            if not standing.may_take:
                if self._kv.seconds() >= end_seconds:
                    raise LockTaken(f"{self._what} has no free permit: its limit is {self._limit}")
                if standing.has_ticket and self._has_live_ticket:
                    await self._wait(look, end_seconds)
                else:
                    await self._join_line()
            if standing.may_take and (held := await self._try(standing)):
                return held

    async def _join_line(self) -> None:
        if self._ticket is not None:  # it is lost, perhaps in a snapshot with several copies
            # A late renewal may have kept it, and the caller would wait behind it.
            _quietly(self._kv.delete(ticket_key(self._prefix, self._name)))
            self._name = unique_name()
        kv, key = self._kv, ticket_key(self._prefix, self._name)
        ttl_seconds, began = self._ticket_seconds, kv.seconds()
        self._leave_line()
        version = await shielded(
            kv.put(key, self._name, ttl_seconds=ttl_seconds),
            lambda version: kv.delete(key, version=version),
        )
        what = f"the place in the line of {self._what}"
        # Its loss is no news: the waiter joins the line again.
        self._ticket = hold(kv, what, key, version, ttl_seconds, began, lambda: None, False)

    def _leave_line(self) -> Deferred[Any]:
        ticket, self._ticket = self._ticket, None
        return succeed(None) if ticket is None else _quietly(ensureDeferred(ticket.give_back()))

    async def _wait(self, look: _Look, end_seconds: float) -> None:
        """Until the caller may take a permit, or should look again."""
        kv, ahead = self._kv, [*look.standing.ahead.values()]
        watchers = min(self._limit, WATCHERS_MAX)
        if len(ahead) >= watchers:
            with suppress(TimeoutError):
                await wait_for_change(
                    kv, ahead[-watchers].key, ahead[-watchers].version, end_seconds
                )
            return
        seconds = max(0.0, min(end_seconds, look.stale_seconds) - kv.seconds())
        with suppress(TimedOut, Compacted):
            await Deferred.fromCoroutine(self._follow(look)).addTimeout(seconds, kv.reactor)

    async def _follow(self, look: _Look) -> None:
        standing = look.standing
        async with aclosing(self._kv.watch(self._prefix, after=look.cursor)) as changes:
            while not standing.may_take:
                standing.note(await anext(changes))

    async def _try(self, standing: Standing) -> HeldLock | None:
        kv, ttl_seconds = self._kv, self._ttl_seconds
        key, began = standing.choice(kv.random()), kv.seconds()
        name = self._name if self._has_live_ticket else unique_name()
        version = await add_key(kv, key, name, ttl_seconds, self._written.add)
        if version is None:
            return None
        try:
            await self._read(self._prefix + PERMIT, key)
            if not is_in_time(kv, began, ttl_seconds):
                raise Unavailable(f"taking a permit of {self._what} took as long as its TTL")
        except Exception:
            _quietly(kv.delete(key, version=version))
            raise
        what = f"the permit of {self._what}"
        return hold(kv, what, key, version, ttl_seconds, began, self._on_lost)

    async def _look(self) -> _Look:
        items, locked, cursor = await self._read(self._prefix)
        ttls = [ttl for each in items if (ttl := each.ttl_seconds or 0) > _KEPT_ALIVE_SECONDS]
        seconds = min(ttls, default=self._ticket_seconds) + EXPIRY_SECONDS
        standing = Standing(self._prefix, self._limit, self._name, items, locked)
        return _Look(standing, cursor, self._kv.seconds() + seconds)

    async def _read(
        self, prefix: bytes, taken: bytes = b""
    ) -> tuple[list[Item], set[bytes], bytes]:
        """The items, the locked keys, and a cursor.

        :raises Refused: when a permit has another limit.
        """
        kv, permits = self._kv, self._prefix + PERMIT
        pages = [await kv.peek(prefix, prefix, RECORDS_MAX)]
        while (start := pages[-1].next_start) is not None:
            pages.append(await kv.peek(prefix, start, RECORDS_MAX))
        items = []
        for item in (each for page in pages for each in page.items):
            if item.key.startswith(permits):
                self._check_limit(item.key.removeprefix(permits).partition(b":")[0])
                # The answer to an earlier try was lost.
                if (item.key, item.value) in self._written and item.key != taken:
                    await _quietly(kv.delete(item.key, version=item.version))
                    continue
            items.append(item)
        return items, {key for page in pages for key in page.locked}, pages[0].cursor

    def _check_limit(self, limit: bytes) -> None:
        if limit != b"%d" % self._limit:
            raise Refused(
                f"{self._what} is held with a limit of {limit.decode(errors='replace')}, not "
                f"{self._limit}: all its users must name the same"
            )


def _quietly(work: Deferred[Any]) -> Deferred[Any]:
    return work.addErrback(lambda failure: failure.trap(KvtwistError))
