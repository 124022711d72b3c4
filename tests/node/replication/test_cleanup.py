"""A low disk stops producers, but not consumers."""

import contextlib

from kvtwist.client import Delete, Increment, Put
from kvtwist.errors import DiskFull
from tests.client.recipes.case import start
from tests.node.replication.test_free_space import MIB, RESERVE, VALUE, FreeSpaceCase


class CleanupTests(FreeSpaceCase):
    def setUp(self):
        super().setUp()
        self.jobs = self.client.queue("q", attempts_max=2, backoff=0.1)

    def low_with_a_job(self):
        self.result(self.jobs.put("v"))
        self.leave_free(RESERVE - MIB, 1, 2, 3)

    def test_a_backlog_is_worked_off(self):
        """Each job ends in a transaction across partitions."""
        count = 0
        self.leave_free(RESERVE + 2 * MIB, 1, 2, 3)
        with contextlib.suppress(DiskFull):
            while True:
                self.result(self.jobs.put(VALUE))
                count += 1
                self.cluster.run(0.1)
        self.cluster.run(2.0)  # the logs are cut
        self.leave_free(RESERVE - MIB // 2, 1, 2, 3)
        self.assert_refused(self.jobs.put("", id="small"))
        working = self.jobs.work(lambda job: job.done(*map(Increment, self.keys)), concurrency=8)
        self.cluster.run(4.0)
        working.cancel()
        self.result(working)
        self.assertEqual({int(self.get(key)) for key in self.keys}, {1 + count})
        self.result(self.jobs.put(VALUE))

    def test_a_job_fails_and_dies(self):
        async def fail():
            for _ in range(2):
                with contextlib.suppress(ValueError):
                    async with self.jobs.take():
                        raise ValueError("\0" * 10_000)

        self.low_with_a_job()
        self.result(start(fail()))
        self.assertEqual(self.result(self.jobs.stats()).dead, 1)

    def test_a_job_lets_nothing_else_grow(self):
        self.low_with_a_job()
        job = self.result(self.jobs.take().take())
        self.assert_refused(self.client.transaction(Put("k", "v"), held=job))
        self.assert_refused(self.client.batch(self.jobs.enqueue(""), held=job))
        job.done(Put("k", VALUE)).addErrback(lambda _: None)
        self.cluster.run(1.0)
        self.assertIsNone(self.get("k"))

    def test_new_locks(self):
        kv = self.client
        self.leave_free(RESERVE - MIB, 1, 2, 3)
        locks = kv.lock("l", ttl_seconds=600), kv.semaphore("s", 2), kv.election("e").lead("me")
        for lock, key in zip(locks, self.keys, strict=True):
            self.result(kv.transaction(Delete(key), held=self.result(lock.take())))
        self.assert_refused(kv.put("k", "v", ttl_seconds=5))
        for value, ttl_seconds in (("v", None), ("v", 61), ("v" * 257, 5)):
            self.assert_refused(kv.add("k", value, ttl_seconds=ttl_seconds))

    def test_half_of_the_reserve_stays(self):
        self.low_with_a_job()
        self.leave_free(RESERVE * 2 // 5, 2, 3)
        self.assert_refused(self.jobs.take().take())
        self.assert_refused(self.client.lock("l").take())


class SharedLogTests(FreeSpaceCase):
    def setUp(self):
        super().setUp()
        self.jobs = self.client.queue("q")
        self.result(self.client.change_map("set", "groups", "one"))
        self.cluster.run(5.0)
        self.assertTrue(self.cluster.nodes[1].cluster.founded().is_shared)

    test_a_backlog_is_worked_off = CleanupTests.test_a_backlog_is_worked_off
