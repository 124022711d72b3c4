"""What is left to do until all members have their share of the replicas.

The planner works towards a goal: the placement that a new cluster of the active members would have
(`kvtwist.core.controller.rows`). This module compares the map with that goal. So people can see
what is still to come, and what would move if a member joined or left.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final

from kvtwist.core.cluster.groups import NEW, VOTER, group_of
from kvtwist.core.cluster.topology import ACTIVE, JOINING, Topology
from kvtwist.core.controller.layout import is_spreading
from kvtwist.core.controller.planner import ACTIVE_AFTER_SECONDS
from kvtwist.core.controller.rows import COPIES_MAX, target_rows, useful_voters

SECONDS_PER_COPY: Final = 5.0
"""How long it takes to move a replica without data, as simulated clusters of 3 to 5 members say."""


@dataclass(frozen=True, slots=True)
class Remaining:
    """What is left to do for one partition.

    :ivar gets: the members that will get a replica.
    :ivar gives: the members that will give theirs away.
    :ivar is_under_way: whether the map has the change already.
    """

    partition: int
    gets: tuple[str, ...]
    gives: tuple[str, ...]
    is_under_way: bool


def goal(topology: Topology) -> list[tuple[str, ...]]:
    """For each partition the members that will have it in the end, the owner first."""
    members = [each for each in topology.members if each.state in (ACTIVE, JOINING)]
    names = {each.name for each in members}
    useful = useful_voters(topology.replicas_wanted, len(members))
    replicas = max(topology.replicas_in_force, useful)
    target = target_rows(topology, members, replicas)
    rows = []
    for partition in range(topology.settings.partitions):
        row = topology.row_of(partition)
        later = group_of(partition) if is_spreading(topology) else row.id
        # One copy stays where it is until there are enough members for more copies.
        stays = replicas == 1 < topology.replicas_wanted and names.issuperset(row.members)
        rows.append(row.members if stays else target[later].members)
    return rows


def remaining(topology: Topology) -> list[Remaining]:
    """The partitions whose replicas are not yet where they should be in the end."""
    found = []
    for partition, members in enumerate(goal(topology)):
        row = topology.row_of(partition)
        held = {each.member: each.role for each in row.replicas if each.member is not None}
        new = [name for name, role in held.items() if role == NEW]
        gets = dict.fromkeys((*new, *(name for name in members if held.get(name) != VOTER)))
        gives = tuple(name for name in held if name not in members)
        if gets or gives:
            found.append(Remaining(partition, tuple(gets), gives, row.is_under_way))
    return found


def seconds_left(
    topology: Topology, changes: Iterable[Remaining], sizes: Mapping[int, int]
) -> float:
    """An estimate of how long the *changes* take. The member that gets the most decides.

    :param sizes: the bytes of each partition.
    """
    copies, size_bytes = Counter[str](), Counter[str]()
    for change in changes:
        copies.update(change.gets)
        size_bytes.update(dict.fromkeys(change.gets, sizes.get(change.partition, 0)))
    wait = any(each.state == JOINING for each in topology.members) * ACTIVE_AFTER_SECONDS
    return wait + max(
        (
            number * SECONDS_PER_COPY / COPIES_MAX
            + size_bytes[name] / topology.move_bytes_per_second
            for name, number in copies.items()
        ),
        default=0.0,
    )
