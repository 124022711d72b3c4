"""A node's part in a switch of the layout (`kvtwist.core.controller.layout`): what it reports."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from kvtwist.core.cluster.cluster_version import EMPTY_VOTERS_SINCE
from kvtwist.core.cluster.groups import EACH, META, ONE, SHARED
from kvtwist.core.controller.layout import (
    OUTRUN_SECONDS,
    SHARE_AFTER_SECONDS,
    is_small,
    is_spreading,
)
from kvtwist.core.controller.seen import Sealed
from kvtwist.errors import KvtwistError
from kvtwist.node.events import NodeEvents
from kvtwist.node.replication.driving.replica import Replica
from kvtwist.node.replication.host import ReplicaHost
from kvtwist.node.ticks import TICK_SECONDS

HURRY_TICKS: Final = 20
"""The node looks at its groups at each tick for so long after a seal, which may be cancelled."""

_log = Logger(namespace="kvtwist.node")


class Sealing:
    """Follows the map of the *host*.

    :ivar sealed: the report for its seal.
    :ivar is_ready: whether a seal would soon be applied here, as far as this node knows.
    :ivar lagging: if this node leads a shared log that must spread out, the followers that are
        behind, and get no copy that would change that.
    :ivar outrun: if this node leads a shared log, the members whose copy writes have outrun.
    """

    def __init__(self, host: ReplicaHost, events: NodeEvents) -> None:
        self._layout: str | None = None
        self._host = host
        self._events = events
        self._tick = 0
        self._seal = self._changed_tick = 0
        self._small_tick: int | None = None
        self._outrun_tick: int | None = None
        self._is_shared: bool | None = None
        self._is_syncing = False
        self._hurry_tick = 0
        self.sealed: Sealed | None = None
        self.is_ready = False
        self.lagging: tuple[int, ...] = ()
        self.outrun: tuple[str, ...] = ()

    @property
    def is_urgent(self) -> bool:
        """Whether writes may be waiting for the control plane."""
        return self._tick < self._hurry_tick

    @property
    def sealed_seconds(self) -> float:
        return self._since(self._changed_tick) if self._seal else 0.0

    @property
    def unsealed_seconds(self) -> float:
        """Since the last seal has ended, or this node has started."""
        return 0.0 if self._seal else self._since(self._changed_tick)

    @property
    def small_seconds(self) -> float | None:
        return None if self._small_tick is None else self._since(self._small_tick)

    @property
    def is_large(self) -> bool:
        """Whether the last `look` has found too much for one log."""
        return bool(self._layout) and self._small_tick is None

    @property
    def was_outrun(self) -> bool:
        """Whether any member has reported an outrun copy in the last `OUTRUN_SECONDS`."""
        return self._outrun_tick is not None and self._since(self._outrun_tick) < OUTRUN_SECONDS

    def _since(self, tick: int) -> float:
        return (self._tick - tick) * TICK_SECONDS

    def tick(self) -> None:
        self._tick += 1
        topology = self._host.topology
        seal, was_shared, self._is_shared = topology.seal, self._is_shared, topology.is_shared
        has_switched = was_shared is not None and was_shared != topology.is_shared
        if has_switched or (self._seal and seal != self._seal):
            groups, seconds = ONE if topology.is_shared else EACH, round(self.sealed_seconds, 3)
            self._events.add("layout", groups=groups, has_switched=has_switched, seconds=seconds)
        if seal != self._seal:
            self._seal, self._changed_tick, self.sealed = seal, self._tick, None
        if seal:
            self._hurry_tick = self._tick + HURRY_TICKS
            if self.sealed is None and not self._is_syncing:
                Deferred.fromCoroutine(self._sync(seal))

    async def _sync(self, seal: int) -> None:
        self._is_syncing = True
        try:
            highest = await self._host.sync_seal()
        except KvtwistError:
            return  # the disk is full, or has failed
        finally:
            self._is_syncing = False
        if highest is not None and seal == self._seal:
            self.sealed = Sealed(seal, *highest)

    def look(self, limits_bytes: Iterable[int], hears_outrun: bool) -> None:
        """Called regularly.

        :param limits_bytes: of all members, as for `is_small`.
        :param hears_outrun: whether another member reports an outrun copy.
        """
        host = self._host
        before, self._layout = self._layout, host.topology.layout
        if not self._layout:
            return
        replicas = [each for id, each in host.replicas.all().items() if id != META]
        size_bytes = sum(each.counted_bytes() for each in replicas)
        if not is_small(host.topology, size_bytes, limits_bytes):
            self._small_tick = None
        elif before not in (None, self._layout):  # people have just asked, so there is no wait
            self._small_tick = self._tick - round(SHARE_AFTER_SECONDS / TICK_SECONDS) - 1
        elif self._small_tick is None:
            self._small_tick = self._tick
        behind = [
            (each, id)
            for each in replicas
            for id in each.raft.progress()
            if not each.raft.has_caught_up(id)
        ]
        lagging = (id for each, id in behind if not each.followers.is_copying_to(id))
        self.lagging = tuple(lagging) if is_spreading(host.topology) else ()
        logged, self.outrun = self.outrun, self._outrun(behind)
        for name in sorted({*self.outrun} - {*logged}):
            _log.warn(
                "writes have outrun the copy of the shared log for {name}, so the partitions need "
                "a log each: see kvcli status",
                name=name,
            )
        if self.outrun or hears_outrun:
            self._outrun_tick = self._tick
        if self.outrun:  # the switch does not wait for these
            row = host.groups[SHARED]
            behind = [(each, id) for each, id in behind if row.member_of(id) not in self.outrun]
        self.is_ready = (
            host.can_switch
            and len(replicas) == len(host.groups) - 1
            and all(each.raft.leader and not each.is_installing for each in replicas)
            and not behind
        )

    def _outrun(self, behind: Iterable[tuple[Replica, int]]) -> tuple[str, ...]:
        """The wanted replicas that a switch can do without. The move of a learner is given up
        first. A voter begins empty, which older cluster versions do not allow."""
        topology = self._host.topology
        if not topology.is_shared:
            return ()
        row = topology.groups[SHARED]
        allows_empty_voters = topology.cluster_version >= EMPTY_VOTERS_SINCE
        ids = (
            id
            for each, id in behind
            if each.followers.outdated_snapshots(id)
            and id in row.voters
            and (allows_empty_voters or id in each.raft.configuration.learners)
        )
        return tuple(filter(None, map(row.member_of, ids)))
