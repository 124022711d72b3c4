"""The two forms of a generated block. Both keep the descriptions that are written in the page."""

import re
from typing import NamedTuple

UNDESCRIBED = "(describe this)"
BY_HAND = object()
"""A last cell that is written in the page."""


class Sections(NamedTuple):
    """A heading and a signature for each name, followed by its description."""

    signatures: dict[str, str]


def sections(signatures, before):
    _, *parts = re.split(r"(?m)^### (.*)\n", before)
    written = {
        name: re.sub(r"(?s)^```.*?```", "", text.strip()).strip()
        for name, text in zip(parts[::2], parts[1::2], strict=True)
    }
    return "\n\n".join(
        f"### {name}\n\n```python\n{signature}\n```\n\n{written.get(name) or UNDESCRIBED}"
        for name, signature in signatures.items()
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
