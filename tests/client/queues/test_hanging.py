"""Handlers that, like threads, cannot be interrupted."""

from twisted.internet.defer import Deferred
from twisted.logger import LogLevel, capturedLogs, formatEvent

from kvtwist.client.queues import queue
from kvtwist.client.queues.working.handlers import Running
from tests.client.queues.case import QueueCase


class HangingTests(QueueCase):
    def setUp(self):
        super().setUp()
        self.events, self.threads = self.enterContext(capturedLogs()), []
        self.patch(queue, "twisted_start", self.start_thread)
        self.addCleanup(self.flushLoggedErrors, TimeoutError)
        self.pass_seconds = self.cluster.network.run

    def start_thread(self, *_):
        self.threads.append(Deferred())
        return Running(self.threads[-1], list)

    def hang(self, count, **options):
        jobs = self.kv.queue("q", attempts_max=1)
        for _ in range(count):
            self.result(jobs.put(""))
        working = jobs.work(print, timeout_seconds=0.2, **options)
        self.pass_seconds(1)
        self.assertNoResult(working)
        return working

    def test_work_fails_when_no_thread_returns(self):
        working = self.hang(5, concurrency=2, hang_seconds=2)
        self.pass_seconds(2)
        self.assertIn("within 2 s", str(self.failureResultOf(working, TimeoutError).value))
        self.assertEqual((len(self.threads), self.result(self.jobs.stats()).waiting), (4, 1))

    def test_one_free_slot_is_enough(self):
        working = self.hang(3, concurrency=2, hang_seconds=1)
        self.pass_seconds(2)
        self.assertNoResult(working)

    def test_any_thread_that_returns_frees_one_slot(self):
        for number in (0, 1):
            self.threads.clear()
            working = self.hang(2, hang_seconds=1)
            self.threads[number].callback(None)
            self.pass_seconds(1)
            self.assertNoResult(working)
            self.result(self.jobs.put(""))
            self.pass_seconds(2)
            self.failureResultOf(working, TimeoutError)

    def test_cancelled_jobs_hang_only_after_their_time_limit(self):
        working = self.jobs.work(print, ttl_seconds=2, timeout_seconds=6, hang_seconds=1)
        for _ in range(2):
            job = self.result(self.jobs.put(""))
            self.pass_seconds(0.5)
            self.result(self.jobs.cancel(job))
            self.pass_seconds(3)
        self.assertNoResult(working)
        self.pass_seconds(5)
        self.failureResultOf(working, TimeoutError)

    def test_a_stop_is_no_failure(self):
        self.result(self.stop(self.hang(2, hang_seconds=2)))
        self.pass_seconds(2)

    def test_without_the_keyword_an_error_names_it(self):
        self.hang(3)
        (event,) = [each for each in self.events if "hang_seconds" in formatEvent(each)]
        self.assertEqual((event["log_level"], len(self.threads)), (LogLevel.error, 2))
        self.threads[1].callback(None)
        self.pass_seconds(1)
        self.assertEqual(len(self.threads), 3)

    def test_arguments(self):
        self.assertRaises(ValueError, self.jobs.work, print, hang_seconds=0)
        self.assertRaises(TypeError, self.jobs.work, print, hang_seconds="30")
