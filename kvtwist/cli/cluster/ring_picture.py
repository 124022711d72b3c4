"""Draws the ring on a terminal."""

from __future__ import annotations

import math
from collections.abc import Sequence

from kvtwist.cli.show import counted, table

ROWS = 17
COLUMNS = 2 * ROWS
"""A character is about twice as high as wide, so this makes a circle."""
MARKS = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+*"


def mark_of(index: int) -> str:
    """Return the character for a member. Characters repeat if there are more members than
    `MARKS`."""
    return MARKS[index % len(MARKS)]


def draw_ring(
    owners: Sequence[str],
    legend: Sequence[tuple[str, str, str]],
    columns_max: int | None = None,
) -> list[str]:
    """Return the lines of the picture.

    :param owners: the owner of each partition, in the order of the ring.
    :param legend: name, partitions and share of each member.
    :param columns_max: the width of the terminal. If it is narrow, the legend is below the circle.
    """
    marks = {name: mark_of(at) for at, (name, _, _) in enumerate(legend)}
    circle = _circle([marks[name] for name in owners])
    key = table(
        ("", "MEMBER", "PARTITIONS", "SHARE"),
        [(marks[name], name, partitions, share) for name, partitions, share in legend],
        columns_max,
    )
    notes = [
        *key,
        "",
        f"{counted(len(owners), 'partition')}, clockwise; 0 is at the top.",
        "Each letter is the owner of the",
        "partition that lies there.",
    ]
    if columns_max is not None and columns_max < COLUMNS + 4 + max(map(len, notes)):
        return [*map(str.rstrip, circle), "", *notes]
    height = max(len(circle), len(notes))
    top = (height - len(notes)) // 2
    right = [""] * top + notes + [""] * (height - top - len(notes))
    left = circle + [" " * COLUMNS] * (height - len(circle))
    return [f"{a:<{COLUMNS}}    {b}".rstrip() for a, b in zip(left, right, strict=True)]


def _circle(marks: Sequence[str]) -> list[str]:
    """Draw the circle, clockwise from the top. Each cell shows the owner of the partition at that
    place."""
    grid = [[" "] * COLUMNS for _ in range(ROWS)]
    steps = 8 * COLUMNS
    for step in range(steps):
        turn = (step + 0.5) / steps
        x = math.sin(2 * math.pi * turn) * (COLUMNS - 2) / 2 + (COLUMNS - 1) / 2
        y = -math.cos(2 * math.pi * turn) * (ROWS - 1) / 2 + (ROWS - 1) / 2
        grid[round(y)][round(x)] = marks[int(turn * len(marks))]
    return ["".join(row) for row in grid]
