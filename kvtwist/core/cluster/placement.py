"""Placement: chooses the members that hold each partition, and the owner that should lead it.

`place` takes a ring, the number of partitions Q and the number of replicas R. It returns a
`Placement` with one row of members for each partition. The owner is the first in its row. The
result depends only on these arguments, so nodes that know the same members compute the same
placement. `moves` compares two placements.

**The rule.** Each partition has a preference list: all members, clockwise from the start of its
arc. The partition goes to the first members of this list. This alone would give some of a dozen
members twice the mean load. So two limits apply:

* A member owns at most `load_cap` of Q partitions.
* A member holds at most `load_cap` of Q x R replicas, with those that it owns. (If there are fewer
  than R members, R is the number of members.)

Partitions skip members that have reached a limit.

**The order.** Partitions choose in the order of their numbers: first all owners, then all
followers. Other orders were tried with five or more partitions for each member. They change the
amount of data that moves when a member joins or leaves by less than a tenth, up or down. So the
simplest order was chosen. `benchmarks/ring.py` measures that it moves hardly more data than
necessary.

**Zones.** Members that can fail together, such as those on one machine, share a *zone*. A member
without a zone is a zone of its own. `place_in_zones` first places the partitions on zones, as if
these were members. Then each zone divides its partitions among its members. So a partition has no
two replicas in one zone, unless there are too few zones. Then any other members get the rest.

**Short rows.** A partition may find no follower: all members with room are in its row already. Then
it exchanges members with another partition. `_exchange` proves that this is always possible, so
both limits hold in every placement.

Sources: Mirrokni, Thorup, Zadimoghaddam, "Consistent hashing with bounded loads", 2016 (SODA 2018);
DeCandia et al., "Dynamo", SOSP 2007, section 4.3 (replicas) and 6.2 (equal partitions).
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import NamedTuple, TypeAlias

from kvtwist.core.ring import RING_SIZE, Ring

PreferenceLists: TypeAlias = Sequence[tuple[str, ...]]
"""For each partition all members, in clockwise order from the start of its arc."""


@dataclass(frozen=True, slots=True)
class Placement:
    """The members that hold each partition.

    :ivar replicas: one row for each partition: its owner, then its followers in clockwise order.
    """

    replicas: tuple[tuple[str, ...], ...]

    def owner(self, partition: int) -> str:
        return self.replicas[partition][0]

    def owned(self, name: str) -> int:
        """Number of partitions that the member *name* owns."""
        return sum(row[0] == name for row in self.replicas)

    def held(self, name: str) -> int:
        """Number of replicas that the member *name* holds, with those that it owns."""
        return sum(name in row for row in self.replicas)


class OwnerMove(NamedTuple):
    """A partition that has a new owner."""

    partition: int
    before: str
    after: str


class ReplicaGain(NamedTuple):
    """A member that gets a replica of a partition. The partition's data must be sent to it."""

    partition: int
    member: str


@dataclass(frozen=True, slots=True)
class Moves:
    """The differences between two placements, in the order of the partitions.

    :ivar owners: partitions with a new owner. No data moves if it held a replica before.
    :ivar gains: new replicas, which need the partition's data.
    """

    owners: tuple[OwnerMove, ...]
    gains: tuple[ReplicaGain, ...]


def load_cap(total: int, members: int) -> int:
    """The limit for one member, if *total* things are spread over *members*: 1.25 times the mean.

    It is max(ceil(mean), floor(1.25 mean)), so it is never too small to hold all things.
    """
    ceil_of_mean = -(-total // members)
    return max(ceil_of_mean, 5 * total // (4 * members))


def arc_start(partition: int, partitions: int) -> int:
    """The first ring position of a partition."""
    return partition * RING_SIZE // partitions


def place(ring: Ring, partitions: int, replicas: int) -> Placement:
    """Place *partitions* (Q) on the ring's members, with *replicas* (R) of each.

    Every row has R members, or all members if there are fewer.

    :raises ValueError: when Q is not a power of two, or R is less than 1.
    """
    if partitions < 1 or partitions & (partitions - 1):
        raise ValueError(f"the number of partitions must be a power of two, not {partitions}")
    if replicas < 1:
        raise ValueError(f"a partition needs at least one replica, not {replicas}")
    members = len(ring.members)
    length = min(replicas, members)
    preferences = _preferences(ring, partitions)
    owners = _first_with_room(preferences, load_cap(partitions, members), Counter())
    rows = _rows(owners, preferences, length, load_cap(partitions * length, members))
    return Placement(tuple(_clockwise(*both) for both in zip(rows, preferences, strict=True)))


def place_in_zones(
    zones: Mapping[str, str], tokens: int, partitions: int, replicas: int
) -> Placement:
    """Place partitions like `place`, but the replicas of each in different zones.

    :param zones: the zone of each member. One without a zone has its own name there.
    :param tokens: of each zone, and of each member.
    """
    members: defaultdict[str, list[str]] = defaultdict(list)
    for name, zone in zones.items():
        members[zone].append(name)
    rows = place(Ring(members, tokens), partitions, replicas).replicas
    chosen = {zone: _divided(Ring(names, tokens), zone, rows) for zone, names in members.items()}
    placed = [[chosen[zone][number] for zone in row] for number, row in enumerate(rows)]
    length = min(replicas, len(zones))
    if len(members) < length:
        _add_any(placed, zones, _preferences(Ring(zones, tokens), partitions), length)
    return Placement(tuple(map(tuple, placed)))


def moves(before: Placement, after: Placement) -> Moves:
    """The changes that lead from *before* to *after*.

    :raises ValueError: when they have different numbers of partitions.
    """
    if len(before.replicas) != len(after.replicas):
        raise ValueError(
            f"cannot compare {len(before.replicas)} partitions with {len(after.replicas)}"
        )
    rows = list(enumerate(zip(before.replicas, after.replicas, strict=True)))
    return Moves(
        owners=tuple(OwnerMove(p, old[0], new[0]) for p, (old, new) in rows if old[0] != new[0]),
        gains=tuple(ReplicaGain(p, m) for p, (old, new) in rows for m in new if m not in old),
    )


def _preferences(ring: Ring, partitions: int) -> PreferenceLists:
    return [ring.preference_list(arc_start(number, partitions)) for number in range(partitions)]


def _first_with_room(
    preferences: Iterable[tuple[str, ...]], cap: int, loads: Counter[str]
) -> list[str]:
    """For each partition, the first member whose load is below *cap*. Each choice adds to the
    loads."""
    chosen = []
    for preference in preferences:
        first = next(member for member in preference if loads[member] < cap)
        loads[first] += 1
        chosen.append(first)
    return chosen


def _divided(ring: Ring, zone: str, rows: Sequence[tuple[str, ...]]) -> dict[int, str]:
    """Divide the partitions of a zone among its members: first those that the zone owns.

    :param ring: of the members of this zone.
    :param rows: for each partition its zones.
    """
    held = [number for number, row in enumerate(rows) if zone in row]
    owned = [number for number in held if rows[number][0] == zone]
    followed = [number for number in held if rows[number][0] != zone]
    loads: Counter[str] = Counter()
    chosen: dict[int, str] = {}
    for numbers, total in ((owned, len(owned)), (followed, len(held))):
        preferences = (ring.preference_list(arc_start(each, len(rows))) for each in numbers)
        cap = load_cap(total, len(ring.members))
        chosen.update(zip(numbers, _first_with_room(preferences, cap, loads), strict=True))
    return chosen


def _add_any(
    rows: list[list[str]], zones: Mapping[str, str], preferences: PreferenceLists, length: int
) -> None:
    """Give each row as many members as it needs: from the zones that it has the fewest from, and
    with room if possible."""
    loads = Counter(name for row in rows for name in row)
    cap = load_cap(len(rows) * length, len(zones))
    for row, preference in zip(rows, preferences, strict=True):
        while len(row) < length:
            used = Counter(zones[name] for name in row)
            ranks = {
                name: (used[zones[name]], loads[name] >= cap)
                for name in preference
                if name not in row
            }
            added = min(ranks, key=ranks.__getitem__)
            row.append(added)
            loads[added] += 1


def _rows(
    owners: list[str], preferences: PreferenceLists, length: int, cap: int
) -> list[list[str]]:
    """For each partition, its owner and the first members that still hold fewer than *cap*."""
    loads = Counter(owners)
    rows = []
    for owner, preference in zip(owners, preferences, strict=True):
        free = (member for member in preference if member != owner and loads[member] < cap)
        followers = list(islice(free, length - 1))
        loads.update(followers)
        rows.append([owner, *followers])
    for row in rows:
        while len(row) < length:
            _exchange(row, rows, loads)
    return rows


def _exchange(short: list[str], rows: list[list[str]], loads: Counter[str]) -> None:
    """Give the *short* row one more follower. All members that are not in it are full.

    The short row gets a follower from another row. That row gets, in exchange, the least loaded
    member of the short row.

    Why this always works, with n members:

    1. The cap is at least QR / n. A row is short, so the loads add up to less than QR. So some
       members have room. Let x be one of them.
    2. Every short row has x. Loads only grow, so x had room when the rows were filled, and each
       short row took it. No row has lost x since, because rows only give away full members.
    3. Some row lacks x. Otherwise x would hold Q replicas and still be below the cap. Then the cap
       would be above Q, and no member could be full.
    4. The row without x is not short, so it has R - 1 followers. The short row has at most R - 2
       members besides x. So the other row has a follower that the short row lacks.
    """
    with_room = min(short, key=loads.__getitem__)
    other = next(row for row in rows if with_room not in row)
    follower = next(member for member in other[1:] if member not in short)
    other[other.index(follower)] = with_room
    short.append(follower)
    loads[with_room] += 1


def _clockwise(row: list[str], preference: tuple[str, ...]) -> tuple[str, ...]:
    """The row with its owner first and its followers in the order of the preference list."""
    owner, *followers = row
    return (owner, *(member for member in preference if member in followers))
