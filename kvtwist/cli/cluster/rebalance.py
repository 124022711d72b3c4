"""``kvcli rebalance``, and ``kvcli ring --with`` and ``--without``: which replicas move."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace

from kvtwist.cli.cluster.members import changeable, replicas_held, survey_and_map
from kvtwist.cli.exit_codes import EXIT_OK
from kvtwist.cli.show import Printer, counted, table
from kvtwist.client import Client
from kvtwist.core.address import DEFAULT_PORT, LOOPBACK, Address
from kvtwist.core.cluster.topology import ACTIVE, JOINING, Member, Topology, check_name
from kvtwist.core.controller import members
from kvtwist.core.controller.goal import Remaining, goal, remaining, seconds_left
from kvtwist.core.controller.seen import Seen
from kvtwist.core.words import duration, names, size
from kvtwist.errors import Refused
from kvtwist.wire.survey import Survey


async def rebalance_status(client: Client, printer: Printer, peers: str) -> int:
    survey, topology = await survey_and_map(client, peers)
    changes, sizes = remaining(topology), survey.sizes()
    moving = [each for each in changes if each.is_under_way]
    left_bytes = _bytes_to_copy(changes, sizes)
    left = sum(len(each.gets) for each in changes)
    seconds = seconds_left(topology, changes, sizes)
    reasons = [*_reasons_to_wait(topology, survey, bool(moving))] if changes else []
    if printer.as_json:
        printer.object(
            {
                "paused": topology.is_paused,
                "waits_for": reasons,
                "copies_left": left,
                "bytes_left": left_bytes,
                "seconds_left": None if reasons else round(seconds),
                "moving": [_as_object(each) for each in moving],
            }
        )
        return EXIT_OK
    if not changes:
        printer.line("Every replica is where it should be.")
    else:
        printer.line(f"{_copies(left)} to make, with {size(left_bytes)}: some {duration(seconds)}.")
    for reason in reasons:
        printer.line(f"This waits: {reason}.")
    if topology.is_paused and not changes:
        printer.line("Rebalancing is paused: use kvcli rebalance resume.")
    if moving:
        printer.line()
        rows = [
            (
                f"{each.partition}",
                ", ".join(each.gives) or "-",
                ", ".join(each.gets) or "-",
                size(sizes.get(each.partition, 0)),
            )
            for each in moving
        ]
        for line in table(("PARTITION", "FROM", "TO", "SIZE"), rows, printer.columns_max):
            printer.line(line)
    return EXIT_OK


def _copies(number: int) -> str:
    return "1 replica is left" if number == 1 else f"{number:,} replicas are left"


def _bytes_to_copy(changes: Sequence[Remaining], sizes: dict[int, int]) -> int:
    return sum(len(each.gets) * sizes.get(each.partition, 0) for each in changes)


def _as_object(change: Remaining) -> dict[str, object]:
    return {"partition": change.partition, "from": [*change.gives], "to": [*change.gets]}


def _reasons_to_wait(topology: Topology, survey: Survey, is_moving: bool) -> Iterator[str]:
    """Why no further replica moves now (`kvtwist.core.controller.rows`). Those under way go on."""
    if topology.is_paused:
        yield "it is paused, so use kvcli rebalance resume"
    if is_moving:
        return
    if silent := [name for name in survey.silent() if topology.has_replicas(name)]:
        does = "does" if len(silent) == 1 else "do"
        yield f"{names(silent)} {does} not answer"
    if joining := [each.name for each in topology.members if each.state == JOINING]:
        has = "has" if len(joining) == 1 else "have"
        yield f"{names(joining)} {has} just joined"


async def pause(client: Client, printer: Printer, peers: str) -> int:
    await changeable(client, peers)
    await client.change_map("pause")
    _say(printer, True, "No replica is moved or repaired until kvcli rebalance resume.")
    return EXIT_OK


async def resume(client: Client, printer: Printer, peers: str) -> int:
    await changeable(client, peers)
    await client.change_map("resume")
    _say(printer, False, "Replicas are moved and repaired again.")
    return EXIT_OK


def _say(printer: Printer, is_paused: bool, text: str) -> None:
    if printer.as_json:
        printer.object({"paused": is_paused})
    else:
        printer.line(text)


# -- kvcli ring ---------------------------------------------------------------------------------


async def ring_after(
    client: Client, printer: Printer, peers: str, joining: Sequence[str], leaving: Sequence[str]
) -> int:
    """Show what would move if some members joined, and others left.

    :raises Refused: the cluster would not allow that.
    """
    survey, before = await survey_and_map(client, peers)
    after = _with_members(before, joining, leaving)
    changes, sizes, rows = remaining(after), survey.sizes(), goal(after)
    copies = Counter(name for each in changes for name in each.gets)
    copied_bytes, seconds = _bytes_to_copy(changes, sizes), seconds_left(after, changes, sizes)
    stats = {
        "owns": Counter(before.row_of(number).owner for number in range(len(rows))),
        "will_own": Counter(row[0] for row in rows),
        "holds": replicas_held(before),
        "will_hold": Counter(name for row in rows for name in row),
        "gets": copies,
    }
    if printer.as_json:
        printer.object(
            {
                "copies": copies.total(),
                "bytes": copied_bytes,
                "seconds": round(seconds),
                "members": [
                    {"name": each.name, **{what: of[each.name] for what, of in stats.items()}}
                    for each in after.members
                ],
                "changes": [_as_object(each) for each in changes],
            }
        )
        return EXIT_OK
    all_copies = stats["will_hold"].total()
    printer.line(
        f"{copies.total():,} of {counted(all_copies, 'replica')} would be copied, with "
        f"{size(copied_bytes)}: some {duration(seconds)}."
        if copies
        else "No replica would be copied."
    )
    printer.line()
    head = ("MEMBER", *(what.upper().replace("_", " ") for what in stats))
    lines = [(each.name, *(f"{of[each.name]}" for of in stats.values())) for each in after.members]
    for line in table(head, lines, printer.columns_max):
        printer.line(line)
    return EXIT_OK


def _with_members(topology: Topology, joining: Sequence[str], leaving: Sequence[str]) -> Topology:
    for name in joining:
        newcomer = Member(check_name(name), "", Address(LOOPBACK, DEFAULT_PORT))
        topology = members.join(topology, newcomer, Seen())
    present = [each.name for each in topology.members]
    for name in leaving:
        if name not in present:
            raise Refused(f"{name or 'the empty name'} is not a member: there are {names(present)}")
    settled = (
        replace(each, state=ACTIVE if each.state == JOINING else each.state)
        for each in topology.members
    )
    return members.decommission(replace(topology, members=tuple(settled)), leaving)
