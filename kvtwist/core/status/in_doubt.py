"""What status says about transactions in doubt.

Each leader reports those of its partitions. A participant only knows that it waits for the home
partition. If the home reports the transaction too, it knows which partition holds up both.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from kvtwist.core.status.summary import Summary
from kvtwist.core.words import duration, partitions


class Doubt(NamedTuple):
    """The transactions that wait for one partition.

    :ivar partitions: where they lock keys.
    :ivar seconds: the age of the oldest one.
    """

    waits_for: int
    transactions: int
    key_count: int
    partitions: list[int]
    seconds: float

    def __str__(self) -> str:
        count, keys = self.transactions, self.key_count
        what = "1 transaction waits" if count == 1 else f"{count:,} transactions wait"
        text = f"in doubt: {what} for partition {self.waits_for}, for {duration(self.seconds)}"
        if not keys:
            return text
        locked = "1 key is" if keys == 1 else f"{keys:,} keys are"
        return f"{text}: {locked} locked in {partitions(self.partitions)}"


def doubts(answers: Iterable[Mapping[str, Any]]) -> list[Doubt]:
    """:param answers: of members, to `kvtwist.wire.commands.Status`."""
    # A deposed leader may report the same as its successor.
    reports: dict[tuple[int, int], dict[int, Mapping[str, Any]]] = {}
    for answer in answers:
        for each in answer.get("in_doubt") or ():
            reports.setdefault((each["home"], each["index"]), {})[each["partition"]] = each
    waiting: dict[int, list[list[Mapping[str, Any]]]] = {}
    for (home, _), seen in reports.items():
        for number in seen[home]["waits_for"] if home in seen else (home,):
            waiting.setdefault(number, []).append([*seen.values()])
    return [_doubt(number, found) for number, found in sorted(waiting.items())]


def _doubt(number: int, transactions: Sequence[Sequence[Mapping[str, Any]]]) -> Doubt:
    parts = [part for each in transactions for part in each]
    return Doubt(
        number,
        len(transactions),
        sum(each["key_count"] for each in parts),
        sorted({each["partition"] for each in parts if each["key_count"]}),
        max(each["for_ms"] for each in parts) / 1000,
    )


def with_doubts(summary: Summary, found: Sequence[Doubt]) -> Summary:
    """Locked keys cannot be used, although their partitions are available."""
    blocking = [each.waits_for for each in found if each.key_count]
    if not blocking:
        return summary
    locked = f"Some keys are locked by transactions that wait for {partitions(blocking)}."
    if summary.level == "bad":
        return summary._replace(more=f"{summary.more} {locked}")
    return Summary("warn", locked, "All partitions are available, so this should end in a moment.")
