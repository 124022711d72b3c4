"""Changes the members of the cluster during a run, as a person does. One change follows the other.

A disk is only lost while no other node is away, and each partition has all its replicas. Otherwise
the cluster could lose a majority of the disks of a partition.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from enum import Enum
from random import Random
from typing import Any

from twisted.internet.task import deferLater

from kvtwist.client.client import Client
from kvtwist.core.cluster.topology import ACTIVE, LOST, REPLACE_AFTER_SECONDS_DEFAULT, Topology
from kvtwist.errors import KvtwistError
from tests.chaos.cluster import Cluster
from tests.chaos.moves import Moves

_REPLACE_AFTER_SECONDS = 5
"""For a member that is away for long. At other times the cluster waits longer. Otherwise it would
also replace nodes that faults have killed, and be busy with that all the time."""
_LOOK_SECONDS = 0.2
_AWAY_SECONDS = (0.0, 3.0)


class Changes(Enum):
    """What changes all the time."""

    MOVES = "moves"
    JOIN = "join"
    REPLACE = "replace"
    ABSENCE = "absence"


KINDS = {
    Changes.MOVES: (),
    Changes.JOIN: ("join", "leave"),
    Changes.REPLACE: ("replace",),
    Changes.ABSENCE: ("absence", "remove"),
}
"""The kinds of changes of the members."""


class Members:
    """The changes of the members in a run.

    :param control: sends the requests.
    :param note: called when a node has come or gone.
    :param say: called with each change when it begins and when it ends.

    :ivar ended: how many changes of each kind ended.
    :ivar doing: the change that is under way.
    """

    def __init__(
        self,
        reactor: Any,
        cluster: Cluster,
        moves: Moves,
        control: Client,
        note: Callable[[], None],
        say: Callable[[str], None],
        random: Random,
    ) -> None:
        self._reactor = reactor
        self._cluster = cluster
        self._moves = moves
        self._control = control
        self._note = note
        self._say = say
        self._random = random
        self._is_over = False
        self.ended: Counter[str] = Counter()
        self.doing = ""

    async def run(self, changes: Changes | None) -> None:
        """Change the members until `end` is called. The last change ends first."""
        if changes in (None, Changes.MOVES):
            return
        while not self._is_over:
            if changes is Changes.JOIN:
                await self._join_and_leave()
            elif (node := await self._expendable()) is None:
                return
            elif changes is Changes.REPLACE:
                await self._replace(node)
            else:
                is_even = self.ended["absence"] == self.ended["remove"]
                await (self._stay_away if is_even else self._remove)(node)

    def end(self) -> None:
        """Begin no more changes."""
        self._is_over = True

    def _begin(self, change: str) -> None:
        self.doing = change
        self._say(change)

    def _end(self, kind: str) -> None:
        self.ended[kind] += 1
        self._say(f"done: {self.doing}")

    async def _join_and_leave(self) -> None:
        """The spare node joins. Then a member leaves, and is the next spare node."""
        (spare,) = self._cluster.away
        self._begin(f"node-{spare} joins")
        await self._join(spare)
        await self._until(lambda latest: _state(latest, spare) == ACTIVE)
        self._end("join")
        node = self._random.choice(self._cluster.numbers)
        self._begin(f"node-{node} leaves")
        cluster = self._cluster
        cluster.leaving.add(node)
        await self._ask("decommission", f"node-{node}")
        await self._until(lambda _: node in cluster.away and node not in cluster.starting)
        cluster.leaving.discard(node)
        cluster.lose_disk(node)
        self._note()
        self._end("leave")

    async def _replace(self, node: int) -> None:
        """A member loses its disk, and comes back with an empty one."""
        self._begin(f"node-{node} is replaced")
        self._take_away(node)
        self._cluster.lose_disk(node)
        await self._pause(self._random.uniform(*_AWAY_SECONDS))
        await self._join(node, "--replace")
        self._end("replace")

    async def _stay_away(self, node: int) -> None:
        """A member is away until others get its replicas. Then it comes back with its disk."""
        self._begin(f"node-{node} is away for long")
        self._take_away(node)
        await self._ask("set", "replace-after", str(_REPLACE_AFTER_SECONDS))
        await self._until(lambda latest: _state(latest, node) == LOST)
        await self._ask("set", "replace-after", str(REPLACE_AFTER_SECONDS_DEFAULT))
        if self._random.random() < 0.5:
            await self._until(lambda latest: not latest.has_replicas(f"node-{node}"))
        self._cluster.start(node)
        await self._until(lambda latest: _state(latest, node) == ACTIVE)
        self._note()
        self._end("absence")

    async def _remove(self, node: int) -> None:
        """A member is gone for good. Later a new one has its name."""
        self._begin(f"node-{node} is removed")
        self._take_away(node)
        self._cluster.lose_disk(node)
        await self._ask("remove", f"node-{node}")
        await self._until(lambda latest: _state(latest, node) is None)
        await self._join(node)
        self._end("remove")

    async def _expendable(self) -> int | None:
        """Wait until the cluster can lose any disk, and return a node; ``None`` if the run ends
        first."""
        cluster = self._cluster
        while not self._is_over:
            problem = await self._moves.problem()
            is_whole = all(map(cluster.is_up, cluster.numbers)) and not cluster.starting
            if is_whole and not problem:
                return self._random.choice(cluster.numbers)
            await self._pause(_LOOK_SECONDS)
        return None

    def _take_away(self, node: int) -> None:
        self._cluster.take_away(node)
        self._note()

    async def _join(self, node: int, *options: str) -> None:
        cluster = self._cluster
        cluster.join(node, *options)
        await self._until(lambda _: cluster.is_in_service(node))
        cluster.joining.discard(node)
        self._note()

    async def _ask(self, change: str, *subjects: str) -> None:
        """Repeat a request until the cluster agrees. It may have to wait for other nodes."""
        while True:
            try:
                await self._control.change_map(change, *subjects)
            except KvtwistError:
                await self._pause(_LOOK_SECONDS)
            else:
                return

    async def _until(self, condition: Callable[[Topology], bool]) -> None:
        """Wait until a condition holds for the latest map."""
        while (latest := await self._moves.look()) is None or not condition(latest):
            await self._pause(_LOOK_SECONDS)

    async def _pause(self, seconds: float) -> None:
        await deferLater(self._reactor, seconds, lambda: None)


def _state(topology: Topology, node: int) -> str | None:
    """Return the state of a member; ``None`` if it is none."""
    states = {member.name: member.state for member in topology.members}
    return states.get(f"node-{node}")
