"""A key that exists while its process is alive, and comes back after an outage.

It is only ever added, never overwritten. So two processes do not fight for a key: the second waits.
"""

from __future__ import annotations

from contextlib import suppress
from math import inf
from weakref import WeakKeyDictionary

from twisted.internet.defer import CancelledError, Deferred

from kvtwist.client.connections.links import Links
from kvtwist.client.kv.kv import KV
from kvtwist.client.operations import Duration, checked_bytes
from kvtwist.client.recipes.acquisition import Acquisition, add_key
from kvtwist.client.recipes.arguments import checked_lease, checked_wait
from kvtwist.client.recipes.outages import (
    RETRY_SECONDS_MAX,
    pause_up_to,
    persist,
    wait_for_change,
)
from kvtwist.client.recipes.renewal import Renewal, is_in_time
from kvtwist.core.text import quoted
from kvtwist.errors import KvtwistError, LockTaken, Unavailable, VersionMismatch


class Registration:
    """The state of a registered key. It is the same in all clients, and for any thread."""

    def __init__(self, renewal: Renewal) -> None:
        self._renewal = renewal
        self._error: KvtwistError | None = None

    @property
    def is_registered(self) -> bool:
        """Whether the key exists, as far as this client knows."""
        return self.error is None

    @property
    def error(self) -> KvtwistError | None:
        """Why the key is not registered, or ``None``."""
        try:
            self._renewal.check()
        except KvtwistError as error:
            return self._error or error
        return None


class Registering(Acquisition[Registration]):
    """`kvtwist.client.Client.register`."""

    def __init__(
        self,
        kv: KV,
        key: bytes | str,
        value: bytes | str,
        ttl_seconds: Duration,
        wait_seconds: Duration | None,
    ) -> None:
        self._key = checked_bytes("key", key)
        super().__init__(f"register({quoted(self._key)})")
        self._what = f"the registration {quoted(self._key)}"
        self._first = self._kv = kv
        self._value = checked_bytes("value", value)
        self._ttl_seconds = checked_lease(ttl_seconds, "registration")
        self._wait_seconds = checked_wait(wait_seconds)
        self._version: int | None = None
        self._left_versions: WeakKeyDictionary[Links, int | None] = WeakKeyDictionary()
        self._keeping: Deferred[None] | None = None

    async def _take(self) -> Registration:
        end_seconds = self._kv.seconds() + self._wait_seconds
        renewal = await persist(self._kv, lambda: self._write(end_seconds), end_seconds)
        registration = Registration(renewal)
        self._keeping = Deferred.fromCoroutine(self._keep(registration))
        self._keeping.addErrback(lambda failure: failure.trap(CancelledError))
        return registration

    async def _give_back(self, held: Registration) -> None:
        assert self._keeping is not None
        self._keeping.cancel()
        held._renewal.stop()
        if self._version is not None:
            with suppress(KvtwistError):
                await self._kv.delete(self._key, version=self._version)

    async def _keep(self, registration: Registration) -> None:
        links = self._first.links
        while not links.is_stopped:
            await registration._renewal.when_lost()
            if registration._error is None:
                links.log_change(self._what, f"is lost: {registration._renewal.tell()}")
            try:
                registration._renewal, registration._error = await self._write(inf), None
                links.log_change(self._what, "is back")
            except KvtwistError as error:
                registration._error = error
                await pause_up_to(self._first, RETRY_SECONDS_MAX)
                if isinstance(error, Unavailable):
                    with suppress(KvtwistError):
                        self._move(await self._first.latest())

    def _move(self, kv: KV) -> None:
        """A restored cluster may have the key with its version. One that returns has its own."""
        self._left_versions[self._kv.links] = self._version
        self._version = self._left_versions.get(kv.links, self._version)
        self._kv = kv

    async def _write(self, end_seconds: float) -> Renewal:
        kv, key, ttl_seconds = self._kv, self._key, self._ttl_seconds
        while True:
            began = kv.seconds()
            if not await self._is_still_there():
                self._version = await add_key(kv, key, self._value, ttl_seconds)
            if self._version is None:
                await self._wait_for_other(end_seconds)
            elif is_in_time(kv, began, ttl_seconds):
                renewal = Renewal(kv, self._what, key, self._version, ttl_seconds, began)
                renewal.protect()
                return renewal
            elif kv.seconds() >= end_seconds:
                raise Unavailable(f"writing {quoted(key)} took as long as its ttl_seconds")

    async def _is_still_there(self) -> bool:
        """A TTL stands still while its partition has no leader, so a key outlasts most outages."""
        if self._version is not None:
            with suppress(VersionMismatch):
                return await self._kv.touch(self._key, self._ttl_seconds, version=self._version)
        return False

    async def _wait_for_other(self, end_seconds: float) -> None:
        kv, key = self._kv, self._key
        record = await kv.get(key)
        if record is None:
            return
        if record.ttl_seconds is None:
            raise LockTaken(f"{quoted(key)} exists, and has no TTL: delete it, or use another key")
        try:
            await wait_for_change(kv, key, record.version, end_seconds)
        except TimeoutError:
            raise LockTaken(f"{quoted(key)} is registered already") from None
