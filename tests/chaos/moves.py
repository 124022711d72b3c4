"""Moves replicas from node to node during a run, and finds the nodes that take part in a move.

A replica that is on its way may have to move on. The cluster moves all replicas back. A switch of
the layout waits for all moves, so none begins while one is due.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from random import Random
from typing import Any

from twisted.internet.defer import DeferredList
from twisted.internet.task import deferLater

from kvtwist.client.client import Client
from kvtwist.core.address import parse_address
from kvtwist.core.cluster.groups import LEAVING, META, ONE, Group
from kvtwist.core.cluster.meta import decode
from kvtwist.core.cluster.partition_map import PartitionMap
from kvtwist.core.cluster.topology import Topology
from kvtwist.core.controller.rows import target_rows
from kvtwist.core.raft import Role
from kvtwist.errors import KvtwistError
from kvtwist.wire import commands
from kvtwist.wire.codecs.replica_status import read_replicas
from tests.chaos.cluster import Cluster
from tests.chaos.outages import LOST, Row
from tests.chaos.schedule import Kind

AT_ONCE = 3
"""So many partitions move at the same time."""
_LOOK_SECONDS = 0.2
_REQUEST_SECONDS = 1.0


class Moves:
    """The moves of a run.

    :param clock: the history's clock.
    :param control: asks the nodes.
    :param leaders: returns the node that leads each partition; 0 if no node knows.

    :ivar rows: for each partition its replicas, over time.
    :ivar ended: how often a group had the replicas that the map wanted, after a move.
    """

    def __init__(
        self,
        reactor: Any,
        clock: Callable[[], float],
        cluster: Cluster,
        control: Client,
        leaders: Callable[[], Awaitable[tuple[int, ...]]],
        random: Random,
    ) -> None:
        self._reactor = reactor
        self._clock = clock
        self._cluster = cluster
        self._control = control
        self._leaders = leaders
        self._random = random
        self._is_over = False
        self._groups: tuple[Group, ...] = ()
        self.rows: tuple[list[Row], ...] = ()
        self.ended = 0

    def begin(self, first: PartitionMap) -> None:
        """The cluster is founded."""
        names = [[each.name for each in row] for row in first.replicas]
        self.rows = tuple([Row(self._clock(), tuple(map(number_of, row)))] for row in names)

    async def run(self, at_once: int) -> None:
        """Look until `end` is called, and let so many partitions move at the same time."""
        while not self._is_over:
            latest = await self.look()
            if latest is not None and not _is_switch_due(latest) and len(self._moving()) < at_once:
                await self._move(latest)
            await deferLater(self._reactor, _LOOK_SECONDS, lambda: None)

    def end(self) -> None:
        """Begin no more moves."""
        self._is_over = True

    async def look(self) -> Topology | None:
        """Return the latest map that a running node has, and record what has changed."""
        maps = await self._maps()
        latest = max(maps, key=lambda each: each.epoch, default=None)
        if latest is not None:
            self._record(latest)
        return latest

    async def problem(self) -> str:
        """Return what is left to do; empty if all nodes that should run are active members, have
        the same map and the wanted layout, and have the replicas that a new cluster would give
        them."""
        latest = await self.look()
        if latest is None:
            return "no node has a map"
        nodes = [f"node-{each}" for each in self._cluster.numbers if each not in self._cluster.away]
        if [*latest.active] != nodes or len(latest.members) != len(nodes):
            states = ", ".join(f"{each.name} is {each.state}" for each in latest.members)
            return f"the members should be {', '.join(nodes)}, but {states}"
        target = target_rows(latest, latest.active_members, latest.replicas_in_force)
        moving = [
            row.id
            for row in latest.groups.values()
            if row.is_under_way or row.members != target[row.id].members
        ]
        if moving:
            return "groups " + ", ".join(map(str, moving))
        if _is_switch_due(latest):
            return f"the layout is not {latest.layout} yet"
        epochs = [each.epoch for each in await self._maps()]
        is_same = epochs == [latest.epoch] * len(nodes)
        return "" if is_same else f"the nodes have maps of the epochs {epochs}"

    async def targets(self, kind: Kind, partition: int) -> tuple[int, ...]:
        """Return the node that a fault hits: one that takes part in a move of this partition, or of
        the next one that moves."""
        moving = self._moving()
        if kind is Kind.KILL_SOURCE:
            moving = [at for at in moving if self._source(at)]
        if not moving:
            return ()
        at = min(moving, key=lambda each: (each - partition) % len(self._groups))
        group = self._groups[at]
        match kind:
            case Kind.KILL_SOURCE:
                return self._source(at)
            case Kind.KILL_TARGET:
                return (number_of(max(group.replicas).member),)
            case Kind.KILL_MOVING_LEADER:
                return tuple(leader for leader in (await self._leaders())[at : at + 1] if leader)
        return await self._controller()

    def _source(self, partition: int) -> tuple[int, ...]:
        """Return the node that loses its replica. It may have lost its disk before."""
        leaving = self._groups[partition].leaving
        return tuple(number_of(each.member) for each in leaving if each.member)[:1]

    def _moving(self) -> list[int]:
        return [at for at, group in enumerate(self._groups) if group.is_under_way]

    async def _move(self, latest: Topology) -> None:
        partition = 0 if latest.is_shared else self._random.randrange(len(self._groups))
        members = self._groups[partition].members
        others = [each.name for each in latest.members if each.name not in members]
        subjects = [str(partition), self._random.choice(members), self._random.choice(others)]
        asked = self._random.choice(self._cluster.peers)
        arguments = {"change": "move", "subjects": subjects}
        try:
            await self._control.ask(
                parse_address(asked), commands.ChangeMap, arguments, _REQUEST_SECONDS
            )
        except KvtwistError:
            return  # the next one may be possible

    async def _maps(self) -> list[Topology]:
        answers = await self._ask_all(commands.ReadTopology, {})
        return [decode(answer["topology"], answer["epoch"]) for _, answer in answers]

    async def _controller(self) -> tuple[int, ...]:
        """Return the leader of the meta group."""
        answers = await self._ask_all(commands.DescribeReplicas, {"first": META, "count": 1})
        statuses = [(node, read_replicas(answer["statuses"])[0]) for node, answer in answers]
        leading = [(each.term, node) for node, each in statuses if each.role is Role.LEADER]
        return (max(leading)[1],) if leading else ()

    async def _ask_all(self, command: Any, arguments: Any) -> list[tuple[int, Any]]:
        """Return the answers of the running nodes, with their numbers."""
        up = [number for number in self._cluster.numbers if self._cluster.is_up(number)]
        peers = [parse_address(self._cluster.peers[number - 1]) for number in up]
        asked = [self._control.ask(peer, command, arguments) for peer in peers]
        answers: Any = await DeferredList(asked, consumeErrors=True)
        return [
            (node, answer) for node, (is_told, answer) in zip(up, answers, strict=True) if is_told
        ]

    def _record(self, latest: Topology) -> None:
        partitions = range(latest.settings.partitions)
        groups = tuple(map(latest.row_of, partitions))
        before, ended = self._groups or groups, set()
        for rows, old, new in zip(self.rows, before, groups, strict=True):
            if old != new:
                wanted = tuple(
                    number_of(each.member) for each in new.replicas if each.role != LEAVING
                )
                leaving = tuple(number_of(each.member) for each in new.leaving if each.member)
                rows.append(Row(self._clock(), wanted, leaving, new.is_under_way))
                if old.is_under_way and not new.is_under_way:
                    ended.add(old.id)
        self.ended += len(ended)
        self._groups = groups


def _is_switch_due(topology: Topology) -> bool:
    return bool(topology.seal) or topology.is_shared != (topology.layout == ONE)


def number_of(name: str | None) -> int:
    """Return the number of a node; `LOST` for a replica whose disk is lost."""
    return LOST if name is None else int(name.removeprefix("node-"))
