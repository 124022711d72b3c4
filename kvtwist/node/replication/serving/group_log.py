"""What the partitions of a replica have in common: the log, its generation, and how far it is
applied.

A write ends in one of three ways:

* with its answer, once the entry is applied;
* with a `NotDone`, if the entry was not proposed;
* with `OutcomeUnknown`, if another leader's entry took its place in the log, the disk failed, or
  the replica stopped.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, TypeAlias

from twisted.internet.defer import Deferred

from kvtwist.core.cluster.groups import SEAL
from kvtwist.core.raft import Entry, EntryKind, Raft
from kvtwist.core.state.commands import (
    GENERATION_KIND,
    Logged,
    SetGeneration,
    decode_entry,
    encode,
)
from kvtwist.core.state.entries import encode_shared, positions, route
from kvtwist.core.state.joint import JointCommit
from kvtwist.errors import KvtwistError, Unavailable
from kvtwist.node.partitions.callbacks import WriteCallback
from kvtwist.node.replication.log.backlog import Backlog
from kvtwist.node.replication.log.large_writes import LargeWrites
from kvtwist.node.replication.log.persistence import ReplicaPersistence
from kvtwist.node.replication.log.proposals import Proposals
from kvtwist.node.replication.serving.reads import ReadRounds

SWITCHING: Final = "writes pause, because the partitions change their Raft groups"

_DATA: Final = EntryKind.DATA  # faster than a look-up in the enum

Refusal: TypeAlias = Callable[[Logged], "KvtwistError | None"]
"""Why the cluster version, or the free space on the disks, does not allow a command."""


class GroupLog:
    """The log of one replica, as its partitions share it.

    :param on_change: called when the replica may have work for `MultiRaft`.

    :ivar applied_index: of the last applied entry. A state machine that it was not for has an
        earlier one, until all are saved.
    :ivar applied_generation: the version of the group's membership at that entry.
    :ivar stop_reason: why the replica has stopped; ``None`` while it runs.
    """

    def __init__(
        self,
        group: int,
        partition_count: int,
        raft: Raft,
        persistence: ReplicaPersistence,
        generation: int,
        on_change: Callable[[], None],
        refusal: Refusal,
        lease_seconds: Callable[[], float],
    ) -> None:
        self.partition_count = partition_count
        self.raft = raft
        self.persistence = persistence
        self.on_change = on_change
        self._refusal = refusal
        self.proposals = Proposals(group, raft)
        self.backlog = Backlog()
        self.large_writes = LargeWrites(group, raft)
        self.rounds = ReadRounds(group, raft, on_change, lease_seconds)
        self.applied_index = raft.applied_index
        self.applied_generation = generation
        self.stop_reason: KvtwistError | None = None
        self._generation_entry: tuple[Entry, int] | None = None
        self._scanned: tuple[tuple[int, int, int], set[int]] | None = None
        self.find_generation()

    def submit(
        self, position: int, command: Logged, callback: WriteCallback
    ) -> KvtwistError | None:
        """Propose *command* for the partition at *position*. Returns the error if that fails: then
        nothing was done, and there is no callback. Otherwise call `on_change`."""
        if self.stop_reason is not None:
            return Unavailable(str(self.stop_reason))
        generation = self.applied_generation if self._generation_entry is None else self.generation
        if generation & SEAL == SEAL and not isinstance(command, SetGeneration):
            return Unavailable(SWITCHING)
        error = self._refusal(command)
        if error is not None:
            return error
        if self.partition_count == 1 and not isinstance(command, JointCommit):
            entry = encode(command)
        else:
            entry = encode_shared(command, position)
        error = self.proposals.propose(entry, callback)
        if error is None and isinstance(command, SetGeneration):
            last = self.raft.last_index
            self._generation_entry = _latest_generation(self.raft.log.entries(last, last))
        return error

    @property
    def generation(self) -> int:
        """The version of the group's membership after the last entry of the log, applied or not. A
        write that the leader proposes now has this one."""
        while self._generation_entry is not None:
            entry, generation = self._generation_entry
            if entry.index <= self.applied_index:
                self._generation_entry = None
            elif self.raft.log.has(entry.index, entry.term):
                return generation
            else:  # another entry has replaced it, but there may be one before it
                self.find_generation()
        return self.applied_generation

    def find_generation(self) -> None:
        """Call it when the log may have got a `SetGeneration` from another replica."""
        self._generation_entry = _latest_generation(self._unapplied())

    def _unapplied(self) -> tuple[Entry, ...]:
        log = self.raft.log
        return log.entries(max(self.applied_index + 1, log.first_index), log.last_index)

    def has_unapplied(self, position: int) -> bool:
        """Whether the log has entries for this partition that are not applied.

        After an election all partitions ask, and the entries are decoded once. Each asks before it
        stamps an entry of its own, so those of this term do not matter.
        """
        if self.partition_count == 1:
            return any(entry.kind is _DATA for entry in self._unapplied())
        term = self.raft.term
        inherited = [each for each in self._unapplied() if each.kind is _DATA and each.term < term]
        if not inherited:
            return False
        scanned = term, inherited[0].index, inherited[-1].index
        if self._scanned is None or self._scanned[0] != scanned:
            found: set[int] = set()
            for entry in inherited:
                found.update(positions(*route(entry.data, self.partition_count)))
            self._scanned = scanned, found
        return position in self._scanned[1]

    def when_applied(self) -> Deferred[None]:
        """Fires when the last write that it has proposed is applied or lost."""
        ended: Deferred[None] = Deferred()
        self.proposals.after_all(ended.callback)
        if self.raft.has_ready():
            self.on_change()
        return ended

    @property
    def is_saved(self) -> bool:
        """Whether the store has the changes of all applied entries."""
        return self.persistence.saved_index >= self.applied_index

    def applied_is_saved(self) -> Deferred[None]:
        saved = self.persistence.when_saved(self.applied_index)
        if not saved.called:
            self.on_change()
        return saved


def _latest_generation(entries: Sequence[Entry]) -> tuple[Entry, int] | None:
    """The last entry that changes the generation of the group, with the new generation."""
    for entry in reversed(entries):
        if entry.kind is _DATA and entry.data.startswith(GENERATION_KIND):
            command = decode_entry(entry.data)
            assert isinstance(command, SetGeneration)
            return entry, command.new_generation
    return None
