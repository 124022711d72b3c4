"""Which gossip update counts, and who hears it."""

from __future__ import annotations

from itertools import permutations
from random import Random

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.swim import GossipUpdate, State
from kvtwist.core.swim.gossip_updates import (
    PLAUSIBLE_MAX,
    REFUTATIONS_PER_START,
    GossipUpdateQueue,
    first_incarnation,
    merge,
)
from kvtwist.core.swim.rotation import Rotation

ALIVE, SUSPECT, DEAD = State.ALIVE, State.SUSPECT, State.DEAD


def gossip_update(state: State, incarnation: int, *accusers: str) -> GossipUpdate:
    return GossipUpdate("a", state, incarnation, accusers)


class MergeTests(SynchronousTestCase):
    """`merge`."""

    def test_table(self) -> None:
        """A higher incarnation counts. At the same one, dead counts more than suspect, and suspect
        more than alive."""
        for known, told, is_newer in (
            (gossip_update(ALIVE, 1), gossip_update(ALIVE, 2), True),
            (gossip_update(ALIVE, 1), gossip_update(SUSPECT, 1), True),
            (gossip_update(ALIVE, 2), gossip_update(SUSPECT, 1), False),
            (gossip_update(ALIVE, 2), gossip_update(DEAD, 1), False),
            (gossip_update(SUSPECT, 1), gossip_update(ALIVE, 1), False),
            (gossip_update(SUSPECT, 1), gossip_update(ALIVE, 2), True),
            (gossip_update(SUSPECT, 1), gossip_update(DEAD, 1), True),
            (gossip_update(DEAD, 1), gossip_update(ALIVE, 1), False),
            (gossip_update(DEAD, 1), gossip_update(SUSPECT, 1), False),
            (gossip_update(DEAD, 1), gossip_update(ALIVE, 2), True),
            (gossip_update(DEAD, 1), gossip_update(DEAD, 2), True),
        ):
            self.assertIs(merge(known, told), told if is_newer else known, (known, told))

    def test_any_order(self) -> None:
        """Members that hear the same gossip updates in another order agree afterwards."""
        gossip_updates = [
            gossip_update(state, number) for state in (ALIVE, SUSPECT, DEAD) for number in (1, 2)
        ]
        for order in permutations(gossip_updates):
            known = gossip_update(ALIVE, 0)
            for told in order:
                known = merge(known, told)
            self.assertEqual(known, gossip_update(DEAD, 2))

    def test_confirmations(self) -> None:
        """Each accuser counts once, and three are enough."""
        known = merge(gossip_update(SUSPECT, 1, "b"), gossip_update(SUSPECT, 1, "b", "c"))
        self.assertEqual(known.accusers, ("b", "c"))
        self.assertIs(merge(known, gossip_update(SUSPECT, 1, "c")), known)
        known = merge(known, gossip_update(SUSPECT, 1, "d", "e"))
        self.assertEqual(known.accusers, ("b", "c", "d"))

    def test_refuted_accusers_do_not_count(self) -> None:
        """A suspicion of a later incarnation begins with its own accusers."""
        known = merge(gossip_update(SUSPECT, 1, "b", "c"), gossip_update(SUSPECT, 2, "d"))
        self.assertEqual(known.accusers, ("d",))

    def test_highest_number(self) -> None:
        """W3: after a gossip update with the highest possible incarnation, there are still higher
        ones."""
        known = merge(gossip_update(ALIVE, 1), gossip_update(DEAD, (1 << 63) - 1))
        self.assertEqual(known, gossip_update(DEAD, PLAUSIBLE_MAX))
        known = merge(known, gossip_update(DEAD, (1 << 63) - 1))
        self.assertEqual(known, gossip_update(DEAD, PLAUSIBLE_MAX + REFUTATIONS_PER_START))
        self.assertEqual(merge(known, gossip_update(ALIVE, known.incarnation + 1)).state, ALIVE)

    def test_next_start(self) -> None:
        """W3: a member begins above all that was said about it before its start."""
        self.assertGreater(first_incarnation(2), first_incarnation(1) + 1000)


class QueueTests(SynchronousTestCase):
    """`GossipUpdateQueue`."""

    def test_order(self) -> None:
        """News come first. Then each member has its turn."""
        queue = GossipUpdateQueue()
        for identity in "abc":
            queue.add(identity)
        self.assertEqual(queue.take(2, repeats=2), ["c", "b"])
        queue.add("d")
        self.assertEqual(queue.take(9, repeats=2), ["d", "a", "c", "b"])
        self.assertEqual(queue.take(9, repeats=2), ["d", "a"])
        self.assertEqual(len(queue), 0)

    def test_news_again(self) -> None:
        """W6: a member is in the queue once, however much is said about it."""
        queue = GossipUpdateQueue()
        for _ in range(5):
            queue.add("a")
        self.assertEqual(queue.take(9, repeats=2), ["a"])
        queue.add("a")
        self.assertEqual([queue.take(9, repeats=2) for _ in range(3)], [["a"], ["a"], []])


class RotationTests(SynchronousTestCase):
    """`Rotation`."""

    def test_each_once(self) -> None:
        """Each member has one turn in a round."""
        rotation = Rotation(lambda: 0.5)
        rotation.follow("abcd")
        picked = [rotation.pick(1)[0] for _ in range(8)]
        self.assertEqual(sorted(picked[:4]), list("abcd"))
        self.assertEqual(sorted(picked[4:]), list("abcd"))

    def test_finds_all_wanted(self) -> None:
        """Among few members, none is missed, and none is picked twice (memberlist #350)."""
        rotation = Rotation(Random(1).random)
        rotation.follow("abcd")
        for _ in range(50):
            rotation.pick(1)
            self.assertEqual(sorted(rotation.pick(3, "acd".__contains__)), list("acd"))

    def test_nobody(self) -> None:
        """A node can be alone."""
        self.assertEqual(Rotation(lambda: 0.5).pick(3), [])
