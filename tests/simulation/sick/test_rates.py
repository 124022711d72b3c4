"""Chance passes the matrix, and regressions fail it."""

from contextlib import redirect_stdout
from io import StringIO

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.controller.slow_links import LinkJudge
from tests.simulation.sick import matrix, rates
from tests.simulation.sick.cell import Cell, Result

CELL = "short-delay/leader/one"


class MatrixCase(SynchronousTestCase):
    def status(self, *arguments):
        self.patch(matrix, "be_silent", lambda: None)
        self.patch(matrix.signal, "signal", lambda *_: None)
        with redirect_stdout(StringIO()) as self.output:
            return matrix.main([*arguments, "--jobs=1"])


class RateTests(MatrixCase):
    def with_seeds(self, seeds, **changes):
        """The runs of these *seeds* have a call that fails too late, and these *changes*."""
        self.plans = []

        def run(cell):
            self.plans.append(cell.plan)
            result = Result("node-1", cell.plan.severity or 0.7, 100, [], [], {}, [])
            is_late = cell.plan.seed in seeds
            return result._replace(**{"failures": [11.0]} | changes) if is_late else result

        self.patch(Cell, "run", run)

    def test_a_cell_in_time_runs_once(self):
        self.with_seeds([])
        self.assertEqual((self.status(CELL), len(self.plans)), (0, 1))

    def test_a_late_cell_is_judged_by_further_seeds_of_its_severity(self):
        for more, status in ((rates.LATE_MAX, 0), (rates.LATE_MAX + 1, 1)):
            self.with_seeds(range(1 + more))
            self.assertEqual(self.status(CELL), status)
            self.assertEqual({each.severity for each in self.plans if each.seed}, {0.7})

    def test_only_one_cell_has_the_higher_limit(self):
        result = Result("node-1", 0.3, 100, [], [], {}, [])
        runs = (rates.Run(plan, result, []) for plan in matrix.plans(0))
        higher = [str(each.plan) for each in runs if rates.sample_after(each).late_max > 5]
        self.assertEqual(higher, ["narrow-link-large-values/leader/each"])

    def test_a_lossy_leader_is_always_sampled(self):
        for late, status in ((rates.LOSSY_LATE_MAX, 0), (rates.LOSSY_LATE_MAX + 1, 1)):
            self.with_seeds(range(1, 1 + late))
            self.assertEqual(self.status("lossy-sample"), status)

    def test_one_seed_suffices_for_all_else(self):
        blame = [(1.0, "warn", "node-2 has a slow link")]
        for changes in ({"failures": [11.0, 50.0]}, {"statuses": blame}):
            for seed, cell in ((0, CELL), (7, "lossy-sample")):
                self.with_seeds([seed], **changes)
                self.assertEqual(self.status(cell), 1, changes)

    def test_a_few_calls_may_fail_only_below_the_loss_that_nodes_notice(self):
        few, many = [11.0, 50.0], [50.0] * 31  # of 600
        for severity, failures, status in ((0.79, few, 0), (0.79, many, 1), (0.8, few, 1)):
            self.with_seeds([0], severity=severity, failures=failures)
            self.assertEqual(self.status("lossy-link/leader/one"), status, (severity, failures))
        self.with_seeds([0], severity=0.0, failures=few)
        self.assertEqual(self.status("lossy-link/follower/one"), 1)


class RegressionTests(MatrixCase):
    def test_without_the_link_judge(self):
        arguments = "narrow-link/leader/one", "--severity=0.5", "--seconds=12"
        self.assertEqual(self.status(*arguments), 0)
        self.patch(LinkJudge, "measured", lambda *_: None)
        self.assertEqual(self.status(*arguments), 1)
        self.assertRegex(self.output.getvalue(), "FAILED with seed 0: .*the cluster recovers")
