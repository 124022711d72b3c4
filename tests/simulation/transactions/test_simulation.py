"""Runs the simulator, without and with its mutants."""

from __future__ import annotations

from tests.simulation.nodes.test_simulation import RunCase
from tests.simulation.transactions.mutants import MUTANTS
from tests.simulation.transactions.simulator import SIMULATOR


class SimulationTests(RunCase):
    def test_seeds(self) -> None:
        self.assert_sound(SIMULATOR, range(12))

    def test_a_key_that_expires_in_the_last_round(self) -> None:
        self.assertTrue(SIMULATOR.run(278062171).counts)  # a violation raises

    def test_no_mutant_is_left_out(self) -> None:
        self.assertEqual({*SIMULATOR.hunted}, {*MUTANTS})

    def test_mutants(self) -> None:
        self.assert_caught(SIMULATOR, MUTANTS)
