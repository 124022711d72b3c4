"""The changes of the map that people ask for.

Each function takes the map and returns the wanted one. Most need what the controller sees, too. A
request names a result, such as "node-3 leaves". If that is so already, the function returns the
same map. So a request can be repeated. `kvtwist.core.controller.planner` moves the replicas
afterwards.

A copy of a request can arrive late, when another node has joined with the same name. So whoever
lets members leave gives their full names (`kvtwist.core.cluster.topology.Member.full_name`). Plain
names are accepted, too.

All functions raise `Refused` if the result is not possible.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import Any, Final

from kvtwist.core.address import parse_address
from kvtwist.core.cluster.cluster_version import (
    LEADERS_SINCE,
    SHARED_LOG_SINCE,
    Support,
    too_low,
    too_old,
)
from kvtwist.core.cluster.groups import (
    LAYOUTS,
    LEAVING,
    Group,
    WantedReplica,
    group_of,
    partition_of_group,
)
from kvtwist.core.cluster.policy import REVOKED_MAX, SERIAL, SETTINGS
from kvtwist.core.cluster.topology import (
    ACTIVE,
    JOINING,
    SPREAD,
    Member,
    Topology,
    check_name,
)
from kvtwist.core.controller.seen import Seen
from kvtwist.core.words import names as listed
from kvtwist.core.words import partitions as listed_partitions
from kvtwist.errors import ConfigurationError, Refused, Unavailable

FIXED_IN_MEMORY: Final = (
    "a cluster in memory keeps one replica of each key, and its members are fixed: bootstrap a "
    "new one"
)
MEMBERS_MAX: Final = 256
MISSING_MAX: Final = 10
"""So many members may have joined without a sign of life since."""
_IDENTITY: Final = re.compile("[0-9a-f]{32}")
_DIGITS_MAX: Final = 19


def change(
    topology: Topology,
    name: str,
    subjects: Sequence[str],
    seen: Seen,
    support: Support | None = None,
) -> Topology:
    """Carry out the request that a `kvtwist.wire.commands.ChangeMap` names.

    :param support: of a node that joins.
    :raises Unavailable: while the layout is being switched, which takes a moment.
    """
    if topology.seal:
        raise Unavailable("the partitions change their Raft groups: try again in a moment")
    match name, subjects:
        case "join", (node, identity, address, replaces):
            member = _new_member(node, identity, address)
            _check_version(topology, member.name, support or Support())
            return join(topology, member, seen, replaces == "replace")
        case "decommission", (_, *_):
            return decommission(topology, subjects)
        case "recommission", (_, *_):
            return recommission(topology, subjects)
        case "remove", (node,):
            return remove(topology, node, seen)
        case "set", (setting, value):
            return _set(topology, setting, value, seen)
        case "revoke", (_, *_):
            return revoke(topology, subjects)
        case "pause" | "resume", ():
            return pause(topology) if name == "pause" else resume(topology)
        case "move", (partition, source, target):
            return move(topology, group_of(_number(partition)), source, target)
    raise Refused(f"there is no change {name!r} of the cluster with {len(subjects)} arguments")


def _set(topology: Topology, setting: str, value: str, seen: Seen) -> Topology:
    if setting == "leaders":
        return prefer_leaders(topology, value, seen)
    if setting == "groups":
        return want_layout(topology, value, seen)
    return change_setting(topology, setting, _number(value))


def _check_version(topology: Topology, name: str, support: Support) -> None:
    if why := too_old(name, support, topology.cluster_version):
        raise Refused(why)


def _number(text: str) -> int:
    """The length is limited, because Python refuses to read a very long number."""
    if not text.isdecimal() or len(text) > _DIGITS_MAX:
        raise Refused(f"{text[:40]!r} is not a whole number, or is too large")
    return int(text)


def _new_member(name: str, identity: str, address: str) -> Member:
    if not _IDENTITY.fullmatch(identity):
        raise Refused("the identity of a node has 32 hexadecimal digits")
    try:
        return Member(check_name(name), identity, parse_address(address))
    except ConfigurationError as error:
        raise Refused(str(error)) from error


def join(topology: Topology, node: Member, seen: Seen, replaces: bool = False) -> Topology:
    """Let a node become a member.

    :param replaces: whether it takes the place of a member that has the same name, and whose disk
        is lost.
    """
    if not topology.settings.durable:
        raise Refused(FIXED_IN_MEMORY)
    old = _member(topology, node.name)
    if old is not None and old.identity == node.identity:
        return topology
    twin = next((each for each in topology.members if each.identity == node.identity), None)
    if twin is not None:
        raise Refused(f"{twin.name} has this identity: start {node.name} with an empty --data-dir")
    if old is None and replaces:
        members = listed((each.name for each in topology.members), "or")
        raise Refused(
            f"{node.name} is not a member, so it replaces none: give the --id of the member whose "
            f"disk is lost ({members}), or leave out --replace to add a member"
        )
    if old is None:
        _check_room(topology, seen)
        return _with_member(topology, replace(node, state=JOINING))
    if replaces:
        _check_gone(topology, old.name, seen)
        return _with_lost_disk(_with_member(topology, _replacement(old, node)), old.name)
    if seen.is_silent(old.name):
        raise Refused(
            f"{old.name} is a member and is silent: start it with its own --data-dir or, if that "
            "disk is lost, with --replace"
        )
    raise Refused(f"{old.name} is a member and runs at {old.address}: choose another --id")


def _check_room(topology: Topology, seen: Seen) -> None:
    """Each node keeps calling all members. So those that never come must not become many."""
    if len(topology.members) >= MEMBERS_MAX:
        raise Refused(f"the cluster has {MEMBERS_MAX} members: no more are possible")
    missing = [
        each.name
        for each in topology.members
        if each.state == JOINING and seen.is_silent(each.name)
    ]
    if len(missing) >= MISSING_MAX:
        raise Refused(
            f"{listed(missing)} have joined and are silent: start them, or use kvcli member "
            "decommission"
        )


def decommission(topology: Topology, names: Collection[str]) -> Topology:
    """Let members leave. They keep their replicas until other members have them.

    A name that no member has is no error, because that member may have left already.
    """
    after = _with_state(topology, names, LEAVING)
    needed, left = topology.replicas_in_force, len(after.active)
    if joining := awaited_members(topology, names):
        raise Refused(
            f"too few members would remain until {listed(joining)} can take replicas: try again "
            "when kvcli member list shows no joining member"
        )
    if not left:
        raise Refused("no member would remain: add one first")
    if left < needed:
        raise Refused(
            f"{needed} replicas need {needed} members, and {left} would remain: add one first, or "
            "lower the number with kvcli cluster set replicas"
        )
    return after


def awaited_members(topology: Topology, names: Collection[str]) -> list[str]:
    """The joining members that must become active before the members *names* can leave. Empty if
    they can leave now, or if too few would remain even then."""
    after = _with_state(topology, names, LEAVING)
    joining = [each.name for each in after.members if each.state == JOINING]
    lacking = topology.replicas_in_force - len(after.active)
    return joining if 0 < lacking <= len(joining) else []


def recommission(topology: Topology, names: Collection[str]) -> Topology:
    """Let members stay that were leaving."""
    for name in names:
        if _member(topology, name) is None:
            raise Refused(f"{name} is not a member: start it with --join")
    leaving = [each.name for each in topology.members if each.state == LEAVING]
    return _with_state(topology, {*names}.intersection(leaving), ACTIVE)


def remove(topology: Topology, name: str, seen: Seen) -> Topology:
    """Let other members get the replicas of one that is gone for good."""
    member = _member(topology, name)
    if member is None or member.state == LEAVING:
        return topology
    _check_gone(topology, member.name, seen)
    return decommission(topology, [name])


def change_setting(topology: Topology, name: str, value: int) -> Topology:
    """Change one of the `SETTINGS`."""
    if name not in SETTINGS:
        raise Refused(
            f"there is no setting {name}: use {listed([*SETTINGS, 'leaders', 'groups'], 'or')}"
        )
    field, lowest, highest = SETTINGS[name]
    if not lowest <= value <= highest:
        raise Refused(f"{name}={value} is not possible: use {lowest} to {highest}")
    after = _with(topology, **{field: value})
    return _with(after, replicas_in_force=min(after.replicas_in_force, after.replicas_wanted))


def prefer_leaders(topology: Topology, place: str, seen: Seen) -> Topology:
    """Let the members at *place* lead the partitions of which they have replicas."""
    if place != SPREAD:
        if not any(topology.with_zone(each).is_at(place) for each in topology.members):
            raise Refused(
                f"leaders cannot be {place[:80]!r}: use {SPREAD}, or node:NAME or zone:NAME with a "
                "name from kvcli member list"
            )
        if topology.cluster_version < LEADERS_SINCE:
            # Not `Unavailable`, which is reported as a missing majority.
            raise Refused(str(too_low(LEADERS_SINCE, topology.cluster_version, seen.supports)))
    return _with(topology, leaders=place)


def want_layout(topology: Topology, layout: str, seen: Seen) -> Topology:
    """`kvtwist.core.controller.layout` switches afterwards."""
    if layout not in LAYOUTS:
        raise Refused(f"groups cannot be {layout[:80]!r}: use {listed(LAYOUTS, 'or')}")
    if topology.cluster_version < SHARED_LOG_SINCE:
        raise Refused(str(too_low(SHARED_LOG_SINCE, topology.cluster_version, seen.supports)))
    return _with(topology, layout=layout)


def revoke(topology: Topology, serials: Collection[str]) -> Topology:
    """Let no node accept certificates with these serial numbers any more. That is for ever."""
    if wrong := [each for each in serials if not SERIAL.fullmatch(each)]:
        raise Refused(f"{wrong[0][:80]!r} is no serial number of a certificate")
    revoked = {*topology.revoked, *serials}
    if len(revoked) > REVOKED_MAX:
        raise Refused(
            f"{REVOKED_MAX} certificates are revoked, and no more are possible: make a new "
            "CA (docs/operations/security.md)"
        )
    return _with(topology, revoked=tuple(sorted(revoked)))


def pause(topology: Topology) -> Topology:
    """Let no move and no repair begin."""
    return _with(topology, is_paused=True)


def resume(topology: Topology) -> Topology:
    return _with(topology, is_paused=False)


def move(topology: Topology, group: int, source: str, target: str) -> Topology:
    """Let member *target* have the replica of *group* that member *source* has.

    The planner moves it back, unless the map is paused. The tests use this to move replicas at any
    time. No command of ``kvcli`` does.
    """
    row = topology.groups.get(group)
    if row is None or _member(topology, target) is None:
        raise Refused(f"there is no group {group}, or no member {target}")
    replica = row.replica_of(source)
    if target in row.members and source not in row.members:
        return topology
    if replica is None or source not in row.members or target in row.members:
        partition = partition_of_group(group)
        raise Refused(
            f"partition {partition} is on {', '.join(row.members)}: it cannot move from {source} "
            f"to {target}"
        )
    return topology.with_groups(row.with_voter(target, before=replica).without_voter(replica))


def _check_gone(topology: Topology, name: str, seen: Seen) -> None:
    """Check that the cluster can go on without a member."""
    if not seen.is_silent(name):
        raise Refused(f"{name} is alive: stop it, or use kvcli member decommission {name}")
    rows = {
        partition: row
        for partition in range(topology.settings.partitions)
        if (row := topology.row_of(partition)).replica_of(name) and not seen.has_majority(row)
    }
    if not rows:
        return
    silent = {
        other
        for row in rows.values()
        for other in seen.silent_seconds
        if other != name and row.replica_of(other)
    }
    has, them = ("has", "it") if len(rows) == 1 else ("have", "them")
    advice = (
        f"start {listed(silent)}, which {'has' if len(silent) == 1 else 'have'} {them} too"
        if silent
        else f"start it again, or wait for the other replicas of {them}"
    )
    raise Refused(f"{listed_partitions(rows)} {has} no majority without {name}: {advice}")


def _replacement(old: Member, node: Member) -> Member:
    """The node in the place of a member. It keeps the zone, and an active one stays active. So its
    share stays the same."""
    return replace(node, zone=old.zone, state=ACTIVE if old.state == ACTIVE else JOINING)


def _with_lost_disk(topology: Topology, name: str) -> Topology:
    """The map in which no member has the replicas of *name* any more (R11)."""

    def without(row: Group) -> Group:
        replicas = (
            WantedReplica(each.id, None, each.role) if each.member == name else each
            for each in row.replicas
        )
        return replace(row, replicas=tuple(replicas))

    rows = topology.groups.values()
    return topology.with_groups(*(without(row) for row in rows if row.replica_of(name)))


def _member(topology: Topology, name: str) -> Member | None:
    return next((each for each in topology.members if name in (each.name, each.full_name)), None)


def _with_member(topology: Topology, member: Member) -> Topology:
    others = (each for each in topology.members if each.name != member.name)
    members = sorted((*others, member), key=lambda each: each.name)
    return replace(topology, members=tuple(members))


def _with_state(topology: Topology, names: Collection[str], state: str) -> Topology:
    members = (
        replace(each, state=state) if each.name in names or each.full_name in names else each
        for each in topology.members
    )
    return _with(topology, members=tuple(members))


def _with(topology: Topology, **fields: Any) -> Topology:
    """The map with these fields; the same one if it has them already."""
    after = replace(topology, **fields)
    return topology if after == topology else after
