"""Importing this sets Hypothesis up for all property tests."""

import os
from pathlib import Path

from hypothesis import HealthCheck, configuration, settings
from hypothesis.internal.conjecture import providers

# By default a test fails if an example takes 0.2 s, as any does on a busy machine.
settings.register_profile(
    "kvtwist",
    settings.default,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow],
    derandomize=not os.environ.get("NEW_EXAMPLES"),
    print_blob=True,
)
settings.load_profile("kvtwist")

if settings().derandomize:
    # It also draws literals from the modules imported so far, and has no setting against that.
    providers._get_local_constants = lambda: providers._local_constants

# Its caches take seconds to fill, and trial deletes its working directory before each run.
configuration.set_hypothesis_home_dir(Path(__file__).resolve().parents[1] / ".hypothesis")
