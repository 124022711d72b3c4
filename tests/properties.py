"""Importing this seeds all tests, and sets Hypothesis up."""

from pathlib import Path

from hypothesis import HealthCheck, configuration, core, settings
from hypothesis.internal.conjecture import providers

from tests.seeds import ARE_FIXED, FIRST_SEED, scaled, seed_each_test

seed_each_test()

# By default a test fails if an example takes 0.2 s, as any does on a busy machine.
settings.register_profile(
    "kvtwist",
    settings.default,
    max_examples=scaled(100),
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
    derandomize=ARE_FIXED,
    database=None,
    print_blob=True,
)
settings.load_profile("kvtwist")

core.global_force_seed = FIRST_SEED or None  # type: ignore[assignment]
# It also draws literals from the modules imported so far, and has no setting against that.
providers._get_local_constants = lambda: providers._local_constants

# Its caches take seconds to fill, and trial deletes its working directory before each run.
configuration.set_hypothesis_home_dir(Path(__file__).resolve().parents[1] / ".hypothesis")
