"""The mutants of the Raft core register here."""

from tests.simulation.planting import Mutants

MUTANTS = Mutants()
mutant = MUTANTS.add
