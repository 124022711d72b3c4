"""The state of a node and of its replicas, for `kvcli status`.

Nothing else depends on it. It is computed only on request.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import replace

from kvtwist.core.cluster.groups import META, Group, partition_of_group
from kvtwist.core.raft import Role
from kvtwist.core.raft_terms import majority
from kvtwist.core.status.replica_status import (
    STALL_MS,
    FollowerProgress,
    OtherReplica,
    ReplicaStatus,
)
from kvtwist.node.partitions.status import NodeStatus, PartitionStats, StatusPage
from kvtwist.node.replication.driving.replica import Replica
from kvtwist.node.replication.serving.partition import Partition
from kvtwist.node.replication.stalls import COMMIT, Stalls
from kvtwist.node.ticks import TICK_SECONDS
from kvtwist.storage.store import Store, StoreCondition

IsAlive = Callable[[str], bool]
"""Whether this node hears the member with that name, and has a connection to it."""


def status_page(
    replicas: Mapping[int, Replica],
    groups: Mapping[int, Group],
    is_alive: IsAlive,
    first: int,
    count: int,
    stalls: Stalls,
    ping_seconds: Callable[[str], float],
) -> StatusPage:
    """Describe *count* partitions by their stored ids, from *first* on. Those that share a log
    differ only in their data."""
    found = {each.stored_id: each for replica in replicas.values() for each in replica.partitions}
    ids = sorted(id for id in found if id >= first)
    described: dict[int, ReplicaStatus] = {}
    rows = []
    for id in ids[:count]:
        group, machine = found[id].group, found[id].machine
        if group not in described:
            described[group] = describe(
                replicas[group], groups[group], is_alive, stalls, ping_seconds
            )
        row = replace(described[group], key_count=machine.key_count, data_bytes=machine.data_bytes)
        rows.append(replace(row, group=id, partition=partition_of_group(id)))
    return StatusPage(rows, ids[count] if ids[count:] else 0)


def node_status(partitions: Collection[Partition], store: Store) -> NodeStatus:
    """Describe the node that holds *partitions*."""
    leads = sum(each.leads for each in partitions)
    problem = "" if store.condition is StoreCondition.OPEN else store.problem
    return NodeStatus(leads, len(partitions), store.condition.value, problem)


def partition_stats(
    replicas: Mapping[int, Replica],
    groups: Mapping[int, Group],
    is_alive: IsAlive,
    can_write: bool,
    stalls: Stalls,
    first_index: int,
) -> PartitionStats:
    """Compute the partition metrics of the node that holds *replicas*.

    The meta group is left out. Each other replica adds to the stats as far as it qualifies:

    1. Any replica counts its applied and synced entries.
    2. A leader that can write, and has committed in its term, counts waiting entries and lags.
    3. If it can also commit now, it counts its keys, and its partitions as complete or missing a
       replica. So an unavailable partition is in neither figure.

    :param is_alive: must be false for a member whose disk is full, too.
    :param can_write: whether the disk accepts writes. Otherwise no partition is usable here.
    :param first_index: where the logs began.
    """
    complete = missing = key_count = waiting = applied = synced = 0
    lags: dict[str, int] = {}
    for id, replica in replicas.items():
        if id == META:
            continue
        raft, group = replica.raft, groups[id]
        applied += max(0, replica.applied_index - first_index)
        synced += max(0, raft.last_index - first_index)
        # A new leader serves nothing until it has committed an entry of its own term.
        if not (can_write and replica.leads and raft.log.term_at(raft.commit_index) == raft.term):
            continue
        status = describe(replica, group, is_alive, stalls)
        waiting += status.last - status.commit
        for other in status.others:
            lags[other.member] = max(status.lag(other) or 0, lags.get(other.member, 0))
        voters = len(status.voters)
        followers = [each.progress for each in status.others if each.is_voter]
        alive = [each for each in followers if each is not None and each.is_alive]
        # A follower that needs a snapshot answers heartbeats, but acknowledges no entries.
        storing = sum(not each.needs_snapshot for each in alive)
        # The leader itself is no voter while it is being removed.
        if status.is_stuck or status.is_voter + storing < majority(voters):
            continue
        key_count += status.key_count
        # Complete means that all voters are current, and are as many as the map wants. So a
        # new replica that is still a learner is missing only if there are too few voters.
        current = status.is_voter + sum(each.has_caught_up for each in alive)
        is_complete = current == voters >= len(group.voters)
        complete += is_complete * len(replica.partitions)
        missing += (not is_complete) * len(replica.partitions)
    return PartitionStats(complete, missing, key_count, waiting, applied, synced, lags)


def describe(
    replica: Replica,
    group: Group,
    is_alive: IsAlive,
    stalls: Stalls,
    ping_seconds: Callable[[str], float] = lambda _: 0.0,
) -> ReplicaStatus:
    """Describe one replica."""
    raft = replica.raft
    configuration = raft.configuration
    others = tuple(
        OtherReplica(
            other,
            (member := group.member_of(other) or ""),
            other in configuration.voters,
            _follower_progress(replica, other, is_alive(member), stalls, ping_seconds(member)),
        )
        for other in configuration.replicas
        if other != raft.replica
    )
    return ReplicaStatus(
        group=group.id,
        partition=partition_of_group(group.id),
        replica=raft.replica,
        role=Role.FOLLOWER if replica.stop_reason else raft.role,
        term=raft.term,
        leader=raft.leader,
        commit=raft.commit_index,
        applied=replica.applied_index,
        last=raft.last_index,
        compacted=raft.log.compacted_index,
        is_quiescent=raft.is_quiescent,
        is_voter=raft.replica in configuration.voters,
        has_confirmed=raft.log.term_at(raft.commit_index) == raft.term,
        key_count=replica.key_count,
        data_bytes=replica.data_bytes,
        others=others,
        stopped=str(replica.stop_reason or ""),
        stalled_ms=stalls.stalled_ms(replica, COMMIT, raft.commit_index),
        # A replica whose sync hangs misses entries too, but that is no replay.
        is_replaying=replica.is_replaying and raft.write_ticks * TICK_SECONDS * 1000 < STALL_MS / 2,
    )


def _follower_progress(
    replica: Replica, follower: int, is_node_alive: bool, stalls: Stalls, ping_seconds: float
) -> FollowerProgress | None:
    """What *replica* knows about a follower, if it leads.

    A quiescent group sends no heartbeats, and a group that has just woken counts all followers as
    alive. So the follower's node must be alive as well.
    """
    raft = replica.raft
    progress = raft.progress().get(follower)
    if progress is None:
        return None
    transfers = replica.followers.transfers(follower)
    return FollowerProgress(
        match=progress.match,
        is_alive=is_node_alive and (raft.is_quiescent or progress.is_alive),
        sending=progress.sending,
        has_caught_up=raft.has_caught_up(follower),
        snapshot_index=progress.pending_snapshot_index,
        outdated_snapshots=replica.followers.outdated_snapshots(follower),
        stalled_ms=stalls.stalled_ms(replica, follower, progress.match),
        is_catching_up=replica.followers.is_catching_up(follower),
        snapshot_bytes=transfers.size_bytes,
        sent_bytes=transfers.sent_bytes,
        failed_snapshots=transfers.failures,
        snapshot_error=transfers.error,
        ping_ms=round(1000 * ping_seconds),
    )
