"""The scenario and the invariants of `tests.simulation.recipes`, with real processes."""
