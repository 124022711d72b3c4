"""Draws a schedule of faults from a seed.

The input is a seed, the duration, the numbers of nodes and partitions, and whether the network can
be cut. The output is a `Schedule`: a tuple of `Fault`s in the order of their beginnings. The same
input gives the same schedule. Nodes have numbers from 1; 0 is the clients' host.

There are two *tracks*: processes and network. Each has one fault after another, with a pause
between them, so faults of different tracks often overlap. The kinds of faults come in shuffled
rounds, so a run of a few minutes has all of them.

The schedule does not know which node will lead. Such faults have partitions, and hit their leaders.
Faults during moves have one partition. They hit its move, or that of the next partition that moves.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import Enum
from random import Random

CLIENTS = 0
"""The number of the clients' host, beside the nodes' numbers."""

Pair = tuple[int, int]
"""Sender and receiver of a connection that is cut."""


class Kind(Enum):
    """The kinds of faults."""

    KILL = "kill -9 of a node"
    KILL_LEADER = "kill -9 of a leader"
    KILL_LEADERS = "kill -9 of the leaders of several partitions"
    KILL_MAJORITY = "kill -9 of a majority"
    KILL_ALL = "kill -9 of all nodes"
    KILL_AGAIN = "kill -9 again while it starts"
    KILL_SOURCE = "kill -9 of a node that loses a replica"
    KILL_TARGET = "kill -9 of a node that gets a replica"
    KILL_MOVING_LEADER = "kill -9 of the leader of a partition that moves"
    KILL_CONTROLLER = "kill -9 of the leader of the meta group during a move"
    FREEZE = "SIGSTOP of a node"
    FREEZE_LEADER = "SIGSTOP of a leader"
    FREEZE_MAJORITY = "SIGSTOP of a majority"
    RESTART = "restart with SIGTERM"
    RESTART_ROLLING = "rolling restart"
    ISOLATE = "network: a node is alone"
    ISOLATE_LEADER = "network: a leader is alone"
    SPLIT = "network: in two"
    BRIDGE = "network: two halves and a bridge"
    RING = "network: a ring"
    DEAF = "network: a node hears no other"
    MUTE = "network: no other hears a node"
    PAIR = "network: between two nodes"
    PAIR_ONE_WAY = "network: between two nodes, one way"
    CLIENTS_CUT = "network: between the clients and a node"


MOVES = (Kind.KILL_SOURCE, Kind.KILL_TARGET, Kind.KILL_MOVING_LEADER, Kind.KILL_CONTROLLER)
"""They need a move that is under way."""
KILLS = (
    Kind.KILL,
    Kind.KILL_LEADER,
    Kind.KILL_LEADERS,
    Kind.KILL_MAJORITY,
    Kind.KILL_ALL,
    Kind.KILL_AGAIN,
    *MOVES,
)
FREEZES = (Kind.FREEZE, Kind.FREEZE_LEADER, Kind.FREEZE_MAJORITY)
RESTARTS = (Kind.RESTART, Kind.RESTART_ROLLING)
PROCESSES = (*KILLS, *FREEZES, *RESTARTS)
NETWORK = tuple(kind for kind in Kind if kind not in PROCESSES)

_SECONDS: dict[Kind, tuple[float, float]] = {
    Kind.KILL_MAJORITY: (0.5, 4.0),
    Kind.KILL_ALL: (0.0, 1.5),
    Kind.KILL_AGAIN: (0.1, 2.0),
    Kind.FREEZE_MAJORITY: (0.5, 4.0),
    Kind.RESTART: (0.0, 2.0),
    Kind.RESTART_ROLLING: (0.3, 1.0),
}
"""How long each fault lasts. For a rolling restart: the pause between two nodes."""
_PROCESS_SECONDS = (0.1, 6.0)
_NETWORK_SECONDS = (1.0, 9.0)
_CALM_SECONDS = (1.0, 4.0)
_LONG_CALM_SECONDS = (1.0, 30.0)
"""A member must be alive for ten seconds before it gets replicas."""
_SWITCH_CALM_SECONDS = (4.0, 14.0)
"""A switch of the layout begins only while neither track has a fault."""
_START_SECONDS = 1.5
"""Roughly how long a process needs to start. The track continues after that."""


@dataclass(frozen=True, slots=True)
class Fault:
    """One fault.

    :ivar at_seconds: its beginning, after the load began.
    :ivar kind: a `Kind`, or a `tests.chaos.gateways.schedule.ServerKind`.
    :ivar seconds: its duration.
    :ivar nodes: the nodes that it hits.
    :ivar partitions: it hits the leaders of these partitions, or a move.
    :ivar cuts: the connections that the network loses. With ``partitions``, these are all
        connections between their leaders and the other nodes.
    """

    at_seconds: float
    kind: Enum
    seconds: float
    nodes: tuple[int, ...] = ()
    partitions: tuple[int, ...] = ()
    cuts: frozenset[Pair] = frozenset()

    def __str__(self) -> str:
        words = [f"{self.at_seconds:7.2f} s  {self.kind.value}, {self.seconds:.2f} s"]
        if self.nodes:
            words.append("nodes " + ", ".join(map(str, self.nodes)))
        if self.partitions:
            words.append("partitions " + ", ".join(map(str, self.partitions)))
        if self.cuts:
            words.append(" ".join(f"{a}>{b}" for a, b in sorted(self.cuts)))
        return "; ".join(words)


Schedule = tuple[Fault, ...]


def draw(
    seed: int,
    seconds: float,
    nodes: int,
    partitions: int,
    *,
    has_network: bool,
    has_moves: bool = False,
    has_long_pauses: bool = False,
    has_switches: bool = False,
    kinds: Sequence[Kind] = tuple(Kind),
) -> Schedule:
    """Return the faults of a run. All of them are over after *seconds*.

    :param has_network: whether the network can be cut.
    :param has_moves: whether replicas move.
    :param has_long_pauses: whether some pauses are long, so that members can come and go.
    :param has_switches: whether the layout is switched.
    :param kinds: the kinds to choose from.
    """
    kinds = [kind for kind in kinds if has_moves or kind not in MOVES]
    usual = _SWITCH_CALM_SECONDS if has_switches and has_network else _CALM_SECONDS
    calm_seconds = _LONG_CALM_SECONDS if has_long_pauses else usual
    drawn = _Drawn(nodes, partitions, calm_seconds)
    tracks = [(f"processes {seed}", [kind for kind in PROCESSES if kind in kinds])]
    if has_network:
        tracks.append((f"network {seed}", [kind for kind in NETWORK if kind in kinds]))
    faults = [
        fault for name, those in tracks for fault in drawn.track(Random(name), those, seconds)
    ]
    return tuple(sorted(faults, key=lambda fault: fault.at_seconds))


class _Drawn:
    """Draws the faults of one cluster."""

    def __init__(self, nodes: int, partitions: int, calm_seconds: tuple[float, float]) -> None:
        self._nodes = range(1, nodes + 1)
        self._partitions = range(partitions)
        self._calm_seconds = calm_seconds

    def track(self, random: Random, kinds: Sequence[Kind], seconds: float) -> list[Fault]:
        """Draw one fault after another."""
        faults: list[Fault] = []
        at = random.uniform(*self._calm_seconds)
        bag: list[Kind] = []
        while kinds:
            bag = bag or random.sample(kinds, len(kinds))
            fault = self._fault(random, at, bag.pop())
            end = at + self._lasts(fault)
            if end > seconds:
                break
            faults.append(fault)
            at = end + random.uniform(*self._calm_seconds)
        return faults

    def _lasts(self, fault: Fault) -> float:
        """Return roughly how long a fault lasts, with the recovery."""
        if fault.kind is Kind.RESTART_ROLLING:
            return len(self._nodes) * (_START_SECONDS + fault.seconds)
        starts = fault.kind in KILLS or fault.kind in RESTARTS
        return fault.seconds + (_START_SECONDS if starts else 0.0)

    def _fault(self, random: Random, at: float, kind: Kind) -> Fault:
        usual = _PROCESS_SECONDS if kind in PROCESSES else _NETWORK_SECONDS
        seconds = random.uniform(*_SECONDS.get(kind, usual))
        nodes: tuple[int, ...] = ()
        partitions: tuple[int, ...] = ()
        cuts: frozenset[Pair] = frozenset()
        match kind:
            case Kind.KILL | Kind.KILL_AGAIN | Kind.FREEZE | Kind.RESTART:
                nodes = self._some(random, 1)
            case Kind.KILL_MAJORITY | Kind.FREEZE_MAJORITY:
                nodes = self._some(random, len(self._nodes) // 2 + 1)
            case Kind.KILL_ALL | Kind.RESTART_ROLLING:
                nodes = self._some(random, len(self._nodes))
            case Kind.KILL_LEADER | Kind.FREEZE_LEADER | Kind.ISOLATE_LEADER:
                partitions = tuple(random.sample(self._partitions, 1))
            case _ if kind in MOVES:
                partitions = tuple(random.sample(self._partitions, 1))
            case Kind.KILL_LEADERS:
                partitions = tuple(random.sample(self._partitions, min(4, len(self._partitions))))
            case _:
                cuts = self._cuts(random, kind)
        return Fault(at, kind, seconds, nodes, partitions, cuts)

    def _some(self, random: Random, count: int) -> tuple[int, ...]:
        return tuple(random.sample(self._nodes, count))

    def _cuts(self, random: Random, kind: Kind) -> frozenset[Pair]:
        order = self._some(random, len(self._nodes))
        first, second, half = order[0], order[1], len(order) // 2
        match kind:
            case Kind.ISOLATE:
                return isolation(first, self._nodes)
            case Kind.SPLIT:
                return between(order[:half], order[half:])
            case Kind.BRIDGE:
                return between(order[1 : half + 1], order[half + 1 :])
            case Kind.RING:
                return self._ring(order)
            case Kind.DEAF:
                return self._where(lambda a, b: b == first)
            case Kind.MUTE:
                return self._where(lambda a, b: a == first)
            case Kind.PAIR:
                return between([first], [second])
            case Kind.PAIR_ONE_WAY:
                return frozenset([(first, second)])
            case Kind.CLIENTS_CUT:
                both = between([CLIENTS], [first])
                one_way = [frozenset([pair]) for pair in sorted(both)]
                return random.choice([both, *one_way])
        raise AssertionError(f"unreachable: {kind} is not of the network")

    def _ring(self, order: tuple[int, ...]) -> frozenset[Pair]:
        """Connect each node only with its two neighbours. With three nodes, two of them have one
        neighbour."""
        place = {node: at for at, node in enumerate(order)}
        steps = (1,) if len(order) == 3 else (1, len(order) - 1)
        return self._where(lambda a, b: abs(place[a] - place[b]) not in steps)

    def _where(self, is_cut: Callable[[int, int], bool]) -> frozenset[Pair]:
        return frozenset(
            (a, b) for a in self._nodes for b in self._nodes if a != b and is_cut(a, b)
        )


def between(some: Sequence[int], others: Sequence[int]) -> frozenset[Pair]:
    """Return all connections between *some* and *others*, in both directions."""
    return frozenset(pair for a in some for b in others for pair in ((a, b), (b, a)))


def isolation(node: int, nodes: Sequence[int]) -> frozenset[Pair]:
    """Return all connections between *node* and the other *nodes*. The clients can still reach
    it."""
    return between([node], [other for other in nodes if other != node])
