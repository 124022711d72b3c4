"""What status says about members that have given up leadership, because they are slow."""

from __future__ import annotations

from collections.abc import Collection, Container, Iterable, Iterator, Mapping
from typing import Any

from kvtwist.core.controller.slow_links import DISTANCE_MS_MAX, FAST_BYTES_PER_SECOND
from kvtwist.core.status.summary import Summary
from kvtwist.core.words import duration, names, read_rate, size

_OTHERS_LEAD = "Other members lead. If one of them fails, writes may be slow."


def slow_members(answers: Iterable[Mapping[str, Any]]) -> dict[str, int]:
    """The milliseconds of a sync, by member with a slow disk."""
    return {each["name"]: each.get("sync_ms") or 0 for each in answers if has_slow_disk(each)}


def has_slow_disk(answer: Mapping[str, Any]) -> bool:
    return bool(answer.get("is_slow")) and answer["name"] not in starved_members([answer])


def starved_members(answers: Iterable[Mapping[str, Any]]) -> dict[str, int]:
    """Return the thousandths of a core that each starved member gets."""
    return {
        each["name"]: each["share"] for answer in answers for each in answer.get("starved") or ()
    }


def with_starved_members(summary: Summary, starved: Mapping[str, int]) -> Summary:
    are = "is" if len(starved) == 1 else "are"
    return (
        _with_cause(summary, f"{names(starved)} {are} starved of CPU time") if starved else summary
    )


def _with_cause(summary: Summary, fact: str) -> Summary:
    """Add *fact* to a summary, also beside other problems: it may be their cause."""
    if summary.level == "good":
        return Summary("warn", f"Everything can be read and written, but {fact}.", _OTHERS_LEAD)
    return summary._replace(more=f"{summary.more} {fact}.".lstrip())


def starved_member_notes(starved: Mapping[str, int]) -> Iterator[str]:
    for name, share in starved.items():
        yield (
            f"{name} gets only {share / 10:g} % of a CPU core, much less than the other members: "
            "raise its CPU limit, or find out what else runs on its machine"
        )


def slow_links(answers: Iterable[Mapping[str, Any]]) -> dict[str, Mapping[str, Any]]:
    """Return the measurements of each member with a slow link."""
    return {each["name"]: each for answer in answers for each in answer.get("slow_links") or ()}


def with_slow_links(summary: Summary, slow: Collection[str]) -> Summary:
    has = "has a slow link" if len(slow) == 1 else "have slow links"
    return _with_cause(summary, f"{names(slow)} {has}") if slow else summary


def slow_link_notes(slow: Mapping[str, Mapping[str, Any]]) -> Iterator[str]:
    for name, link in slow.items():
        facts = []
        if link["bytes_per_second"] < FAST_BYTES_PER_SECOND:
            rate = size(link["bytes_per_second"])
            facts.append(f"carries only {rate} a second, or loses packets")
        if link["round_trip_ms"] >= DISTANCE_MS_MAX:
            seconds = duration(link["round_trip_ms"] / 1000)
            facts.append(f"needs at least {seconds} for a round trip")
        how = ", and ".join(facts) or "was slow, and is fast now"
        yield (
            f"the link of {name} {how}: it leads again when its link has been as fast as those of "
            "the other members for a while"
        )


def late_follower_notes(
    late: Mapping[str, Mapping[str, int]], explained: Container[str]
) -> Iterator[str]:
    """Name a follower whose pings are late for several leaders. For one leader, name the link.

    :param late: the milliseconds of a ping, by follower and then by leader.
    """
    for name, by_leader in sorted(late.items()):
        if name in explained:
            continue
        pings = f"pings to {name} take {duration(min(by_leader.values()) / 1000)}"
        if len(by_leader) > 1:
            yield f"{pings}: its link is long or congested, or it lacks CPU time"
        else:
            yield (
                f"{names(by_leader)}'s {pings}: the link between them is long or congested, or one "
                "of them lacks CPU time"
            )


def with_slow_members(summary: Summary, slow: Mapping[str, int]) -> Summary:
    if not slow or summary.level != "good":
        return summary
    has = "has a slow disk" if len(slow) == 1 else "have slow disks"
    text = f"Everything can be read and written, but {names(slow)} {has}."
    return Summary("warn", text, f"A lack of CPU looks the same. {_OTHERS_LEAD}")


def slow_member_notes(answers: Iterable[Mapping[str, Any]]) -> Iterator[str]:
    for answer in filter(has_slow_disk, answers):
        name, sync_ms = answer["name"], answer.get("sync_ms")
        if open_read_ms := answer.get("open_read_ms"):
            yield (
                f"a read of {name} has waited for its disk for {duration(open_read_ms / 1000)}: "
                "check that disk, and the log of its kernel"
            )
            continue
        if record_us := answer.get("slow_record_us"):
            yield (
                f"the disk of {name} reads only {read_rate(record_us)}, which was too slow for its "
                "requests: give it a faster disk, or more memory for the page cache"
            )
            continue
        how = f"take {duration(sync_ms / 1000)}" if sync_ms else "were slow, and are fast now"
        yield (
            f"the syncs of {name} {how}: it leads again when they have been as fast as those of "
            "the other members for a while"
        )
