"""Locks: only one client at a time has a lock, and it has to renew it.

A lock is a key. Its value names the holder, and its time to live is the *lease*. Its version is the
*fencing token*, which is higher for each later holder. So a lock needs only ordinary requests:

* take: `KV.add`.
* renew and give back: `kvtwist.client.recipes.renewal`.
* wait for it: `KV.wait`. If the key is still free after a short pause, `KV.add`.

A client that has waited long gets the next turn (`kvtwist.client.recipes.lock_reservation`).
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Final

from twisted.internet.defer import TimeoutError as TimedOut

from kvtwist.client.kv.kv import KV
from kvtwist.client.operations import (
    Duration,
    checked_bytes,
)
from kvtwist.client.recipes.acquisition import (
    Acquisition,
    add_key,
    checked_callback,
    unheard,
    unique_name,
)
from kvtwist.client.recipes.arguments import checked_lease, checked_wait
from kvtwist.client.recipes.held_lock import HeldLock
from kvtwist.client.recipes.lock_reservation import Reservation
from kvtwist.client.recipes.outages import (
    persist,
    wait_for_change,
)
from kvtwist.client.recipes.renewal import Renewal, is_in_time
from kvtwist.client.records import Record
from kvtwist.core.backoff import backoff
from kvtwist.core.text import excerpt, quoted
from kvtwist.errors import (
    LockTaken,
    OutcomeUnknown,
    VersionMismatch,
)

PAUSE_SECONDS: Final = 0.005
"""All waiting clients notice at once that a lock is free. Each of them waits for a random part of
this time. Then most of them see that another client has the lock, and write nothing. The time
doubles whenever another client was faster, so it fits the number of clients."""
PAUSE_SECONDS_MAX: Final = 0.04
YIELD_SECONDS: Final = 0.1
"""While another waiter has reserved a free lock, a client looks at the reservation this often."""


def hold(
    kv: KV,
    what: str,
    key: bytes,
    version: int,
    ttl_seconds: float,
    began: float,
    on_lost: Callable[[], None],
    logs_loss: bool = True,
) -> HeldLock:
    """Keep a key that this client has just added. The arguments are those of a `Renewal`."""
    renewal = Renewal(kv, what, key, version, ttl_seconds, began)
    renewal.protect()
    renewal.logs_loss = logs_loss
    if on_lost is not unheard:
        renewal.when_lost().addCallback(lambda _: on_lost())
    return HeldLock(renewal)


class Lock(Acquisition[HeldLock]):
    """A lock that this client wants to take once. `Client.lock` makes it."""

    def __init__(
        self,
        kv: KV,
        key: bytes | str,
        ttl_seconds: Duration,
        wait_seconds: Duration | None,
        value: bytes | str | None,
        on_lost: Callable[[], object] | None = None,
    ) -> None:
        self._key = checked_bytes("key", key)
        name = quoted(self._key)
        super().__init__(f"lock({name})")
        self._kv = kv
        self._seconds = kv.seconds
        self._what = f"the lock {name}"
        self._ttl_seconds = checked_lease(ttl_seconds, "lock")
        self._wait_seconds = checked_wait(wait_seconds)
        self._on_lost = checked_callback(on_lost, kv.links.log)
        self._written: set[tuple[bytes, bytes]] = set()
        self._value = None if value is None else checked_bytes("value", value)

    async def _take(self) -> HeldLock:
        self._reservation = Reservation(self._kv, self._key, self._ttl_seconds)
        end_seconds = self._seconds() + self._wait_seconds
        try:
            held = await persist(self._kv, lambda: self._compete(end_seconds), end_seconds)
        except LockTaken:
            await self._reservation.leave()  # the program may exit next
            raise
        except Exception:
            self._reservation.leave()
            raise
        self._reservation.leave()
        return held

    async def _give_back(self, held: HeldLock) -> None:
        await held.give_back()

    async def _compete(self, end_seconds: float) -> HeldLock:
        kv, key, ttl_seconds, lost_races = self._kv, self._key, self._ttl_seconds, 0
        while True:
            if await self._reservation.is_anothers():
                record = await kv.get(key) or await self._wait_until_taken(end_seconds)
            else:
                began = self._seconds()
                value = unique_name() if self._value is None else self._value
                version = await add_key(kv, key, value, ttl_seconds, self._written.add)
                if version is not None and is_in_time(kv, began, ttl_seconds):
                    return hold(kv, self._what, key, version, ttl_seconds, began, self._on_lost)
                record = await kv.get(key)
                if record is not None and (record.version == version or self._wrote(record)):
                    # The answer was late or lost, and the lease may end at any time.
                    with suppress(VersionMismatch, OutcomeUnknown):
                        await self._kv.delete(key, version=record.version)
                    continue
            pause_seconds = backoff(lost_races, PAUSE_SECONDS, PAUSE_SECONDS_MAX)
            while record is not None:
                self._reservation.join(record.version)
                await self._reservation.back_off((end_seconds - self._seconds()) / 2)
                record = await self._wait_until_free(record, end_seconds, pause_seconds)
            lost_races += 1

    def _wrote(self, record: Record) -> bool:
        """Whether *record* is from an earlier try. Others may use the program's own value, too."""
        return self._value is None and (self._key, record.value) in self._written

    async def _wait_until_taken(self, end_seconds: float) -> Record | None:
        """Leave the free lock to the reserving waiter. Returns the next holder, or ``None`` when it
        is time to look at the reservation again.

        :raises LockTaken: at *end_seconds*.
        """
        left_seconds = end_seconds - self._seconds()
        if left_seconds <= 0:
            raise LockTaken(f"another client has waited longer for the lock {quoted(self._key)}")
        try:
            return await self._kv.wait(
                self._key, 0, timeout_seconds=min(left_seconds, YIELD_SECONDS), is_known=True
            )
        except TimeoutError:
            return None

    async def _wait_until_free(
        self, holder: Record, end_seconds: float, pause_seconds: float
    ) -> Record | None:
        """Wait until *holder* no longer has the lock, and for a part of *pause_seconds*. Returns
        the next holder, or ``None`` if the lock is still free.

        :raises LockTaken: at *end_seconds*.
        """
        try:
            record = await wait_for_change(self._kv, self._key, holder.version, end_seconds)
        except TimeoutError as error:
            raise self._taken_by(holder) from error
        if record is not None or self._reservation.is_mine:
            return record
        waiting = self._kv.wait(self._key, 0, is_known=True)
        waiting.addTimeout(self._kv.random() * pause_seconds, self._kv.reactor)
        try:
            return await waiting
        except TimedOut:
            return None

    def _taken_by(self, holder: Record) -> LockTaken:
        if self._kv.prefix + self._key in self._kv.protected:
            return LockTaken(
                f"this client has {self._what} already, which is not reentrant: "
                f"{excerpt(holder.value, 100)}"
            )
        if holder.ttl_seconds is None:
            # It is no lock, so its value may be a secret.
            return LockTaken(
                f"{self._what} has no TTL, so it is taken until somebody deletes its key"
            )
        return LockTaken(f"another client has {self._what}: {excerpt(holder.value, 100)}")
