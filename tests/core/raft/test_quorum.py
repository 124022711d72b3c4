"""Majorities, compared with simple definitions."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import combinations, product

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.raft.quorum import Election, election, reached_by_majority
from kvtwist.core.raft_terms import majority

SIZES = range(1, 8)


def sets_of(size: int, voters: int) -> Iterator[frozenset[int]]:
    """All sets of *size* voters."""
    return map(frozenset, combinations(range(voters), size))


def all_meet(size: int, voters: int) -> bool:
    """Whether any two sets of this size have a common voter."""
    return all(one & other for one, other in product(list(sets_of(size, voters)), repeat=2))


def naive_majority(voters: int) -> int:
    """The smallest size for which any two sets have a common voter."""
    return next(size for size in range(1, voters + 1) if all_meet(size, voters))


def naive_reached(reached: tuple[int, ...]) -> int:
    """The highest number that all voters of some majority have reached."""
    quorum = len(reached) // 2 + 1
    return max(min(reached[voter] for voter in chosen) for chosen in sets_of(quorum, len(reached)))


def naive_election(votes: tuple[bool | None, ...]) -> Election:
    """Won if no further vote can prevent it. Lost if no further vote can win it."""
    heard = [[vote] if vote is not None else [True, False] for vote in votes]
    results = {sum(outcome) * 2 > len(votes) for outcome in product(*heard)}
    if len(results) == 2:
        return Election.UNDECIDED
    return Election.WON if results.pop() else Election.LOST


class QuorumTests(SynchronousTestCase):
    def test_majority(self) -> None:
        """Any two majorities have a common voter."""
        for voters in SIZES:
            self.assertEqual(majority(voters), naive_majority(voters), voters)

    def test_nobody(self) -> None:
        """Without voters, each function raises an error."""
        self.assertRaises(ValueError, majority, 0)
        self.assertRaises(ValueError, reached_by_majority, [])
        self.assertRaises(ValueError, election, (), {})

    def test_reached(self) -> None:
        """The result is right for all combinations of up to seven voters."""
        for voters in SIZES:
            for reached in product(range(4 if voters < 7 else 3), repeat=voters):
                self.assertEqual(reached_by_majority(reached), naive_reached(reached), reached)

    def test_reached_by_large_numbers(self) -> None:
        """The result is right for large numbers in any order."""
        self.assertEqual(reached_by_majority([1 << 63, 0, 17]), 17)
        self.assertEqual(reached_by_majority([0, 17, 1 << 63, 0]), 0)

    def test_election(self) -> None:
        """The result is right for all possible votes of up to seven voters."""
        for voters in SIZES:
            for votes in product((True, False, None), repeat=voters):
                answers = {voter: vote for voter, vote in enumerate(votes) if vote is not None}
                self.assertIs(election(range(voters), answers), naive_election(votes), votes)

    def test_other_replicas(self) -> None:
        """Votes of other replicas do not count."""
        unknown_voters = dict.fromkeys(range(10, 20), True)
        self.assertIs(election((1, 2, 3), {1: True, **unknown_voters}), Election.UNDECIDED)
        unknown_voters = dict.fromkeys(range(10, 20), False)
        self.assertIs(election((1, 2, 3), {1: True, **unknown_voters}), Election.UNDECIDED)
