"""The two forms of a generated block. A table can keep descriptions that are in the page."""

import re
from typing import NamedTuple

UNDESCRIBED = "(describe this)"
BY_HAND = object()
"""A last cell that is written in the page."""


class Sections(NamedTuple):
    """The signature and the description for each heading."""

    entries: dict[str, tuple[str, str]]


def sections(entries):
    return "\n\n".join(
        f"### {name}\n\n```python\n{signature}\n```\n\n{description or UNDESCRIBED}"
        for name, (signature, description) in entries.items()
    )


def table(head, rows, before):
    def subject(line):
        return re.split(r"[`(:|]", line.lstrip("| `["))[0]

    written = {
        subject(line): re.split(r"(?<!\\)\|", line)[-2].strip()
        for line in before.splitlines()
        if line.startswith("| ")
    }
    lines = [f"| {' | '.join(head)} |", "|" + " --- |" * len(head)]
    for *cells, last in rows:
        line = "".join(f"| {escaped(cell)} " for cell in cells)
        meaning = written.get(subject(line)) if last is BY_HAND else escaped(last)
        lines.append(f"{line}| {meaning or UNDESCRIBED} |")
    return "\n".join(lines)


def escaped(cell):
    return " ".join(cell.split()).replace("|", r"\|")


def code(*names):
    return ", ".join(f"`{name}`" for name in names)
