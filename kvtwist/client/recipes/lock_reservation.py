"""Fairness for locks: the longest waiter reserves the next turn.

Clients race for a free lock, and the last holder usually wins. So a client that has waited for
`PATIENCE_SECONDS` writes a *reservation*, and the others leave a free lock to it. Go's
``sync.Mutex`` changes to a starvation mode in the same way.

* The reservation is a key that begins with the lock's, so whoever may write the lock may write it,
  too.
* Its value is the waiter's *ticket*: the version that the lock had when it began to wait. A waiter
  replaces a reservation with a higher ticket. Later waiters have higher ones, so none is overtaken
  for ever.
* Only the reserving waiter writes while the lock is held. It renews the reservation, and deletes it
  when it has the lock or gives up. The reservation of a dead waiter expires.
* A waiter that is passed again and again *backs off* between two looks, unless it has the
  reservation. Otherwise each turn would cost requests of all waiters.

A reservation is only advice. Mutual exclusion rests on the lock's own key, so every error here is
ignored.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final, TypeVar

from twisted.internet.defer import CancelledError, Deferred, succeed
from twisted.internet.defer import TimeoutError as TimedOut
from twisted.internet.task import deferLater

from kvtwist.client.kv.kv import KV
from kvtwist.client.recipes.acquisition import unique_name
from kvtwist.client.recipes.outages import (
    pause_up_to,
)
from kvtwist.client.records import Record
from kvtwist.core.backoff import backoff
from kvtwist.errors import KvtwistError, VersionMismatch

SUFFIX: Final = b":kvtwist-waiter"
PATIENCE_SECONDS: Final = 0.25
"""Shorter waits write no reservation."""
TTL_SECONDS_MAX: Final = 3.0
SPREAD_SECONDS: Final = 0.05
"""All waiters notice at once that a reservation is gone. Each pauses for a random part of this
time."""
DELAY_SECONDS_MAX: Final = 0.5
"""The reservation can be in another partition than the lock. If that is unavailable, the lock waits
for it no longer than this."""
RACES_MAX: Final = 3
"""After so many lost races a waiter overwrites the reservation. With a slow network it would lose
all."""
QUICK_TURN_SECONDS: Final = 0.1
QUICK_TURN_WEIGHT: Final = 4.0
SLOW_TURN_WEIGHT: Final = 0.25
"""Longer turns count less: they cause few requests, and backoffs disturb the order."""
TURNS_BEFORE_BACKOFF: Final = 8
BACKOFF_SECONDS: Final = 0.05
BACKOFF_SECONDS_MAX: Final = 4.0
"""Once the turns of others weigh `TURNS_BEFORE_BACKOFF`, a waiter backs off for a random part of
this time. It doubles with each further unit of weight, up to half of the time that the waiter has
waited."""

_Result = TypeVar("_Result")


class Reservation:
    """One waiter's part in the reservation of a lock.

    :param ttl_seconds: of the lock.
    """

    def __init__(self, kv: KV, lock_key: bytes, ttl_seconds: float) -> None:
        self._kv = kv
        self._reactor = kv.reactor
        self._key = lock_key + SUFFIX
        self._name: bytes | None = None  # made only by `join`, since most locks are free
        self._ttl_seconds = min(ttl_seconds, TTL_SECONDS_MAX)
        self._version = 0
        self._joined = self._looked = 0.0
        self._lost_races, self._turns = 0, 0.0
        self._backing_off: Deferred[None] | None = None
        self._running: Deferred[None] | None = None
        self._waiting: Deferred[Any] | None = None
        self._has_left = False

    @property
    def is_mine(self) -> bool:
        """Whether this waiter is next, as far as it knows."""
        return bool(self._version)

    async def is_anothers(self) -> bool:
        """Whether another waiter is next."""
        if self.is_mine:
            return False
        try:
            record = await self._read().addTimeout(DELAY_SECONDS_MAX, self._reactor)
        except KvtwistError, TimedOut:
            return False
        return record is not None and _ticket(record) is not None and not self._wrote(record)

    def join(self, ticket: int) -> None:
        """Begin to compete for the reservation. Later calls change nothing."""
        if self._running is None:
            self._name = unique_name()
            self._joined = self._looked = self._kv.seconds()
            self._running = Deferred.fromCoroutine(self._run(ticket))

    async def back_off(self, seconds_max: float) -> None:
        """Another client has taken the lock. Pause if many seem to wait."""
        is_quick = self._kv.seconds() - self._looked < QUICK_TURN_SECONDS
        self._turns += QUICK_TURN_WEIGHT if is_quick else SLOW_TURN_WEIGHT
        if not self.is_mine and (seconds := min(self._backoff_seconds(), seconds_max)) > 0:
            self._backing_off = pause_up_to(self._kv, seconds)
            await self._backing_off
        self._looked = self._kv.seconds()

    def _backoff_seconds(self) -> float:
        more, waited_seconds = self._turns - TURNS_BEFORE_BACKOFF, self._kv.seconds() - self._joined
        seconds = backoff(int(more), BACKOFF_SECONDS, BACKOFF_SECONDS_MAX) if more >= 0 else 0.0
        return min(seconds, waited_seconds / 2)

    def leave(self) -> Deferred[None]:
        """Stop competing. Fires when this waiter's reservation is deleted, or the attempt takes
        long."""
        self._has_left = True
        if self._running is None:
            return succeed(None)
        if self._waiting is not None:
            self._waiting.cancel()
        left: Deferred[None] = Deferred()
        left.addTimeout(DELAY_SECONDS_MAX, self._reactor, lambda *_: None)

        def ended(result: _Result) -> _Result:
            if not left.called:
                left.callback(None)
            return result

        self._running.addBoth(ended)
        return left

    async def _run(self, ticket: int) -> None:
        with suppress(CancelledError):
            await self._pause(PATIENCE_SECONDS)
            while True:
                try:
                    await (self._renew() if self.is_mine else self._compete(ticket))
                    if (
                        self.is_mine
                        and self._backing_off is not None
                        and not self._backing_off.called
                    ):
                        self._backing_off.callback(None)
                except KvtwistError:
                    self._version = 0
                    await self._pause(self._ttl_seconds / 3)
        if self.is_mine:
            with suppress(KvtwistError):
                await self._kv.delete(self._key, version=self._version)

    async def _compete(self, ticket: int) -> None:
        """Write the reservation, or wait until that of an earlier waiter changes."""
        await self._pause(self._kv.random() * max(SPREAD_SECONDS, self._backoff_seconds()))
        record = await self._until_left(self._read())
        if record is not None and self._wrote(record):
            self._version = record.version  # the answer was lost
        elif record is not None and (_ticket(record) or 0) <= ticket:
            self._lost_races = 0
            await self._until_left(self._kv.wait(self._key, record.version, is_known=True))
        else:
            await self._write(b"%d %s" % (ticket, self._name), record.version if record else 0)

    async def _write(self, value: bytes, version: int) -> None:
        """`leave` does not cancel this, so that it can delete the result."""
        kv, key, ttl_seconds = self._kv, self._key, self._ttl_seconds
        try:
            self._version = await (
                kv.compare_and_set(key, value, version, ttl_seconds=ttl_seconds)
                if self._lost_races < RACES_MAX
                else kv.put(key, value, ttl_seconds=ttl_seconds)
            )
            self._lost_races = 0
        except VersionMismatch:
            self._lost_races += 1

    async def _renew(self) -> None:
        """Keep the reservation for a third of its time, or notice that another waiter has replaced
        it."""
        kv, key, version = self._kv, self._key, self._version
        with suppress(VersionMismatch):
            try:
                await self._until_left(kv.wait(key, version, timeout_seconds=self._ttl_seconds / 3))
            except TimeoutError:
                if await self._until_left(kv.touch(key, self._ttl_seconds, version=version)):
                    return
        self._version = 0

    def _read(self) -> Deferred[Record | None]:
        return self._kv.get(self._key)

    def _wrote(self, record: Record) -> bool:
        return record.value.partition(b" ")[2] == self._name

    async def _pause(self, seconds: float) -> None:
        await self._until_left(deferLater(self._reactor, seconds))

    async def _until_left(self, waiting: Deferred[_Result]) -> _Result:
        """:raises CancelledError: at `leave`."""
        if self._has_left:
            waiting.cancel()
        self._waiting = waiting
        result = await waiting
        if self._has_left:
            raise CancelledError
        return result


def _ticket(record: Record) -> int | None:
    """``None`` if the record is no reservation. It is neither obeyed nor replaced then."""
    digits = record.value.partition(b" ")[0]
    is_reservation = record.ttl_seconds is not None and digits.isdigit() and len(digits) < 20
    return int(digits) if is_reservation else None
