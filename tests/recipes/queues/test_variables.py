"""The context variables that jobs get from modules which are imported while the worker runs."""

import decimal
import threading
from concurrent.futures import ThreadPoolExecutor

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
