"""Storing and reading results."""

import threading
from unittest import mock

from celery import group
from celery.exceptions import BackendGetMetaError
from celery.exceptions import TimeoutError as ResultTimeout

from kvtwist.blocking import Client
from kvtwist.celery import process, results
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

    def spy_on_waits(self):
        spy = mock.patch.object(Client, "wait", autospec=True, side_effect=Client.wait)
        return self.enterContext(spy)

    def test_get_hears_of_each_state_without_polling(self):
        def store(meta):
            self.calls.append(meta["status"])
            if len(self.calls) == 1:
                threading.Timer(0.02, backend.mark_as_done, ("id", 7)).start()

        backend, waits = self.app.backend, self.spy_on_waits()
        backend.store_result("id", None, "PROGRESS")
        self.assertEqual(self.app.AsyncResult("id").get(interval=SECONDS, on_message=store), 7)
        self.assertEqual((self.calls, waits.call_count), (["PROGRESS", "SUCCESS"], 1))

    def test_a_deleted_result_does_not_end_each_wait_at_once(self):
        result, waits = self.app.AsyncResult("id"), self.spy_on_waits()
        self.app.backend.store_result("id", None, "PROGRESS")
        self.assertRaises(
            ResultTimeout, result.get, timeout=0.1, on_message=lambda _: result.forget()
        )
        self.assertLessEqual(waits.call_count, 5)

    def test_a_large_group_is_read_less_often(self):
        def work_and_wait(*arguments, timeout_seconds):
            pauses.append(timeout_seconds)
            self.work()
            return wait(*arguments, timeout_seconds=timeout_seconds)

        many, wait, pauses = group(map(self.echo.s, range(6)))(), Client.wait, []
        self.patch(results, "KEYS_PER_SECOND", 2)
        self.patch(Client, "wait", work_and_wait)
        self.assertEqual((many.get(timeout=SECONDS), pauses), ([*range(6)], [3]))

    def test_reads_fail_in_an_outage(self):
        self.patch(process, "is_worker", True)
        self.patch(results, "READ_SECONDS", 0.01)
        url, options = f"kvtwist://:{free_ports(1)[0]}", {"timeout_seconds": 0.05}
        app = self.new_app(result_backend=url, result_backend_transport_options=options)
        self.assertRaises(ResultTimeout, app.AsyncResult("id").get, timeout=0.1)
        last = app.AsyncResult("id", parent=app.AsyncResult("first"))
        self.assertRaises(ResultTimeout, last.get, timeout=0.1)
        self.assertRaises(BackendGetMetaError, getattr, app.AsyncResult("id"), "state")
