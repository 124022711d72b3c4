"""Draws a line chart as SVG, in the dashboard's colours.

The chart has a background of its own, since a page's theme may differ from the browser's.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from html import escape
from itertools import cycle
from typing import NamedTuple

_WIDTH, _HEIGHT = 800, 380
_LEFT, _RIGHT, _TOP, _BOTTOM = 70, 570, 50, 320
_STEPS_MAX = 6
_PENS = (
    ("#6674e0", "none"),
    ("#1f9c8b", "8 4"),
    ("#85858f", "2 4"),
    ("#a067d8", "8 4 2 4"),
    ("#3a9bea", "4 4"),
)
"""Colours and dashes. The dashes tell the lines apart without colours."""
_STYLE = """<style>
text { font-family: system-ui, sans-serif; font-size: 14px; fill: #1a1f2b }
.paper { fill: #fff } .grid { stroke: #e5e2d9 }
@media (prefers-color-scheme: dark) {
  text { fill: #eef0f4 } .paper { fill: #171c25 } .grid { stroke: #2b3342 }
}
</style>"""


class Point(NamedTuple):
    x: float
    y: float
    is_hollow: bool = False


def line_chart(
    lines: Mapping[str, Sequence[Point]], x_title: str, y_title: str, hollow_title: str
) -> str:
    """Return the chart of some named lines. Both axes begin at 0."""
    points = [point for line in lines.values() for point in line]
    xs, ys = _ticks(max(each.x for each in points)), _ticks(max(each.y for each in points))
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {_WIDTH} {_HEIGHT}" role="img">',
        f"<title>{escape(y_title)}, against {escape(x_title)}</title>",
        _STYLE,
        f'<rect class="paper" width="{_WIDTH}" height="{_HEIGHT}" rx="8"/>',
        _text(16, _TOP - 22, y_title),
        _text((_LEFT + _RIGHT) / 2, _BOTTOM + 46, x_title, "middle"),
        *_axes(xs, ys),
    ]
    x, y = _RIGHT + 16, _TOP  # of the legend's next row
    for (name, line), (colour, dashes) in zip(lines.items(), cycle(_PENS)):
        placed = [Point(_x(each.x, xs), _y(each.y, ys), each.is_hollow) for each in sorted(line)]
        path = " ".join(f"{each.x},{each.y}" for each in placed)
        pen = f'fill="none" stroke="{colour}" stroke-width="2.5" stroke-dasharray="{dashes}"'
        parts += [f'<path d="M{path} M{x},{y} h24" {pen}/>', _text(x + 32, y + 5, name)]
        parts += [_marker(each, colour) for each in placed]
        y += 24
    if any(each.is_hollow for each in points):
        parts += [_marker(Point(x + 12, y, True), "gray"), _text(x + 32, y + 5, hollow_title)]
    return "\n".join([*parts, "</svg>", ""])


def _ticks(highest: float) -> range:
    """Return round numbers from 0 to at least *highest*."""
    least = max(1.0, highest / _STEPS_MAX)
    unit = 10 ** int(math.log10(least))
    step = next(each * unit for each in (1, 2, 5, 10) if each * unit >= least)
    return range(0, max(1, math.ceil(highest)) + step, step)


def _x(value: float, ticks: range) -> int:
    return round(_LEFT + (_RIGHT - _LEFT) * value / ticks[-1])


def _y(value: float, ticks: range) -> int:
    return round(_BOTTOM - (_BOTTOM - _TOP) * value / ticks[-1])


def _axes(xs: range, ys: range) -> Iterator[str]:
    for tick in xs:
        yield f'<path class="grid" d="M{_x(tick, xs)},{_TOP} V{_BOTTOM}"/>'
        yield _text(_x(tick, xs), _BOTTOM + 22, f"{tick:,}", "middle")
    for tick in ys:
        yield f'<path class="grid" d="M{_LEFT},{_y(tick, ys)} H{_RIGHT}"/>'
        yield _text(_LEFT - 8, _y(tick, ys) + 5, f"{tick:,}", "end")


def _marker(point: Point, colour: str) -> str:
    fill = 'class="paper"' if point.is_hollow else f'fill="{colour}"'
    return f'<circle cx="{point.x}" cy="{point.y}" r="4" stroke="{colour}" {fill}/>'


def _text(x: float, y: float, text: str, anchor: str = "start") -> str:
    return f'<text x="{x:g}" y="{y:g}" text-anchor="{anchor}">{escape(text)}</text>'
