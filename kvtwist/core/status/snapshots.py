"""What status says about snapshots: how far they are, and why they fail."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from kvtwist.core.status.health import Verdict, by_endless_copy
from kvtwist.core.words import partitions, size


class Copy(NamedTuple):
    """The snapshot of one Raft group for *member*, running or failing.

    :ivar size_bytes: an estimate; 0 if the transfer keeps failing.
    :ivar error: why the transfer keeps failing; ``None`` if it does not.
    """

    member: str
    sender: str
    partitions: list[int]
    sent_bytes: int
    size_bytes: int
    error: str | None


def copies(verdicts: Iterable[Verdict]) -> list[Copy]:
    """The snapshots for voters and learners. Partitions that share a log have one together."""
    found: dict[tuple[object, ...], Copy] = {}
    for verdict in verdicts:
        for each in verdict.replicas:
            known = each.progress
            if known is None or each.absent or verdict.partition is None:
                continue
            if known.is_snapshot_failing:
                stats: tuple[int, int, str | None] = 0, 0, known.snapshot_error
            elif known.needs_snapshot and known.sent_bytes:
                stats = known.sent_bytes, max(known.sent_bytes, known.snapshot_bytes), None
            else:
                continue
            copy = Copy(each.member, verdict.leader, [], *stats)
            copy = found.setdefault((each.member, verdict.leader, stats), copy)
            copy.partitions.append(verdict.partition)
    return [*found.values()]


def copy_notes(verdicts: Sequence[Verdict]) -> Iterator[str]:
    for member, numbers in by_endless_copy(verdicts, 1).items():
        yield (
            f"writes have outrun a snapshot of {partitions(numbers)} for {member}, so it needs "
            "another one"
        )
    for each in copies(verdicts):
        name = f"the snapshot of {partitions(each.partitions)} from {each.sender} to {each.member}"
        if each.error is not None:
            yield f"{name} keeps failing: {each.error}"
        else:
            percent = min(99, 100 * each.sent_bytes // each.size_bytes)
            yield f"{name} is at {percent}% of about {size(each.size_bytes)}"


def cannot_catch_up(verdicts: Sequence[Verdict]) -> dict[str, list[int]]:
    """The partitions whose snapshots keep failing or arriving too late, by the receiving member."""
    found = by_endless_copy(verdicts)
    for each in copies(verdicts):
        if each.error is not None:
            found[each.member] = sorted({*found.get(each.member, ()), *each.partitions})
    return found
