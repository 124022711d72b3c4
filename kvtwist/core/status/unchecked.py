"""What status says of checks that could not be made. They have not passed."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from kvtwist.core.status.summary import Summary
from kvtwist.core.text import printable


class Unchecked(NamedTuple):
    """A part of a member, such as its disk, whose state is unknown."""

    member: str
    part: str
    why: str

    @property
    def fact(self) -> str:
        return f"the state of {self.member}'s {self.part} is unknown"

    def __str__(self) -> str:
        return f"{self.fact}: {printable(self.why)}"


def unchecked_disks(answers: Mapping[str, Mapping[str, Any]]) -> list[Unchecked]:
    """:param answers: to `kvtwist.wire.commands.Status`, by name."""
    return [
        Unchecked(name, "disk", why)
        for name, answer in sorted(answers.items())
        if (why := answer.get("disk_unknown"))
    ]


def with_unchecked(summary: Summary, unchecked: Sequence[Unchecked]) -> Summary:
    """*summary*, unless it says that all is well."""
    if not unchecked or summary.level != "good":
        return summary
    first = unchecked[0]
    text = f"Everything can be read and written, but {first.fact}."
    return Summary("warn", text, f"The check has failed: {printable(first.why)}.")
