"""The next change of each row of the map: which members should have a replica.

In: the map, and what the controller sees. Out: the rows that change now. This is the part of
`kvtwist.core.controller.planner` that moves data.

**The target** is the placement that a new cluster of the active members would have. It depends on
their names and zones alone, so replicas never move to and fro. Partitions that people want in one
group all get the members of the first.

1. **Repairs.** A replica that is lost, has stopped, or is on a leaving member must go. So must one
   on a full or slow member, if it keeps a shared log from spreading out. A row with too few voters
   gets new ones. The rows with the fewest present voters come first.
2. **Moves** to the members of the target. They wait while any row lacks a present voter.

**After an outrun copy** of a shared log, its row gets no repair and no move. It keeps the voters
that run, so that the log can spread out (`kvtwist.core.controller.layout`). Then the partitions
move one by one.

**Pace.** A row under way does not change again, unless a wanted replica has failed. `COPIES_MAX`
limits the copies of each member. A change without a copy has no limit.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from functools import lru_cache, partial
from typing import Final

from kvtwist.core.cluster.groups import LEAVING, META, NEW, ONE, SHARED, VOTER, Group, WantedReplica
from kvtwist.core.cluster.topology import (
    ACTIVE,
    JOINING,
    LOST,
    ClusterSettings,
    Member,
    Topology,
    place_groups,
)
from kvtwist.core.controller.layout import is_spreading
from kvtwist.core.controller.seen import Seen

COPIES_MAX: Final = 2
"""So many partitions does a member receive at a time, and so many does it send."""
NEW_REPLICA_SILENT_SECONDS_MAX: Final = 60
"""If the member of a new replica is silent for longer, another member takes its place."""
FULL_SECONDS_MAX: Final = 10
"""If the disk of a member is full for longer, other members get its new replicas. A member that is
stopping accepts no data either, but for a shorter time."""
BLOCKING_SECONDS_MAX: Final = 10
"""If a member keeps a shared log from spreading out for longer, a spare member takes its place."""


def next_rows(topology: Topology, seen: Seen) -> list[Group]:
    """The rows that change now, in their new form."""
    target = target_rows(topology, topology.active_members, topology.replicas_in_force)
    suspect = {group for group, _ in seen.stopped} | ({SHARED} if is_spreading(topology) else set())
    rows = [
        row
        for row in topology.groups.values()
        if row.members != target[row.id].members or row.is_under_way or row.id in suspect
    ]
    return _Rows(topology, seen, target).changed(rows) if rows else []


def useful_voters(wanted: int, possible: int) -> int:
    """The number of voters to have, if there are *possible* members for them.

    An even number survives no more failures than the odd one below it. So it is only useful if it
    is the wanted one.
    """
    return wanted if possible >= wanted else possible - (possible % 2 == 0)


def target_rows(
    topology: Topology, members: Iterable[Member], replicas: int
) -> Mapping[int, Group]:
    """The target with these *members*. Only the members of its rows matter."""
    return _target(topology.on_ring(members), topology.settings, replicas, topology.layout == ONE)


@lru_cache(maxsize=2)
def _target(
    members: tuple[Member, ...], settings: ClusterSettings, replicas: int, is_aligned: bool
) -> Mapping[int, Group]:
    rows = place_groups(members, settings, replicas)
    if not is_aligned or len(members) <= replicas:
        return rows
    return {id: row if id == META else rows[SHARED] for id, row in rows.items()}


class _Rows:
    """Changes rows, as long as the members have room for more copies.

    :ivar _full: the members whose disks stay full. No copy to them can end.
    :ivar _has_newcomer: whether a member has just come, or has come back. Moves wait until it is
        active. So two joins become one move.
    :ivar _is_outrun: whether the log is shared, and writes have lately outrun a copy of it.
    :ivar _receiving: how many partitions are being copied to each member.
    :ivar _sending: the groups whose leaders send copies, by member.
    """

    def __init__(self, topology: Topology, seen: Seen, target: Mapping[int, Group]) -> None:
        self._topology = topology
        self._seen = seen
        self._active = topology.active
        self._states = {each.name: each.state for each in topology.members}
        self._zones = {each.name: each.zone_on_ring for each in topology.on_ring(topology.members)}
        self._full = {name for name, each in seen.full_seconds.items() if each > FULL_SECONDS_MAX}
        self._has_newcomer = any(
            each.state in (JOINING, LOST) and self._can_receive(each.name)
            for each in topology.members
        )
        self._is_spreading = is_spreading(topology)
        self._is_outrun = topology.is_shared and seen.was_outrun
        self._target = target
        self._receiving: Counter[str] = Counter()
        self._sending: dict[str, set[int]] = defaultdict(set)
        for row in topology.groups.values():
            if row.is_under_way and seen.has_majority(row):
                running = (each for each in row.replicas if seen.is_present(row, each))
                self._begin(row, [each.member for each in running if each.role == NEW])

    def changed(self, rows: Sequence[Group]) -> list[Group]:
        """Return the *rows* that change, in their new form."""
        sound: list[Group] = []
        unsound: list[Group] = []
        for row in rows:
            (sound if self._is_sound(row) else unsound).append(row)
        pairs = [(row, self._repaired(row)) for row in sorted(unsound, key=self._present_voters)]
        if self._may_move(unsound):
            pairs += [(row, self._moved(row)) for row in sound]
        return [self._arranged(after) for before, after in pairs if after is not before]

    def _present_voters(self, row: Group) -> int:
        return len(self._seen.present_voters(row))

    def _can_receive(self, name: str) -> bool:
        return not self._seen.is_silent(name) and name not in self._full

    def _length(self, row: Group) -> int:
        """The number of voters that the group should have."""
        return len(self._target[row.id].members)

    def _is_sound(self, row: Group) -> bool:
        """Whether a row has enough voters, and all of them may stay where they are."""
        return (
            not row.is_under_way
            and len(row.members) >= self._length(row)
            and not any(self._must_go(row, each) for each in row.replicas)
        )

    def _may_move(self, unsound: Iterable[Group]) -> bool:
        """Whether all groups have all their voters.

        With two members there is one copy of each partition (see `useful_voters`). It stays where
        it is: spread over both members, the data would depend on two disks.
        """
        topology = self._topology
        has_one_copy = topology.replicas_in_force == 1 < topology.replicas_wanted
        return not has_one_copy and not (
            self._has_newcomer
            or self._is_spreading  # a move would copy all partitions
            or self._is_outrun
            or any(topology.has_replicas(name) for name in self._seen.silent_seconds)
            or any(self._present_voters(row) < self._length(row) for row in unsound)
        )

    # -- repairs ------------------------------------------------------------------------------

    def _must_go(self, row: Group, replica: WantedReplica) -> bool:
        """Whether a wanted replica cannot stay where it is."""
        member = replica.member
        if replica.role == LEAVING:
            return False
        if member is None or (row.id, replica.id) in self._seen.stopped:
            return True
        if replica.role == NEW and member in self._full:
            # A leaving replica takes its place. If both disks are full, they would swap for ever.
            return self._full.isdisjoint(each.member for each in row.leaving)
        silent_seconds = self._seen.silent_seconds.get(member)
        if silent_seconds is None:
            is_leaving = self._states[member] == LEAVING or self._blocks_switch(row, member)
            return is_leaving and not row.is_under_way and not self._has_newcomer
        has_failed = replica.role == NEW and silent_seconds > NEW_REPLICA_SILENT_SECONDS_MAX
        return has_failed or self._states[member] != ACTIVE

    def _blocks_switch(self, row: Group, member: str) -> bool:
        """Whether a shared log can spread out only without *member*."""
        if row.id != SHARED or not self._is_spreading:
            return False
        if member in self._full:
            return True
        # Two slow members would take each other's place for ever.
        has_spare = any(name not in self._seen.slow for name in self._free_members(row, member))
        return has_spare and self._seen.blocking_seconds.get(member, 0) > BLOCKING_SECONDS_MAX

    def _repaired(self, row: Group) -> Group:
        """The row after its next repair; the same one if it must wait."""
        if not self._seen.has_majority(row):
            return row
        if self._awaits_switch(row):
            return self._given_up(row) if row.is_under_way else row
        for each in sorted(row.replicas, key=lambda each: each.role != NEW):
            if self._must_go(row, each):
                return self._without(row, each)
        return row if row.is_under_way else self._grown(row)

    def _without(self, row: Group, replica: WantedReplica) -> Group:
        """The row in which *replica* must go, and another one takes its place:

        * a leaving replica that still runs, because it has the data
        * else a new one on another member.

        Without such a member the row stays as it is, but some replicas go first. When they are
        dropped, their members can get new ones:

        * one that has stopped. Until then its group has one voter less, even if a restart has made
          the replica run again.
        * a new one. It may wait for a leaving replica of the only member that could take its place.
        """
        if len(row.voters) > self._length(row):
            return row.without_voter(replica.id)
        running = (each.member for each in row.leaving if self._seen.is_present(row, each))
        member = next(running, None) or next(iter(self._free_members(row, replica.member)), None)
        has_stopped = (row.id, replica.id) in self._seen.stopped
        if member is None and (has_stopped or replica.role == NEW):
            return row.without_voter(replica.id)
        return self._exchanged(row, replica, member)

    def _grown(self, row: Group) -> Group:
        """The row with as many new voters as it lacks, and as are useful."""
        voters, length = len(row.voters), self._length(row)
        free = self._free_members(row)[: length - voters]
        missing = useful_voters(length, voters + len(free)) - voters
        return self._with_copies(row, free[:missing]) if missing > 0 else row

    def _free_members(self, row: Group, gone: str | None = None) -> list[str]:
        """The members that may get a new replica: first those of the target, then all others. Each
        row begins at another one, so no member gets too many.

        :param gone: a member whose replica must go.
        """
        start, target = row.id % len(self._active), self._target[row.id].members
        others = (*self._active[start:], *self._active[:start])
        free = (*self._free(row, target, gone), *self._free(row, others, gone))
        last = self._seen.slow if self._is_spreading else ()
        return sorted(dict.fromkeys(free), key=lambda name: name in last)

    def _free(self, row: Group, names: Iterable[str], gone: str | None) -> list[str]:
        """Return the members among *names* that may get a new replica of *row*.

        Members in zones where the row has no replica come first.
        """
        zones = {self._zones[name] for name in row.members if name != gone}
        free = (name for name in names if row.replica_of(name) is None and self._can_receive(name))
        return sorted(free, key=lambda name: self._zones[name] in zones)

    # -- after an outrun copy -----------------------------------------------------------------

    def _awaits_switch(self, row: Group) -> bool:
        """Whether *row* is that of an outrun shared log, which can spread out without a copy.

        The switch needs all voters that stay. A leaving one that has just fallen silent may only be
        restarting, and must not lose its data for that.
        """
        seen = self._seen
        if row.id != SHARED or not self._is_outrun:
            return False
        silences = (seen.silent_seconds.get(each.member or "") for each in row.leaving)
        return all(
            seen.is_present(row, each) for each in row.replicas if each.role == VOTER
        ) and all(each is None or each > NEW_REPLICA_SILENT_SECONDS_MAX for each in silences)

    def _given_up(self, row: Group) -> Group:
        """The row without the new replicas that do not vote yet. Leaving voters that run stay."""
        voters = self._seen.voters.get(row.id)
        if not voters:
            return row
        learners = [each for each in row.replicas if each.role == NEW and each.id not in voters]
        if not learners:  # the change ends without a copy
            return row
        for each in self._seen.present_voters(row):
            if each.role == LEAVING and each.member is not None:
                row = row.with_voter(each.member)
        for each in learners:
            row = row.without_voter(each.id)
        return row

    # -- moves --------------------------------------------------------------------------------

    def _moved(self, row: Group) -> Group:
        """The row with one more member of the target. If it has all, only their order changes."""
        target = self._target[row.id].members
        other = next((each for each in row.replicas if each.member not in target), None)
        if other is None:
            return self._arranged(row)
        if len(row.voters) > len(target):
            return row.without_voter(other.id)
        free = self._free(row, target, other.member)
        return self._exchanged(row, other, next(iter(free), None))

    def _arranged(self, row: Group) -> Group:
        """The row in the order of the target, with the owner first. This moves no data."""
        replicas = tuple(sorted(row.replicas, key=partial(self._rank, row)))
        return row if replicas == row.replicas else replace(row, replicas=replicas)

    def _rank(self, row: Group, replica: WantedReplica) -> tuple[bool, int]:
        target = self._target[row.id].members
        at = target.index(replica.member) if replica.member in target else len(target)
        return replica.role == LEAVING, at

    # -- copies -------------------------------------------------------------------------------

    def _exchanged(self, row: Group, replica: WantedReplica, member: str | None) -> Group:
        """The row with a voter at *member* in the place of *replica*; the same row if that must
        wait."""
        after = self._with_copies(row, [member]) if member is not None else row
        return row if after is row else after.without_voter(replica.id)

    def _with_copies(self, row: Group, members: Sequence[str]) -> Group:
        """The row with a voter at each of *members*; the same row if that must wait."""
        if any(self._receiving[name] >= COPIES_MAX for name in members):
            return row
        if len(self._sending[self._leader(row)] | {row.id}) > COPIES_MAX:
            return row
        self._begin(row, members)
        for name in members:
            row = row.with_voter(name)
        return row

    def _begin(self, row: Group, members: Iterable[str | None]) -> None:
        for name in filter(None, members):
            if name not in self._full:
                self._receiving[name] += 1
                self._sending[self._leader(row)].add(row.id)

    def _leader(self, row: Group) -> str:
        """The member that sends the copies: the first present voter leads most of the time."""
        leader = min(self._seen.present_voters(row), key=partial(self._rank, row))
        assert leader.member is not None
        return leader.member
