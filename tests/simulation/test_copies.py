"""Some cases of `tests.simulation.copies`. The campaign runs a larger sample."""

from __future__ import annotations

from random import Random

from twisted.trial.unittest import SynchronousTestCase

from tests.seeds import seeds
from tests.simulation.copies import (
    ALL,
    CLONED,
    INTACT,
    POWER_CUT,
    RESTARTS,
    ROLLED_BACK,
    WITNESS_STOPS,
    WRITE,
    Case,
    Past,
    Run,
    cases,
    forget_disks,
)

OLD_MAJORITY = Past((ROLLED_BACK, ROLLED_BACK, INTACT), stopped=(1, 2))


class CopiesTests(SynchronousTestCase):
    def setUp(self):
        self.addCleanup(forget_disks)

    def end_of(self, case):
        self.assertIn(case, cases())
        try:
            return Run(case).finish(case)
        except AssertionError as error:
            raise self.failureException(f"{error}: {case}") from None

    def test_a_moved_witness(self):
        """node-3 has missed the write, so it and the old copy would be a majority without it."""
        past = Past((ROLLED_BACK, INTACT, INTACT), stopped=(1,), away=3)
        self.assertEqual(self.end_of(Case(past, moved=(2,))), "serves")
        self.assertEqual(self.end_of(Case(past, moved=(2,), between=WITNESS_STOPS)), "waits")

    def test_an_old_majority(self):
        self.assertEqual(self.end_of(Case(OLD_MAJORITY, moved=())), "waits")

    def test_an_old_majority_that_has_acknowledged_a_write(self):
        case = Case(OLD_MAJORITY, moved=(), between=WRITE)
        self.assertEqual(self.end_of(case), "stale, as permitted")

    def test_old_copies_that_have_moved(self):
        """The witness does not know their addresses, and refuses their calls."""
        self.assertEqual(self.end_of(Case(OLD_MAJORITY, moved=(1, 2))), "waits")

    def test_a_clone_does_not_silence_the_witness(self):
        """node-1 accuses node-2 from its usual address. Only node-2 knows that node-3 is old."""
        past = Past((CLONED, INTACT, ROLLED_BACK), stopped=(), away=1, rehearsal=(1, 2))
        self.assertEqual(self.end_of(Case(past, moved=(3,))), "waits")

    def test_a_clone_of_a_member_that_was_away(self):
        """It has forgotten nothing, but has run with a copy of another member."""
        for third, rehearsal in ((ROLLED_BACK, (1, 2)), (CLONED, (2, 3))):
            past = Past((INTACT, CLONED, third), stopped=(), away=2, rehearsal=rehearsal)
            self.assertEqual(self.end_of(Case(past, moved=(), between=WITNESS_STOPS)), "waits")

    def test_a_power_cut_keeps_the_evidence(self):
        """The old copy runs with a member that has missed the write, until the witness returns."""
        past = Past((ROLLED_BACK, INTACT, INTACT), stopped=(), away=2, after_write=POWER_CUT)
        self.assertEqual(self.end_of(Case(past, moved=())), "waits")

    def assert_clone_is_refused(self, stopped, after_write):
        past = Past((CLONED, INTACT, INTACT), stopped, 0, ALL, True, after_write)
        self.assertEqual(self.end_of(Case(past, moved=(1,))), "serves")

    def test_a_power_cut_keeps_the_record_of_a_write(self):
        self.assert_clone_is_refused(ALL, POWER_CUT)

    def test_restarts_keep_the_record_of_a_write(self):
        self.assert_clone_is_refused(ALL, RESTARTS)

    def test_restarts_after_a_copy_of_running_nodes(self):
        self.assert_clone_is_refused((), RESTARTS)

    def test_a_sample(self):
        for seed in seeds(8):
            self.end_of(Random(seed).choice(cases()))
