"""What status says about data directories that were rolled back
(`kvtwist.core.cluster.sync_history`)."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from kvtwist.core.status.summary import Summary
from kvtwist.core.words import names

_SEE = "see docs/operations/runbooks.md#a-node-was-rolled-back"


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


def rollback_notes(answers: Iterable[Mapping[str, Any]], has_diverged: bool) -> Iterator[str]:
    """:param answers: of the nodes that were rolled back."""
    advice = (
        "It does not vote, and is rebuilt once each partition has a majority without it. If that "
        f"cannot be, put its newest directory back, or {_SEE}"
    )
    for each in answers:
        fact = f"{each['name']} started from an old copy of its data directory"
        yield f"{fact}: {each['rolled_back']}{'' if has_diverged else f'. {advice}'}"
