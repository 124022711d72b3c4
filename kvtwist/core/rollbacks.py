"""What status says about data directories that were rolled back (`kvtwist.core.lineage`)."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from kvtwist.core.summary import Summary
from kvtwist.core.words import joined, names

_SEE = "see 'A node was rolled back' in docs/operations.md"


def divergence(answers: Iterable[Mapping[str, Any]]) -> Summary | None:
    """The state of a cluster in which members refuse each other; ``None`` if none do.

    :param answers: of members, to `kvtwist.wire.commands.Status`.
    """
    refused = {each["name"]: each["diverged"] for each in answers if each.get("diverged")}
    if not refused:
        return None
    name = min(refused, key=lambda each: (-len(refused[each]), each))
    return Summary(
        "bad",
        f"Acknowledged writes may be lost: {name} has diverged from {names(refused[name])}, "
        "because a node ran from an old copy of its data directory.",
        f"Both sides keep their data for kvcli salvage. Do not delete or replace them: {_SEE}.",
    )


def rollback_notes(answers: Iterable[Mapping[str, Any]]) -> Iterator[str]:
    """One sentence for each node that waits to be rebuilt."""
    for each in answers:
        if each.get("rolled_back"):
            yield (
                f"{each['name']} started from an old copy of its data directory: "
                f"{each['rolled_back']}. It does not vote, and is rebuilt once each partition has "
                f"a majority without it. It waits for {joined(each['waiting_for'])}"
            )
