"""``kvcli member`` and ``kvcli cluster``: who belongs to the cluster, and how many replicas it has.

Each change is one request to any node (`kvtwist.wire.commands.ChangeMap`). The cluster then works
until the change is done.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from typing import Final

from kvtwist.cli.cluster.ring import no_cluster
from kvtwist.cli.cluster.survey import survey_of
from kvtwist.cli.cluster.waiting import LOOK_SECONDS, Wait
from kvtwist.cli.exit_codes import EXIT_NOT_FOUND, EXIT_OK
from kvtwist.cli.show import Printer, counted, table
from kvtwist.client import Client
from kvtwist.core.address import parse_addresses
from kvtwist.core.cluster.groups import EACH, LEAVING, NEW
from kvtwist.core.cluster.policy import SETTINGS
from kvtwist.core.cluster.topology import Topology
from kvtwist.core.controller.goal import remaining
from kvtwist.core.controller.members import awaited_members
from kvtwist.core.controller.planner import ACTIVE_AFTER_SECONDS
from kvtwist.core.words import names as listed
from kvtwist.core.words import size
from kvtwist.errors import KvtwistError
from kvtwist.wire.survey import Survey

JOIN_SECONDS_MAX: Final = 3 * ACTIVE_AFTER_SECONDS
"""How long a member that should leave waits for a joining one. Then the cluster refuses."""


async def survey_and_map(client: Client, peers: str) -> tuple[Survey, Topology]:
    """Ask all nodes for everything, and one of them for the map.

    :raises Refused: the cluster is in memory, so its map never changes.
    """
    survey = survey_of(client)
    await survey.ask_everything(parse_addresses(peers))
    if survey.partition_map is None:
        raise no_cluster(survey)
    return survey, await survey.ask_map()


async def changeable(client: Client, peers: str) -> Topology:
    """Ask a node for the map.

    :raises Refused: the cluster is in memory, so its map never changes.
    """
    survey = survey_of(client)
    await survey.ask_status(parse_addresses(peers))
    if survey.partition_map is None:
        raise no_cluster(survey)
    return await survey.ask_map()


# -- kvcli member -------------------------------------------------------------------------------


async def member_list(client: Client, printer: Printer, peers: str) -> int:
    survey, topology = await survey_and_map(client, peers)
    changes, sizes, silent = remaining(topology), survey.sizes(), survey.silent()
    held = replicas_held(topology)
    silent_for, liveness = survey.silent_for(), survey.liveness()
    rows = []
    for member in map(topology.with_zone, topology.members):
        name = member.name
        comes = [each.partition for each in changes if name in each.gets]
        goes = [each.partition for each in changes if name in each.gives]
        come_bytes = sum(sizes.get(each, 0) for each in comes)
        deaf = [*(["kvcli"] if name in silent else []), *silent_for.get(name, [])]
        if printer.as_json:
            printer.object(
                {
                    "name": name,
                    "address": str(member.address),
                    "zone": member.zone,
                    "state": member.state,
                    **liveness[name].as_object(),
                    "silent_for": deaf,
                    "replicas": held[name],
                    "to_come": len(comes),
                    "to_come_bytes": come_bytes,
                    "to_go": len(goes),
                }
            )
            continue
        rows.append(
            (
                name,
                str(member.address),
                member.zone or "-",
                member.state,
                str(liveness[name]),
                ", ".join(deaf) or "-",
                f"{held[name]}",
                f"{len(comes)} ({size(come_bytes)})" if comes else "-",
                f"{len(goes)}" if goes else "-",
            )
        )
    if not printer.as_json:
        head = (
            "MEMBER",
            "ADDRESS",
            "ZONE",
            "STATE",
            "LIVENESS",
            "NOT HEARD BY",
            "REPLICAS",
            "TO COME",
            "TO GO",
        )
        for line in table(head, rows, printer.columns_max):
            printer.line(line)
    return EXIT_OK


def replicas_held(topology: Topology) -> Counter[str]:
    """The number of partitions of which each member has a replica. New ones may have no data."""
    return Counter(
        each.member
        for partition in range(topology.settings.partitions)
        for each in topology.row_of(partition).replicas
        if each.member is not None and each.role != NEW
    )


async def decommission(
    client: Client,
    printer: Printer,
    peers: str,
    names: Sequence[str],
    wait: Wait | None,
    join_wait: Wait | None = None,
) -> int:
    """:param wait: waits until the members have left.
    :param join_wait: waits for joining members that must take their place.
    """
    topology = await _map_after_joins(client, peers, names, wait or join_wait)
    members, unknown_names = _known(topology, names)
    if members:
        await client.change_map(
            "decommission", *(topology.member(each).full_name for each in members)
        )
    _say(printer, members, "leaving", "is leaving: kvcli member list shows what is left to do")
    if wait is not None:
        await _wait_until_gone(client, peers, members, wait)
        _say(printer, members, "left", "has left")
    return _report_unknown_names(printer, topology, unknown_names)


async def _map_after_joins(
    client: Client, peers: str, names: Collection[str], wait: Wait | None
) -> Topology:
    """The map, as soon as the members *names* need no joining member to become active."""
    topology = await changeable(client, peers)
    if wait is not None:
        for _ in range(int(JOIN_SECONDS_MAX / LOOK_SECONDS)):
            joining = awaited_members(topology, names)
            if not joining:
                break
            await wait.pause(f"waiting for {listed(joining)} to become active")
            topology = await changeable(client, peers)
        wait.end()
    return topology


async def remove(
    client: Client, printer: Printer, peers: str, name: str, join_wait: Wait | None = None
) -> int:
    topology = await _map_after_joins(client, peers, [name], join_wait)
    members, unknown_names = _known(topology, [name])
    if members:
        await client.change_map("remove", members[name])
        text = "is removed, and other members get its replicas now"
        if topology.member(name).state == LEAVING:
            text = "is leaving already: kvcli member list shows what is left to do"
        _say(printer, members, "leaving", text)
    return _report_unknown_names(printer, topology, unknown_names)


async def recommission(client: Client, printer: Printer, peers: str, names: Sequence[str]) -> int:
    await changeable(client, peers)
    await client.change_map("recommission", *names)
    _say(printer, names, "active", "stays in the cluster")
    return EXIT_OK


def _known(topology: Topology, names: Sequence[str]) -> tuple[dict[str, str], list[str]]:
    """Divide *names* into those of members, with their full names, and others."""
    known = {each.name: each.full_name for each in topology.members}
    names = [*dict.fromkeys(names)]
    members = {name: known[name] for name in names if name in known}
    return members, [name for name in names if name not in known]


def _say(printer: Printer, names: Iterable[str], state: str, text: str) -> None:
    for name in names:
        if printer.as_json:
            printer.object({"name": name, "state": state})
        else:
            printer.line(f"{name} {text}")


def _report_unknown_names(
    printer: Printer, topology: Topology, unknown_names: Sequence[str]
) -> int:
    """A name may be wrong, or its member has left already: a script must notice the first."""
    members = listed(member.name for member in topology.members)
    for name in unknown_names:
        printer.error(f"{name or 'the empty name'} is not a member: the cluster has {members}")
    return EXIT_NOT_FOUND if unknown_names else EXIT_OK


async def _wait_until_gone(client: Client, peers: str, names: Collection[str], wait: Wait) -> None:
    """The node at *peers* may be the one that leaves. So the other members are asked, too."""
    addresses = {*parse_addresses(peers)}
    while names:
        survey = survey_of(client)
        try:
            await survey.ask_status(addresses)
            if survey.partition_map is None:
                raise no_cluster(survey)
            addresses |= {member.address for member in survey.partition_map.members}
            left = [name for name in names if survey.partition_map.member(name) is not None]
            if not left:
                break
            held = replicas_held(await survey.ask_map())
            missing = ", ".join(f"{name} has {counted(held[name], 'replica')}" for name in left)
            if survey.partition_map.is_paused:
                missing += ", and moves are paused: use kvcli rebalance resume"
        except KvtwistError as error:
            missing = str(error)
        await wait.pause(missing)
    wait.end()


# -- kvcli cluster ------------------------------------------------------------------------------


async def change_setting(
    client: Client, printer: Printer, peers: str, name: str, value: int | str
) -> int:
    await changeable(client, peers)
    await client.change_map("set", name, f"{value}")
    if printer.as_json:
        printer.object({name: value})
    else:
        printer.line(f"{name} is {_shown(value)} now")
    return EXIT_OK


def _shown(value: int | str) -> str:
    return value if isinstance(value, str) else f"{value:,}"


async def show_settings(client: Client, printer: Printer, peers: str) -> int:
    _, topology = await survey_and_map(client, peers)
    values = {name: getattr(topology, field) for name, (field, *_) in SETTINGS.items()}
    values["leaders"] = topology.leaders
    values["groups"] = topology.layout or EACH
    if printer.as_json:
        now = {"replicas_in_force": topology.replicas_in_force, "is_shared": topology.is_shared}
        printer.object(values | now)
        return EXIT_OK
    for line in table(
        ("SETTING", "VALUE"), [(name, _shown(each)) for name, each in values.items()]
    ):
        printer.line(line)
    return EXIT_OK
