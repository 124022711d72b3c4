"""What applications use, with a real worker of each pool on three default nodes."""

from collections import Counter
from signal import SIGQUIT, SIGTERM

from celery import chord

from tests.processes.celery_site import SECONDS_MAX, CeleryCase


class PoolTests(CeleryCase):
    def test_prefork(self):
        self.check("prefork", slots=2)

    def test_threads(self):
        self.check("threads", slots=2)

    def test_solo(self):
        self.check("solo", slots=1)

    def test_gevent(self):
        self.check("gevent", slots=2)

    def check(self, pool, slots):
        self.found(nodes=3, worker_prefetch_multiplier=2)
        options = f"--pool={pool}", f"--concurrency={slots}"
        worker = self.worker("a", *options)
        self.check_results()
        self.check_acknowledgements(pool)
        self.check_control(slots)
        self.check_countdown()
        self.check_warm_shutdown(worker, slots)
        self.assert_quiet(worker)
        worker = self.worker("b", *options, "--without-mingle")
        self.until(self.states, {})
        self.assertEqual(self.site.labels("began"), Counter(["early", "late", "due", *range(8)]))
        worker.signal(SIGQUIT)
        self.assert_ends(worker)
        self.assert_quiet(worker)

    def check_results(self):
        add, tasks = self.add, self.site.tasks
        self.assertEqual(self.result(add.delay(1, 2)), 3)
        self.assertEqual(self.result(tasks["flaky"].delay(2)), 2)
        self.assertEqual(self.result((add.s(1, 2) | add.s(3) | add.s(4)).delay()), 10)
        parts = [add.s(each, 1) for each in range(5)]
        self.assertEqual(self.result(chord(parts, tasks["total"].s()).delay()), 15)
        self.until(self.states, {})

    def check_acknowledgements(self, pool):
        """The job of a running task exists only with ``acks_late``. But Celery acknowledges in its
        event loop, which the pool ``solo`` blocks."""
        held = {"running": 1}
        cases = (self.early, held if pool == "solo" else {}), (self.late, held)
        for begun, (task, states) in enumerate(cases, 1):
            result = task.delay(task.name, task.name)
            self.until_begun(begun)
            self.until(self.states, states)
            self.site.open(task.name)
            self.assertEqual(self.result(result), task.name)
            self.until(self.states, {})

    def check_control(self, slots):
        replies = self.app.control.ping(timeout=SECONDS_MAX, limit=1)
        self.assertEqual(replies, [{"a@shop": {"ok": "pong"}}])
        self.inspect = self.app.control.inspect(["a@shop"], timeout=SECONDS_MAX)
        self.assertEqual(self.inspect.stats()["a@shop"]["prefetch_count"], 2 * slots)

    def check_countdown(self):
        self.early.apply_async(["not due"], countdown=3600)
        result = self.early.apply_async(["due"], countdown=1)
        self.assertEqual(self.result(result), "due")
        self.until(self.states, {"delayed": 1})
        self.assertEqual(self.inspect.scheduled(), {"a@shop": []})
        self.assertEqual(self.app.control.purge(), 1)

    def check_warm_shutdown(self, worker, slots):
        """Running tasks end, and the prefetched ones need not wait for the end of their claims."""
        for number in range(8):
            self.late.delay(number, "stop")
        self.until_begun(3 + slots)
        self.until(self.states, {"running": 2 * slots, "waiting": 8 - 2 * slots})
        worker.signal(SIGTERM)
        worker.wait_for("Warm shutdown")
        self.site.open("stop")
        self.assert_ends(worker)
        self.assertEqual(self.site.labels("began"), self.site.labels("ended"))
        self.assertEqual(self.states(), {"waiting": 3 + 8 - len(self.site.notes("ended"))})
