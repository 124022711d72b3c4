"""A slow disk gets several reads at once."""

import sys
from threading import Barrier, Thread, current_thread
from time import sleep

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.errors import StoreDamaged
from kvtwist.storage.parallel_reads import PARALLEL_LISTS, THREADS, ParallelReads

KEYS = [b"%d" % number for number in range(61)]


class ParallelReadTests(SynchronousTestCase):
    if sys.platform != "linux":
        skip = "only Linux counts the waits of a thread"

    def setUp(self):
        self.reads = ParallelReads()
        self.addCleanup(self.reads.close)

    def meet_a_slow_disk(self):
        self.reads.run(lambda keys: [sleep(0.001) for _ in keys], KEYS[:16])

    def is_divided(self):
        return self.reads.run(lambda _: [current_thread()], KEYS) != [current_thread()]

    def test_all_threads_read_at_once_and_the_order_stays(self):
        def read(keys):
            barrier.wait(10)
            return [*keys]

        barrier = Barrier(THREADS)
        self.meet_a_slow_disk()
        self.assertEqual(self.reads.run(read, KEYS), KEYS)

    def test_a_disk_that_is_fast_again_gets_no_threads(self):
        self.meet_a_slow_disk()
        found = [self.is_divided() for _ in range(PARALLEL_LISTS + 2)]
        self.assertEqual(found, [True] * PARALLEL_LISTS + [False] * 2)

    def test_one_long_wait_is_no_slow_disk(self):
        self.reads.run(lambda _: sleep(0.05), KEYS)
        self.assertFalse(self.is_divided())

    def test_an_error_waits_for_the_other_reads(self):
        def read(keys):
            if KEYS[0] in keys:
                raise StoreDamaged("a block")
            sleep(0.05)
            ended.append(keys)

        ended = []
        self.meet_a_slow_disk()
        self.assertRaises(StoreDamaged, self.reads.run, read, KEYS)
        self.assertEqual(len(ended), THREADS - 1)

    def test_a_process_that_may_start_no_thread(self):
        def refuse(_):
            raise RuntimeError("can't start new thread")

        self.meet_a_slow_disk()
        self.patch(Thread, "start", refuse)
        self.assertEqual([self.reads.run(list, KEYS) for _ in range(2)], [KEYS] * 2)
