"""The queue of logins from a host that has guessed wrong too often."""

from functools import partial

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.proxies.common.logins import FAILURES_MAX, FORGIVE_SECONDS, Logins


class LoginTests(SynchronousTestCase):
    def setUp(self):
        self.clock = Clock()
        self.logins = Logins(self.clock)
        for number in range(FAILURES_MAX):
            self.logins.failed("host", b"%d" % number)

    def test_outdated_secrets_delay_nobody(self):
        for number in range(100):
            self.logins.failed("balancer", b"%d" % (number % 3))
        self.assertTrue(self.logins.may_try("balancer", self.fail))
        self.assertEqual(self.logins.failed_total, FAILURES_MAX + 100)

    def test_each_that_stays_is_resumed_once_and_in_order(self):
        resumed = []
        first, gone, last = (partial(resumed.append, number) for number in range(3))
        for resume in (first, gone, last, first):
            self.assertFalse(self.logins.may_try("host", resume))
        self.logins.withdraw("host", gone)
        self.clock.advance(FORGIVE_SECONDS)
        self.assertEqual(resumed, [0, 2])

    def test_a_stop_leaves_no_timer(self):
        self.logins.stop()
        self.assertEqual(self.clock.getDelayedCalls(), [])
