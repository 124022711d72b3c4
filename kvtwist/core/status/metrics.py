"""What a node measures, as values. `kvtwist.web.metrics` writes them as text."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple, TypeAlias

from kvtwist.core.status.histogram import Histogram

COUNTER: Final = "counter"
GAUGE: Final = "gauge"
HISTOGRAM: Final = "histogram"

Labels: TypeAlias = tuple[str, ...]
"""The value of each label."""


class Metric(NamedTuple):
    """One metric with all its values.

    :ivar name: ends with its unit. A counter ends with ``_total``.
    :ivar kind: `COUNTER`, `GAUGE` or `HISTOGRAM`.
    :ivar meaning: one sentence for people.
    :ivar values: by labels. Without labels, the only key is ``()``.
    :ivar labels: their names.
    """

    name: str
    kind: str
    meaning: str
    values: Mapping[Labels, float | Histogram]
    labels: Labels = ()


def counter(name: str, meaning: str, value: float) -> Metric:
    """A counter without labels."""
    return Metric(name, COUNTER, meaning, {(): value})


def gauge(name: str, meaning: str, value: float) -> Metric:
    """A gauge without labels."""
    return Metric(name, GAUGE, meaning, {(): value})
