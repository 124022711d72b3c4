"""The map of the cluster as bytes: one record in the meta group, under one key.

`encode` and `decode` convert a `Topology`. Besides the members and the replicas, the record has
facts that a node cannot compute later:

* the next free ids of groups and replicas, because no id is used twice (R11)
* the *cluster version*, which says what the members may write

**The format** is JSON with sorted keys and no spaces, so each map has exactly one encoding. The
field ``format`` has a number. If a later release wrote the record, `decode` refuses it. The epoch
is not in the bytes: it is the record's version in the group's state machine.

**Later releases** may raise the cluster version, add fields, and append to rows. Tools that only
look at the map use `decode_known`, which ignores all that. Raise ``format`` only for a change that
they would misread, because it makes them refuse the map.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import asdict, astuple
from typing import Any

from kvtwist.core.address import parse_address
from kvtwist.core.cluster.cluster_version import CLUSTER_VERSION
from kvtwist.core.cluster.groups import Group, Origin, WantedReplica, partition_of_group
from kvtwist.core.cluster.topology import (
    SPREAD,
    BootstrapRecord,
    ClusterSettings,
    Member,
    Topology,
)
from kvtwist.errors import ConfigurationError

TOPOLOGY_KEY = b"topology"

_FORMAT = 5
_SETTINGS = (
    "is_paused",
    "move_bytes_per_second",
    "replace_after_seconds",
    "replicas_in_force",
    "replicas_wanted",
)


def encode(topology: Topology) -> bytes:
    if topology.is_partial:
        raise ValueError("a map from decode_known may lack parts, so it must not be written")
    fields = {
        "format": _FORMAT,
        "cluster_version": topology.cluster_version,
        "founding": {
            "members": [_member_row(member) for member in topology.bootstrap_record.members],
            "settings": asdict(topology.settings),
        },
        "members": [
            [*_member_row(member), member.state, member.zone] for member in topology.members
        ],
        "settings": {name: getattr(topology, name) for name in _SETTINGS},
        "groups": [
            [id, partition_of_group(id), each.generation, each.replicas, each.next_replica]
            for id, each in sorted(topology.groups.items())
        ],
        "next_group": topology.next_group,
        "revoked": topology.revoked,
    }
    if topology.leaders != SPREAD:  # founders of all releases must compute the same bytes
        fields["leaders"] = topology.leaders
    if topology.layout:
        fields["layout"] = topology.layout
    if topology.has_host_zones:  # release 0.11.0 ignores and drops it
        fields["has_host_zones"] = True
    if topology.origin is not None:
        fields["origin"] = astuple(topology.origin)[:4]
        if topology.origin.empty:  # from cluster version 6 on
            fields["empty_voters"] = topology.origin.empty
    return json.dumps(fields, sort_keys=True, separators=(",", ":")).encode()


def decode(data: bytes, epoch: int) -> Topology:
    """Read the map of this *epoch*.

    :raises ConfigurationError: when a later release wrote it, or the bytes are damaged.
    """
    return _decode(data, epoch, is_partial=False)


def decode_known(data: bytes, epoch: int) -> Topology:
    """Read the parts of the map that this release knows. `encode` refuses the result.

    :raises ConfigurationError: when it has a later ``format``, or the bytes are damaged.
    """
    return _decode(data, epoch, is_partial=True)


def _decode(data: bytes, epoch: int, is_partial: bool) -> Topology:
    try:
        fields: Mapping[str, Any] = json.loads(data)
        _check_known("format", fields["format"], _FORMAT)
        if is_partial:
            fields = _known_parts(fields)
        else:
            _check_known("version", fields["cluster_version"], CLUSTER_VERSION)
        bootstrap_record = fields["founding"]
        groups = [_group(*each) for each in fields["groups"]]
        return Topology(
            BootstrapRecord(
                _members(bootstrap_record["members"]),
                ClusterSettings(**bootstrap_record["settings"]),
            ),
            epoch,
            members=_members(fields["members"]),
            groups={group.id: group for group in groups},
            next_group=fields["next_group"],
            cluster_version=fields["cluster_version"],
            revoked=tuple(fields["revoked"]) if fields["format"] > 4 else (),
            leaders=fields.get("leaders", SPREAD),
            layout=fields.get("layout", ""),
            origin=_origin(fields) if "origin" in fields else None,
            has_host_zones=fields.get("has_host_zones", False),
            is_partial=is_partial,
            **{name: fields["settings"][name] for name in _SETTINGS},
        )
    except (ValueError, TypeError, KeyError, IndexError, RecursionError) as error:
        raise ConfigurationError(f"the cluster's topology cannot be read: {error}") from error


def _check_known(what: str, found: int, known: int) -> None:
    if found > known:
        raise ConfigurationError(
            f"the cluster's topology is of {what} {found}, and this release knows {known}: "
            "use a later kvtwist"
        )


def _known_parts(fields: Mapping[str, Any]) -> Mapping[str, Any]:
    """Drop the bootstrap settings and the columns that `encode` does not write."""

    def cut(rows: Sequence[Sequence[Any]], columns: int) -> list[Sequence[Any]]:
        return [row[:columns] for row in rows]

    bootstrap_record = fields["founding"]
    settings = {
        name: bootstrap_record["settings"][name] for name in ClusterSettings.__dataclass_fields__
    }
    known = {
        "founding": {"members": cut(bootstrap_record["members"], 3), "settings": settings},
        "members": cut(fields["members"], 5),
        "groups": [[*row[:3], cut(row[3], 3), row[4]] for row in fields["groups"]],
    }
    if "origin" in fields:
        known["origin"] = fields["origin"][:4]
    return {**fields, **known}


def _member_row(member: Member) -> list[str]:
    return [member.name, member.identity, str(member.address)]


def _members(rows: list[list[str]]) -> tuple[Member, ...]:
    return tuple(
        Member(name, identity, parse_address(address), *state_and_zone)
        for name, identity, address, *state_and_zone in rows
    )


def _origin(fields: Mapping[str, Any]) -> Origin:
    generation, index, term, voters = fields["origin"]
    return Origin(generation, index, term, tuple(voters), tuple(fields.get("empty_voters", ())))


def _group(
    id: int, _: int | None, generation: int, replicas: list[list[Any]], next_replica: int
) -> Group:
    rows = tuple(WantedReplica(*each) for each in replicas)
    return Group(id, generation, rows, next_replica)
