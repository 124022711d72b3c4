"""Applies the committed entries of one replica to its state, and then answers reads.

The reactor never waits for the disk. When a command needs a record that is not in memory, `apply`
stops and names it. `kvtwist.node.replication.multiraft` then runs `fetch` on a thread, passes the
result to `add_fetched`, and calls `apply` again. The state of a snapshot is loaded in the same way.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from itertools import islice
from typing import Final, TypeAlias

from kvtwist.core.raft import (
    Entry,
    EntryKind,
    Raft,
)
from kvtwist.core.raft.log import ENTRY_OVERHEAD_BYTES
from kvtwist.core.state.answers import Answer
from kvtwist.core.state.commands import (
    Command,
    SinglePut,
    decode_entry,
)
from kvtwist.core.state.records import KEEP_TTL
from kvtwist.core.state.steps import Decide, Resolve
from kvtwist.node.partitions.parked_reads import ParkedReads
from kvtwist.node.replication.batches import BatchReceipt, FetchedRecords, MissingRecords
from kvtwist.node.replication.lock_waits import LockWaits
from kvtwist.node.replication.persistence import ReplicaPersistence
from kvtwist.node.replication.proposals import Proposals
from kvtwist.node.replication.reads import Reads
from kvtwist.node.replication.snapshot_install import SnapshotInstall
from kvtwist.storage.engine import Batch, Engine
from kvtwist.storage.prefetch import Prefetcher
from kvtwist.storage.states import StoredState, load_state

COMMANDS_PER_FETCH: Final = 64
"""The records for so many commands are read from the store together. They may be large."""

_DATA: Final = EntryKind.DATA  # faster than a look-up in the enum

DecodedEntry: TypeAlias = tuple[Entry, Command | SinglePut | None]
"""An entry and its command; ``None`` if the entry belongs to Raft itself."""


class Applier:
    """The state of one replica, and the entries on their way into it.

    :param stamp_ms: returns the current log time.

    :ivar state: a snapshot replaces it, and *machine* with it.
    :ivar uncommitted: by index, the entries that were decoded before their commit.
    :ivar unsaved_bytes: the size of the applied entries whose changes are in no batch yet.
    """

    def __init__(
        self,
        group: int,
        raft: Raft,
        state: StoredState,
        *,
        proposals: Proposals,
        reads: Reads,
        parked_reads: ParkedReads,
        lock_waits: LockWaits,
        snapshot_install: SnapshotInstall,
        persistence: ReplicaPersistence,
        stamp_ms: Callable[[], int],
    ) -> None:
        self._group = group
        self._raft = raft
        self.state, self.machine = state, state.machine
        self._proposals = proposals
        self._reads = reads
        self._parked_reads = parked_reads
        self._lock_waits = lock_waits
        self._snapshot_install = snapshot_install
        self._persistence = persistence
        self._stamp_ms = stamp_ms
        self.uncommitted: dict[int, DecodedEntry] = {}
        self._to_apply: deque[DecodedEntry] = deque()
        self.unsaved_bytes = 0

    def prefetch(self, prefetcher: Prefetcher, entries: Sequence[Entry]) -> None:
        for entry in entries:
            decoded = self.uncommitted.get(entry.index)
            if decoded is None or decoded[0] is not entry:
                decoded = self.uncommitted[entry.index] = entry, _decode(entry)
            if isinstance(command := decoded[1], SinglePut):
                prefetcher.want(self.state.records, command.key)

    def add_committed(self, entries: Sequence[Entry]) -> None:
        for entry in entries:
            decoded = self.uncommitted.pop(entry.index, None)
            if decoded is None or decoded[0] is not entry:  # proposed here, or replaced since
                decoded = entry, _decode(entry)
            self._to_apply.append(decoded)

    def discard(self) -> None:
        """A snapshot replaces log and state: drop everything that belongs to the old ones."""
        self.unsaved_bytes = 0
        self.uncommitted.clear()
        self._to_apply.clear()

    def apply(self) -> MissingRecords | None:
        """Apply committed entries, then answer reads.

        Returns the records that must be read from the store before it can go on; ``None`` if it has
        finished.
        """
        if self._snapshot_install.is_switching:
            return MissingRecords(is_state=True) if self._snapshot_install.is_durable else None
        machine, records = self.machine, self.state.records
        to_apply = self._to_apply
        while to_apply:
            entry, command = to_apply[0]
            if isinstance(command, SinglePut):
                if records.is_missing(command.key, self._is_blind(command)):
                    break
            elif command is not None and records.missing(machine.needed_keys(command)):
                break
            to_apply.popleft()
            self._carry_out(entry, command)
        # Also if entries are left: there may always be some that wait for the disk.
        missing = self._reads.answer(self.state)
        if not self._to_apply:
            return missing
        return MissingRecords((*self._missing_keys(), *(missing.keys if missing else ())))

    def _is_blind(self, put: SinglePut) -> bool:
        """Whether nothing reads the record that *put* replaces."""
        return put.ttl_ms != KEEP_TTL and put.key not in self._parked_reads.by_key

    def _missing_keys(self) -> tuple[bytes, ...]:
        """The records that the next commands need.

        A fetch is a trip to another thread and back. One for each command would limit a partition
        to some hundred writes a second.
        """
        machine, records = self.machine, self.state.records
        found: dict[bytes, None] = {}
        for _, command in islice(self._to_apply, COMMANDS_PER_FETCH):
            if isinstance(command, SinglePut):
                if records.is_missing(command.key, self._is_blind(command)):
                    found[command.key] = None
            elif command is not None:
                found.update(dict.fromkeys(records.missing(machine.needed_keys(command))))
            if len(found) >= COMMANDS_PER_FETCH:
                break
        return tuple(found)

    def _carry_out(self, entry: Entry, command: Command | SinglePut | None) -> None:
        machine, parked = self.machine, self._parked_reads
        answer: Answer | None = None
        woken_keys: list[bytes] | None = None
        if command is None:
            machine.skip(entry.index)
        else:
            if parked.by_key:
                woken_keys = parked.keys_of(command, machine)
            answer = machine.apply_command(entry.index, command)
            self.state.note(entry.index, command)
        self.unsaved_bytes += ENTRY_OVERHEAD_BYTES + len(entry.data)
        self._raft.applied(entry.index)
        if self._lock_waits.waiting and isinstance(command, (Decide, Resolve)):
            self._lock_waits.wake(machine.transactions.intents)
        if self._proposals.waiting:
            self._proposals.applied(entry, answer)
        if woken_keys:
            parked.wake(woken_keys, machine, self._stamp_ms)

    def fetch(self, engine: Engine, needed: MissingRecords) -> FetchedRecords:
        """Read the missing records, on a thread."""
        records = self.state.records
        if needed.is_state:
            cache_bytes_max = records.cache_bytes_max
            return load_state(self._group, engine, engine.get_cached, cache_bytes_max)
        return records.fetch(engine, needed.keys)

    def add_fetched(self, found: FetchedRecords) -> None:
        """It was read: `apply` may go on."""
        if isinstance(found, dict):
            self.state.records.add_fetched(found)
            return
        assert found is not None, "the state was installed just now"
        if not self._snapshot_install.is_durable:
            return  # the state was loaded before
        history = found.machine.history = self.machine.history
        if history is not None:
            history.restart(found.machine.revision)
        self.state, self.machine = found, found.machine
        self._snapshot_install.state_loaded()
        self._persistence.state_saved(found.machine.applied_index)

    def collect_changes(self, batch: Batch) -> BatchReceipt | None:
        """Put into *batch* the changes of applied entries. Returns ``None`` if there are none.

        This is never urgent, because the log has these changes too.
        """
        if not self.unsaved_bytes:
            return None
        self.unsaved_bytes = 0
        changes, number = self.state.take_batch()
        batch.extend(changes)
        return BatchReceipt(state=number, applied=self.machine.applied_index)


def _decode(entry: Entry) -> Command | SinglePut | None:
    """The command in an entry; ``None`` if the entry belongs to Raft itself."""
    return decode_entry(entry.data) if entry.kind is _DATA else None
