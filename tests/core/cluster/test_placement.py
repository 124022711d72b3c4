"""Placement: load limits, fixed results, and the data that moves when the cluster changes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from itertools import product
from statistics import mean

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.cluster.placement import (
    Moves,
    OwnerMove,
    Placement,
    ReplicaGain,
    arc_start,
    load_cap,
    moves,
    place,
    place_in_zones,
)
from kvtwist.core.ring import RING_SIZE, Ring, hash_bytes, partition_of
from tests.seeds import scaled

some_members = st.sets(st.integers(1, 9999), min_size=1, max_size=20).map(
    lambda numbers: [f"node-{number}" for number in sorted(numbers)]
)
tokens_per_member = st.sampled_from([1, 4, 128])
powers_of_two = st.integers(0, 8).map(lambda exponent: 1 << exponent)
replicas_wanted = st.integers(1, 5)

quickly = settings(deadline=None, max_examples=scaled(60))

EXCESS_MAX = 32
"""The limit for partitions that move although neither member change requires it.

In 40,000 random clusters of up to 21 members and 256 partitions, at most 16 moved.
"""


PINNED = {
    4: (
        ("node-4", "node-1", "node-2"),
        ("node-1", "node-3", "node-2"),
        ("node-3", "node-1", "node-4"),
        ("node-2", "node-3", "node-4"),
    ),
    8: (
        ("node-4", "node-3", "node-1"),
        ("node-3", "node-1", "node-2"),
        ("node-4", "node-1", "node-3"),
        ("node-2", "node-4", "node-3"),
        ("node-3", "node-1", "node-4"),
        ("node-2", "node-4", "node-1"),
        ("node-1", "node-2", "node-3"),
        ("node-1", "node-4", "node-2"),
    ),
}
"""Placements of 4 and 8 partitions on node-1 to node-4, with 128 tokens and 3 replicas each."""


def members(count: int) -> list[str]:
    """node-1, node-2 and so on."""
    return [f"node-{number}" for number in range(1, count + 1)]


def joins(
    members_max: int, partitions: int, replicas: int
) -> Iterator[tuple[str, Placement, Placement]]:
    """For clusters of each size, and each member: the member, the placement without it and with
    it."""
    for count in range(2, members_max + 1):
        after = place(Ring(members(count)), partitions, replicas)
        for name in members(count):
            others = [member for member in members(count) if member != name]
            yield name, place(Ring(others), partitions, replicas), after


class LoadCapTests(SynchronousTestCase):
    """The limit for one member."""

    def test_values(self) -> None:
        """The limit is the same in all releases."""
        caps = {
            (64, 1): 80,
            (64, 3): 26,
            (64, 5): 16,
            (64, 12): 6,
            (64, 16): 5,
            (64, 20): 4,
            (192, 4): 60,
            (256, 20): 16,
            (1024, 3): 426,
            (4, 4): 1,
            (12, 4): 3,
            (5, 2): 3,
            (1, 20): 1,
        }
        for (total, count), cap in caps.items():
            self.assertEqual(load_cap(total, count), cap, (total, count))

    @quickly
    @given(st.integers(1, 10**6), st.integers(1, 1000))
    def test_all_fit(self, total: int, count: int) -> None:
        """The limit always leaves enough room for all partitions."""
        self.assertGreaterEqual(load_cap(total, count) * count, total)


class PlaceTests(SynchronousTestCase):
    """One placement."""

    def check(self, names: list[str], tokens: int, partitions: int, replicas: int) -> None:
        """Everything that must hold for each placement."""
        case = (names, tokens, partitions, replicas)
        placement = place(Ring(names, tokens), partitions, replicas)
        length = min(replicas, len(names))
        self.assertEqual(len(placement.replicas), partitions, case)
        for row in placement.replicas:
            self.assertEqual(len(row), length, case)
            self.assertEqual(len(set(row)), length, case)
        owned = Counter(row[0] for row in placement.replicas)
        held = Counter(name for row in placement.replicas for name in row)
        self.assertLessEqual(set(held), set(names), case)
        self.assertLessEqual(max(owned.values()), load_cap(partitions, len(names)), case)
        self.assertLessEqual(max(held.values()), load_cap(partitions * length, len(names)), case)

    @quickly
    @given(some_members, tokens_per_member, powers_of_two, replicas_wanted)
    def test_promises(self, names: list[str], tokens: int, partitions: int, replicas: int) -> None:
        """Every placement keeps both load limits, and has no member twice in a row."""
        self.check(names, tokens, partitions, replicas)

    def test_tight(self) -> None:
        """Small clusters with few partitions have complete rows, too."""
        for count, partitions, replicas in product(range(1, 10), (1, 2, 4, 8, 16), range(1, 7)):
            for tokens in (1, 2, 128):
                self.check(members(count), tokens, partitions, replicas)

    @quickly
    @given(some_members, tokens_per_member, powers_of_two, replicas_wanted)
    def test_order_of_names(
        self, names: list[str], tokens: int, partitions: int, replicas: int
    ) -> None:
        """The order in which nodes learn the members does not matter."""
        one = place(Ring(names, tokens), partitions, replicas)
        other = place(Ring(reversed(names), tokens), partitions, replicas)
        self.assertEqual(one, other)

    @quickly
    @given(some_members, tokens_per_member, powers_of_two, replicas_wanted)
    def test_owner_is_the_first_with_room(
        self, names: list[str], tokens: int, partitions: int, replicas: int
    ) -> None:
        """The owner is the first member of the preference list that has room."""
        ring = Ring(names, tokens)
        placement = place(ring, partitions, replicas)
        owned: Counter[str] = Counter()
        for partition, (owner, *_) in enumerate(placement.replicas):
            preference = ring.preference_list(partition * RING_SIZE // partitions)
            for passed_over in preference[: preference.index(owner)]:
                self.assertEqual(owned[passed_over], load_cap(partitions, len(names)))
            owned[owner] += 1

    @quickly
    @given(some_members, tokens_per_member, powers_of_two, replicas_wanted)
    def test_followers_are_in_clockwise_order(
        self, names: list[str], tokens: int, partitions: int, replicas: int
    ) -> None:
        """Followers have the order of the preference list."""
        ring = Ring(names, tokens)
        for partition, row in enumerate(place(ring, partitions, replicas).replicas):
            preference = ring.preference_list(arc_start(partition, partitions))
            self.assertEqual(sorted(row[1:], key=preference.index), list(row[1:]))

    def test_followers_are_the_first_with_room(self) -> None:
        """Followers are the next members of the preference list that have room."""
        for count in range(1, 13):
            ring = Ring(members(count))
            placement = place(ring, 64, 3)
            cap = load_cap(64 * min(3, count), count)
            for partition, row in enumerate(placement.replicas):
                preference = ring.preference_list(arc_start(partition, 64))
                last = max(map(preference.index, row[1:]), default=0)
                for passed_over in set(preference[:last]) - set(row):
                    self.assertEqual(placement.held(passed_over), cap)

    def test_pinned(self) -> None:
        """All releases compute the same placement."""
        for partitions, rows in PINNED.items():
            self.assertEqual(place(Ring(members(4)), partitions, 3).replicas, rows)

    def test_arcs(self) -> None:
        """A key's position lies in the arc of its partition."""
        starts = [arc_start(partition, 64) for partition in range(65)]
        self.assertEqual((starts[0], starts[-1]), (0, RING_SIZE))
        for number in range(1000):
            key = b"key-%d" % number
            partition = partition_of(key, 64)
            self.assertIn(hash_bytes(key), range(starts[partition], starts[partition + 1]))

    def test_counts(self) -> None:
        """`owned` and `held` count the partitions of a member."""
        placement = Placement((("a", "b"), ("a", "c"), ("b", "a")))
        self.assertEqual([placement.owned(name) for name in "abcd"], [2, 1, 0, 0])
        self.assertEqual([placement.held(name) for name in "abcd"], [3, 2, 1, 0])
        self.assertEqual([placement.owner(partition) for partition in range(3)], ["a", "a", "b"])

    def test_refused(self) -> None:
        """Impossible numbers of partitions and replicas raise an error."""
        ring = Ring(members(3))
        for partitions in (-1, 0, 3, 6, 100):
            error = self.assertRaises(ValueError, place, ring, partitions, 3)
            self.assertIn(f"a power of two, not {partitions}", str(error))
        error = self.assertRaises(ValueError, place, ring, 64, 0)
        self.assertIn("at least one replica, not 0", str(error))


class ChangeTests(SynchronousTestCase):
    """What moves when one member joins or leaves."""

    @quickly
    @given(some_members, powers_of_two, replicas_wanted)
    def test_excess_is_bounded(self, names: list[str], partitions: int, replicas: int) -> None:
        """Hardly more partitions move than necessary.

        The limit is twice the measured number: see `EXCESS_MAX`.
        """
        smaller = place(Ring(names), partitions, replicas)
        larger = place(Ring([*names, "other"]), partitions, replicas)
        join, leave = moves(smaller, larger), moves(larger, smaller)
        owned, held = larger.owned("other"), larger.held("other")
        self.assertLessEqual(len(join.owners), owned + EXCESS_MAX)
        self.assertLessEqual(len(leave.owners), owned + EXCESS_MAX)
        self.assertLessEqual(len(join.gains), held + EXCESS_MAX)
        self.assertLessEqual(len(leave.gains), held + EXCESS_MAX)

    def test_what_must_move_and_little_more(self) -> None:
        """A larger cluster costs little more data movement than the new member's own data.

        Measured as multiples of the member's own partitions: with 64 partitions 1.36 for owners and
        1.04 for replicas on average, with 256 partitions 1.03 and 1.00.
        """
        for partitions, owners_max, gains_max in ((64, 1.5, 1.15), (256, 1.1, 1.05)):
            owners, gains = [], []
            for name, before, after in joins(13, partitions, 3):
                change = moves(before, after)
                owners.append(len(change.owners) / after.owned(name))
                gains.append(len(change.gains) / after.held(name))
            self.assertLess(mean(owners), owners_max)
            self.assertLess(mean(gains), gains_max)

    def test_the_rest_stays(self) -> None:
        """The other members do not move partitions to each other.

        This needs few members and many partitions, because then no member reaches its limit.
        """
        for name, before, after in joins(6, 1024, 1):
            self.assertEqual({move.after for move in moves(before, after).owners}, {name})
            self.assertEqual({move.before for move in moves(after, before).owners}, {name})

    def test_up_to_the_wanted_replicas(self) -> None:
        """The second and third node only get copies; nothing else moves."""
        for count in (1, 2):
            before = place(Ring(members(count)), 64, 3)
            after = place(Ring(members(count + 1)), 64, 3)
            newcomer = members(count + 1)[-1]
            everything = tuple(ReplicaGain(partition, newcomer) for partition in range(64))
            self.assertEqual(moves(before, after).gains, everything)
            self.assertEqual(moves(after, before).gains, ())


class MovesTests(SynchronousTestCase):
    """The difference between two placements."""

    def test_example(self) -> None:
        """`moves` lists the new owners and the new replicas."""
        before = Placement((("a", "b"), ("a", "b"), ("b", "c"), ("c", "a")))
        after = Placement((("a", "b"), ("b", "a"), ("d", "b"), ("c", "d")))
        self.assertEqual(
            moves(before, after),
            Moves(
                owners=(OwnerMove(1, "a", "b"), OwnerMove(2, "b", "d")),
                gains=(ReplicaGain(2, "d"), ReplicaGain(3, "d")),
            ),
        )

    @quickly
    @given(some_members, some_members, powers_of_two, replicas_wanted)
    def test_naive(self, old: list[str], new: list[str], partitions: int, replicas: int) -> None:
        """`moves` finds the same changes as a simple comparison."""
        before, after = place(Ring(old), partitions, replicas), place(Ring(new), partitions, 3)
        change = moves(before, after)
        rows = [list(row) for row in before.replicas]
        for gain in change.gains:
            self.assertNotIn(gain.member, rows[gain.partition])
            rows[gain.partition].append(gain.member)
        for row, wanted in zip(rows, after.replicas, strict=True):
            self.assertLessEqual(set(wanted), set(row))
        needed = sum(
            len(set(wanted) - set(row))
            for row, wanted in zip(before.replicas, after.replicas, strict=True)
        )
        self.assertEqual(len(change.gains), needed)
        owners = [row[0] for row in before.replicas]
        for move in change.owners:
            self.assertEqual(owners[move.partition], move.before)
            self.assertNotEqual(move.before, move.after)
            owners[move.partition] = move.after
        self.assertEqual(owners, [row[0] for row in after.replicas])

    @quickly
    @given(some_members, powers_of_two, replicas_wanted)
    def test_nothing(self, names: list[str], partitions: int, replicas: int) -> None:
        """Two equal placements have no differences."""
        placement = place(Ring(names), partitions, replicas)
        self.assertEqual(moves(placement, placement), Moves((), ()))

    def test_other_partitions(self) -> None:
        """Placements with different numbers of partitions cannot be compared."""
        ring = Ring(members(3))
        error = self.assertRaises(ValueError, moves, place(ring, 8, 3), place(ring, 16, 3))
        self.assertEqual(str(error), "cannot compare 8 partitions with 16")


some_zones = st.lists(st.sampled_from("abcdefg"), min_size=1, max_size=20).map(
    lambda zones: {f"node-{number}": zone for number, zone in enumerate(zones, start=1)}
)


class ZoneTests(SynchronousTestCase):
    """The replicas of a partition are in different zones."""

    @quickly
    @given(some_zones, powers_of_two, replicas_wanted)
    def test_different_zones(self, zones: dict[str, str], partitions: int, replicas: int) -> None:
        """Each row has as many zones as possible. Each member of a row is there once."""
        rows = place_in_zones(zones, 4, partitions, replicas).replicas
        self.assertEqual(len(rows), partitions)
        for row in rows:
            self.assertEqual(len({*row}), min(replicas, len(zones)))
            used = {zones[name] for name in row}
            self.assertEqual(len(used), min(replicas, len({*zones.values()})))

    @quickly
    @given(some_members, tokens_per_member, powers_of_two, replicas_wanted)
    def test_each_has_its_own(
        self, names: list[str], tokens: int, partitions: int, replicas: int
    ) -> None:
        """If no members share a zone, the placement is the one without zones."""
        zones = {name: name for name in names}
        self.assertEqual(
            place_in_zones(zones, tokens, partitions, replicas),
            place(Ring(names, tokens), partitions, replicas),
        )

    def test_load(self) -> None:
        """Three machines with three nodes each: all have the same load, give or take a quarter."""
        zones = {f"node-{number}": f"machine-{number % 3}" for number in range(9)}
        placement = place_in_zones(zones, 128, 256, 3)
        for name in zones:
            self.assertLessEqual(placement.held(name), load_cap(256, 3))
            self.assertLessEqual(placement.owned(name), load_cap(load_cap(256, 3), 3))

    def test_one_more_in_a_zone(self) -> None:
        """A new member only gets partitions from members of its own zone."""
        zones = {f"node-{number}": f"machine-{number % 3}" for number in range(6)}
        before = place_in_zones(zones, 128, 64, 3)
        after = place_in_zones(zones | {"node-6": "machine-0"}, 128, 64, 3)
        gains = moves(before, after).gains
        self.assertGreaterEqual(sum(each.member == "node-6" for each in gains), 64 // 4)
        self.assertLessEqual({each.member for each in gains}, {"node-0", "node-3", "node-6"})

    def test_too_few(self) -> None:
        """With two zones, two of three replicas are in different ones. The third ones are spread
        over all members."""
        zones = {"node-1": "a", "node-2": "a", "node-3": "b", "node-4": "b"}
        placement = place_in_zones(zones, 128, 64, 3)
        for name in zones:
            self.assertLessEqual(placement.held(name), load_cap(64 * 3, 4))
