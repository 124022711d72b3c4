"""Results, also in an outage."""

import threading

from celery import group
from celery.exceptions import BackendGetMetaError
from celery.exceptions import TimeoutError as ResultTimeout

from kvtwist.blocking import Client
from kvtwist.celery import outages, process, results
from kvtwist.errors import Unavailable
from tests.celery.case import SECONDS, CeleryCase
from tests.processes.nodes import free_ports


class ResultTests(CeleryCase):
    def test_a_value_a_failure_and_a_group(self):
        good, bad, many = (
            self.echo.delay(1),
            self.echo.delay("fail"),
            group(map(self.echo.s, range(30)))(),
        )
        self.assertRaises(ResultTimeout, good.get, timeout=0)
        self.work()
        self.assertEqual((good.get(timeout=0), many.get(timeout=0)), (1, [*range(30)]))
        self.assertRaises(ValueError, bad.get)
        many.save()
        self.assertEqual(self.app.GroupResult.restore(many.id), many)
        self.assertApproximates(self.kv.get(f"celery:result:{good.id}").ttl_seconds, 86400, 60)
        good.forget()
        self.assertEqual(good.state, "PENDING")

    def test_waiting_for_a_group_runs_its_callback(self):
        many = group(map(self.echo.s, range(2)))()
        many.then(lambda result: self.calls.append(result.id))
        self.work()
        for _ in range(2):
            many.get(timeout=0)
        self.assertEqual(self.calls, [0, 1, many.id])

    def test_a_success_stays(self):
        backend = self.app.backend
        for state, stored in (("STARTED",) * 2, ("SUCCESS",) * 2, ("STARTED", "SUCCESS")):
            backend.store_result("id", None, state)
            self.assertEqual(backend.get_task_meta("id", cache=False)["status"], stored)

    def test_get_hears_of_each_state_without_polling(self):
        def store(meta):
            self.calls.append(meta["status"])
            if len(self.calls) == 1:
                threading.Timer(0.02, backend.mark_as_done, ("id", 7)).start()

        backend, rounds = self.app.backend, []
        backend.store_result("id", None, "PROGRESS")
        options = {"on_message": store, "on_interval": lambda: rounds.append(1)}
        self.assertEqual(self.app.AsyncResult("id").get(interval=SECONDS, **options), 7)
        self.assertEqual((self.calls, len(rounds)), (["PROGRESS", "SUCCESS"], 1))

    def test_reads_fail_in_an_outage(self):
        self.patch(process, "is_worker", True)
        self.patch(results, "READ_SECONDS", 0.01)
        url, options = f"kvtwist://:{free_ports(1)[0]}", {"timeout_seconds": 0.05}
        app = self.new_app(result_backend=url, result_backend_transport_options=options)
        self.assertRaises(ResultTimeout, app.AsyncResult("id").get, timeout=0.1)
        last = app.AsyncResult("id", parent=app.AsyncResult("first"))
        self.assertRaises(ResultTimeout, last.get, timeout=0.1)
        self.assertRaises(BackendGetMetaError, getattr, app.AsyncResult("id"), "state")

    def fail_writes(self, name, times):
        errors, method = [Unavailable("down")] * times, getattr(Client, name)

        def write(*arguments, **options):
            if errors:
                raise errors.pop()
            return method(*arguments, **options)

        self.patch(Client, name, write)
        self.patch(outages, "PAUSE_SECONDS", 0)

    def test_only_a_worker_repeats_a_write(self):
        self.fail_writes("compare_and_set", 50)
        self.assertRaises(Unavailable, self.app.backend.mark_as_done, "id", 1)
        self.patch(process, "is_worker", True)
        limited = self.new_app(result_backend_max_retries=3)
        self.assertRaises(Unavailable, limited.backend.mark_as_done, "id", 1)
        self.app.backend.mark_as_done("id", 1)
        self.assertEqual(self.app.AsyncResult("id").get(timeout=0), 1)

    def test_an_outage_breaks_no_chain(self):
        result = (self.echo.s(1) | self.echo.s())()
        self.patch(process, "is_worker", True)
        self.fail_writes("batch", 50)
        self.work()
        self.assertEqual((result.get(timeout=0), self.calls), (1, [1, 1]))
