"""Long queues, and a release that fails."""

from twisted.internet.defer import CancelledError, fail
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.runtime.semaphore import Semaphore


class SemaphoreTests(SynchronousTestCase):
    def test_many_fail_at_once(self):
        semaphore = Semaphore(1)
        semaphore.acquire()
        waiting = [semaphore.run(fail, OSError()) for _ in range(2000)]
        waiting[7].cancel()
        semaphore.release()
        self.failureResultOf(waiting.pop(7), CancelledError)
        for each in waiting:
            self.failureResultOf(each, OSError)
        self.assertEqual(semaphore.tokens, 1)

    def test_one_release_too_many(self):
        semaphore = Semaphore(1)
        self.assertRaises(AssertionError, semaphore.release)
        semaphore.acquire()
        waiting = semaphore.acquire()
        semaphore.release()
        self.successResultOf(waiting)
