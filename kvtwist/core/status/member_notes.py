"""What people should know about members that come, go or stay away, in sentences.

``kvcli status`` prints them below its table. If a command helps, the sentence names it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any

from kvtwist.core.cluster.partition_map import PartitionMap
from kvtwist.core.cluster.topology import ACTIVE, Member
from kvtwist.core.status.health import Verdict
from kvtwist.core.words import joined, names, partitions


def notes(
    partition_map: PartitionMap,
    silent: Collection[str],
    verdicts: Sequence[Verdict] = (),
    old_copies: Collection[str] = (),
) -> Iterator[str]:
    """:param silent: the members that do not answer.
    :param verdicts: of all groups.
    :param old_copies: those of *silent* that run, but were rolled back.
    """
    if not partition_map.settings.durable:
        return
    for member in partition_map.members:
        if text := _of_member(member, member.name in {*silent} - {*old_copies}):
            yield text
    active = [each.name for each in partition_map.members if each.state == ACTIVE]
    holders = {member.name for row in partition_map.replicas for member in row}
    idle = {*active} - holders
    if idle and len(active) == 2 < partition_map.settings.replicas:
        has = "has" if len(idle) == 1 else "have"
        yield (
            f"{names(idle)} {has} no data until there are 3 members: 2 replicas would survive no "
            "more failures than 1"
        )
    zones = {each.zone_on_ring for each in partition_map.members if each.state == ACTIVE}
    if len(zones) < partition_map.replicas_in_force <= len(active):
        yield (
            "there are fewer zones than replicas of a partition, so some replicas share a zone: "
            "add a node with another --zone"
        )
    away = {name for name in active if name in silent and name in holders} - {*old_copies}
    if about_salvage := [*salvage_notes(verdicts, silent, old_copies)]:
        yield from about_salvage
    elif away and len(active) <= partition_map.replicas_in_force:
        its = "its disk is" if len(away) == 1 else "the disks are"
        yield (
            f"no other member can take the replicas of {names(away)}, because all members have "
            f"replicas already: start {names(away)} again or, if {its} lost, with --join and "
            "--replace"
        )
    if partition_map.is_paused:
        yield "replicas are neither moved nor repaired: use kvcli rebalance resume"
    if partition_map.preferred:
        yield _of_leaders(partition_map, verdicts)


def _of_leaders(partition_map: PartitionMap, verdicts: Sequence[Verdict]) -> str:
    place = partition_map.preferred
    there = {each.name for each in partition_map.members if each.is_at(place)}
    if not there:
        return f"leaders prefer {place}, where no member is: use kvcli cluster set leaders"
    reasons: dict[str, list[int]] = {}
    for each in verdicts:
        if each.partition is not None and each.leader not in there:
            why = "has no replica of" if there.isdisjoint(each.members) else "does not lead"
            reasons.setdefault(why, []).append(each.partition)
    lacks = [f"{why} {partitions(numbers)}" for why, numbers in reasons.items()]
    return f"leaders prefer {place}" + (f", which {joined(lacks)}" if lacks else "")


def distance_notes(answers: Mapping[str, Mapping[str, Any]]) -> Iterator[str]:
    """:param answers: the status of each member."""
    for name, leaders in _reporters(answers, "distant"):
        link = "" if len(leaders) > 1 else "check the link between them, and "
        yield (
            f"{name} is too far from a majority to get leaderships from {names(leaders)}: {link}"
            "see the metric kvtwist_round_trip_seconds"
        )


def flapping_notes(answers: Mapping[str, Mapping[str, Any]]) -> Iterator[str]:
    """:param answers: the status of each member."""
    for name, leaders in _reporters(answers, "flapping"):
        fact = f"{name} gets no leaderships, because it falls silent again and again"
        if len(leaders) > 1:
            yield f"{fact}: it restarts or pauses, or the network loses or delays its packets"
        else:
            yield (
                f"{fact}, as {leaders[0]} sees it: one of them restarts or pauses, or the link "
                "between them loses or delays packets"
            )


def _reporters(answers: Mapping[str, Mapping[str, Any]], field: str) -> list[tuple[str, list[str]]]:
    """Return each member that answers list in *field*, with the members that list it. A single
    reporter may have the bad link itself."""
    found: dict[str, list[str]] = {}
    for reporter, answer in answers.items():
        for name in answer.get(field) or ():
            found.setdefault(name, []).append(reporter)
    return sorted(found.items())


def salvage_notes(
    verdicts: Sequence[Verdict], silent: Collection[str], old_copies: Collection[str] = ()
) -> Iterator[str]:
    """Point to ``kvcli salvage`` if the missing disks of a group leave it without a majority."""
    if lost := [each for each in verdicts if each.needs_salvage]:
        yield (
            f"the disks of a majority of {_groups(lost)} are lost, and no running node can help: "
            "see kvcli salvage --help"
        )
    away: set[str] = set()
    for verdict in verdicts:
        holders = [each.member for each in verdict.replicas if each.is_voter and each.member]
        left = sum(name not in silent for name in holders)
        if not verdict.is_available and left < verdict.needed <= len(holders):
            away.update(name for name in holders if name in silent)
    if stopped := away - {*old_copies}:
        its = "its disk is" if len(stopped) == 1 else "their disks are"
        yield (
            f"start {names(stopped)} again. If {its} lost for good, no running node can help: see "
            "kvcli salvage --help"
        )
    elif away:
        yield f"there is no majority without the data of {names(away)}: see kvcli salvage --help"


def _groups(verdicts: Sequence[Verdict]) -> str:
    numbers = [each.partition for each in verdicts if each.partition is not None]
    meta = ["the meta group"] if len(numbers) < len(verdicts) else []
    return joined([partitions(numbers), *meta] if numbers else meta)


def _of_member(member: Member, is_silent: bool) -> str:
    name = member.name
    match member.state:
        case "joining" if is_silent:
            return (
                f"{name} has joined, but does not answer: start it, or use kvcli member remove "
                f"{name}"
            )
        case "joining":
            return f"{name} is joining: it gets its share of the data in a moment"
        case "leaving":
            return (
                f"{name} is leaving, and other members get its replicas: kvcli member recommission "
                f"{name} cancels this"
            )
        case "lost":
            return (
                f"{name} was silent for so long that other members get its replicas: start it "
                f"again, or use kvcli member remove {name}"
            )
    return ""
