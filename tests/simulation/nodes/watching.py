"""Connects an `Inspector` to all nodes during a run."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from twisted.python.failure import Failure

from kvtwist.core.cluster.groups import Group, is_seal, replicas_at
from kvtwist.core.cluster.topology import Topology
from kvtwist.core.raft import Entry, Message
from kvtwist.core.raft.configuration import AddLearner, Change, Promote
from kvtwist.core.state import entries
from kvtwist.core.state.machine import StateMachine
from kvtwist.node.controller import reconfiguration
from kvtwist.node.controller.map_follower import MapFollower
from kvtwist.node.controller.meta_group import MetaGroup
from kvtwist.node.membership.cluster import Cluster
from kvtwist.node.membership.rollback_detector import RollbackDetector
from kvtwist.node.partitions.callbacks import ReadCallback
from kvtwist.node.replication.driving.applier import Applier
from kvtwist.node.replication.driving.multiraft import MultiRaft
from kvtwist.node.replication.driving.replica import Replica
from kvtwist.node.replication.host import ReplicaHost
from kvtwist.node.replication.messaging.transport import RaftTransport
from kvtwist.node.replication.serving.partition import Partition
from kvtwist.node.replication.serving.reads import Reads
from tests.simulation.nodes.invariants import Inspector
from tests.simulation.nodes.proposals import watch_proposals
from tests.simulation.planting import Patch


@contextmanager
def watched(inspector: Inspector) -> Iterator[None]:
    """A context in which *inspector* gets all events of all nodes."""
    patch = Patch()
    inspector.unwatched = patch.suspended
    try:
        _watch_replicas(patch, inspector)
        _watch_ends(patch, inspector)
        _watch_maps(patch, inspector)
        _watch_controller(patch, inspector)
        _watch_leader(patch, inspector)
        _watch_seals(patch, inspector)
        _watch_copies(patch, inspector)
        _watch_messages(patch, inspector)
        _watch_applying(patch, inspector)
        _watch_reads(patch, inspector)
        inspector.recent_reads.watch(patch)
        _watch_verdicts(patch, inspector)
        watch_proposals(patch, inspector)
        yield
    finally:
        patch.undo()


def _watch_verdicts(patch: Patch, inspector: Inspector) -> None:
    def made(before: Any) -> Any:
        def rolled_back(self: RollbackDetector, evidence: str) -> None:
            inspector.demoted(self._cluster.me.name, evidence)
            before(self, evidence)

        return rolled_back

    patch.replace(RollbackDetector, "rolled_back", made)


def _watch_replicas(patch: Patch, inspector: Inspector) -> None:
    def made_start(before: Any) -> Any:
        def start(self: ReplicaHost, topology: Any) -> None:
            inspector.ledger.founded(topology)
            inspector.members.started(self._name)
            saved = self._versions._cluster.saved
            assert saved is not None
            inspector.following(self._name, saved)
            before(self, topology)
            inspector.holds(self._name, saved)

        return start

    def made_replica(before: Any) -> Any:
        def _make_replica(self: ReplicaHost, group: int, changed: Any) -> Replica:
            replica: Replica = before(self, group, changed)
            inspector.started(self._name, replica, self.topology)
            return replica

        return _make_replica

    def made_collect(before: Any) -> Any:
        def collect_writes(self: Replica, batch: Any) -> Any:
            taken = before(self, batch)
            inspector.taken(self)
            return taken

        return collect_writes

    patch.replace(ReplicaHost, "start", made_start)
    patch.replace(ReplicaHost, "_make_replica", made_replica)
    patch.replace(Replica, "collect_writes", made_collect)


def _watch_ends(patch: Patch, inspector: Inspector) -> None:
    def made_stop(before: Any) -> Any:
        def _stop_replica(self: MultiRaft, replica: Replica, failure: Failure) -> None:
            before(self, replica, failure)
            inspector.stopped(replica, failure.value)

        return _stop_replica

    def made_end(before: Any) -> Any:
        def follow(self: MapFollower, topology: Topology) -> None:
            replicas = self._host.replicas
            held = set(replicas.all())
            before(self, topology)
            inspector.ended(self._cluster.me.name, held - replicas.all().keys())

        return follow

    patch.replace(MultiRaft, "_stop_replica", made_stop)
    patch.replace(MapFollower, "follow", made_end)


def _watch_maps(patch: Patch, inspector: Inspector) -> None:
    def made_write_command(before: Any) -> Any:
        def _write_command(self: MetaGroup, replica: Any, topology: Topology, epoch: int) -> Any:
            inspector.changing_map(topology, epoch)
            return before(self, replica, topology, epoch)

        return _write_command

    def made_follow(before: Any) -> Any:
        def follow(self: Cluster, topology: Topology) -> None:
            inspector.following(self.me.name, topology)
            inspector.holds(self.me.name, topology)
            before(self, topology)

        return follow

    patch.replace(MetaGroup, "_write_command", made_write_command)
    patch.replace(Cluster, "follow", made_follow)


STEPS = (
    "plan",
    "follow",
    "create",
    "fence",
    "add",
    "copy",
    "promote",
    "hand over",
    "remove",
    "drop",
    "delete",
)
"""The steps of a move, in their order: `kvtwist.node.controller.reconfiguration`."""
SWITCH_STEPS = ("begin", "seal", "report", "decide", "switch")
"""Those of `kvtwist.core.controller.layout`."""


def _watch_controller(patch: Patch, inspector: Inspector) -> None:
    """Report the steps of moves that change or follow the map. What a step does has not left the
    memory of its node yet."""

    def made_write(before: Any) -> Any:
        def _write(self: MetaGroup, replica: Any, topology: Topology, *rest: Any) -> Any:
            known = self._cluster.founded()
            inspector.members.proposed(self._cluster.me.name, known, topology)
            inspector.layouts.proposed(known, topology)
            groups = known.groups
            if known.seal != topology.seal:
                inspector.on_step(self._cluster.me.name, "decide" if known.seal else "begin")
            elif any(_ids(groups[id]) - _ids(row) for id, row in topology.groups.items()):
                inspector.on_step(self._cluster.me.name, "drop")
            elif groups != topology.groups:
                inspector.on_step(self._cluster.me.name, "plan")
            return before(self, replica, topology, *rest)

        return _write

    def made_follow(before: Any) -> Any:
        def follow(self: MapFollower, topology: Topology) -> None:
            name, was_saving = self._cluster.me.name, self._is_saving
            now = replicas_at(name, self._host.groups).items()
            before(self, topology)
            if self._is_saving and not was_saving:
                later = replicas_at(name, topology.groups).items()
                step = "delete" if now - later else "create" if later - now else "follow"
                if topology.origin != self._host.topology.origin:
                    step = "switch"
                inspector.on_step(name, step)

        return follow

    patch.replace(MetaGroup, "_write", made_write)
    patch.replace(MapFollower, "follow", made_follow)


def _watch_seals(patch: Patch, inspector: Inspector) -> None:
    def made_sync(before: Any) -> Any:
        async def sync_seal(self: ReplicaHost) -> Any:
            if highest := await before(self):
                inspector.on_step(self._name, "report")
            return highest

        return sync_seal

    patch.replace(ReplicaHost, "sync_seal", made_sync)


def _watch_leader(patch: Patch, inspector: Inspector) -> None:
    """Report the steps of moves that the leader of a group does."""

    def made_fence(before: Any) -> Any:
        def _propose_generation(replica: Replica, after: int) -> None:
            inspector.step(replica, "seal" if is_seal(after) else "fence")
            before(replica, after)

        return _propose_generation

    def made_change(before: Any) -> Any:
        def change_membership(self: Replica, change: Change) -> bool:
            inspector.changing(self, change)
            is_proposed: bool = before(self, change)
            if is_proposed:
                kinds = {AddLearner: "add", Promote: "promote"}
                inspector.step(self, kinds.get(type(change), "remove"))
            return is_proposed

        return change_membership

    def made_hand_over(before: Any) -> Any:
        def hand_over(self: Replica, to: int) -> bool:
            is_begun: bool = before(self, to)
            if is_begun and inspector.must_go(self):
                inspector.step(self, "hand over")
            return is_begun

        return hand_over

    patch.replace(reconfiguration, "_propose_generation", made_fence)
    patch.replace(Replica, "change_membership", made_change)
    patch.replace(Replica, "hand_over", made_hand_over)


def _watch_copies(patch: Patch, inspector: Inspector) -> None:
    def made_install(before: Any) -> Any:
        def install(self: Replica, *snapshot: Any) -> Any:
            inspector.step(self, "copy")
            return before(self, *snapshot)

        return install

    patch.replace(Replica, "install", made_install)


def _ids(group: Group) -> set[int]:
    return {each.id for each in group.replicas}


def _watch_messages(patch: Patch, inspector: Inspector) -> None:
    def made_received(before: Any) -> Any:
        def _message_received(self: RaftTransport, peer: Any, can_lead: bool) -> None:
            inspector.members.heard(self._name, peer.member.name)
            before(self, peer, can_lead)

        return _message_received

    patch.replace(RaftTransport, "_message_received", made_received)

    def made_send(before: Any) -> Any:
        def send(self: RaftTransport, group: int, message: Message) -> None:
            inspector.sending(self._name, group, message)
            before(self, group, message)

        return send

    patch.replace(RaftTransport, "send", made_send)


def _watch_applying(patch: Patch, inspector: Inspector) -> None:
    def made_carry_out(before: Any) -> Any:
        def _carry_out(self: Applier, entry: Entry, command: Any, first: Partition) -> None:
            replica = inspector.replica_of(self)
            inspector.applying(replica, entry)
            revisions = [each.revision for each in replica.partitions]
            before(self, entry, command, first)
            inspector.applied(replica, entry, command, revisions)

        return _carry_out

    def made_machine(before: Any) -> Any:
        def apply_command(self: StateMachine, index: int, command: Any) -> Any:
            answer = before(self, index, command)
            inspector.answered(answer)
            return answer

        return apply_command

    def made_joint(before: Any) -> Any:
        def commit_jointly(*arguments: Any) -> Any:
            answer = before(*arguments)
            inspector.answered(answer)
            return answer

        return commit_jointly

    def made_have_fetched(before: Any) -> Any:
        def add_fetched(self: Applier, found: Any) -> None:
            state = self.states[0]
            before(self, found)
            if self.states[0] is not state:
                inspector.installed(inspector.replica_of(self))

        return add_fetched

    patch.replace(Applier, "_carry_out", made_carry_out)
    patch.replace(StateMachine, "apply_command", made_machine)
    patch.replace(entries, "commit_jointly", made_joint)
    patch.replace(Applier, "add_fetched", made_have_fetched)


def _watch_reads(patch: Patch, inspector: Inspector) -> None:
    def made_submit_read(before: Any) -> Any:
        def submit_read(self: Partition, reader: ReadCallback) -> Any:
            inspector.asked(self, reader)
            return before(self, reader)

        return submit_read

    def made_answer(before: Any) -> Any:
        def answer(self: Reads, *rest: Any) -> Any:
            inspector.reading(self)
            return before(self, *rest)

        return answer

    def made_cached_page(before: Any) -> Any:
        def cached_page(self: Partition, wanted: Any) -> Any:
            if (page := before(self, wanted)) is not None:
                inspector.counts["cached pages"] += 1
                inspector.check_cached_ranges(self)
            return page

        return cached_page

    patch.replace(Partition, "cached_page", made_cached_page)
    patch.replace(Partition, "submit_read", made_submit_read)
    patch.replace(Reads, "answer", made_answer)
