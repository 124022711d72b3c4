"""How a group gets the replicas that the map wants: examples, and a model with every case."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache
from itertools import combinations_with_replacement, product
from typing import NamedTuple, TypeAlias

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.controller import reconfiguration
from kvtwist.core.controller.reconfiguration import HandOverFirst, WaitFor
from kvtwist.core.raft import AddLearner, Change, Configuration, Promote, Remove
from kvtwist.core.raft.configuration import changed
from kvtwist.core.raft_terms import majority

Step: TypeAlias = Change | HandOverFirst | WaitFor | None
REPLICAS = 6


class Case(NamedTuple):
    """A group, as its leader sees it.

    :ivar row: the wanted voters.
    :ivar working: the voters that are present, the learners that are ready, and the new replicas
        that will be ready as soon as they are learners.
    """

    row: frozenset[int]
    configuration: Configuration
    working: frozenset[int]
    leader: int

    @property
    def absent(self) -> set[int]:
        return set(self.configuration.voters) - self.working

    @property
    def reserve(self) -> int:
        """Present voters minus the majority (M6)."""
        voters = len(self.configuration.voters)
        return voters - len(self.absent) - majority(voters)

    @property
    def steps_left(self) -> int:
        """How many changes the row is away."""
        voters, learners = set(self.configuration.voters), set(self.configuration.learners)
        to_add = self.row - voters - learners
        to_promote = self.row - voters
        to_remove = (voters | learners) - self.row
        return len(to_add) + len(to_promote) + len(to_remove)

    def step(self) -> Step:
        voters, learners = self.configuration.voters, self.configuration.learners
        present, ready = self.working.intersection(voters), self.working.intersection(learners)
        return reconfiguration.next_step(self.row, self.configuration, present, ready, self.leader)

    def after(self, change: Change) -> Case:
        configuration = changed(self.configuration, change)
        assert configuration is not None, f"{change} is impossible in {self}"
        return self._replace(configuration=configuration)

    def walk(self) -> Iterator[tuple[Step, Case]]:
        """Each step until the group waits or is done, and the case after it."""
        case = self
        while True:
            step = case.step()
            if isinstance(step, HandOverFirst):
                case = case._replace(leader=step.to[0])
            elif step is not None and not isinstance(step, WaitFor):
                case = case.after(step)
            yield step, case
            if step is None or isinstance(step, WaitFor):
                return


def case(row: str, voters: str, learners: str = "", *, absent: str = "", leader: int = 1) -> Case:
    """A case with the replicas 1 to 9, written as digits. All but *absent* work."""
    configuration = Configuration(tuple(map(int, voters)), tuple(map(int, learners)))
    working = set(range(1, 10)) - set(map(int, absent))
    return Case(frozenset(map(int, row)), configuration, frozenset(working), leader)


class ExampleTests(SynchronousTestCase):
    def check(self, start: Case, *expected: tuple[Step, str]) -> None:
        """*start* takes the *expected* steps, and has these voters after each."""
        found = [(step, "".join(map(str, at.configuration.voters))) for step, at in start.walk()]
        self.assertEqual(found, list(expected))

    def test_a_replica_moves(self) -> None:
        """Replica 4 takes the place of replica 3. There are 3, 4, 3 voters."""
        self.check(
            case("124", "123"),
            (AddLearner(4), "123"),
            (Promote(4), "1234"),
            (Remove(3), "124"),
            (None, "124"),
        )

    def test_the_leader_moves(self) -> None:
        """A leader that is not wanted hands over as its last act. The next leader removes it."""
        self.check(
            case("124", "123", leader=3),
            (AddLearner(4), "123"),
            (Promote(4), "1234"),
            (HandOverFirst((1, 2, 4)), "1234"),
            (Remove(3), "124"),
            (None, "124"),
        )

    def test_an_absent_replica_is_replaced(self) -> None:
        """It stays until the new one votes. If the disk of replica 2 was lost a moment ago, the
        voters 1 and 2 alone would never have a majority again."""
        self.check(
            case("124", "123", absent="3"),
            (AddLearner(4), "123"),
            (Promote(4), "1234"),
            (Remove(3), "124"),
            (None, "124"),
        )

    def test_an_absent_voter_goes_first(self) -> None:
        """M6: if replica 2 went first, the leader and the absent replica would have no majority."""
        self.check(case("1", "123", absent="3"), (Remove(3), "12"), (Remove(2), "1"), (None, "1"))

    def test_a_copy_is_not_complete(self) -> None:
        """No vote changes before all new replicas are ready, even if one is ready earlier."""
        self.check(
            case("145", "123", absent="35"),
            (AddLearner(4), "123"),
            (AddLearner(5), "123"),
            (WaitFor((5,)), "123"),
        )

    def test_a_move_is_cancelled(self) -> None:
        """The group goes back from wherever it is, and does not wait for the new replica."""
        self.check(case("123", "123", "4", absent="4"), (Remove(4), "123"), (None, "123"))
        self.check(case("123", "1234"), (Remove(4), "123"), (None, "123"))
        self.check(
            case("123", "124"),
            (AddLearner(3), "124"),
            (Promote(3), "1234"),
            (Remove(4), "123"),
            (None, "123"),
        )

    def test_all_replicas_move(self) -> None:
        """Only one hand-over is needed."""
        self.check(
            case("456", "123", "456"),
            (Promote(4), "1234"),
            (Promote(5), "12345"),
            (Promote(6), "123456"),
            (Remove(2), "13456"),
            (Remove(3), "1456"),
            (HandOverFirst((4, 5, 6)), "1456"),
            (Remove(1), "456"),
            (None, "456"),
        )

    def test_a_present_voter_is_still_needed(self) -> None:
        """Replica 3 is not wanted, but without it the others would have no majority."""
        self.check(case("12", "123", absent="2"), (WaitFor((2,)), "123"))

    def test_no_wanted_voter_is_present(self) -> None:
        """The leader does not hand over too early, when no replica could take over."""
        self.check(case("2", "1234", absent="2"), (Remove(3), "124"), (WaitFor((2,)), "124"))


@cache
def all_cases() -> list[tuple[Case, Step]]:
    """Every group, row, set of working replicas and leader, with up to six replicas in all; and the
    step that follows.

    Only the number of replicas of each kind matters, not which ones they are. The ids are given in
    two orders, because a step takes the lowest id.
    """
    kinds = list(product(("voter", "learner", "none"), (True, False), (True, False)))
    found = []
    for combination in combinations_with_replacement(kinds, REPLICAS):
        for order in (combination, combination[::-1]):
            ids = list(enumerate(order, 1))
            voters = tuple(each for each, (role, _, _) in ids if role == "voter")
            learners = tuple(each for each, (role, _, _) in ids if role == "learner")
            row = frozenset(each for each, (_, is_wanted, _) in ids if is_wanted)
            working = frozenset(each for each, (_, _, works) in ids if works)
            if row:
                configuration = Configuration(voters, learners)
                for leader in working.intersection(voters):
                    case = Case(row, configuration, working, leader)
                    found.append((case, case.step()))
    return found


def all_changes() -> Iterator[tuple[Case, Change, Case]]:
    """Every change, with the case before it and after it."""
    for case, step in all_cases():
        if step is not None and not isinstance(step, HandOverFirst | WaitFor):
            yield case, step, case.after(step)


def vote_changes() -> Iterator[tuple[Case, Change, Case]]:
    for before, change, after in all_changes():
        if before.configuration.voters != after.configuration.voters:
            yield before, change, after


class EveryCaseTests(SynchronousTestCase):
    """What is true of each single step in every case is true of every run. This includes runs in
    which another replica leads after any step, or the row changes."""

    def test_the_end(self) -> None:
        """A group gets the wanted replicas, unless it needs one that is absent.

        The end does not depend on the leader. So another leader, at any point, comes to the same.
        """
        for case, _ in all_cases():
            if case.reserve < 0:
                continue  # the leader has no majority
            *_, (step, end) = case.walk()
            new = case.row - set(case.configuration.voters)
            if late := new - case.working:
                self.assertEqual(step, WaitFor(tuple(sorted(late))), case)
            elif len(case.row & case.working) < majority(len(case.row)):
                self.assertEqual(step, WaitFor(tuple(sorted(case.row - case.working))), case)
            else:
                self.assertEqual((step, end.steps_left), (None, 0), case)

    def test_no_change_is_undone(self) -> None:
        """Every change brings the group closer to its row, whoever leads."""
        for before, change, after in all_changes():
            self.assertEqual(after.steps_left, before.steps_left - 1, (before, change))

    def test_waiting(self) -> None:
        """A group waits only for replicas that do not work."""
        for case, step in all_cases():
            if isinstance(step, WaitFor):
                self.assertTrue(step.replicas, case)
                self.assertTrue(case.working.isdisjoint(step.replicas), (case, step))

    def test_reserve(self) -> None:
        """M6: after each change of votes, the present voters are a majority. No other change of
        votes would leave more of them."""
        for before, change, after in vote_changes():
            voters, learners = before.configuration.voters, before.configuration.learners
            possible: list[Change] = [Promote(each) for each in learners]
            if len(voters) > 1:
                possible += [Remove(each) for each in voters if each not in before.row]
            largest = max(before.after(each).reserve for each in possible)
            self.assertGreaterEqual(after.reserve, 0, (before, change))
            self.assertEqual(after.reserve, largest, (before, change))

    def test_no_vote_changes_early(self) -> None:
        """All new replicas must be ready first."""
        for before, change, _ in vote_changes():
            new = before.row - set(before.configuration.voters)
            self.assertEqual(new, set(before.configuration.learners), (before, change))
            self.assertLessEqual(new, before.working, (before, change))

    def test_order_of_votes(self) -> None:
        """Learners are promoted first, then absent voters go, then present voters."""
        for before, change, _ in vote_changes():
            if before.configuration.learners:
                self.assertIsInstance(change, Promote, before)
            elif before.absent - before.row:
                self.assertIn(change.replica, before.absent, before)

    def test_leader(self) -> None:
        """No leader removes itself. It hands over to wanted voters that are present, and they do
        not hand over again."""
        for case, step in all_cases():
            self.assertNotEqual(step, Remove(case.leader), case)
            if isinstance(step, HandOverFirst):
                self.assertNotIn(case.leader, case.row, case)
                self.assertTrue(step.to, case)
                for other in step.to:
                    self.assertIn(other, case.row - case.absent, case)
                    self.assertIn(other, case.configuration.voters, case)
                    following = case._replace(leader=other).step()
                    self.assertEqual(following, Remove(case.leader), case)
