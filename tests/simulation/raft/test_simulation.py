"""Runs the simulator, and checks that its runs are repeatable."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.linearizability.history import Kind, Operation, Outcome
from tests.simulation.case import SimulatorCase
from tests.simulation.raft.plan import draw
from tests.simulation.raft.simulation import Simulation, run
from tests.simulation.raft.simulator import SIMULATOR

CHECKOUT = Path(__file__).resolve().parents[3]


class BatchTests(SimulatorCase):
    def test_batch(self) -> None:
        """R1 to R17."""
        self.assert_sound(SIMULATOR, range(60))


class DeterminismTests(SynchronousTestCase):
    """The same seed always gives the same run."""

    SEEDS = (3, 17, 40)

    def test_twice(self) -> None:
        """Two runs in one process are equal."""
        for seed in self.SEEDS:
            self.assertEqual(run(seed).digest, run(seed).digest, f"seed {seed}")

    def test_every_hash_seed(self) -> None:
        """Runs with different hash seeds of Python are equal (R17)."""
        here = [run(seed).digest for seed in self.SEEDS]
        program = (
            "from tests.simulation.raft.simulation import run\n"
            f"print(*[run(seed).digest for seed in {self.SEEDS}])"
        )
        for hash_seed in ("0", "1", "4242"):
            done = subprocess.run(
                [sys.executable, "-c", program],
                cwd=CHECKOUT,
                env={**os.environ, "PYTHONHASHSEED": hash_seed},
                capture_output=True,
                text=True,
                check=True,
                timeout=600,
            )
            self.assertEqual(done.stdout.split(), here, f"PYTHONHASHSEED={hash_seed}")

    def test_digest_sees_differences(self) -> None:
        """Two seeds have different digests."""
        self.assertNotEqual(run(3).digest, run(4).digest)


class PlanTests(SynchronousTestCase):
    def test_every_size(self) -> None:
        """There are groups of one to seven voters."""
        sizes = {draw(seed).voters for seed in range(300)}
        self.assertEqual(sizes, {1, 2, 3, 4, 5, 6, 7})

    def test_history_is_judged(self) -> None:
        """The histories have changes, reads and unknown outcomes. An empty history would show
        nothing (X1)."""
        operations: list[Operation] = []
        for seed in range(5):
            simulation = Simulation(draw(seed))
            simulation.run()
            operations += simulation.history
        self.assertGreater(sum(each.is_change for each in operations), 40)
        self.assertGreater(sum(each.kind is Kind.GET for each in operations), 40)
        self.assertTrue(any(each.outcome is Outcome.UNKNOWN for each in operations))
