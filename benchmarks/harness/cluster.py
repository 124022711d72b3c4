"""Prepares a running cluster for a measurement."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from twisted.internet.task import deferLater

from harness.script import Failed, progress
from kvtwist import aio
from kvtwist.client import Client, Put
from kvtwist.core.address import parse_address
from kvtwist.core.status.replica_status import ReplicaStatus
from kvtwist.errors import KvtwistError
from kvtwist.wire import commands
from kvtwist.wire.codecs.replica_status import read_replicas

SETTLED_SECONDS_MAX = 60.0
BALANCED_SECONDS_MAX = 30.0
"""How long to wait until the owners lead, once every partition has a leader."""
LOOK_SECONDS = 0.2
QUIET_SECONDS = 1.0
"""The leaders must not change during this time."""
_REPLICAS_PER_ANSWER = 256
_KEYS_PER_PUT = 1000
_KEYS_PER_TRANSACTION = 125
"""etcd allows 126."""


async def fill(client: Client, prefix: str, count: int, value_bytes: int) -> None:
    """Put *count* keys."""
    for first in range(0, count, _KEYS_PER_PUT):
        progress(f"{first:,} of {count:,} keys")
        numbers = range(first, min(first + _KEYS_PER_PUT, count))
        await client.put_many({f"{prefix}{number:09}": b"v" * value_bytes for number in numbers})


async def put_all(
    client: Client | aio.Client,
    values: Mapping[bytes, bytes],
    is_gateway: bool,
    ttl_seconds: float | None = None,
) -> int:
    """Put *values* in the fastest way, and return their number. A gateway stores an answer for
    each key of ``put_many``, but only one for a transaction."""
    if not is_gateway:
        return len(await client.put_many(values, ttl_seconds=ttl_seconds))
    puts = [Put(key, value, ttl_seconds=ttl_seconds) for key, value in values.items()]
    for at in range(0, len(puts), _KEYS_PER_TRANSACTION):
        await client.transaction(*puts[at : at + _KEYS_PER_TRANSACTION])
    return len(puts)


async def wait_for_layout(reactor: Any, client: Client, is_shared: bool) -> None:
    """:raises Failed: the switch does not end."""
    end = reactor.seconds() + BALANCED_SECONDS_MAX
    while (await client.topology()).is_shared != is_shared:
        if reactor.seconds() > end:
            raise Failed(f"the layout was not switched within {BALANCED_SECONDS_MAX:g} s")
        await deferLater(reactor, LOOK_SECONDS, lambda: None)


class Cluster:
    """A cluster, seen by a client.

    :ivar partitions: the number of partitions.
    :ivar leaders: for each partition the number of the node that leads it, from 0.
    """

    def __init__(self, reactor: Any, client: Client, peers: str) -> None:
        self._reactor = reactor
        self._client = client
        self._addresses = [parse_address(address) for address in peers.split(",")]
        self.partitions = 0
        self.leaders: list[int] = []
        self._problem = ""

    async def settled(self) -> bool:
        """Wait until every partition is led by its owner, and all followers have caught up.

        :returns: whether this happened in time. If not, every partition has a leader at least.
        :raises Failed: a partition has no leader for too long.
        """
        if (await self._client.topology()).engine:  # a gateway has no leaders to wait for
            return True
        now = self._reactor.seconds
        began = since = now()
        before: list[int] | None = None
        while True:
            owners, leaders = await self._look()
            if leaders is None or leaders != before:
                before, since = leaders, now()
            waited_seconds = now() - began
            if leaders is not None and now() - since >= QUIET_SECONDS:
                is_balanced = leaders == owners and not await self._replicas_behind()
                if is_balanced or waited_seconds > BALANCED_SECONDS_MAX:
                    self.partitions, self.leaders = len(leaders), leaders
                    return is_balanced
            if waited_seconds > SETTLED_SECONDS_MAX:
                raise Failed(f"not in order after {waited_seconds:.0f} s: {self._problem}")
            await deferLater(self._reactor, LOOK_SECONDS, lambda: None)

    async def _look(self) -> tuple[list[int], list[int] | None]:
        """Return owner and leader of each partition. The leaders are ``None`` if a node is silent,
        or if nodes disagree."""
        owners: list[int] = []
        found: dict[int, int] = {}
        for node, address in enumerate(self._addresses):
            try:
                answer = await self._client.ask(address, commands.DescribeTopology, {})
            except KvtwistError as error:
                self._problem = str(error)
                return [], None
            places = [self._place(member["address"]) for member in answer["members"]]
            rows = [[places[one] for one in row] for row in answer["placement"]]
            owners = [row[0] for row in rows]
            # A cluster in memory sends no leaders, because the owners lead.
            numbers = answer.get("leaders") or [row[0] + 1 for row in answer["placement"]]
            leaders = [places[number - 1] if number else None for number in numbers]
            # A node may not know the leaders of partitions of which it has no replica.
            held = {at: one for at, one in enumerate(leaders) if node in rows[at]}
            unled = sum(one is None for one in held.values())
            disputed = sum(found.get(at, one) != one for at, one in held.items())
            if unled or disputed:
                self._problem = (
                    f"{address} knows no leader of {unled} partitions, "
                    f"and another one than others of {disputed}"
                )
                return [], None
            found |= {at: one for at, one in held.items() if one is not None}
        return owners, [found[at] for at in range(len(owners))]

    async def entries(self) -> int:
        """Return how many log entries all partitions have committed."""
        replicas = sorted(await self._replicas(), key=lambda each: each.commit)
        latest = {each.group: each.commit for each in replicas if each.partition is not None}
        return sum(latest.values())

    async def terms(self) -> int:
        """Return the sum of the terms of all partitions and of the meta group."""
        replicas = sorted(await self._replicas(), key=lambda each: each.term)
        return sum({each.group: each.term for each in replicas}.values())

    async def _replicas_behind(self) -> int:
        try:
            return _behind(await self._replicas())
        except KvtwistError:
            return len(self._addresses)

    async def _replicas(self) -> list[ReplicaStatus]:
        replicas: list[ReplicaStatus] = []
        for address in self._addresses:
            first = 0
            while True:
                wanted = {"first": first, "count": _REPLICAS_PER_ANSWER}
                answer = await self._client.ask(address, commands.DescribeReplicas, wanted)
                replicas += read_replicas(answer["statuses"])
                if answer["following"] <= first:
                    break
                first = answer["following"]
        return replicas

    def _place(self, address: str) -> int:
        return self._addresses.index(parse_address(address))


def _behind(replicas: Sequence[ReplicaStatus]) -> int:
    """Count the followers that have not caught up, according to their leaders."""
    return sum(
        not (other.progress.is_alive and other.progress.has_caught_up)
        for replica in replicas
        for other in replica.others
        if replica.partition is not None and other.is_voter and other.progress is not None
    )
