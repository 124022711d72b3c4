"""Makes the faults of a schedule happen."""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import deferLater

from tests.chaos.cluster import Cluster
from tests.chaos.network import Network
from tests.chaos.outages import Condition
from tests.chaos.schedule import FREEZES, KILLS, MOVES, NETWORK, Fault, Kind, Schedule, isolation

_LOOK_SECONDS = 0.05
_LEADER_SECONDS_MAX = 5.0
_MOVE_SECONDS_MAX = 60.0
"""How long to wait for a leader or a move as the target. While a member is away, no running node
loses a replica, and that can last for a minute."""
STOP_SECONDS_MAX = 15.0
START_SECONDS_MAX = 20.0

Leaders = Callable[[], Awaitable[tuple[int, ...]]]
"""Returns the node that leads each partition; 0 if no node knows."""
TargetsOfMoves = Callable[[Kind, int], Awaitable[tuple[int, ...]]]
"""`tests.chaos.moves.Moves.targets`."""
Aim = Callable[[], Awaitable[None]]
"""Delays a fault that is due: `tests.chaos.switches.Switches.aim`."""


@dataclass(frozen=True, slots=True)
class Happened:
    """A fault that happened. Its times are on the history's clock."""

    fault: Fault
    nodes: tuple[int, ...]
    began: float
    ended: float


class Faults:
    """Makes the faults of a schedule happen.

    :param clock: the history's clock.
    :param say: called with each fault when it begins.

    :ivar happened: the faults that are over.
    :ivar conditions: the states of the cluster, over time.
    :ivar skipped: faults without a target: there was no leader, or only nodes that were down.
    :ivar stops_seconds: how long each stop after SIGTERM took.
    :ivar starts_seconds: how long each start took, until the node was part of the cluster.
    :ivar problems: errors of the cluster, for example a node that did not stop.
    :ivar can_start: false while the database of gateways takes no writes. A gateway waits for it,
        so that time does not count for `START_SECONDS_MAX`.
    """

    def __init__(
        self,
        reactor: Any,
        clock: Callable[[], float],
        cluster: Cluster,
        network: Network | None,
        leaders: Leaders,
        targets_of_moves: TargetsOfMoves,
        say: Callable[[str], None],
    ) -> None:
        self._reactor = reactor
        self._clock = clock
        self._say = say
        self._cluster = cluster
        self._network = network
        self._leaders = leaders
        self._targets_of_moves = targets_of_moves
        self.happened: list[Happened] = []
        self.conditions: list[Condition] = []
        self.skipped: Counter[Kind] = Counter()
        self.stops_seconds: list[float] = []
        self.starts_seconds: list[float] = []
        self.problems: list[str] = []
        self.can_start = True

    async def run(self, schedule: Schedule, began: float, aim: Aim | None = None) -> None:
        """Make all faults. *began* is when the load began. Each track has one fault after
        another."""
        self.note()
        tracks = (
            [fault for fault in schedule if fault.kind not in NETWORK],
            [fault for fault in schedule if fault.kind in NETWORK],
        )
        running = [Deferred.fromCoroutine(self._track(track, began, aim)) for track in tracks]
        await gatherResults(running, consumeErrors=True)

    async def _track(self, track: list[Fault], began: float, aim: Aim | None) -> None:
        for fault in track:
            await self._pause(began + fault.at_seconds - self._clock())
            if aim is not None:
                await aim()
            await self._one(fault)

    async def _one(self, fault: Fault) -> None:
        nodes = await self._targets(fault)
        end = self._clock() + (_MOVE_SECONDS_MAX if fault.kind in MOVES else _LEADER_SECONDS_MAX)
        while fault.partitions and not nodes and self._clock() < end:
            await self._pause(_LOOK_SECONDS)
            nodes = await self._targets(fault)
        if not nodes and not fault.cuts:
            self.skipped[fault.kind] += 1
            return
        began = self._clock()
        who = ", ".join(map(str, nodes)) or " ".join(f"{a}>{b}" for a, b in sorted(fault.cuts))
        self._say(f"{fault.kind.value}: {who}")
        if fault.kind in NETWORK:
            await self._cut(fault, nodes)
        elif fault.kind in FREEZES:
            await self._freeze(fault, nodes)
        elif fault.kind in KILLS:
            await self._kill(fault, nodes)
        elif fault.kind is Kind.RESTART:
            await self._restart(nodes[0], fault.seconds)
        else:
            await self._roll(nodes, fault.seconds)
        self.happened.append(Happened(fault, nodes, began, self._clock()))

    async def _targets(self, fault: Fault) -> tuple[int, ...]:
        """Return the nodes that a fault hits."""
        if not fault.partitions:
            here = [node for node in self._cluster.numbers if node not in self._cluster.away]
            return tuple(node for node in fault.nodes if node in here) or tuple(here[:1])
        if fault.kind in MOVES:
            hit = await self._targets_of_moves(fault.kind, fault.partitions[0])
            return tuple(node for node in hit if self._cluster.is_up(node))
        leaders = await self._leaders()
        led = {leaders[partition] for partition in fault.partitions if leaders}
        return tuple(node for node in sorted(led) if node and self._cluster.is_up(node))

    async def _cut(self, fault: Fault, nodes: tuple[int, ...]) -> None:
        assert self._network is not None, "the schedule is for a network of our own"
        alone = (isolation(node, self._cluster.numbers) for node in nodes)
        self._network.cut(fault.cuts.union(*alone))
        self.note()
        await self._pause(fault.seconds)
        self._network.cut(())
        self.note()

    async def _freeze(self, fault: Fault, nodes: tuple[int, ...]) -> None:
        for node in nodes:
            self._cluster.freeze(node)
        self.note()
        await self._pause(fault.seconds)
        for node in nodes:
            self._cluster.thaw(node)
        self.note()

    async def _kill(self, fault: Fault, nodes: tuple[int, ...]) -> None:
        self._cluster.starting.update(nodes)
        for node in nodes:
            self._cluster.kill(node)
        self.note()
        if fault.kind is Kind.KILL_AGAIN:
            for node in nodes:
                self._cluster.start(node)
            await self._pause(fault.seconds)
            for node in nodes:
                self._cluster.kill(node)
        else:
            await self._pause(fault.seconds)
        for node in nodes:
            self._cluster.start(node)
        await self._in_service(nodes)

    async def _restart(self, node: int, seconds: float) -> None:
        began = self._clock()
        self._cluster.starting.add(node)
        self.note()
        self._cluster.stop(node)
        if not await self._until(lambda: self._cluster.has_stopped(node), STOP_SECONDS_MAX):
            self.problems.append(f"node-{node} did not stop within {STOP_SECONDS_MAX:g} s")
            self._cluster.kill(node)
        self.stops_seconds.append(self._clock() - began)
        await self._pause(seconds)
        self._cluster.start(node)
        await self._in_service((node,))

    async def _roll(self, nodes: tuple[int, ...], pause_seconds: float) -> None:
        for node in nodes:
            if node not in self._cluster.away:
                await self._restart(node, 0.0)
                await self._pause(pause_seconds)

    async def _in_service(self, nodes: tuple[int, ...]) -> None:
        """Wait until these nodes report that they are part of the cluster. Those that still have to
        join may need longer, and those that were told to leave may end."""
        began, cluster = self._clock(), self._cluster
        for node in nodes:
            if not await self._comes_back(node):
                self.problems.append(f"node-{node} did not start within {START_SECONDS_MAX:g} s")
            if node not in cluster.joining | cluster.away:
                self.starts_seconds.append(self._clock() - began)
            cluster.starting.discard(node)
            self.note()

    async def _comes_back(self, node: int) -> bool:
        left_seconds = START_SECONDS_MAX
        while not self._is_back(node):
            if left_seconds < 0:
                return False
            began = self._clock()
            await self._pause(_LOOK_SECONDS)
            if self.can_start:
                left_seconds -= self._clock() - began
        return True

    def _is_back(self, node: int) -> bool:
        cluster = self._cluster
        return node in cluster.joining | cluster.away or cluster.is_in_service(node)

    def note(self) -> None:
        """Record the current state of the cluster."""
        cluster = self._cluster
        coming = cluster.starting | cluster.joining
        up = (each for each in cluster.numbers if cluster.is_up(each) and each not in coming)
        cuts = self._network.cuts if self._network is not None else frozenset()
        self.conditions.append(Condition(self._clock(), frozenset(up), cuts))

    async def _until(self, condition: Callable[[], bool], seconds_max: float) -> bool:
        end = self._clock() + seconds_max
        while not condition():
            if self._clock() > end:
                return False
            await self._pause(_LOOK_SECONDS)
        return True

    async def _pause(self, seconds: float) -> None:
        await deferLater(self._reactor, max(0.0, seconds), lambda: None)
