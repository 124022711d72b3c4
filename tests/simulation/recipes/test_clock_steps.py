"""The simulator notices jobs that a step of a clock stalls."""

from kvtwist.client.queues.finding import survey
from kvtwist.client.queues.model.layout import Entry
from tests.simulation.nodes.test_simulation import RunCase
from tests.simulation.recipes import scenario
from tests.simulation.recipes.test_simulation import run
from tests.simulation.results import Failure

QUEUE = {"recipes": ("queue",), "stages": 1, "calm_rounds": 0}


class ClockStepTests(RunCase):
    def test_steps(self):
        for steps in ("programs", "node", "nodes"):
            self.assertIn("effect", run(clock_steps=steps, **QUEUE).counts)

    def test_a_wrong_due_time_that_is_trusted(self):
        self.patch(survey, "is_delayed", Entry.waits)
        self.patch(scenario, "SECONDS_MAX", 10.0)
        with self.assertRaisesRegex(Failure, "no_job_is_late|idle_workers_wake"):
            for seed in range(20):
                run(seed=seed, clock_steps="nodes", **QUEUE)
