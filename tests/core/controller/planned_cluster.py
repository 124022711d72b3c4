"""A small cluster that follows the planner's maps, for tests."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import replace

from kvtwist.core.address import Address
from kvtwist.core.cluster.groups import META
from kvtwist.core.cluster.topology import Member, Topology
from kvtwist.core.controller.planner import next_map
from kvtwist.core.controller.seen import Seen
from kvtwist.core.raft_terms import majority

QUIET_SECONDS = 15
"""If no map follows for so long, the plan has ended: joining members are active by then."""


def new_member(number: int) -> Member:
    return Member(f"node-{number}", f"{number:032x}", Address("10.0.0.1", 8000 + number))


def with_state(map_of: Topology, name: str, state: str) -> Topology:
    """The map in which this member has another state."""
    members = (replace(each, state=state) if each.name == name else each for each in map_of.members)
    return replace(map_of, members=tuple(members))


class PlannedCluster:
    """Members that are alive or silent, and groups that get the replicas in their rows.

    :param check: called with the maps before and after each change by the planner.
    :ivar voters: the ids of the replicas that each group really has.
    :ivar stopped: pairs of a group and the id of a replica that has stopped.
    :ivar full: the members whose disks have been full for long.
    :ivar copies: how many replicas each group has got so far.
    """

    def __init__(
        self, topology: Topology, check: Callable[[Topology, Topology], None] = lambda *_: None
    ) -> None:
        self.topology = topology
        self.voters = {row.id: {*row.voters} for row in topology.groups.values()}
        self.stopped: set[tuple[int, int]] = set()
        self.full: set[str] = set()
        self.copies = Counter[int]()
        self._check = check
        self._generations = {row.id: row.generation for row in topology.groups.values()}
        self._alive_seconds: dict[str, int] = {}
        self._silent_seconds: dict[str, int] = {}

    @property
    def seen(self) -> Seen:
        names = [each.name for each in self.topology.members]
        silent = {name: self._silent_seconds[name] for name in names if self.is_silent(name)}
        alive = {name: self._alive_seconds.get(name, 0) for name in names if name not in silent}
        full = dict.fromkeys(self.full.intersection(alive), 60)
        reached = {*self._generations.items()}
        return Seen(
            reached,
            {*self.stopped},
            alive,
            silent,
            {*silent},
            voters=self.voters,
            full_seconds=full,
        )

    @property
    def has_controller(self) -> bool:
        """Whether the meta group has a leader."""
        voters = self.voters[META]
        return len(voters & self._present(META)) >= majority(len(voters))

    def is_silent(self, name: str) -> bool:
        return name in self._silent_seconds

    def silence(self, name: str) -> None:
        self._alive_seconds.pop(name, None)
        self._silent_seconds.setdefault(name, 0)

    def wake(self, *names: str) -> None:
        """Wake these members; without a name, wake all."""
        for name in names or [*self._silent_seconds]:
            self._silent_seconds.pop(name, None)

    def wait(self, seconds: int) -> None:
        for member in self.topology.members:
            is_silent = self.is_silent(member.name)
            times = self._silent_seconds if is_silent else self._alive_seconds
            times[member.name] = times.get(member.name, 0) + seconds

    def reach(self, groups: Iterable[int]) -> None:
        """Give these groups the voters of their rows, if enough of their replicas are present."""
        for group in groups:
            row, before = self.topology.groups[group], self.voters[group]
            after = {*row.voters}
            if row.generation == self._generations[group]:
                continue
            present = self._present(group)
            have_majorities = all(
                len(voters & present) >= majority(len(voters)) for voters in (before, after)
            )
            if have_majorities and after - before <= present:
                self.copies[group] += len(after - before)
                self.voters[group], self._generations[group] = after, row.generation

    def _present(self, group: int) -> set[int]:
        row, seen = self.topology.groups[group], self.seen
        return {
            each.id
            for each in row.replicas
            if seen.is_present(row, each) and each.member not in self.full
        }

    def plan(self) -> bool:
        """Let the controller look once. Returns whether there is a new map."""
        before, after = self.topology, next_map(self.topology, self.seen)
        if after is None or not self.has_controller:
            return False
        self.topology = replace(after, epoch=before.epoch + 1)
        self._check(before, self.topology)
        return True

    def settle(self, looks_max: int = 10_000) -> Topology:
        """Look once a second until the plan has ended. All groups reach their rows at once."""
        quiet_seconds = 0
        for _ in range(looks_max):
            self.wait(1)
            self.reach(self.voters)
            quiet_seconds = 0 if self.plan() else quiet_seconds + 1
            if quiet_seconds > QUIET_SECONDS:
                return self.topology
        raise AssertionError(f"the plan has no end: {self.topology}")
