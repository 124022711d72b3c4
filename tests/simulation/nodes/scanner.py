"""A program that scans all the time. It knows some keys that nobody deletes.

It also scans the keys that other clients change, in ranges so small that the leaders cache them.
The `Inspector` compares those with the store.
"""

from __future__ import annotations

from collections.abc import Sequence
from random import Random
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from kvtwist.client import Client
from kvtwist.core.address import Address
from kvtwist.errors import KvtwistError
from kvtwist.testing.network import Network
from tests.simulation.nodes.clients import EXPIRING, PAIR
from tests.simulation.nodes.history import History

IP: Final = "10.0.4.1"
KEYS: Final = tuple(b"steady%02d" % number for number in range(24))
BUSY_PREFIXES: Final = (b"k", EXPIRING, PAIR[0])
PAUSE_SECONDS: Final = 0.5
TIMEOUT_SECONDS: Final = 2.0


class Scanner:
    """Such a program.

    :param peers: the addresses of the members, which can change.
    :ivar is_resting: whether it begins no scan.
    :ivar count: how many scans have ended well.
    """

    def __init__(
        self, seed: int, network: Network, history: History, peers: Sequence[Address]
    ) -> None:
        self._network = network
        self._history = history
        self._peers = peers
        self._random = Random(f"scanner {seed}")
        self.is_resting = False
        self.count = 0

    def start(self) -> None:
        """Write the keys, and scan them again and again."""
        host = self._network.boot(IP)
        Deferred.fromCoroutine(self._run(host)).addErrback(self._history.is_bug)

    async def _run(self, host: Any) -> None:
        client, missing, failures = self._new_client(host), [*KEYS], 0
        while True:
            await deferLater(host, PAUSE_SECONDS, lambda: None)
            if self.is_resting:
                continue
            try:
                while missing:
                    await client.put(missing[-1], missing[-1])
                    missing.pop()
                found = [(item.key, item.value) async for item in client.scan("steady")]
                if found != [(key, key) for key in KEYS]:
                    raise AssertionError(f"a scan has found {found}")
                self.count += 1
                failures = 0
                for prefix in BUSY_PREFIXES:
                    async for _ in client.scan(prefix, reverse=self.count % 2 == 0):
                        pass
            except KvtwistError:
                failures += 1
                # All members may have moved.
                if failures > 1 or self._random.random() < 0.5:
                    client.close()
                    client = self._new_client(host)

    def _new_client(self, host: Any) -> Client:
        peers = [str(each) for each in self._peers]
        return Client(
            host, peers, timeout_seconds=TIMEOUT_SECONDS, insecure=True, random=self._random.random
        )
