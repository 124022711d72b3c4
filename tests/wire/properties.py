"""Settings for the property tests. They have no time limits, because a busy machine would exceed
them."""

from __future__ import annotations

from hypothesis import HealthCheck, settings

from tests.seeds import scaled


def examples(number: int) -> settings:
    return settings(
        deadline=None, max_examples=scaled(number), suppress_health_check=[HealthCheck.too_slow]
    )
