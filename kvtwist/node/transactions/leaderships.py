"""What the leader of a home partition knows of its transactions, beyond the replicated state.

A transaction has no entry at home before its `Commit`. Two rules let a participant learn that it
never will:

1. **A `Commit` is proposed only in the term of its id.** So after a read barrier, all of earlier
   terms are applied or lost.
2. **A transaction is open from its first `Prepare` until its `Commit` is applied**, or until it is
   certain that there is none.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Protocol

from kvtwist.core.state.answers import TransactionId
from kvtwist.core.state.transactions import attempt_index
from kvtwist.errors import NotLeader
from kvtwist.node.replication.serving.partition import Partition
from kvtwist.node.transactions.gate import Gate


class Running(Protocol):
    """`kvtwist.node.transactions.attempt.Attempt`."""

    began: float

    def wound(self) -> None:
        """Release all locks and begin again, unless the decision is proposed."""


class Leadership:
    """One partition in one term. Transactions are named by their index.

    :ivar running: those that are not decided.
    :ivar busy: those that something here works on, each with the partitions that it waits for.
    :ivar resolved: those of them that wait only for `Forget`.
    :ivar had_quorum_at: when a quorum has last answered for a transaction.
    :ivar since: when it first saw each transaction in the replicated state.
    :ivar next_question: by home partition, when it may be asked for its transactions.
    """

    def __init__(self, replica: Partition) -> None:
        self.number = replica.number
        self.replica = replica
        self.term = replica.raft.term
        self.running: dict[int, Running] = {}
        self.busy: dict[int, set[int]] = {}
        self.resolved: list[int] = []
        self.since: dict[TransactionId, float] = {}
        self.next_question: dict[int, float] = {}
        self._unknown: dict[int, int] = {}  # with a log index at or after that of the decision
        self.had_quorum_at = float("-inf")
        self.gate = Gate()
        self._count = 0

    @property
    def is_current(self) -> bool:
        replica = self.replica
        return replica.leads and replica.raft.term == self.term and not replica.log.stop_reason

    def check_current(self) -> None:
        if not self.is_current:
            raise NotLeader(f"partition {self.number} has changed its leader")

    def new_index(self) -> int:
        """:raises NotLeader: until an entry has the term, which a crash could otherwise repeat."""
        replica = self.replica
        if not self._count and not replica.raft.log.has(replica.log.applied_index, self.term):
            raise NotLeader(f"partition {self.number} has just elected its leader")
        self._count += 1
        return attempt_index(self.term, self._count)

    def lose_track_of(self, index: int) -> None:
        """Its decision was proposed, and the replica will not report what became of it."""
        self._unknown[index] = self.replica.raft.last_index

    def open(self) -> list[int]:
        """Return the transactions that are committed and not forgotten, or may still commit."""
        applied = self.replica.log.applied_index
        self._unknown = {index: last for index, last in self._unknown.items() if last > applied}
        return sorted({*self.replica.transactions.coordinated, *self.running, *self._unknown})

    def take_resolved(self) -> tuple[int, ...]:
        """For an entry that forgets them. Call `drop` when that is applied or lost."""
        indexes, self.resolved = tuple(self.resolved), []
        return indexes

    def drop(self, indexes: Iterable[int]) -> None:
        for index in indexes:
            del self.busy[index]


class Leaderships:
    """The `Leadership` of each home partition that one node leads."""

    def __init__(self) -> None:
        self._by_number: dict[int, Leadership] = {}

    def of(self, replica: Partition) -> Leadership:
        led = self._by_number.get(replica.number)
        if led is None or led.replica is not replica or led.term != replica.raft.term:
            led = self._by_number[replica.number] = Leadership(replica)
        return led

    def current(self) -> list[Leadership]:
        return [each for each in self._by_number.values() if each.is_current]
