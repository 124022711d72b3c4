"""A client that holds locks, a lease and a job's claim, while others overload the cluster.

    python -m harness.bystander PEERS

It answers ``prepare`` once the leaders are in place and it holds everything, with the number of the
node that leads most. It answers ``report PEERS`` with the `Harm` since then, and asks only PEERS.
"""

from __future__ import annotations

import json
import sys
from itertools import count
from statistics import mode
from typing import Any, NamedTuple

from twisted.internet.threads import deferToThread

from harness.cluster import Cluster
from harness.generator import REQUEST_SECONDS_MAX
from harness.script import react
from kvtwist.client import Client

HELD = {"lock": 8, "lease": 1, "claim": 1}


class Harm(NamedTuple):
    """What a load did to others.

    :ivar losses: for each kind in `HELD`.
    :ivar leader_changes: the new terms of all partitions and of the meta group.
    """

    losses: list[int]
    leader_changes: int


class Bystander:
    """Holds everything in `HELD` with the default TTLs, and replaces what it has lost."""

    def __init__(self, reactor: Any, peers: str) -> None:
        self._reactor, self._client = reactor, Client(reactor, peers)
        self._cluster = self._cluster_of(peers)
        self._names = map("bystander-{}".format, count())
        self._missing = dict(HELD)
        self._held: list[object] = []
        self._terms = 0
        self._is_settled = False

    async def prepare(self) -> int:
        if not self._is_settled:
            await self._cluster.settled()
        for kind in HELD:
            while self._missing[kind]:
                self._held.append(await self._take(kind, next(self._names)))
                self._missing[kind] -= 1
        self._terms = await self._cluster.terms()
        return mode(self._cluster.leaders) + 1

    async def report(self, peers: str) -> Harm:
        changes = await self._cluster_of(peers).terms() - self._terms
        self._is_settled = not changes
        return Harm([*self._missing.values()], changes)

    def _cluster_of(self, peers: str) -> Cluster:
        return Cluster(self._reactor, self._client.with_timeout(REQUEST_SECONDS_MAX), peers)

    async def _take(self, kind: str, name: str) -> object:
        def lost() -> None:
            self._missing[kind] += 1

        if kind == "lock":
            return await self._client.lock(name, on_lost=lost).take()
        if kind == "lease":
            lease = await self._client.lease(on_lost=lost).take()
            await self._client.put(name, b"", lease=lease)
            return lease
        await self._client.queue(name).put(b"")
        return await self._client.queue(name).take(on_lost=lost).take()


async def main(reactor: Any, peers: str) -> None:
    bystander = Bystander(reactor, peers)
    while question := await deferToThread(sys.stdin.readline):
        name, *arguments = question.split()
        print(json.dumps(await getattr(bystander, name)(*arguments)), flush=True)


if __name__ == "__main__":
    react(main, *sys.argv[1:])
