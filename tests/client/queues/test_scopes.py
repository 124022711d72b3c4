"""Each job has its own context variables, and can have a context manager around it."""

import contextlib
import decimal
from collections import deque
from contextvars import ContextVar
from unittest.mock import Mock

from kvtwist.client.queues.working.scopes import scoped
from tests.client.queues.case import QueueCase


class ScopeTests(QueueCase):
    def test_a_variable_does_not_reach_the_next_job(self):
        variable, seen = ContextVar("variable", default=None), []
        for value in "ab":
            self.result(self.jobs.put(value))

        def handle(job):
            seen.append(variable.get())
            variable.set(job.value)

        self.result(self.jobs.work(handle, until_empty=True))
        self.assertEqual(seen, [None, None])

    def test_a_change_of_the_decimal_context_lasts_only_on_request(self):
        def handle(job):
            seen.append(decimal.getcontext().prec)
            decimal.getcontext().prec = 3

        for options, expected in (({}, [5, 5]), ({"keep_context": True}, [5, 3])):
            seen = []
            for value in "ab":
                self.result(self.jobs.put(value))
            with decimal.localcontext(prec=5):
                self.result(self.jobs.work(handle, until_empty=True, **options))
            self.assertEqual(seen, expected)

    def test_a_job_gets_a_copy_the_object_itself_or_nothing(self):
        def handle(job):
            found = variable.get(deque())
            seen.append(len(found))
            found.append(job.value)

        variable = ContextVar("variable")
        for options, expected in (
            ({}, [1, 1]),
            ({"keep_context": True}, [1, 2]),
            ({"empty_context": True}, [0, 0]),
            ({"empty_context": True, "keep_context": True}, [0, 0]),
        ):
            seen = []
            self.addCleanup(variable.reset, variable.set(deque(["import"])))
            for value in "ab":
                self.result(self.jobs.put(value))
            self.result(self.jobs.work(handle, until_empty=True, **options))
            self.assertEqual(seen, expected, options)

    def test_a_scope_cannot_hide_a_failure(self):
        def scope(job):
            return contextlib.suppress(Exception)

        job = self.result(self.jobs.put(""))
        self.result(self.jobs.work(lambda job: 1 / 0, job_scope=scope, until_empty=True))
        self.assertIn("ZeroDivisionError", self.result(self.jobs.show(job)).error)
        self.flushLoggedErrors(ZeroDivisionError)
        self.assertRaises(ZeroDivisionError, scoped(lambda _: 1 / 0, scope, is_async=False), Mock())

    def test_a_wrong_scope_is_refused_at_once(self):
        for scope in ("name", lambda job: (yield), lambda: None):
            self.assertRaises(TypeError, self.jobs.work, print, job_scope=scope)

    def test_an_async_scope_needs_an_async_handler(self):
        @contextlib.asynccontextmanager
        async def scope(job):
            yield

        self.assertRaises(TypeError, scoped, print, scope, is_async=False)
        self.assertEqual(self.successResultOf(scoped(lambda _: 7, scope, is_async=True)(Mock())), 7)
