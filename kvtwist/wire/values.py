"""Converts members, settings and topologies to arguments of commands, and back."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict, replace

from kvtwist.core.address import parse_address
from kvtwist.core.cluster.bootstrap import BootstrapView
from kvtwist.core.cluster.groups import EACH
from kvtwist.core.cluster.partition_map import PartitionMap
from kvtwist.core.cluster.topology import (
    SPREAD,
    BootstrapRecord,
    ClusterSettings,
    Member,
    Topology,
    check_name,
)
from kvtwist.errors import ConfigurationError, OutcomeUnknown
from kvtwist.wire.amp.arguments import Row
from kvtwist.wire.connection.connection import Arguments


def write_member(member: Member) -> Arguments:
    return {"name": member.name, "identity": member.identity, "address": str(member.address)}


def read_member(arguments: Arguments) -> Member:
    """Read a member.

    :raises ConfigurationError: when its name or address is invalid.
    """
    name, address = check_name(arguments["name"]), parse_address(arguments["address"])
    return Member(name, arguments["identity"], address)


def write_settings(settings: ClusterSettings) -> Arguments:
    return asdict(settings)


def read_settings(arguments: Arguments) -> ClusterSettings:
    """Read the settings of a cluster.

    :raises ConfigurationError: when they are invalid.
    """
    names = ClusterSettings.__dataclass_fields__
    return ClusterSettings(**{name: arguments[name] for name in names})


def write_view(view: BootstrapView) -> Arguments:
    """The answer to `kvtwist.wire.commands.GetBootstrapState`."""
    members = view.record.members if view.record else ()
    return {
        **write_member(view.me),
        **write_settings(view.settings),
        "founders": [str(address) for address in view.founders],
        "cluster_id": view.cluster_id,
        "founded": view.record is not None,
        "members": [write_member(member) for member in members],
        "restored": view.restored,
    }


def read_view(answer: Arguments) -> BootstrapView:
    """Read an answer to `kvtwist.wire.commands.GetBootstrapState`.

    :raises ConfigurationError: when it is invalid, for example because of an address.
    """
    settings = read_settings(answer)
    members = tuple(read_member(member) for member in answer["members"])
    restored = answer["restored"] or ""
    if restored and not restored.isalnum():
        raise ConfigurationError(f"{restored[:80]!r} is not the digest of a backup")
    return BootstrapView(
        me=read_member(answer),
        founders=tuple(parse_address(text) for text in answer["founders"]),
        settings=settings,
        cluster_id=answer["cluster_id"],
        record=BootstrapRecord(members, settings) if answer["founded"] else None,
        restored=restored,
    )


def write_topology(
    topology: Topology,
    leaders: Sequence[str | None] = (),
    suspects: Sequence[str] = (),
    is_stuck: bool = False,
) -> Arguments:
    """The answer to `kvtwist.wire.commands.DescribeTopology`.

    :param leaders: for each partition, the name of its leader, or ``None`` if it is unknown.
    """
    index = {member.name: at for at, member in enumerate(topology.members)}
    width = max(map(len, topology.placement.replicas))
    rows: tuple[Row, ...] = tuple(
        (*(index[name] for name in row), *(index[row[-1]],) * (width - len(row)))
        for row in topology.placement.replicas
    )
    return {
        "cluster_id": topology.cluster_id,
        "epoch": topology.epoch,
        **write_settings(topology.settings),
        "replicas": topology.replicas_wanted,
        "replicas_in_force": topology.replicas_in_force,
        "is_paused": topology.is_paused,
        "members": [write_member(member) for member in topology.members],
        "states": [member.state for member in topology.members],
        "zones": [topology.with_zone(member).zone for member in topology.members],
        "preferred": None if topology.leaders == SPREAD else topology.leaders,
        "groups": topology.layout or None,
        "is_shared": topology.is_shared or None,
        "is_stuck": is_stuck or None,
        "suspects": suspects or None,
        "placement": rows,
        "leaders": [index[name] + 1 if name else 0 for name in leaders],
        "engine": topology.bootstrap_record.engine or None,
        "reserves_versions": bool(topology.bootstrap_record.engine) or None,
    }


def read_topology(answer: Arguments) -> PartitionMap:
    """Read the answer to `kvtwist.wire.commands.DescribeTopology`.

    :raises KvtwistError: when its parts do not fit together.
    """
    rows, states, zones = answer["members"], answer["states"], answer["zones"]
    # A later release may have more states. They are printed, so each must be a word.
    if not len(rows) == len(states) == len(zones) or not all(map(str.isidentifier, states)):
        raise OutcomeUnknown("the node's list of members contradicts itself")
    members = tuple(
        replace(read_member(member), state=state, zone=zone)
        for member, state, zone in zip(rows, states, zones, strict=True)
    )
    settings = read_settings(answer)
    rows = answer["placement"]
    if len(rows) != settings.partitions or any(at >= len(members) for row in rows for at in row):
        raise OutcomeUnknown("the node's table of partitions contradicts itself")
    replicas = tuple(tuple(members[at] for at in dict.fromkeys(row)) for row in rows)
    numbers = answer["leaders"] or (0,) * len(rows)
    if len(numbers) != len(rows) or max(numbers) > len(members):
        raise OutcomeUnknown("the node's list of leaders contradicts itself")
    leaders = tuple(members[at - 1] if at else None for at in numbers)
    return PartitionMap(
        answer["cluster_id"],
        answer["epoch"],
        settings,
        members,
        replicas,
        leaders,
        answer["replicas_in_force"],
        answer["is_paused"],
        answer["engine"] or "",
        frozenset(answer["suspects"] or ()),
        answer["preferred"] or "",
        answer.get("groups") or EACH,
        bool(answer.get("is_shared")),
        bool(answer.get("is_stuck")),
        bool(answer.get("reserves_versions")),
    )
