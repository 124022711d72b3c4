"""The table and the plot of the crowd. docs/internals/benchmarks.md explains the columns."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from harness.bystander import Harm
from harness.crowd_load import LIGHT_CALLS, Counts, Load
from harness.plot import Point, line_chart

SATURATED_CPU_PART = 0.9
_LINE = "{:<23}{:<12}{:>7}{:>7}{:>10}{:>8}{:>7}{:>9}{:>8}{:>10}{:>7}{:>8}{:>7}"
HEAD = _LINE.format(
    *("crowd", "call", "clients", "load", "offered/s", "done/s", "of few", "NotDone", "unknown"),
    *("generator", "lost", "leaders", "after"),
)


class Row(NamedTuple):
    """One measurement.

    :ivar cpu_part: how much of its core the generator used.
    :ivar few_per_second: the successes of few clients, with the same store and call.
    """

    title: str
    load: Load
    counts: Counts
    cpu_part: float
    few_per_second: float = 0.0
    harm: Harm | None = None

    @property
    def offered_per_second(self) -> float:
        return 2 * self.counts.offered / self.load.seconds

    @property
    def done_per_second(self) -> float:
        return 2 * self.counts.done / self.load.seconds

    @property
    def is_saturated(self) -> bool:
        return self.cpu_part >= SATURATED_CPU_PART

    def __str__(self) -> str:
        load, counts, harm = self.load, self.counts, self.harm
        return _LINE.format(
            self.title,
            load.call,
            load.clients,
            f"{load.per_second / self.few_per_second:g}x" if load.per_second else "closed",
            f"{self.offered_per_second:,.0f}",
            f"{self.done_per_second:,.0f}",
            f"{self.done_per_second / self.few_per_second:.2f}",
            f"{counts.not_done:,}",
            f"{counts.unknown / max(1, counts.begun):.2%}",
            f"{'FULL ' * self.is_saturated}{self.cpu_part:.0%}",
            "/".join(map(str, harm.losses)) if harm else "-",
            harm.leader_changes if harm else "-",
            "-" if counts.light_failures is None else f"{counts.light_failures}/{LIGHT_CALLS}",
        )


def plot(rows: Iterable[Row], clients: int) -> str:
    """Return an SVG image of the successful puts against the load that was really offered."""
    lines: dict[str, list[Point]] = {}
    for row in rows:
        if row.load.call == "put" and row.load.per_second:
            point = Point(row.offered_per_second, row.done_per_second, row.is_saturated)
            lines.setdefault(row.title, []).append(point)
    return line_chart(
        lines,
        x_title=f"puts offered per second by {clients} clients",
        y_title="successful puts per second",
        hollow_title="generator saturated",
    )
