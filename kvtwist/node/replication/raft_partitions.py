"""The data path of a node with a disk: it brings each request to the replica of its partition.

Each partition is in a Raft group (`kvtwist.core.cluster.groups`). The leader proposes a write. When
a majority has it on disk, the leader applies and answers it. A read is answered when a majority has
confirmed the leader, so it sees all earlier writes.

`kvtwist.node.replication.host` has the replicas.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from operator import itemgetter
from typing import Any, Final

from twisted.internet.defer import Deferred

from kvtwist.core.raft import Role
from kvtwist.core.state.answers import Answer
from kvtwist.core.state.changes import ChangeHistory
from kvtwist.core.state.commands import BulkWrite, Logged, SinglePut, Write, operations_of, uses_of
from kvtwist.core.state.joint import JointCommit
from kvtwist.core.state.machine import StateMachine
from kvtwist.core.state.operations import Delete, Touch
from kvtwist.core.state.range_changes import is_due
from kvtwist.core.state.records import FoundRecord
from kvtwist.core.state.scan import FoundPage, KeyRange, ScanRange
from kvtwist.core.state.steps import Commit
from kvtwist.errors import DiskFull, KvtwistError, NotDone, NotLeader, Overloaded, Unavailable
from kvtwist.node.partitions.callbacks import SubmittedRequest
from kvtwist.node.partitions.interface import PageReceiver
from kvtwist.node.partitions.parked_reads import WaitingRead
from kvtwist.node.partitions.snapshot_reader import PartitionReader, open_partition
from kvtwist.node.replication.host import ReplicaHost
from kvtwist.node.replication.messaging.transport import RaftTransport
from kvtwist.node.replication.serving.partition import MakeCommand, Partition
from kvtwist.node.replication.serving.range_reads import (
    PAGES_PER_VIEW_MAX,
    DirectPageRead,
    PageRead,
    PageReader,
    Settling,
    read_applied,
)
from kvtwist.storage.store import Store, StoreCondition

DISK_QUEUE_SECONDS: Final = 0.15
"""A saturated disk gets so much work at a time. With more, requests wait at the disk, where they
neither take turns nor can be refused."""
_OPEN: Final = StoreCondition.OPEN  # faster than a look-up in the enum


class RaftPartitions:
    """`kvtwist.node.partitions.interface.Watchable` partitions on disk.

    :param name: of this node.
    """

    def __init__(
        self, reactor: Any, name: str, host: ReplicaHost, store: Store, transport: RaftTransport
    ) -> None:
        self.history = host.history
        self.replicas = host.replicas
        self._name = name
        self._host = host
        self._clones = host.clones
        self._store = store
        self._transport = transport
        self._pages = PageReader(reactor, store)

    def is_disk_behind(self) -> bool:
        """Whether the disk is saturated, and has enough to read for the requests that have begun.

        Then further requests wait for admission, where they take turns and can be refused. What
        followers read does not count, because admission cannot limit that.
        """
        load = self._store.read_load
        if not load.is_saturated:
            return False
        room = DISK_QUEUE_SECONDS / load.record_seconds
        for records in self._expected_records():
            room -= records
            if room <= 0:
                return True
        return False

    def _expected_records(self) -> Iterator[float]:
        for reads in self._pages.waiting():
            for read in reads:
                yield read.expected_records
        for replica in self.replicas.all().values():
            if replica.leads:
                yield len(replica.log.proposals.waiting) + len(replica.applier.unread())
            for callbacks in replica.log.rounds.waiting():
                for each in callbacks:
                    yield each.expected_records if isinstance(each, PageRead) else each.is_wanted

    def leads(self, number: int) -> bool:
        """Whether this node leads the partition, as far as it knows."""
        replica = self.replicas.partitions.get(number)
        return replica is not None and replica.leads

    def leader(self, number: int) -> str | None:
        """The leader of the partition, as far as the replica here knows.

        Empty if the replica knows no leader. ``None`` if this node has no replica, or one that may
        never learn of the next leader: it is not a voter yet, or has to go. The group does not tell
        a replica that it has removed it.
        """
        replica = self.replicas.partitions.get(number)
        if replica is None:
            return None
        group = self._host.groups[replica.group]
        leader = group.member_of(replica.raft.leader)
        if leader is None and not (replica.is_voter and replica.raft.replica in group.voters):
            return None
        return leader or ""

    def submit(self, number: int, request: SubmittedRequest) -> None:
        """Propose a write, or start a read, at the leader of a partition. *request* is called back.

        A read starts at once, and any voter may serve a stale one. A write is checked in this
        order:

        1. It is refused if the disk accepts no writes.
        2. It is refused with `KeyLocked` if a transaction holds one of its keys.
        3. It is shed if too many writes wait in the log, unless `_may_shed` exempts it.
        4. It waits in front of a shared log if `LargeWrites` says so. Otherwise it is proposed.

        A `BulkWrite` never waits. It is refused instead, and also if the disk is saturated.

        :raises NotLeader: when another node leads the partition.
        :raises KeyLocked: when a write must wait in the `Partition.lock_queue`.
        :raises KvtwistError: when nothing was done for another reason.
        """
        replica = self.leading_replica(number, request.is_stale)
        if request.is_read:
            # A recent read needs no round of heartbeats if a majority has confirmed one lately.
            is_recent = request.is_recent
            error = (
                replica.submit_recent_read(request) if is_recent else replica.submit_read(request)
            )
        else:
            if self._store.condition is not _OPEN:
                raise DiskFull(f"{self._name} cannot write: {self._store.problem}")
            entry = request.entry(replica.stamp_ms(), replica.log.generation)
            if isinstance(entry, BulkWrite) and self._store.read_load.is_saturated:
                raise Overloaded("a saturated disk must read the records of single writes in turns")
            # The state machine would refuse the entry too, but only after it has cost a commit.
            if replica.lock_queue.held:
                _check_turn(replica, entry)
            # A refused write is certainly not done. One that times out in the log is unknown.
            if replica.is_overloaded and _may_shed(replica, entry):
                raise Overloaded(
                    f"partition {number} is behind with its writes, because of load, slow disks or "
                    "a lost majority: try again later"
                )
            log = replica.log
            # In a shared log, large values would delay the locks of all partitions. A stopped
            # replica would never resume the write, so `submit_write` must refuse it.
            may_wait = log.partition_count > 1 and log.stop_reason is None
            if may_wait and log.large_writes.must_wait(entry):
                if isinstance(entry, BulkWrite):  # a later refusal would fail all its keys
                    raise Overloaded("only the keys of a waiting write must wait behind it")
                resume = partial(self._resume, replica, replica.raft.term, request, entry)
                log.large_writes.add(entry, resume)
                # The coordinator counts a waiting joint commit among the open transactions.
                replica.waiting_joint_commits += isinstance(entry, JointCommit)
                return
            error = replica.submit_write(entry, request)
        if error is not None:
            raise error

    def _resume(
        self, replica: Partition, term: int, request: SubmittedRequest, entry: Logged, _: None
    ) -> None:
        """Propose a write that has waited in front of a shared log since *term*.

        It does not wait for keys that atomic reads have reserved meanwhile: those read again.
        """
        replica.waiting_joint_commits -= isinstance(entry, JointCommit)
        error: KvtwistError | None
        is_leader = replica.raft.role is Role.LEADER
        if replica.log.stop_reason or replica.raft.term != term or not is_leader:
            error = NotLeader(f"{self._name} no longer leads partition {replica.number}")
        elif self._store.condition is not _OPEN:
            error = DiskFull(f"{self._name} cannot write: {self._store.problem}")
        else:
            entry = request.entry(replica.stamp_ms(), replica.log.generation)
            if isinstance(entry, JointCommit):
                entry = self._with_current_stamps(entry)
            error = replica.submit_write(entry, request)
        if error is not None:
            request.lost(error)

    def _with_current_stamps(self, old: JointCommit) -> JointCommit:
        partitions = self.replicas.partitions
        shares = tuple([(at, partitions[at].stamp_ms(), part) for at, _, part in old.shares])
        return JointCommit(
            old.generation, old.session, old.seq, old.lowest_unanswered, old.condition_count, shares
        )

    def propose(self, number: int, make_command: MakeCommand) -> Deferred[Answer]:
        """Propose a command of this node's own. It raises as `submit` does."""
        replica = self.leading_replica(number)
        if self._store.condition is not _OPEN:
            raise DiskFull(f"{self._name} cannot write: {self._store.problem}")
        return replica.propose(make_command)

    def leading_replica(self, number: int, or_voter: bool = False) -> Partition:
        """This node's replica of the partition, which must be the leader.

        :param or_voter: whether any voter will do.
        :raises NotLeader: when it is not.
        :raises Unavailable: when the replica has stopped, or all replicas have.
        """
        replica = self.replicas.partitions.get(number)
        if replica is not None and (replica.leads or (or_voter and replica.is_voter)):
            if not self._transport.has_tried_all:  # a member may know that this is an old copy
                raise NotLeader(f"{self._name} is starting")
            if self._clones.undecided:  # the only voter of a group needs no message
                raise NotLeader(self._clones.problem())
            return replica
        group = self._host.topology.row_of(number).id
        if group in self.replicas.stopped() or not self.replicas.all():
            why = self._host.stop_reason(group)
            raise Unavailable(f"{self._name} cannot serve partition {number}: {why}")
        leader = self.leader(number) or ""
        raise NotLeader(f"{self._name} does not lead partition {number}", leader=leader)

    def open_reader(self, number: int, is_confirmed: bool) -> Deferred[PartitionReader]:
        """A reader for a backup of the partition, with all changes that were answered before."""
        return self._open_reader(self.leading_replica(number), is_confirmed)

    def applied_index(self, number: int) -> int | None:
        """Return the applied index of this node's replica, in any role; ``None`` if none runs."""
        replica = self.replicas.partitions.get(number)
        return None if replica is None else replica.log.applied_index

    def open_applied(self, number: int) -> Deferred[PartitionReader]:
        """A reader for a backup, with the entries up to `applied_index`."""
        return self._open_reader(self.replicas.partitions[number], False)

    def _open_reader(self, replica: Partition, is_confirmed: bool) -> Deferred[PartitionReader]:
        if self._store.condition is not _OPEN:
            raise DiskFull(f"{self._name} cannot be backed up: {self._store.problem}")
        # Before the wait: the view can lack a renewal that is answered during it.
        term, now_ms = replica.raft.term, replica.stamp_ms() if replica.leads else 0
        saved = replica.when_saved() if is_confirmed else replica.log.applied_is_saved()

        async def opened() -> PartitionReader:
            await saved
            reader = await open_partition(self._store, replica.stored_id, for_backup=True)
            if replica.leads and replica.raft.term == term:  # another leader's clock can be behind
                reader.now_ms = now_ms
            return reader

        return Deferred.fromCoroutine(opened())

    def scan(self, number: int, wanted: ScanRange) -> Deferred[FoundPage]:
        read = PageRead([(self.leading_replica(number), wanted)], self._pages)
        return read.begin().addCallback(itemgetter(0))

    def scan_into(self, number: int, wanted: ScanRange, receiver: PageReceiver, at: int) -> bool:
        DirectPageRead([(self.leading_replica(number), wanted)], self._pages, receiver, at).begin()
        return True

    def scan_shared(self, ranges: Sequence[ScanRange]) -> Deferred[list[FoundPage]] | None:
        first = self.replicas.partitions.get(0)
        if first is None or not 1 < first.log.partition_count == len(ranges):
            return None
        try:
            partitions = self.replicas.replica(self.leading_replica(0).group).partitions
            parts = [*zip(partitions, ranges, strict=True)][:PAGES_PER_VIEW_MAX]
            return PageRead(parts, self._pages).begin()
        except NotDone:  # `scan` says why
            return None

    def settled(
        self, number: int, ranges: Sequence[KeyRange], advances: bool
    ) -> Deferred[StateMachine]:
        return Settling(self.leading_replica(number), ranges, advances).begin()

    def read_applied(self, number: int, key: bytes) -> Deferred[FoundRecord | None]:
        return read_applied(self.leading_replica(number), key)

    def pause_expiry(self, is_paused: bool) -> None:
        for each in self.replicas.partitions.values():
            each.expiry.is_paused = is_paused

    def expires_within(self, ranges: Sequence[KeyRange], span_ms: int) -> bool:
        led = [each for each in self.replicas.partitions.values() if each.leads]
        return any(is_due(each.machine, ranges, each.stamp_ms() + span_ms) for each in led)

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


def _may_shed(replica: Partition, entry: Logged) -> bool:
    """Not what renews or releases a lock, nor a retry that only fetches its stored answer."""
    if isinstance(entry, BulkWrite):
        return any(_may_shed(replica, each) for each in entry.writes)
    if not isinstance(entry, (SinglePut, Write, Commit, JointCommit)):
        return False
    if all(isinstance(each, (Touch, Delete)) for each in operations_of(entry)):
        return False
    return not replica.stored_answer(entry.generation, entry.session, entry.seq)


def _check_turn(replica: Partition, entry: Logged) -> None:
    """A retry that only fetches its stored answer needs no key."""
    if isinstance(entry, BulkWrite):
        for each in entry.writes:
            _check_turn(replica, each)
    elif isinstance(entry, (SinglePut, Write, Commit)):
        error = replica.lock_queue.refusal(uses_of(entry))
        if error and not replica.stored_answer(entry.generation, entry.session, entry.seq):
            raise error
