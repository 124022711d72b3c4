"""`ThreadQueue` with real threads. tests/interop/test_gevent.py has greenlets."""

from concurrent.futures import ThreadPoolExecutor

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.blocking.thread_queue import ThreadQueue


class ThreadQueueTests(SynchronousTestCase):
    def test_order_and_timeout(self):
        queue = ThreadQueue()
        queue.put(1)
        queue.put(None)
        self.assertEqual((len(queue), queue.get(), queue.get(0)), (2, 1, None))
        self.assertRaises(TimeoutError, queue.get, 0)

    def test_a_burst_wakes_every_waiting_thread(self):
        queue = ThreadQueue()
        with ThreadPoolExecutor(8) as threads:
            for _ in range(20):
                taken = threads.map(queue.get, [30] * 8)
                for number in range(8):
                    queue.put(number)
                self.assertEqual(sorted(taken), [*range(8)])
