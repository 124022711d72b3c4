"""The context variables that jobs get from imports."""

import decimal
import threading
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.recipes.queues.working import variables as module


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
