"""Programs that take one lock, again and again. They freeze at the worst moments."""

from __future__ import annotations

from collections.abc import Sequence
from random import Random
from typing import Final

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater

from kvtwist.client import Client, Get, HeldLock, Put
from kvtwist.client.recipes.renewal import LEASE_OVER
from kvtwist.core.address import Address
from kvtwist.errors import KvtwistError, LockLost
from kvtwist.testing.network import Host, Network
from tests.simulation.nodes.history import History

CLOCK_RATES: Final = (0.95, 1.05)
"""One program on each machine. Their clocks are too slow, and too fast."""
LOCK: Final = b"{work}:lock"
STATE: Final = b"{work}:state"
"""The programs write their tokens there."""
TTL_SECONDS: Final = 1.0
TIMEOUT_SECONDS: Final = 2.0
_REQUESTS: Final = 2
"""To take a lock, a client reads the reservation and adds the key. Faults must hit both."""


class LockUsers:
    """All these programs.

    :param peers: the addresses of the members, which can change.
    :ivar is_resting: whether they take no locks.
    :ivar count: how often one of them had the lock.
    """

    def __init__(
        self, seed: int, network: Network, history: History, peers: Sequence[Address]
    ) -> None:
        self._network = network
        self._history = history
        self._peers = peers
        self._random = Random(f"locks {seed}")
        self.is_resting = False
        self.count = 0
        self._held: list[HeldLock] = []
        self._written_token = 0
        self._gave_up: list[Host] = []  # they wake up when another program has the lock

    def start(self) -> None:
        for number, clock_rate in enumerate(CLOCK_RATES, 1):
            host = self._network.boot(f"10.0.6.{number}", clock_rate)
            Deferred.fromCoroutine(self._run(host)).addErrback(self._history.is_bug)

    async def _run(self, host: Host) -> None:
        client = self._new_client(host)
        while True:
            await deferLater(host, 0.5 * self._random.random())
            if self.is_resting:
                continue
            gives_up = self._random.random() < 0.25
            self._freeze_soon(host, 3.0 if gives_up else self._random.choice((0.0, 0.7, 1.2)))
            working = Deferred.fromCoroutine(self._work(host, client))
            if gives_up:
                host.callLater(0.002 * _REQUESTS * self._random.random(), working.cancel)
                self._gave_up.append(host)
            try:
                await working
            except CancelledError:
                pass
            except LockLost as error:
                if LEASE_OVER not in str(error):  # nobody else deletes the key
                    raise AssertionError(f"a program has counted on its lock: {error}") from error
            except KvtwistError:
                if self._random.random() < 0.3:  # all members may have moved
                    client.close()
                    client = self._new_client(host)

    async def _work(self, host: Host, client: Client) -> None:
        """Take the lock, write, and give it back."""
        wait_seconds = self._random.choice((0, 1, 3))
        async with client.lock(LOCK, ttl_seconds=TTL_SECONDS, wait_seconds=wait_seconds) as held:
            self._took(held)
            while self._random.random() < 0.6 and not self.is_resting:
                self._freeze_soon(host, self._random.choice((0.0, 0.0, 0.0, 1.2)))
                await self._write(client, held)
                await deferLater(host, 0.5 * self._random.random())
            self._freeze_soon(host, self._random.choice((0.0, 0.0, 0.0, 1.2)))

    def _took(self, held: HeldLock) -> None:
        """No other program may believe now that it has the lock. It cannot do so later either."""
        self._held = [each for each in self._held if _is_believed(each)]
        if self._held:
            raise AssertionError(f"two programs have the lock: {self._held[0].token}, {held.token}")
        self._held.append(held)
        self.count += 1
        for host in self._gave_up:
            self._network.clock.after(0.1 * self._random.random(), lambda _, host=host: host.thaw())
        self._gave_up.clear()

    async def _write(self, client: Client, held: HeldLock) -> None:
        """Write the token, and check that it follows no higher one."""
        token, written_token = held.token, self._written_token
        found, _ = await client.batch(Get(STATE), Put(STATE, b"%d" % token), held=held)
        last_token = 0 if found is None else int(found.value)  # type: ignore[union-attr]
        if not written_token <= last_token <= token:
            raise AssertionError(f"{token} follows {last_token}; {written_token} was written")
        self._written_token = max(token, self._written_token)

    def _freeze_soon(self, host: Host, leases: float) -> None:
        """Freeze the program for so many leases while it waits for the next answer."""
        if leases and not self.is_resting:
            end_seconds = TTL_SECONDS * leases + 0.2 * self._random.random()
            self._network.clock.after(
                0.003 * _REQUESTS * self._random.random(), lambda _: host.freeze()
            )
            self._network.clock.after(end_seconds, lambda _: host.thaw())

    def _new_client(self, host: Host) -> Client:
        peers = [str(each) for each in self._peers]
        return Client(
            host, peers, timeout_seconds=TIMEOUT_SECONDS, random=self._random.random, insecure=True
        )


def _is_believed(held: HeldLock) -> bool:
    try:
        held.check()
    except LockLost:
        return False
    return True
