"""The request of a transaction. Up to the answer to its first entry it is like any write."""

from __future__ import annotations

from typing import Protocol

from twisted.internet.defer import Deferred

from kvtwist.core.state.answers import Answer, Locked, Voted
from kvtwist.core.state.commands import Command, SinglePut
from kvtwist.core.state.records import FoundRecord
from kvtwist.core.state.steps import Begin, Part
from kvtwist.errors import DifferentTags, KvtwistError
from kvtwist.node.replication.lock_waits import Resume
from kvtwist.node.requests.request import DataRequest, Routing
from kvtwist.wire.commands import Transaction, whose_write
from kvtwist.wire.connection.connection import Arguments
from kvtwist.wire.connection.request_tally import RequestTally


class Coordinating(Protocol):
    """Transactions across partitions: `kvtwist.node.transactions.coordinator.Coordinator`."""

    def check_version(self) -> None:
        """:raises KvtwistError: when the cluster version allows no transactions."""

    def check_not_paused(self) -> None:
        """:raises Unavailable: while none may begin."""

    def coordinate(self, request: TransactionRequest, voted: Voted) -> None:
        """Its `Begin` is committed: bring it to an end."""

    def when_released(self, number: int, locked: Locked, resume: Resume) -> None:
        """Wait for a lock that the replica of partition *number* has just reported."""

    def lock_error(self, number: int, key: bytes) -> KvtwistError | None:
        """``None`` unless *key* is locked in a partition that this node leads."""

    def read(self, number: int, key: bytes) -> Deferred[FoundRecord | None]:
        """Read *key* in a partition that this node leads."""


class TransactionRequest(DataRequest):
    """:param parts: by partition.
    :param coordinator: ``None`` on a node without Raft.
    :raises DifferentTags: when it would need one.

    :ivar conflicts: how often it was aborted, because another one had a key.
    """

    __slots__ = ("_coordinator", "conflicts", "parts")

    def __init__(
        self,
        router: Routing,
        partition: int,
        arguments: Arguments,
        tally: RequestTally,
        parts: dict[int, Part],
        coordinator: Coordinating | None,
    ) -> None:
        super().__init__(router, partition, Transaction, arguments, tally)
        self.parts = parts
        self.conflicts = 0
        self._coordinator = coordinator
        if coordinator is not None:
            coordinator.check_version()
        elif len(parts) > 1:
            raise DifferentTags(
                "a cluster in memory has no transactions across partitions, because a restart "
                "would leave half of one: give all keys one hash tag, also a lock in held=, or "
                "keep the data on disk"
            )

    def entry(self, stamp_ms: int, generation: int) -> Command | SinglePut:
        if self._coordinator is not None and len(self.parts) > 1:
            self._coordinator.check_not_paused()
        whose, home = whose_write(self.arguments["request_id"], generation), self.partition
        others = tuple([number for number in self.parts if number != home])
        fails_early = bool(self.arguments["fails_early"])
        return Begin(stamp_ms, *whose, home, others, self.parts[home], fails_early)

    def conclude(self, answer: Answer) -> None:
        if not isinstance(answer, Voted):
            super().conclude(answer)
        elif self.incoming is not None:  # otherwise nobody waits for it, and it is aborted
            assert self._coordinator is not None
            self._coordinator.coordinate(self, answer)
