"""The data of a node that keeps it on disk, with a replica of each group that the topology assigns
to it.

Each partition is a Raft group (`kvtwist.core.cluster.groups`). The leader proposes a write. When a
majority has it on disk, the leader applies and answers it. A read is answered when a majority has
confirmed the leader, so it sees all earlier writes.

This is the data path. `kvtwist.node.controller` decides which replicas it has.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.protocols import amp

from kvtwist.core.cluster.groups import META, Group, group_of, partition_of_group, replicas_at
from kvtwist.core.cluster.topology import Topology
from kvtwist.core.raft.quorum import majority
from kvtwist.core.state.answers import Answer
from kvtwist.core.state.changes import ChangeHistory, NodeHistory
from kvtwist.core.state.scan import FoundPage, ScanPage, ScanRange
from kvtwist.errors import DiskFull, KvtwistError, NotLeader, Unavailable
from kvtwist.node.events import NodeEvents
from kvtwist.node.membership.liveness import NodeLiveness
from kvtwist.node.membership.versions import MemberVersions
from kvtwist.node.membership.witness import Witness
from kvtwist.node.partitions.callbacks import SubmittedRequest
from kvtwist.node.partitions.parked_reads import WaitingRead
from kvtwist.node.partitions.reader import PartitionReader, open_partition
from kvtwist.node.partitions.status import NodeStatus, PartitionFigures, StatusPage
from kvtwist.node.replication.leader_balancer import LeaderBalancer
from kvtwist.node.replication.multiraft import MultiRaft
from kvtwist.node.replication.recovery import ReplicaRecovery
from kvtwist.node.replication.replica import MakeCommand, Replica
from kvtwist.node.replication.stalls import Stalls
from kvtwist.node.replication.status import node_status, partition_figures, status_page
from kvtwist.node.replication.transport import RaftTransport
from kvtwist.node.snapshots.receiver import SnapshotReceiver
from kvtwist.node.snapshots.sender import SnapshotSender
from kvtwist.storage.engine import Batch, Engine
from kvtwist.storage.layout import TRANSACTION, group_key
from kvtwist.storage.opening import Storage
from kvtwist.storage.states import remove_group, scan_end, scan_group
from kvtwist.storage.store import StoreCondition
from kvtwist.wire.connection.connection import Connection, Responder
from kvtwist.wire.connection.write_batch import WriteBatch

HAND_OVER_SECONDS_MAX: Final = 1.0
"""How long a node that stops waits until other nodes lead its groups."""
_POLL_SECONDS: Final = 0.02
_OPEN: Final = StoreCondition.OPEN  # faster than a look-up in the enum


class RaftPartitions:
    """`kvtwist.node.partitions.interface.Partitions` on disk.

    :param transport: sends messages to the other nodes.
    :param write_batch: is shared by all connections of the node.
    :param on_fatal_error: called once, when the node cannot go on.
    :param random: numbers from 0 to 1, for election timeouts.
    :param history: gets the changes of all partitions.

    :ivar on_tick: called with the number of each tick of the replicas.
    :ivar on_transactions: the `Replica.on_transactions` of all replicas. Set it before the start.
    """

    def __init__(
        self,
        reactor: Any,
        name: str,
        storage: Storage,
        transport: RaftTransport,
        liveness: NodeLiveness,
        witness: Witness,
        write_batch: WriteBatch,
        on_fatal_error: Callable[[KvtwistError], None],
        seconds: Callable[[], float],
        random: Callable[[], float],
        events: NodeEvents,
        versions: MemberVersions,
        history: NodeHistory,
    ) -> None:
        self.history = history
        self.on_tick: Callable[[int], None] = lambda number: None
        self.on_transactions: Callable[[Replica], None] = lambda _: None
        self._name = name
        self._events = events
        self._store = store = storage.store
        self._seconds = seconds
        self._recovery = ReplicaRecovery(name, storage.directory, random)
        self._reactor = reactor
        self._transport = transport
        self._liveness = liveness
        self._witness = witness
        self._versions = versions
        self._leader_balancer = LeaderBalancer(name, liveness, events)
        self._snapshot_sender = SnapshotSender(reactor, store, transport.bulk_to, seconds, events)
        self._snapshot_receiver = SnapshotReceiver(reactor, store, self._snapshot_target, seconds)
        store.on_failed(lambda error: events.add("disk", condition="failed", reason=str(error)))
        self._multiraft = MultiRaft(
            reactor,
            store,
            transport,
            witness,
            write_batch,
            self._make_replica,
            on_fatal_error,
            lambda number: self.on_tick(number),
            events,
        )
        self._stalls = Stalls()
        self._is_running = False
        self._groups: Mapping[int, Group] = {}
        store.on_full(self._store_full)

    @property
    def replicas(self) -> MultiRaft:
        return self._multiraft

    @property
    def key_count(self) -> int:
        """In all partitions that this node has a replica of."""
        replicas = self._multiraft.all()
        return sum(each.key_count for group, each in replicas.items() if group != META)

    def start(self, topology: Topology) -> None:
        """Load or create the replicas of this node. This waits for the disk.

        :raises StorageError: when the store is damaged.
        """
        self._groups = self._events.groups = topology.groups
        self._multiraft.start(self._recovery.load(topology))
        self._snapshot_sender.bytes_per_second = topology.move_bytes_per_second
        self._snapshot_sender.start()
        self._liveness.start(self._node_silent)
        self._transport.start(topology, self._multiraft.step, self._node_returned, self._node_stops)
        self._is_running = True

    def stop(self, why: KvtwistError) -> Deferred[None]:
        """Stop all replicas and close the store."""
        if self._is_running:
            self._is_running = False
            self._snapshot_sender.stop()
            self._snapshot_receiver.stop()
            self._multiraft.stop(why)
        return self._store.close()

    def leads(self, number: int) -> bool:
        """Whether this node leads the partition, as far as it knows."""
        replica = self._multiraft.all().get(group_of(number))
        return replica is not None and replica.leads

    def leader(self, number: int) -> str | None:
        """The leader of the partition, as far as the replica here knows.

        Empty if the replica knows no leader. ``None`` if this node has no replica, or one that may
        never learn of the next leader: it is not a voter yet, or has to go. The group does not tell
        a replica that it has removed it.
        """
        id = group_of(number)
        replica, group = self._multiraft.all().get(id), self._groups.get(id)
        if replica is None or group is None:
            return None
        leader = group.member_of(replica.raft.leader)
        if leader is None and not (replica.is_voter and replica.raft.replica in group.voters):
            return None
        return leader or ""

    def is_alive(self, name: str) -> bool:
        """Whether *name* has sent a message within an election timeout."""
        return name == self._name or self._liveness.is_alive(name)

    def submit(self, number: int, request: SubmittedRequest) -> None:
        """Propose a write, or start a read. *request* is called back.

        :raises NotLeader: when another node leads the partition.
        :raises KvtwistError: when nothing was done for another reason.
        """
        replica = self.leading_replica(number, request.is_stale)
        if request.is_read:
            error = replica.submit_read(request)
        else:
            if self._store.condition is not _OPEN:
                raise DiskFull(f"{self._name} cannot write: {self._store.trouble}")
            entry = request.entry(replica.stamp_ms(), replica.generation)
            error = replica.submit_write(entry, request)
        if error is not None:
            raise error

    def propose(self, number: int, make_command: MakeCommand) -> Deferred[Answer]:
        """Propose a command of this node's own. It raises as `submit` does."""
        replica = self.leading_replica(number)
        if self._store.condition is not _OPEN:
            raise DiskFull(f"{self._name} cannot write: {self._store.trouble}")
        return replica.propose(make_command)

    def leading_replica(self, number: int, or_voter: bool = False) -> Replica:
        """This node's replica of the partition, which must be the leader.

        :param or_voter: whether any voter will do.
        :raises NotLeader: when it is not.
        :raises Unavailable: when the replica has stopped, or all replicas have.
        """
        group = group_of(number)
        replica = self._multiraft.all().get(group)
        if replica is not None and (replica.leads or (or_voter and replica.is_voter)):
            if not self._transport.has_tried_all:  # a member may know that this is an old copy
                raise NotLeader(f"{self._name} is starting")
            return replica
        if group in self._multiraft.stopped() or not self._multiraft.all():
            why = self._stop_reason(group)
            raise Unavailable(f"{self._name} cannot serve partition {number}: {why}")
        leader = self.leader(number) or ""
        raise NotLeader(f"{self._name} does not lead partition {number}", leader=leader)

    def _stop_reason(self, group: int) -> str:
        """Why this node's replica of *group* has stopped."""
        stopped = self._multiraft.stopped().get(group)
        return str(stopped.stop_reason) if stopped is not None else self._store.trouble

    def open_reader(self, number: int, is_confirmed: bool) -> Deferred[PartitionReader]:
        """A reader for a backup of the partition, with all changes that were answered before."""
        replica = self.leading_replica(number)
        if self._store.condition is not _OPEN:
            raise DiskFull(f"{self._name} cannot be backed up: {self._store.trouble}")
        saved = replica.when_saved() if is_confirmed else replica.applied_is_saved()
        return saved.addCallback(
            lambda _: open_partition(self._store, replica.group, for_backup=True)
        )

    def scan(self, number: int, wanted: ScanRange) -> Deferred[FoundPage]:
        replica = self.leading_replica(number)

        def read(engine: Engine) -> ScanPage:
            items_end = group_key(TRANSACTION, replica.group + 1)
            with engine.view(scan_end(engine, replica.group, wanted), items_end) as view:
                return scan_group(view, replica.group, wanted)

        page = replica.when_saved().addCallback(lambda _: self._store.read(read))
        return page.addCallback(lambda page: page.found_at(replica.stamp_ms()))

    def changes(self, number: int, or_voter: bool = False) -> ChangeHistory | None:
        return self.leading_replica(number, or_voter).history

    def catch_up(self, number: int) -> Deferred[None]:
        return self.leading_replica(number).catch_up()

    def wait(self, number: int, key: bytes, version: int) -> WaitingRead:
        replica = self.leading_replica(number)
        read = WaitingRead(key, version, replica.parked_reads)
        error = replica.submit_read(read)
        if error is not None:
            raise error
        return read

    def on_full(self, notify: Callable[[], None]) -> None:
        self._store.on_full(notify)

    def describe(self, first: int, count: int) -> StatusPage:
        """Status of at most *count* replicas, from group *first* on."""
        replicas = {**self._multiraft.all(), **self._multiraft.stopped()}
        return status_page(replicas, self._groups, self._is_linked, first, count, self._stalls)

    def _is_linked(self, name: str) -> bool:
        """Whether messages travel to the member and back."""
        return self._liveness.is_alive(name) and self._transport.has_link_to(name)

    def _can_store(self, name: str) -> bool:
        return self._is_linked(name) and self._liveness.alive_ticks(name) > 0

    def node_status(self) -> NodeStatus:
        return node_status(self._multiraft.all(), self._store)

    def figures(self) -> PartitionFigures:
        replicas = {**self._multiraft.all(), **self._multiraft.stopped()}
        can_write = self._store.condition is _OPEN
        return partition_figures(replicas, self._groups, self._can_store, can_write, self._stalls)

    def trouble(self) -> str:
        """The disk accepts no writes, or this node does not hear a majority of the members that
        have replicas."""
        if self._store.condition is not _OPEN:
            return f"{self._name} cannot write: {self._store.trouble}"
        members = {name for group in self._groups.values() for name in group.members}
        others = members - {self._name}
        heard, total = 1 + sum(map(self._liveness.has_heard, others)), 1 + len(others)
        if heard < majority(total):
            hears = f"{heard - 1} of the {total - 1} other members"
            advice = self._witness.trouble() or "start them, or repair the network"
            return f"{self._name} hears {hears}: {advice}"
        return ""

    def responders(self) -> Mapping[type[amp.Command], Responder]:
        """For the commands that carry snapshots."""
        return self._snapshot_receiver.responders()

    def _snapshot_target(self, connection: Connection, group: int, sender: int, to: int) -> Replica:
        """The replica here that the other end wants to send a snapshot to."""
        self._transport.check_sender(connection, group, sender, to)
        replica = self._multiraft.all().get(group)
        if replica is None:
            raise Unavailable(f"{self._name} cannot take a snapshot: {self._stop_reason(group)}")
        return replica

    # -- leaders --------------------------------------------------------------------------------

    def led_groups(self) -> Iterator[tuple[Group, Replica]]:
        for id, replica in self._multiraft.all().items():
            if replica.leads:
                yield self._groups[id], replica

    def balance_leaders(self, changing: Container[int]) -> None:
        """Hand leaderships to their owners, except in groups whose replicas are *changing*.

        With a full disk, hand them to anyone: at the first attempt nobody may have been able.
        """
        if self._transport.is_willing:
            settled = (each for each in self.led_groups() if each[0].id not in changing)
            self._leader_balancer.balance(settled)
        elif self._store.condition is StoreCondition.FULL:
            self._leader_balancer.hand_over_all(self.led_groups(), "disk")

    def note_stalls(self, tick: int) -> None:
        self._stalls.look(tick, self.led_groups())

    def _node_silent(self, name: str) -> None:
        """Node *name* has become silent.

        Groups that it led may need another leader. Groups that this node leads may have lost their
        majority. Then the leader steps down, but in a quiescent group it must be woken first.
        """
        for id, replica in self._multiraft.all().items():
            if replica.raft.leader == self._groups[id].replica_of(name):
                replica.suspect()
        for group, replica in self.led_groups():
            voters = replica.raft.configuration.voters
            alive = sum(self.is_alive(group.member_of(voter) or "") for voter in voters)
            if alive < majority(len(voters)):
                replica.wake()

    def _node_returned(self, name: str) -> None:
        """Node *name* may have missed entries: wake the groups that this node leads, so that they
        send them."""
        for group, replica in self.led_groups():
            if group.replica_of(name):
                replica.wake()

    def _node_stops(self, name: str) -> None:
        """Node *name* is stopping, or its disk is full. Its groups may soon have no majority."""
        for group, replica in self.led_groups():
            if group.replica_of(name):
                replica.save_time()

    def _hand_over_all(self, cause: str) -> None:
        """This node cannot write, or is stopping: have other nodes lead (S2)."""
        self._transport.is_willing = False
        self._transport.send_pulses()
        self._leader_balancer.hand_over_all(self.led_groups(), cause)

    def _store_full(self) -> None:
        self._events.add("disk", condition="full", reason=self._store.trouble)
        self._hand_over_all("disk")

    def reload(self) -> None:
        """The disk has room again: load all replicas from it."""
        self._multiraft.restart(self._recovery.held())
        self._events.add("disk", condition="open")
        self._transport.is_willing = True

    async def hand_over(self) -> None:
        """This node is stopping: hand over its leaderships, and let its groups save their log time.
        Wait for both for a limited time."""
        expiring = {
            each: each.applied_ms
            for each in self._multiraft.all().values()
            if each.next_expiry_ms() is not None
        }
        self._node_stops(self._name)
        self._hand_over_all("stopping")
        for _ in range(int(HAND_OVER_SECONDS_MAX / _POLL_SECONDS)):
            if not any(
                (each.leads and not each.is_alone)
                or (each.raft.leader and each.applied_ms == expiring.get(each))
                for each in self._multiraft.all().values()
            ):
                return
            await deferLater(self._reactor, _POLL_SECONDS, lambda: None)

    # -- the map --------------------------------------------------------------------------------

    def change_replicas(self, topology: Topology, batch: Batch) -> list[int]:
        """End the replicas that *topology* no longer has here. *batch* deletes their data, and
        creates that of the new replicas. Returns the groups of the new ones."""
        before = replicas_at(self._name, self._groups).items()
        after = replicas_at(self._name, topology.groups).items()
        ended = [group for group, _ in sorted(before - after)]
        added = [group for group, _ in sorted(after - before)]
        self._snapshot_receiver.end(ended)
        self._multiraft.end(ended)
        for partition in map(partition_of_group, ended):
            if partition is not None:
                self.history.end(partition)
        for group in ended:
            remove_group(batch, group)
        self._recovery.create(batch, topology, added)
        return added

    def work_with(self, topology: Topology, added: Iterable[int] = ()) -> None:
        """The disk has this map, and the data of the replicas *added*."""
        self._groups = self._events.groups = topology.groups
        self._recovery.follow(topology, added)
        self._snapshot_sender.bytes_per_second = topology.move_bytes_per_second

    def _make_replica(self, id: int, on_change: Callable[[Replica], None]) -> Replica:
        raft, state = self._recovery.replica(self._groups[id])
        partition, machine = partition_of_group(id), state.machine
        if partition is not None:
            machine.history = self.history.begin(partition, machine.revision)
        replica = Replica(
            id,
            raft,
            state,
            raft.last_index,
            self._seconds,
            on_change,
            self._transport.send,
            self._snapshot_sender.request,
            self._multiraft.learner_logs_bytes,
            self._versions.refusal,
        )
        replica.on_transactions = self.on_transactions
        on_change(replica)
        return replica
