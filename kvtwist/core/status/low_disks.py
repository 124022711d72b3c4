"""What status says of members whose free disk space is under their reserve."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

from kvtwist.core.status.health import NEEDS_SNAPSHOT, OUTRUN, SNAPSHOT_FAILS, Cause, Verdict
from kvtwist.core.status.snapshots import copies
from kvtwist.core.status.summary import Summary
from kvtwist.core.words import names

LACKS_ENTRIES: Final = "lacks entries, and is low on disk space"


def low_disks(answers: Mapping[str, Mapping[str, Any]]) -> dict[str, tuple[int, int]]:
    """The free bytes and the reserve of each such member.

    :param answers: to `kvtwist.wire.commands.Status`, by name.
    """
    return {
        name: (each["free_bytes"], each["free_bytes_min"])
        for name, each in answers.items()
        if (each.get("free_bytes") or 0) < (each.get("free_bytes_min") or 0)
    }


def blame_low_disks(verdict: Verdict, low: Mapping[str, tuple[int, int]]) -> Verdict:
    """Leaders withhold entries and snapshots from disks that are nearly full. But a snapshot that
    is arriving may well take a disk under its reserve."""
    receiving = {each.member for each in copies([verdict]) if each.error is None}
    low = {name: each for name, each in low.items() if name not in receiving}
    if verdict.is_stuck:
        late = [each.member for each in verdict.replicas if each.lag != 0 and not each.absent]
        if causes := [f"{name} {LACKS_ENTRIES}" for name in late if name in low]:
            problem = f"its commit index is stuck: {'; '.join(causes)}"
            return replace(verdict, problem=problem, cause=Cause.OTHER)
    problems = (
        replace(each, why=LACKS_ENTRIES, cause=Cause.OTHER)
        if each.member in low
        and (each.cause is Cause.STALLED or each.why in (NEEDS_SNAPSHOT, SNAPSHOT_FAILS, OUTRUN))
        else each
        for each in verdict.replica_problems
    )
    return replace(verdict, replica_problems=tuple(problems)) if low else verdict


def low_disk_notes(low: Mapping[str, tuple[int, int]]) -> Iterator[str]:
    for name, (free_bytes, reserve_bytes) in sorted(low.items()):
        yield (
            f"{name} has {free_bytes >> 20:,} MiB of free disk space, under its reserve of "
            f"{reserve_bytes >> 20:,} MiB (--free-bytes-min): make room, delete keys while some "
            "space is left, or lower the reserve"
        )


def with_low_disks(
    summary: Summary, verdicts: Sequence[Verdict], low: Mapping[str, tuple[int, int]]
) -> Summary:
    """*summary*, unless it says too much for these disks."""
    if not low or summary.level == "bad":
        return summary
    why = f"{names(low)} {'is' if len(low) == 1 else 'are'} low on disk space"
    refusing = sum(refuses_growth(each, low) for each in verdicts)
    if refusing:
        which = f"{refusing} of {len(verdicts)} partitions" if len(verdicts) > 1 else "The cluster"
        more = "Reads and deletes work. Writes resume by themselves when there is room."
        return Summary("bad", f"{which} cannot store new values: {why}.", more)
    if summary.level == "good":
        more = "If another node fails or runs low, writes may be refused."
        return Summary("warn", f"Everything can be read and written, but {why}.", more)
    return summary._replace(more=f"{summary.more} {why}.".lstrip())


def refuses_growth(verdict: Verdict, low: Mapping[str, tuple[int, int]]) -> bool:
    voters = [each.member for each in verdict.replicas if each.is_voter and not each.absent]
    with_free_space = sum(name not in low for name in voters)
    return with_free_space < min(verdict.needed, len(voters))
