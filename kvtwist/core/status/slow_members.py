"""What status says about members that have given up leadership, because their disks are slow."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from kvtwist.core.status.summary import Summary
from kvtwist.core.words import duration, names


def slow_members(answers: Iterable[Mapping[str, Any]]) -> dict[str, int]:
    """The milliseconds of a sync, by member."""
    return {each["name"]: each.get("sync_ms") or 0 for each in answers if each.get("is_slow")}


def with_slow_members(summary: Summary, slow: Mapping[str, int]) -> Summary:
    if not slow or summary.level != "good":
        return summary
    has = "has a slow disk" if len(slow) == 1 else "have slow disks"
    text = f"Everything can be read and written, but {names(slow)} {has}."
    more = "Other members lead. If one of them fails, writes may be slow."
    return Summary("warn", text, f"A lack of CPU looks the same. {more}")


def slow_member_notes(slow: Mapping[str, int]) -> Iterator[str]:
    for name, sync_ms in slow.items():
        how = f"take {duration(sync_ms / 1000)}" if sync_ms else "were slow, and are fast now"
        yield (
            f"the syncs of {name} {how}: it leads again when they have been as fast as those of "
            "the other members for a while"
        )
