"""The context variables that jobs get from imports."""

import decimal
import threading
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from contextvars import Context, ContextVar

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client.queues.working import context_copies
from kvtwist.client.queues.working import context_variables as module


class ImportTests(SynchronousTestCase):
    def test_a_slow_import_neither_blocks_nor_undoes_another(self):
        warnings = []
        self.patch(module, "IMPORT_WAIT_SECONDS", 0)
        self.patch(module, "write_record", lambda text, _: warnings.append(text))
        variables = module.ThreadVariables(is_serial=True, keeps=False)
        began, may_end = threading.Event(), threading.Event()

        def slow(_):
            decimal.getcontext().prec = 9
            began.set()
            may_end.wait()

        def quick(_):
            decimal.getcontext().rounding = decimal.ROUND_UP

        with ThreadPoolExecutor(2) as threads:
            try:
                threads.submit(variables.load, "slow.task", slow)
                began.wait()
                threads.submit(variables.load, "quick.task", quick).result(10)
            finally:
                may_end.set()
        self.assertIn("the import of a task takes more", warnings[0])
        context = variables.run(decimal.getcontext)
        self.assertEqual((context.prec, context.rounding), (9, decimal.ROUND_UP))

    def test_a_kept_context_gets_the_variables_once_the_hanging_job_has_ended(self):
        imported, own = ContextVar("imported", default=0), ContextVar("own", default=0)
        for each in (imported, own):
            self.addCleanup(each.reset, each.set(1))
        variables = module.ThreadVariables(is_serial=True, keeps=True)

        def job():
            own.set(own.get() + 10)
            return imported.get(), own.get()

        def on_replacement():
            return thread.submit(variables.run, job).result(10)

        with ThreadPoolExecutor(1) as thread, self.assertLogs("kvtwist") as logs:
            self.assertEqual(variables.run(on_replacement), (0, 10))
            self.assertEqual(on_replacement(), (1, 20))
        self.assertIn("unless a job scope sets them", logs.output[0])


class InspectionTests(SynchronousTestCase):
    def setUp(self):
        self.reports, self.inspections = [], []
        self.copied, self.imports = ContextVar("copied"), Context()
        self.imports.run(self.copied.set, deque([0]))
        real = context_copies._has_mutable
        self.patch(
            context_copies, "_has_mutable", lambda it: self.inspections.append(it) or real(it)
        )

    def made(self, kind, **options):
        return self.imports.run(kind, keeps=False, report=self.reports.append, **options)

    def assert_only_the_first_job_inspects(self, run):
        def job():
            self.copied.get().append(1)
            return [*self.copied.get()]

        self.assertEqual(run(job), [0, 1])
        self.assertTrue(self.inspections)
        self.inspections.clear()
        self.assertEqual([run(job), run(job)], [[0, 1]] * 2)
        self.assertEqual(self.inspections, [])

    def test_async_jobs(self):
        self.imports.run(ContextVar("early").set, [])
        variables = self.made(module.TaskVariables, is_empty=False)
        self.assert_only_the_first_job_inspects(lambda job: variables.new_context().run(job))
        self.assertEqual(self.reports, [["early"]])

    def test_plain_jobs_after_each_import(self):
        variables = self.made(module.ThreadVariables, is_serial=True)
        self.assert_only_the_first_job_inspects(variables.run)
        self.assertEqual(self.reports, [])
        variables.load("shop.task", lambda _: ContextVar("late").set([]))

        def run(job):
            variables.load("shop.task", self.fail)
            return variables.run(job)

        self.assert_only_the_first_job_inspects(run)
        self.assertEqual(self.reports, [["late"]])

    def test_values_that_no_job_gets_are_not_named(self):
        self.patch(module, "write_record", lambda *_: None)
        self.imports.run(ContextVar("early").set, [])
        self.made(module.TaskVariables, is_empty=False)
        variables = self.made(module.ThreadVariables, is_serial=False)
        variables.load("shop.task", lambda _: ContextVar("late").set([]))
        variables.run(list)
        self.assertEqual((self.reports, self.inspections), ([], []))
