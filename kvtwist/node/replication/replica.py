"""One replica of a group: its Raft core, its state machine, and the requests that wait for it.

A replica does nothing by itself. `kvtwist.node.replication.multiraft` collects the work of all
replicas, does it together, and reports back.

A write ends in one of three ways:

* with its answer, once the entry is applied;
* with a `NotDone`, if the entry was not proposed;
* with `OutcomeUnknown`, if another leader's entry took its place in the log, the disk failed, or
  the replica stopped.

The parts of a replica:

* `proposals`, `reads`, `lock_queue` and `lock_waits`: the requests that wait.
* `applier`: its state, and the committed entries that wait to be applied.
* `persistence` and `compaction`: its log in the store.
* `snapshot_install`: a snapshot that replaces its state.
* `lagging_followers`: the followers that need a snapshot from it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from typing import Final

from twisted.internet.defer import Deferred, fail, succeed

from kvtwist.core.raft import (
    Change,
    Entry,
    EntryKind,
    InvalidMessage,
    Message,
    Proposed,
    Raft,
    Ready,
    Role,
)
from kvtwist.core.raft.messages import AppendRequest, InstallSnapshot, TimeoutNow
from kvtwist.core.state.answers import Answer, WriteAnswer
from kvtwist.core.state.changes import ChangeHistory
from kvtwist.core.state.commands import (
    GENERATION_KIND,
    Advance,
    Command,
    SetGeneration,
    SinglePut,
    decode_entry,
    encode,
)
from kvtwist.core.state.fields import MalformedBytes, UnknownKind
from kvtwist.core.state.records import FoundRecord, RecordTuple
from kvtwist.core.state.steps import Resolve
from kvtwist.core.state.transactions import Transactions
from kvtwist.errors import KvtwistError, OutcomeUnknown, Unavailable
from kvtwist.node.partitions.callbacks import ReadCallback, WriteCallback
from kvtwist.node.partitions.deferreds import Barrier, DeferredReader, DeferredWriter
from kvtwist.node.partitions.expiry import Expiry
from kvtwist.node.partitions.parked_reads import ParkedReads
from kvtwist.node.replication.applier import Applier, DecodedEntry
from kvtwist.node.replication.backlog import Backlog
from kvtwist.node.replication.batches import BatchReceipt
from kvtwist.node.replication.compaction import Compaction
from kvtwist.node.replication.lagging_followers import LaggingFollowers
from kvtwist.node.replication.lock_queue import LockQueue
from kvtwist.node.replication.lock_waits import LockWaits
from kvtwist.node.replication.persistence import ReplicaPersistence
from kvtwist.node.replication.proposals import LogTimestamps, Proposals
from kvtwist.node.replication.reads import Reads
from kvtwist.node.replication.snapshot_install import SnapshotInstall
from kvtwist.storage.engine import Batch
from kvtwist.storage.prefetch import Prefetcher
from kvtwist.storage.snapshots import SnapshotWriter
from kvtwist.storage.states import StoredState
from kvtwist.storage.watermarks import Watermark

# Python 3.11 needs 0.1 us to look up a member of an enum.
_DATA: Final = EntryKind.DATA
_LEADER: Final = Role.LEADER

MakeCommand = Callable[[int], Command | SinglePut]
"""Makes a command from its timestamp in log time (ms)."""


class Replica:
    """A replica.

    :param last_written: the index of the last entry in the stored log.
    :param seconds: a monotonic clock.
    :param on_change: called when the replica may have work for `MultiRaft`.
    :param send: sends a message to another replica.
    :param on_snapshot_needed: called with the id of a replica that needs a snapshot.
    :param catch_up_logs_bytes: returns the sum of `catch_up_log_bytes` over the whole node.
    :param refusal: why the cluster version, or the room on the disks, does not allow a command.

    :ivar followers: the leader's view of followers that need a snapshot.
    :ivar parked_reads: the leader's reads that wait until their keys change.
    :ivar lock_queue: whose turn it is to propose an entry for a key.
    :ivar lock_waits: the requests whose keys a transaction has locked.
    :ivar on_transactions: called at each tick at which it leads, and has open transactions.
    :ivar stop_reason: why the replica has stopped; ``None`` while it runs.
    """

    def __init__(
        self,
        group: int,
        raft: Raft,
        state: StoredState,
        last_written: int,
        seconds: Callable[[], float],
        on_change: Callable[[Replica], None],
        send: Callable[[int, Message], None],
        on_snapshot_needed: Callable[[LaggingFollowers, int], None],
        catch_up_logs_bytes: Callable[[], int],
        refusal: Callable[[Command | SinglePut], KvtwistError | None] = lambda _: None,
    ) -> None:
        self.group = group
        self.raft = raft
        self._log = raft.log
        self._on_change = on_change
        self._send = send
        self._refusal = refusal
        self._on_snapshot_needed = on_snapshot_needed
        self._compaction = Compaction(raft, catch_up_logs_bytes)
        self._snapshot_install = SnapshotInstall(raft)
        self.followers = LaggingFollowers(group, raft, self._compaction, lambda: on_change(self))
        self._persistence = ReplicaPersistence(
            group, raft, self._compaction, last_written, state.machine.applied_index
        )
        self._proposals = Proposals(group, raft)
        self._backlog = Backlog()
        self.lock_queue = LockQueue()
        self.lock_waits = LockWaits()
        self._reads = Reads(group, raft, lambda: on_change(self), self, self.lock_waits)
        self._timestamps = LogTimestamps(raft, seconds)
        self._generation_entry = _latest_generation(
            raft.log.entries(raft.applied_index + 1, last_written)
        )
        self.stop_reason: KvtwistError | None = None
        self.expiry = Expiry(self)
        self._may_write = True
        self.parked_reads = ParkedReads()
        self.applier = Applier(
            group,
            raft,
            state,
            proposals=self._proposals,
            reads=self._reads,
            parked_reads=self.parked_reads,
            lock_waits=self.lock_waits,
            snapshot_install=self._snapshot_install,
            persistence=self._persistence,
            stamp_ms=self.stamp_ms,
        )
        self.prefetcher: Prefetcher | None = None
        self.on_transactions: Callable[[Replica], None] = lambda _: None

    # -- writes and reads -----------------------------------------------------------------------

    def propose(self, make_command: MakeCommand) -> Deferred[Answer]:
        """Propose a command. Fires as the docstring of this module says."""
        callback = DeferredWriter()
        error = self.submit_write(make_command(self.stamp_ms()), callback)
        return callback if error is None else fail(error)

    def submit_write(
        self, command: Command | SinglePut, callback: WriteCallback
    ) -> KvtwistError | None:
        """Propose *command*. Returns the error if that fails: then nothing was done, and there is
        no callback.

        :param command: has a timestamp of `stamp_ms`.
        """
        if self.stop_reason is not None:
            return Unavailable(str(self.stop_reason))
        error = self._refusal(command)
        if error is None:
            error = self._proposals.propose(encode(command), callback)
        if error is None:
            if isinstance(command, SetGeneration):
                last = self.raft.last_index
                self._generation_entry = _latest_generation(self.raft.log.entries(last, last))
            if type(command) is not Resolve or self._is_awaited():
                self._on_change(self)
        return error

    def _is_awaited(self) -> bool:
        """If not, a `Resolve` leaves with the next entry, read or tick, and saves a sync."""
        history = self.history
        is_watched = history is not None and history.is_watched
        return is_watched or bool(self.lock_waits.waiting or self.parked_reads.by_key)

    def read(self, key: bytes, is_stale: bool = False) -> Deferred[FoundRecord | None]:
        """The record of *key*, with all writes that were answered before, unless it *is_stale*."""
        return self._started(DeferredReader(key, is_stale))

    def catch_up(self) -> Deferred[None]:
        """Fires when it has applied all writes that were answered before this call."""
        return self._started(Barrier()).addCallback(lambda _: None)

    def when_log_is_applied(self) -> Deferred[None]:
        """Fires when the last write that it has proposed is applied or lost."""
        ended: Deferred[None] = Deferred()
        self._proposals.after_all(ended.callback)
        self._report_ready()
        return ended

    def _started(self, reader: DeferredReader) -> Deferred[FoundRecord | None]:
        error = self.submit_read(reader)
        return reader if error is None else fail(error)

    def submit_read(self, reader: ReadCallback) -> KvtwistError | None:
        """Start a read. Returns the error if that fails: then there is no callback."""
        if self.stop_reason is not None:
            return Unavailable(str(self.stop_reason))
        return self._reads.submit(reader)

    def when_saved(self) -> Deferred[None]:
        """Fires when the store has all changes that were answered before this call."""
        return self.catch_up().addCallback(lambda _: self.applied_is_saved())

    async def advance_time(self) -> bool:
        """Make log time reach `stamp_ms`. Returns false if no entry can be proposed now."""
        applied = DeferredWriter()
        if not self._may_write or self.submit_write(Advance(self.stamp_ms()), applied) is not None:
            return False
        try:
            await applied
        except KvtwistError as error:  # whatever became of the entry, a read may be repeated
            raise Unavailable(str(error)) from error
        return True

    @property
    def is_saved(self) -> bool:
        """Whether the store has the changes of all applied entries."""
        return self._persistence.saved_index >= self.applied_index

    def applied_is_saved(self) -> Deferred[None]:
        saved = self._persistence.when_saved(self.applied_index)
        if not saved.called:
            self._on_change(self)
        return saved

    def stamp_ms(self) -> int:
        """The current log time, as the leader counts it."""
        return self._timestamps.stamp_ms(self.applier.machine.log_time_ms)

    @property
    def applied_ms(self) -> int:
        """The log time of the last applied entry."""
        return self.applier.machine.log_time_ms

    def next_expiry_ms(self) -> int | None:
        """The log time at which the next session or record expires."""
        return self.applier.machine.next_expiry_ms()

    def save_time(self) -> None:
        """A leader puts the present log time into the log, where it survives a restart."""
        if self._may_write:
            self.expiry.save_time()

    # -- state ----------------------------------------------------------------------------------

    @property
    def revision(self) -> int:
        """The version of the latest change."""
        return self.applier.machine.revision

    @property
    def history(self) -> ChangeHistory | None:
        """The latest changes that it has applied; ``None`` in the meta group."""
        return self.applier.machine.history

    @property
    def transactions(self) -> Transactions:
        """As far as it has applied them."""
        return self.applier.machine.transactions

    def stored(self, key: bytes) -> RecordTuple | None:
        """Also a record that has expired. Only for a key that a read has just found."""
        return self.applier.state.records.get(key)

    def stored_answer(self, generation: int, session: int, seq: int) -> WriteAnswer | None:
        """Of a write that it has applied."""
        return self.applier.machine.stored_answer(generation, session, seq)

    @property
    def applied_index(self) -> int:
        return self.applier.machine.applied_index

    @property
    def must_save_now(self) -> bool:
        """Whether a caller of `when_saved` waits until the applied changes are in the store."""
        return bool(self._persistence.waiting)

    @property
    def must_apply_now(self) -> bool:
        """Whether committed entries must be applied in this turn, and not at the next tick.

        That is so for a leader, because clients wait. It is also so when reads, a caller of
        `when_saved` or a snapshot wait.
        """
        if self._proposals.waiting or self._reads.confirmed or self._persistence.waiting:
            return True
        return self._snapshot_install.is_switching or self.raft.role is _LEADER

    @property
    def is_overloaded(self) -> bool:
        """Whether too many writes wait in its log."""
        return len(self._proposals.waiting) >= self._backlog.writes_max

    @property
    def has_unsaved_entries(self) -> bool:
        """Whether the log has entries that were neither sent nor saved yet."""
        return self._log.has_unwritten

    @property
    def leads(self) -> bool:
        """Whether it is the leader, as far as it knows."""
        return self.raft.role is _LEADER

    @property
    def is_voter(self) -> bool:
        """Whether it counts for majorities. A learner may still lack most of the data."""
        return self.raft.replica in self.raft.configuration.voters

    @property
    def is_alone(self) -> bool:
        """Whether it is the only replica of its group."""
        return self.raft.configuration.replicas == (self.raft.replica,)

    @property
    def generation(self) -> int:
        """The version of the partition's membership after the last entry of the log, applied or
        not. A write that the leader proposes now has this one."""
        log = self._log
        while self._generation_entry is not None:
            entry, generation = self._generation_entry
            if entry.index <= self.applied_index:
                self._generation_entry = None
            elif log.has(entry.index, entry.term):
                return generation
            else:  # another entry has replaced it, but there may be one before it
                self._find_generation()
        return self.applier.machine.generation

    @property
    def applied_generation(self) -> int:
        """The version of the partition's membership, as far as this replica has applied it."""
        return self.applier.machine.generation

    @property
    def catch_up_log_bytes(self) -> int:
        """The size of the log if it may grow for a learner or a snapshot, else 0."""
        return self._compaction.catch_up_log_bytes

    @property
    def key_count(self) -> int:
        return self.applier.machine.key_count

    @property
    def data_bytes(self) -> int:
        """The sum over all keys and values."""
        return self.applier.machine.data_bytes

    # -- time and messages ----------------------------------------------------------------------

    def tick(self, number: int, may_write: bool) -> None:
        """Called at regular intervals.

        :param number: of the tick.
        :param may_write: whether the store accepts writes.
        """
        self.raft.tick()
        self._compaction.tick()
        self._report_ready()
        self._proposals.tick()
        self._backlog.tick(self.applied_index, self._log.last_index)
        self._timestamps.tick(self.applied_ms)
        self._may_write = self._reads.expired.may_write = may_write
        if self.parked_reads.by_key and not self.leads:
            self.parked_reads.end()
        if may_write:
            self.expiry.tick(number + self.group)
            if self._compaction.is_long:  # it must shrink without further writes, too
                self._compact()
        transactions = self.transactions
        if self.lock_queue.held:
            self.lock_queue.tick(transactions.intents)
        if self.lock_waits.waiting:
            self.lock_waits.wake(transactions.intents)  # a snapshot may have ended them
            self.lock_waits.tick()
        if (transactions.intents or transactions.coordinated) and self.leads:
            self.on_transactions(self)

    def suspect(self) -> None:
        """The leader's node is silent, so the leader may be gone."""
        self.raft.suspect(self.group)
        self._report_ready()

    def wake(self) -> None:
        """If this replica leads a quiescent group, send heartbeats again."""
        self.raft.wake()

    def step(self, message: Message) -> None:
        """Process a message. A snapshot is ignored here: it comes with its data, through `install`.

        :raises InvalidMessage: when the message breaks the rules of Raft. Then it has changed
            nothing.
        """
        if isinstance(message, InstallSnapshot):
            return
        self._compaction.message_received(message.sender)
        if isinstance(message, AppendRequest) and message.entries:
            self._append(message)
        else:
            self.raft.step(message)
        if self.raft.has_ready():
            self._on_change(self)

    def _append(self, request: AppendRequest) -> None:
        """Decode the commands in new entries before the entries get into the log.

        No node could apply an entry that cannot be decoded. Each replica that has it in the log
        would stop, also after a restart. The decoded commands are kept until the entries are
        committed, so that each is decoded only once.
        """
        decoded: list[DecodedEntry] = []
        has_generation = False
        for entry in request.entries:
            command = _decode_received(entry)
            if isinstance(command, SetGeneration):
                has_generation = True
            decoded.append((entry, command))
        last_index = self._log.last_index
        self.raft.step(request)
        if request.prev_index == last_index < self._log.last_index:
            # The log has grown by exactly these entries. In other, rare cases they are decoded
            # again later.
            for each in decoded:
                self.applier.uncommitted[each[0].index] = each
        elif self._log.last_index < last_index:
            self._proposals.log_truncated()
        if has_generation:  # the request may be late or rejected, so only the log counts
            self._find_generation()

    def _find_generation(self) -> None:
        log = self._log
        first = max(self.applied_index + 1, log.first_index)
        self._generation_entry = _latest_generation(log.entries(first, log.last_index))

    def _report_ready(self) -> None:
        if self.raft.has_ready():
            self._on_change(self)

    def save_space(self, is_disk_low: bool, standing_back: Collection[int]) -> None:
        """Set these attributes of `Compaction`, and drop the entries that may go now."""
        compaction = self._compaction
        compaction.is_disk_low, compaction.standing_back = is_disk_low, standing_back
        if is_disk_low or standing_back:
            self._compact()

    def _compact(self) -> None:
        if not self.is_installing and self._persistence.compact(self._persistence.saved_index):
            self._on_change(self)

    # -- leadership -----------------------------------------------------------------------------

    def hand_over(self, to: int) -> bool:
        """Hand leadership to replica *to*. Returns whether that has started.

        It does not start if this replica does not lead, or if *to* has not caught up.
        """
        if not self.leads:
            return False
        if self.raft.has_caught_up(to):
            self.save_time()  # *to* may have just started, and so have counted less
        dropped = self.raft.transfer_leadership(to)
        self._report_ready()
        return dropped is None

    def change_membership(self, change: Change) -> bool:
        """Propose another configuration of the group. Returns whether that was possible now."""
        proposed = isinstance(self.raft.propose_membership(change), Proposed)
        self._report_ready()
        return proposed

    def closest_followers(self) -> list[int]:
        """The other voters, ordered by how much of this leader's log they have."""
        match = {replica: each.match for replica, each in self.raft.progress().items()}
        voters = [each for each in self.raft.configuration.voters if each in match]
        return sorted(voters, key=lambda each: (-match[each], each))

    def ask_for_election(self, to: int) -> None:
        """This leader has stopped: ask the voter *to* to start an election at once."""
        self._send(self.group, TimeoutNow(self.raft.replica, to, self.raft.term))

    # -- incoming snapshots: `kvtwist.node.snapshots.receiver.SnapshotTarget` -------------------

    @property
    def data_version(self) -> int:
        """Where the store has the data of this replica."""
        return self.applier.state.data_version

    @property
    def is_installing(self) -> bool:
        """Whether a snapshot is replacing the state of this replica."""
        return not self._snapshot_install.is_free

    def offered(self, message: InstallSnapshot) -> bool:
        """Whether this replica needs the data of the snapshot. If not, the answer of the Raft core
        tells the leader how far the log of this replica is."""
        with suppress(InvalidMessage):
            if self._snapshot_install.is_wanted(message):
                return True
            self.raft.step(message)
            self._report_ready()
        return False

    def install(self, message: InstallSnapshot, incoming: SnapshotWriter) -> Deferred[bool]:
        """Give a complete snapshot to the Raft core.

        Fires with ``True`` when the snapshot has replaced the state. Fires with ``False`` if the
        core does not need it: then the caller must remove its data at once.
        """
        if self.stop_reason is not None:
            return succeed(False)
        installed = self._snapshot_install.install(message, incoming)
        self._proposals.log_truncated()
        self._on_change(self)
        return installed

    # -- what must be saved ---------------------------------------------------------------------

    def collect_writes(self, batch: Batch) -> BatchReceipt | None:
        """Send the messages that may leave now, and put into *batch* what must be saved.

        Returns a receipt for `batch_written`; ``None`` if the replica needs no report.
        """
        self._reads.end_round()
        ready = self.raft.ready() if self.raft.has_ready() else None
        last_installed = self._snapshot_install.collect(batch, ready, self.applier.state)
        if last_installed is not None:
            self.applier.discard()
            self._persistence.log_replaced(last_installed)
        if ready is not None:
            self._collect_ready(ready, batch)
        self._persistence.add_log_start(batch)
        is_switch = last_installed is not None
        if ready is not None and (ready.must_sync or is_switch):
            watermark, sync = self._persistence.new_watermark(), ready.must_sync
            return BatchReceipt(ready.number, None, 0, sync, watermark, is_switch)
        # No receipt for a Ready that saves nothing: its number would also confirm earlier ones,
        # which may still be on their way to the disk.
        return None

    def raise_watermark(self) -> Watermark:
        """How far this replica is. That is saved in a file beside the store (S7)."""
        return self._persistence.raise_watermark()

    @property
    def is_past_watermark(self) -> bool:
        """Whether more entries are committed than the saved watermark says."""
        return self._persistence.is_past_watermark

    def _collect_ready(self, ready: Ready, batch: Batch) -> None:
        for message in ready.messages:
            if not isinstance(message, InstallSnapshot):  # the snapshot sender sends it
                self._send(self.group, message)
        for to in ready.snapshots_wanted:
            self._on_snapshot_needed(self.followers, to)
        if ready.snapshot is None and ready.must_sync:
            # A Ready with a new commit index only is not saved: the state will have that index.
            self._persistence.add_entries(ready, batch)
            if self.prefetcher is not None and self.prefetcher.ticks_left:
                self.applier.prefetch(self.prefetcher, ready.entries)
        if ready.committed:
            self.applier.add_committed(ready.committed)
        for read in ready.reads:
            self._reads.confirm(read)
        for context in ready.reads_lost:
            self._reads.fail(context)

    def batch_written(self, receipt: BatchReceipt) -> None:
        """The batch with this receipt is in the store, and durable if the receipt asks for that."""
        if receipt.ready is not None:
            self.raft.persisted(receipt.ready)
        if receipt.is_switch:
            self._snapshot_install.mark_durable()
            self._on_change(self)
        if receipt.state is not None:
            self.applier.state.committed(receipt.state)
            self._persistence.state_saved(receipt.applied)
            if self._persistence.compact(receipt.applied):
                self._on_change(self)
        self._report_ready()

    # -- the end --------------------------------------------------------------------------------

    def lose_proposals(self, why: OutcomeUnknown) -> None:
        """Report an error for all writes that are proposed and not applied."""
        self._proposals.fail_all(why)

    def give_up(self, why: KvtwistError) -> None:
        """Stop this replica. The outcome of its unanswered writes is unknown."""
        self.stop_reason = why
        self.followers.give_up()
        self._snapshot_install.give_up(why)
        self.lose_proposals(OutcomeUnknown(str(why)))
        self._reads.give_up(why)
        self.lock_queue.give_up(Unavailable(str(why)))
        self.lock_waits.give_up(Unavailable(str(why)))
        self.parked_reads.end()
        self._persistence.give_up(why)


def _latest_generation(entries: Sequence[Entry]) -> tuple[Entry, int] | None:
    """The last entry that changes the generation of the partition, with the new generation."""
    for entry in reversed(entries):
        if entry.kind is _DATA and entry.data.startswith(GENERATION_KIND):
            command = decode_entry(entry.data)
            assert isinstance(command, SetGeneration)
            return entry, command.new_generation
    return None


def _decode_received(entry: Entry) -> Command | SinglePut | None:
    """The command in an entry from another node; ``None`` if the entry belongs to Raft itself.

    :raises InvalidMessage: when it cannot be decoded.
    """
    try:
        return decode_entry(entry.data) if entry.kind is _DATA else None
    except (MalformedBytes, UnknownKind) as problem:
        raise InvalidMessage(f"entry {entry.index} cannot be decoded: {problem}") from None
