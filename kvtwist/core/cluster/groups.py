"""The Raft groups in the map of the cluster, and the replicas that are wanted in each.

`first_groups` makes the groups of a new cluster. All founders compute the same ids, without any
messages:

* The group of a partition is its number plus `FIRST_PARTITION_GROUP`.
* Its replicas are numbered from 1, in the order of the partition's row of members.

Later replicas get the next free id of their group, so no id is ever used twice (M2). A replica id
belongs to one member and one disk. Each message is checked against this (R11).

**Layouts.** Either `EACH` partition has a group, or all are in `ONE`, the `SHARED` group. The store
keeps the data of a partition under `group_of` in both. `kvtwist.core.controller.layout` switches.

**The meta group** (`META`) stores the map. It has one, three or five voters: the first members by
name, in different zones if possible. An even number would survive no more failures.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple

META: Final = 1
FIRST_PARTITION_GROUP: Final = 2
FIRST_GENERATION: Final = 1
"""The first version of a partition's membership."""
SHARED: Final = FIRST_PARTITION_GROUP
EACH: Final = "each"
ONE: Final = "one"
AUTO: Final = "auto"
LAYOUTS: Final = (EACH, ONE, AUTO)
"""The values of the setting ``groups``."""
SEAL: Final = (1 << 32) - 1
"""A generation with all these bits is a *seal*: while it is the latest one in a log, no command may
follow it."""
VOTER: Final = "voter"
NEW: Final = "new"
"""The group must make this replica a voter. It may have no data yet."""
LEAVING: Final = "leaving"
"""The group must remove this replica. Its data stay until the group has done that (M5). A member
that is leaving gives all its replicas away."""


class WantedReplica(NamedTuple):
    """A replica in the row of a group.

    :ivar member: ``None`` if its disk is lost.
    :ivar role: `VOTER`, `NEW` or `LEAVING`.
    """

    id: int
    member: str | None
    role: str


@dataclass(frozen=True, slots=True)
class Origin:
    """Where the logs began when the layout was last switched.

    :ivar generation: follows the seal of the earlier groups.
    :ivar voters: the first ones of each group. The *layout successors* among them began with the
        sealed states.
    :ivar empty: the voters that are no layout successors. They began without data, as a minority.
    """

    generation: int
    index: int
    term: int
    voters: tuple[int, ...]
    empty: tuple[int, ...] = ()


@dataclass(frozen=True, slots=True)
class Group:
    """A group in the map: its *row*. The replicas that it really has are in its own log.

    :ivar generation: the version of its membership. It rises when the wanted voters change.
    :ivar replicas: the voters that are wanted, and those that must go. The first voter is at the
        owner. A member has one replica at the most.
    :ivar next_replica: the id for the next new replica.
    :ivar members: the members that should have a voter, the owner first. If all their disks are
        lost, those that have the data until there is a new voter.
    :ivar is_under_way: whether the group may still have other voters than the row says.
    """

    id: int
    generation: int
    replicas: tuple[WantedReplica, ...]
    next_replica: int
    members: tuple[str, ...] = field(init=False, repr=False, compare=False)
    is_under_way: bool = field(init=False, repr=False, compare=False)
    _ids: dict[str, int] = field(init=False, repr=False, compare=False)
    _members: dict[int, str | None] = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        running = [each for each in self.replicas if each.member is not None]
        members = tuple(each.member for each in running if each.role != LEAVING)
        object.__setattr__(self, "members", members or tuple(each.member for each in running))
        changes = any(each.role != VOTER for each in self.replicas)
        object.__setattr__(self, "is_under_way", changes)
        object.__setattr__(self, "_ids", {each.member: each.id for each in running})
        object.__setattr__(self, "_members", {each.id: each.member for each in self.replicas})

    @property
    def voters(self) -> tuple[int, ...]:
        """The ids of the wanted voters, sorted."""
        return tuple(sorted(each.id for each in self.replicas if each.role != LEAVING))

    @property
    def leaving(self) -> tuple[WantedReplica, ...]:
        """The replicas that must go."""
        return tuple(each for each in self.replicas if each.role == LEAVING)

    @property
    def owner(self) -> str:
        """The member that should lead the group, unless the map prefers others."""
        return self.members[0]

    def replica_of(self, member: str) -> int | None:
        """The id of *member*'s replica; ``None`` if it has none."""
        return self._ids.get(member)

    def member_of(self, replica: int) -> str | None:
        """The member that has this replica; ``None`` if there is none, or its disk is lost."""
        return self._members.get(replica)

    def has_replica(self, replica: int) -> bool:
        """Whether the row lists this replica, wanted or not."""
        return replica in self._members

    def with_voter(self, member: str, before: int | None = None) -> Group:
        """The row with one more voter, at a member that has none.

        If the member has a leaving replica, that one becomes a voter again: its disk still has its
        log and its vote. Otherwise the member gets a new replica.

        :param before: the replica that comes after it in the row. ``None``: it is the last one.
        """
        old = self.replica_of(member)
        added = WantedReplica(old or self.next_replica, member, NEW)
        others = [each for each in self.replicas if each.id != old]
        at = next((at for at, each in enumerate(others) if each.id == before), len(others))
        return replace(
            self,
            generation=self.generation + 1,
            replicas=(*others[:at], added, *others[at:]),
            next_replica=self.next_replica + (old is None),
        )

    def without_voter(self, replica: int) -> Group:
        """The row in which this replica must go."""
        replicas = tuple(
            each._replace(role=LEAVING) if each.id == replica else each for each in self.replicas
        )
        return replace(self, generation=self.generation + 1, replicas=replicas)

    def settled(self) -> Group:
        """The row after its group has the wanted voters, and no other."""
        voters = [each for each in self.replicas if each.role != LEAVING]
        return replace(self, replicas=tuple(each._replace(role=VOTER) for each in voters))


def replicas_at(member: str, groups: Mapping[int, Group]) -> dict[int, int]:
    """The replicas that *member* has, by group."""
    ids = [(id, group.replica_of(member)) for id, group in groups.items()]
    return {id: replica for id, replica in ids if replica is not None}


def group_of(partition: int) -> int:
    """The group of a partition in the layout `EACH`, and in both its id in the store."""
    return partition + FIRST_PARTITION_GROUP


def is_seal(generation: int) -> bool:
    return generation & SEAL == SEAL


def partition_of_group(group: int) -> int | None:
    """The first partition of a group; ``None`` for the meta group."""
    return group - FIRST_PARTITION_GROUP if group >= FIRST_PARTITION_GROUP else None


def meta_voters(members: int) -> int:
    """How many of so many members have a replica of the meta group."""
    return 5 if members >= 5 else 3 if members >= 3 else 1


def first_group(id: int, members: Sequence[str]) -> Group:
    """A group of a new cluster. Each of *members* has a voter, and the first one is the owner."""
    replicas = tuple(WantedReplica(at, name, VOTER) for at, name in enumerate(members, start=1))
    return Group(id, FIRST_GENERATION, replicas, len(replicas) + 1)


def first_groups(members: Sequence[str], rows: Sequence[Sequence[str]]) -> dict[int, Group]:
    """The groups of a new cluster, by id.

    :param members: all members. The first ones get the meta group.
    :param rows: for each partition the members that hold it, the owner first.
    """
    meta = first_group(META, members[: meta_voters(len(members))])
    groups = [first_group(group_of(number), row) for number, row in enumerate(rows)]
    return {group.id: group for group in (meta, *groups)}
