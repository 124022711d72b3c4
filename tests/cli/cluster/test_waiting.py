"""What a waiting command says without a terminal."""

from twisted.internet.defer import Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.cli.cluster.waiting import Wait
from tests.cli.test_show import Console


class WaitTests(SynchronousTestCase):
    def test_long_wait(self):
        console, clock = Console(self), Clock()
        wait = Wait(clock, None)
        for missing in ["soon over"] * 10 + ["node-3 is away"] * 100:
            Deferred.fromCoroutine(wait.pause(missing))
            clock.advance(0.5)
        self.assertEqual(console.err, "kvcli: not yet: node-3 is away\n")
