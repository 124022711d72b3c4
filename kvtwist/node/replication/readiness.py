"""Whether a node has caught up, so that a supervisor may stop the next one.

A node that runs and hears the others may still lack its data. To catch up, it needs two things:

* **Its replicas vote.** The map lists none of them as new, and no group waits for a replica that
  this node could take. A row stays new until its group has also removed the vote of a lost disk.
* **Its replicas are current.** Each has finished a linearizable read, so it has applied all that
  was committed before. More is committed during a slow read, so another one follows, as in the
  rounds of a learner (Raft dissertation, 4.2.1).

The result is kept, so that neither load nor a move of replicas changes it. It is withdrawn only
when the node has clearly stopped counting for commits: see `Readiness._setback`.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from kvtwist.core.cluster.groups import META, NEW, Group, meta_voters
from kvtwist.core.cluster.topology import JOINING, Topology
from kvtwist.core.controller.rows import useful_voters
from kvtwist.errors import KvtwistError
from kvtwist.node.replication.driving.replica import Replica
from kvtwist.node.replication.host import ReplicaHost

CHECK_TICKS: Final = 5
"""The interval between two checks."""
QUICK_READ_TICKS: Final = 20
"""A replica is current after a read that took at most so long."""
READS_MAX: Final = 10
"""A replica is current after so many reads, because on a slow disk or link no read is quick."""


@dataclass(slots=True)
class _Progress:
    reads: int = 0
    is_reading: bool = False
    is_current: bool = False


class Readiness:
    """Follows the replicas of *host* until they have caught up."""

    def __init__(self, name: str, host: ReplicaHost) -> None:
        self._name = name
        self._host = host
        self._tick = 0
        self._progress: dict[Replica, _Progress] = {}
        self._lack = "it has just started"

    def why_behind(self) -> str:
        """Why the node has not caught up; empty if it has."""
        return self._lack and f"{self._name} has not caught up: {self._lack}"

    def tick(self, number: int) -> None:
        self._tick = number
        if number % CHECK_TICKS:
            return
        if setback := self._setback():
            self._lack, self._progress = setback, {}
        elif self._lack:
            self._lack = self._check()
        else:
            self._progress = {}

    def _setback(self) -> str:
        """Why earlier reads prove nothing any more; empty if they do."""
        host = self._host
        if host.replicas.stopped():
            return "a replica has stopped"
        for id in host.groups_in_copy():
            if id in host.groups and self._is_voter(host.groups[id]):
                return "it receives a snapshot"
        for id, replica in host.replicas.all().items():
            if replica.is_replaying and self._is_voter(host.groups[id]):
                return "it replays the writes that it has missed"
        return host.problem()

    def _is_voter(self, row: Group) -> bool:
        return any(each.member == self._name and each.role != NEW for each in row.replicas)

    def _check(self) -> str:
        """Start the reads that are due, and return what the node still lacks; empty if nothing.

        A group in which this node votes is *behind* until the replica here is current. Any other
        group is *missing* if this node's replica is still new, or if the group lacks a voter, which
        this node may have to become. Missing groups are reported first.
        """
        topology, replicas = self._host.topology, self._host.replicas.all()
        # Keep the progress of running replicas only. One that was loaded again starts anew.
        self._progress = {e: self._progress.get(e) or _Progress() for e in replicas.values()}
        # A joining member that is alive will soon be active, and the groups will grow for it. So a
        # new node is not ready merely because the map has given it no replica yet.
        joining = (each.name for each in topology.members if each.state == JOINING)
        active = len(topology.active) + sum(map(self._host.is_alive, joining))
        missing = behind = 0
        for id, row in topology.groups.items():
            if self._is_voter(row):
                # The map may list a replica that does not run here yet.
                behind += id not in replicas or not self._is_current(replicas[id])
            elif row.replica_of(self._name) or _lacks_voter(topology, row, active):
                missing += 1
        if missing:
            # While moves are paused, waiting does not help, so name the remedy.
            paused = " (moves are paused: kvcli rebalance resume)" if topology.is_paused else ""
            return f"new replicas are not complete in {missing} of the Raft groups{paused}"
        return f"it is behind, or has no leader, in {behind} of its Raft groups" if behind else ""

    def _is_current(self, replica: Replica) -> bool:
        progress, began = self._progress[replica], self._tick

        def finished(_: None) -> None:
            progress.reads += 1
            is_quick = self._tick - began <= QUICK_READ_TICKS
            progress.is_current = is_quick or progress.reads >= READS_MAX

        def ended(_: object) -> None:
            progress.is_reading = False

        if not (progress.is_current or progress.is_reading):
            progress.is_reading = True
            reading = replica.partitions[0].catch_up()
            reading.addCallbacks(finished, lambda failure: failure.trap(KvtwistError))
            reading.addCallback(ended)
        return progress.is_current and replica.partitions[0].is_voter


def _lacks_voter(topology: Topology, row: Group, active: int) -> bool:
    """Whether the group has lost a replica, or will grow with so many *active* members."""
    wanted = meta_voters(active) if row.id == META else topology.replicas_wanted
    has_lost_disk = any(each.member is None for each in row.replicas)
    return has_lost_disk or len(row.members) < useful_voters(wanted, active)
