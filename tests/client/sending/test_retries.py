"""The retry policy, as tables."""

from itertools import product

from twisted.trial.unittest import SynchronousTestCase

from kvtwist import errors
from kvtwist.client.sending import retries
from kvtwist.client.sending.retries import Pace, attempt_seconds, work_seconds


class PolicyTests(SynchronousTestCase):
    def test_errors(self):
        overtaken = errors.NoAnswer()
        overtaken.is_overtaken = True
        for error, *expected in (
            (errors.NoAnswer(), "silent", True, [0.1, 0.2, 0.4]),
            (overtaken, "useless", True, [0.1, 0.2, 0.4]),
            (errors.NotSent(), "useless", True, [0.1, 0.2, 0.4]),
            (errors.NotLeader(), "useless", False, [0.1, 0.2, 0.4]),
            (errors.NotLeader(leader="a"), "redirected", False, [0, 0.2, 0]),
            (errors.WrongGeneration(), "moved", False, [0, 0.05, 0.05]),
            (errors.SessionRefused(), "nothing", False, [0, 0.2, 0.4]),
            (errors.KeyLocked(), "nothing", False, [0.1, 0.2, 0.4]),
            (errors.Overloaded(), "nothing", True, [0.1, 0.2, 0.4]),
        ):
            pauses = [retries.pause_seconds(failures, error) for failures in (1, 2, 3)]
            found = [retries.lesson_of(error), retries.is_congestion(error), pauses]
            self.assertEqual(found, expected, repr(error))

    def test_timeouts_double_and_work_comes_on_top(self):
        for failures, seconds in enumerate((0.5, 1.0, 2.0)):
            self.assertEqual(attempt_seconds(failures, 60.0), seconds)
            work = work_seconds(500, 2 << 20)
            self.assertAlmostEqual(attempt_seconds(failures, 60.0, work), seconds + 2.548)
        self.assertEqual(attempt_seconds(5000, 60.0), 60.0)

    def test_no_retry_gets_less_time_unless_the_deadline_is_near(self):
        paces = None, Pace(0.0, None), Pace(3.0, 1.0)
        for left, work, first, second in product((0.3, 5.0, 60.0), (0.0, 2.0), paces, paces):
            before = attempt_seconds(0, left, work, 0.0, first)
            after = attempt_seconds(1, left - before, work, before, second)
            self.assertTrue(min(before, left - before) <= after <= left - before)
