"""Metrics as text for Prometheus, in its format 0.0.4."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import accumulate
from typing import Final

from kvtwist.core.status.histogram import BOUNDS_SECONDS, Histogram
from kvtwist.core.status.metrics import Metric
from kvtwist.web.server import Reply

CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"
_ESCAPED: Final = str.maketrans({"\\": "\\\\", "\n": "\\n", '"': '\\"'})


def metrics_reply(metrics: Iterable[Metric]) -> Reply:
    """The answer to ``/metrics``."""
    lines = [line for metric in metrics for line in _lines(metric)]
    return Reply("\n".join([*lines, ""]), CONTENT_TYPE)


def _lines(metric: Metric) -> Iterator[str]:
    yield f"# HELP {metric.name} {metric.meaning}"
    yield f"# TYPE {metric.name} {metric.kind}"
    for labels, value in metric.values.items():
        pairs = [
            f'{name}="{text.translate(_ESCAPED)}"'
            for name, text in zip(metric.labels, labels, strict=True)
        ]
        if isinstance(value, Histogram):
            yield from _histogram_lines(metric.name, pairs, value)
        else:
            yield f"{metric.name}{_braces(pairs)} {_number(value)}"


def _histogram_lines(name: str, pairs: list[str], histogram: Histogram) -> Iterator[str]:
    bounds = [*map(_number, BOUNDS_SECONDS), "+Inf"]
    *_, count = counts = [*accumulate(histogram.counts)]
    for bound, number in zip(bounds, counts, strict=True):
        upper = f'le="{bound}"'
        yield f"{name}_bucket{_braces([*pairs, upper])} {number}"
    yield f"{name}_sum{_braces(pairs)} {_number(histogram.sum_seconds)}"
    yield f"{name}_count{_braces(pairs)} {count}"


def _braces(pairs: list[str]) -> str:
    return f"{{{','.join(pairs)}}}" if pairs else ""


def _number(value: float) -> str:
    return f"{value:.12g}"
