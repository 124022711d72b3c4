"""Faults that stay, and the client that must be served in spite of them.

All faults of a machine concern the same one, so each partition keeps a healthy, connected majority.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Sequence
from random import Random
from typing import Any

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvtwist.client import Client, Get, Increment
from kvtwist.errors import KvtwistError
from tests.inside import partitions_of
from tests.simulation.nodes.history import History
from tests.simulation.nodes.keys import one_in_each
from tests.simulation.nodes.supervised import SupervisedMachine, swap_ips
from tests.simulation.nodes.world import World
from tests.simulation.throttle import Throttle

IP = "10.0.8.1"
SERVED_AFTER_SECONDS = 8.0
"""From then on, each call succeeds."""
LATE_SECONDS_MAX = 20.0
"""If calls fail for so much longer, the cluster counts as one that never recovers."""
TIMEOUT_SECONDS = 1.0
PAUSE_SECONDS = 0.4
PREFIX = b"resident"
TRANSACTION_KEYS = 10
KEY_SETS = 4
"""Transactions take turns with them, so one has ended before the next writes the same keys."""


class LastingFaults:
    """Causes them.

    :param members: none of them is down, and no replica moves.
    :param can_spare: whether each group has a majority without any one member.
    """

    def __init__(
        self,
        random: Random,
        world: World,
        members: Sequence[SupervisedMachine],
        can_spare: bool,
        note: Callable[[str, str], None],
    ) -> None:
        self._random = random
        self._world = world
        self._members = members
        self._can_spare = can_spare
        self._note = note
        self._throttle = Throttle()
        shuffled = random.sample(members, len(members))
        shuffled.sort(key=lambda each: not partitions_of(each.node).leads(0))  # it matters most
        self._sick, *self._healthy = shuffled

    def begin(self, faults: Sequence[str]) -> None:
        for fault in faults:
            if self._can_spare or fault in ("one_door", "slow_lookups"):
                self._note(f"lasting: {fault}", self._sick.name)
                getattr(self, f"_{fault}")()

    def end(self) -> None:
        self._world.cuts = self._world.walls = frozenset()
        self._world.calm()
        self._sick.disk.slow_seconds = 0.0
        self._throttle.end()

    def _swap(self) -> None:
        """Two members restart at each other's addresses."""
        pair = self._random.sample(self._members, 2)
        for machine in pair:
            machine.crash("killed")
        swap_ips(*pair)
        for machine in pair:
            machine.start()

    def _slow_disk(self) -> None:
        self._sick.disk.slow_seconds = self._random.choice((0.4, 0.7, 5.0))

    def _starved(self) -> None:
        self._throttle = Throttle(self._sick.host)

    def _far(self) -> None:
        self._world.far[self._sick.ip] = 0.075

    def _cut_link(self) -> None:
        one, other = self._sick.ip, self._random.choice(self._healthy).ip
        self._world.cuts |= {(one, other), (other, one)}

    def _one_door(self) -> None:
        """The client reaches a single member, which reaches all others."""
        linked = [
            each for each in self._members if all(each.ip not in cut for cut in self._world.cuts)
        ]
        door = self._random.choice(linked)
        for machine in self._members:
            if machine is not door:
                self._world.cuts |= {(IP, machine.ip), (machine.ip, IP)}

    def _slow_lookups(self) -> None:
        self._world.lookup_seconds = 5.0


class Resident:
    """A program that keeps its client. It writes and reads each partition, and scans. Its
    transactions write and read ten keys, in all partitions.

    :ivar failures: when each failed call began, and its error.
    :ivar open_count: of the calls that have not ended.
    """

    def __init__(
        self, world: World, history: History, peers: list[str], partitions: int, random: Random
    ) -> None:
        self._clock = world.clock
        self._history = history
        self._host = world.boot(IP)
        self._client = Client(
            self._host, peers, timeout_seconds=TIMEOUT_SECONDS, insecure=True, random=random.random
        )
        self._keys = one_in_each(partitions, PREFIX)
        self._written: set[bytes] = set()
        self._key_sets = deque(_key_set(partitions, number) for number in range(KEY_SETS))
        self._totals: Counter[bytes] = Counter()
        self.failures: list[tuple[float, str]] = []
        self.open_count = 0
        self._round()

    def rest(self) -> None:
        self._next.cancel()

    def resume(self) -> None:
        self._round()

    def close(self) -> None:
        self._client.close()

    @property
    def has_written_all(self) -> bool:
        return len(self._written) == len(self._keys) and bool(self._totals)

    def _round(self) -> None:
        self._next = self._host.callLater(PAUSE_SECONDS, self._round)
        for key in self._keys:
            self._call(f"put {key!r}", self._client.put(key, key).addCallback(self._wrote, key))
            self._call(f"get {key!r}", Deferred.fromCoroutine(self._get(key)))
        self._call("scan", Deferred.fromCoroutine(self._scan()))
        self._key_sets.rotate()
        written, _, read, _ = self._key_sets
        self._call("transaction", Deferred.fromCoroutine(self._count(written)))
        self._call("atomic read", Deferred.fromCoroutine(self._read(read)))

    async def _count(self, keys: list[bytes]) -> None:
        least = self._totals[keys[0]] + 1
        totals = await self._client.transaction(*map(Increment, keys))
        assert least <= min(totals) == max(totals), f"{totals}, and not {least} or more in each"
        self._totals[keys[0]] = totals[0]

    async def _read(self, keys: list[bytes]) -> None:
        least = self._totals[keys[0]]
        records = await self._client.transaction(*map(Get, keys))
        totals = [int(each.value) if each else 0 for each in records]
        assert least <= min(totals) == max(totals), f"{totals}, and not {least} or more in each"

    def _wrote(self, _: int, key: bytes) -> None:
        self._written.add(key)

    async def _get(self, key: bytes) -> None:
        was_written = key in self._written
        assert await self._client.get(key) is not None or not was_written, f"{key!r} is gone"

    async def _scan(self) -> None:
        written = {*self._written}
        found = {item.key async for item in self._client.scan(PREFIX)}
        assert found >= written, f"a scan has found {found}"

    def _call(self, what: str, call: Deferred[Any]) -> None:
        began = self._clock.now
        self.open_count += 1

        def ended(result: object) -> None:
            self.open_count -= 1
            if isinstance(result, Failure):
                if isinstance(result.value, KvtwistError):
                    self.failures.append((began, f"{what}: {result.value}"))
                else:
                    self._history.is_bug(result)

        call.addBoth(ended)


def _key_set(partitions: int, number: int) -> list[bytes]:
    """Each begins in another partition, which is the home of its transactions."""
    return [
        one_in_each(partitions, b"set%d.%d." % (number, at))[(number + at) % partitions]
        for at in range(TRANSACTION_KEYS)
    ]
