"""Cancellation and reentrancy of single flight, and so of its waiters."""

from twisted.internet.defer import CancelledError, Deferred
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.runtime.waiting import SingleFlight


class SingleFlightTests(SynchronousTestCase):
    def setUp(self):
        self.flight, self.begun = SingleFlight(), []

    def ask(self, _=None):
        async def work():
            self.begun.append(Deferred())
            return await self.begun[-1]

        return self.flight.run("name", work)

    def test_cancelled_callers_are_forgotten_and_the_work_goes_on(self):
        first, second, third, fourth = (self.ask() for _ in range(4))
        first.cancel()
        self.assertEqual([*self.flight["name"]], [second, third, fourth])
        second.addCallback(lambda _: third.cancel())
        self.begun.pop().callback(7)
        for each in first, third:
            self.failureResultOf(each, CancelledError)
        self.assertEqual((self.successResultOf(fourth), self.begun, self.flight), (7, [], {}))

    def test_a_caller_that_asks_again_gets_new_work(self):
        again = self.ask().addErrback(self.ask)
        self.begun.pop().errback(KeyError())
        self.begun.pop().callback(2)
        self.assertEqual(self.successResultOf(again), 2)
