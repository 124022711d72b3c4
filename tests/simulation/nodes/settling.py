"""Whether the cluster has finished all moves, and every replica is where the map wants it."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from kvtwist.core.cluster.groups import AUTO, ONE, Group
from kvtwist.core.cluster.topology import ACTIVE, Topology, place_groups
from kvtwist.core.controller.rows import useful_voters
from kvtwist.core.raft import Configuration
from kvtwist.node.controller.meta_group import MetaGroup
from kvtwist.node.replication.driving.multiraft import MultiRaft
from tests.inside import controller_of, partitions_of
from tests.simulation.nodes.ledger import groups_in
from tests.simulation.nodes.supervised import SupervisedMachine


def replicas_of(machine: SupervisedMachine) -> MultiRaft:
    replicas = partitions_of(machine.node).replicas
    assert isinstance(replicas, MultiRaft)
    return replicas


def meta_group_of(machine: SupervisedMachine) -> MetaGroup:
    meta_group = controller_of(machine.node)._meta_group
    assert isinstance(meta_group, MetaGroup)
    return meta_group


def unsettled(machines: Sequence[SupervisedMachine]) -> Iterator[str]:
    """What is still to be done, for people. Nothing, if the cluster is as its map wants it, and the
    map is as its members want it.

    :param machines: those that should run a member now.
    """
    maps = {each.name: each.node.cluster.saved if each.is_up else None for each in machines}
    latest = max(
        (each for each in maps.values() if each), key=lambda each: each.epoch, default=None
    )
    for name, topology in maps.items():
        if topology is None or topology != latest:
            yield f"{name} has map {topology and topology.epoch}, not {latest and latest.epoch}"
            return
    assert latest is not None, "there are members"
    now = {machine.name: (machine.address, machine.config.zone) for machine in machines}
    for member in latest.members:
        if member.state != ACTIVE:
            yield f"{member.name} is {member.state}"
        if (member.address, member.zone) != now.get(member.name):
            yield f"the map has {member}, which is at {now.get(member.name)}"
    for machine in machines:
        if meta_group_of(machine)._requests:
            yield f"{machine.name} has requests for another map"
    yield from (f"the row is {row}" for row in latest.groups.values() if row.is_under_way)
    yield from _unsettled_layout(latest)
    target = _target(latest)
    for id, row in latest.groups.items():
        if row.members != target[id].members:
            yield f"the row is {row}, not {target[id].members}"
        yield from _unsettled_replicas(row, machines)


def _unsettled_layout(latest: Topology) -> Iterator[str]:
    is_small = len(latest.members) <= latest.replicas_wanted
    wants_one = latest.layout == ONE or (latest.layout == AUTO and is_small)
    if latest.seal or latest.is_shared != (wants_one and latest.settings.partitions > 1):
        yield f"the layout is not {latest.layout}: the seal is {latest.seal}"


def _target(topology: Topology) -> Mapping[int, Group]:
    """The rows that a new cluster of the active members would have."""
    useful = useful_voters(topology.replicas_wanted, len(topology.active))
    count = max(useful, topology.replicas_in_force)  # four founders have four replicas
    return place_groups(topology.on_ring(topology.active_members), topology.settings, count)


def _unsettled_replicas(row: Group, machines: Sequence[SupervisedMachine]) -> Iterator[str]:
    for machine in machines:
        replica = replicas_of(machine).all().get(row.id)
        here = replica.raft.replica if replica is not None else None
        if here != row.replica_of(machine.name):
            yield f"{machine.name} runs replica {here} of {row}"
        if replica is not None and replica.raft.configuration != Configuration(row.voters):
            yield f"{machine.name}: {replica.raft.configuration}, not {row}"


def unequal(machines: Sequence[SupervisedMachine]) -> Iterator[str]:
    """The groups whose replicas have not applied the same entries."""
    applied: dict[int, dict[str, int]] = {}
    for machine in machines:
        for group, replica in replicas_of(machine).all().items():
            applied.setdefault(group, {})[machine.name] = replica.applied_index
    for group, those in applied.items():
        if len({*those.values()}) > 1:
            yield f"group {group} is applied up to {those}"


def strange_data(machines: Sequence[SupervisedMachine]) -> Iterator[str]:
    """The disks with data of a group that they should not have."""
    for machine in machines:
        topology = machine.node.cluster.saved
        assert topology is not None
        rows = (row for row in topology.groups.values() if row.replica_of(machine.name))
        held = {id for row in rows for id in topology.stored_ids(row.id)}
        engine = partitions_of(machine.node)._store._engine
        if strange := groups_in(engine) - held:
            yield f"{machine.name} has data of groups {strange}"
