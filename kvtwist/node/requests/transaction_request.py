"""The request of a transaction. In one partition, or in a shared log, it is like any write."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from twisted.internet.defer import Deferred

from kvtwist.core.state.answers import Locked
from kvtwist.core.state.commands import Logged
from kvtwist.core.state.joint import JointCommit
from kvtwist.core.state.records import FoundRecord
from kvtwist.core.state.steps import Commit, Part
from kvtwist.errors import DifferentTags, KvtwistError
from kvtwist.node.replication.serving.lock_waits import Resume
from kvtwist.node.requests.request import DataRequest, Routing
from kvtwist.wire.commands import Transaction, whose_write
from kvtwist.wire.connection.connection import Arguments


class Coordinating(Protocol):
    """Transactions across partitions: `kvtwist.node.transactions.coordinator.Coordinator`."""

    def check_version(self) -> None:
        """:raises KvtwistError: when the cluster version allows no transactions."""

    def take_over(self, request: TransactionRequest) -> bool:
        """Bring *request* to an end, unless its `entry` is all that it needs.

        :raises KvtwistError: when nothing was done.
        """

    def when_its_turn(self, request: DataRequest, resume: Resume) -> None:
        """Queue a write that the replica here has just refused with `KeyLocked`."""

    def when_released(self, number: int, locked: Locked, resume: Resume) -> None:
        """Wait for a lock that the replica of partition *number* has just reported."""

    def lock_error(self, number: int, key: bytes) -> KvtwistError | None:
        """``None`` unless reads wait for a lock on *key*, in a partition that this node leads."""

    def read(self, number: int, key: bytes) -> Deferred[FoundRecord | None]:
        """Read *key* in a partition that this node leads."""


class TransactionRequest(DataRequest):
    """:param parts: by partition.
    :param coordinator: ``None`` on a node without Raft.
    :raises DifferentTags: when it would need one.

    :ivar age: its place in lock queues; 0 before its first attempt.
    :ivar conflicts: how often it was aborted, because another one had a key.
    :ivar missing_votes: the partitions that its last attempt waits for, or has waited for in vain.
    :ivar stamps: for an entry in a shared log, the log time of each partition.
    :ivar on_abandon: aborts the attempt that is running.
    """

    __slots__ = (
        "_coordinator",
        "age",
        "conflicts",
        "missing_votes",
        "on_abandon",
        "parts",
        "stamps",
    )

    def __init__(
        self,
        router: Routing,
        partition: int,
        arguments: Arguments,
        parts: dict[int, Part],
        coordinator: Coordinating | None,
    ) -> None:
        super().__init__(router, partition, Transaction, arguments)
        self.parts = parts
        self.stamps: dict[int, int] = {}
        self.missing_votes: tuple[int, ...] = ()
        self.age = self.conflicts = 0
        self.on_abandon: Callable[[], None] | None = None
        self._coordinator = coordinator
        if coordinator is not None:
            coordinator.check_version()
        elif len(parts) > 1:
            raise DifferentTags(
                "a cluster in memory has no transactions across partitions, because a restart "
                "would leave half of one: give all keys one hash tag, also a lock in held=, or "
                "keep the data on disk"
            )

    def whose(self, generation: int) -> tuple[int, int, int, int]:
        return whose_write(self.arguments["request_id"], generation)

    def entry(self, stamp_ms: int, generation: int) -> Logged:
        home, parts, whose = self.partition, self.parts, self.whose(generation)
        count = len(self.arguments["conditions"])
        if len(parts) == 1:
            return Commit(stamp_ms, *whose, parts[home], count)
        others = [(each, self.stamps[each], part) for each, part in parts.items() if each != home]
        return JointCommit(*whose, count, ((home, stamp_ms, parts[home]), *others))

    def begin(self) -> None:
        try:
            self.submit()
        except KvtwistError as error:
            self.router.retry_or_fail(self, error)

    def pass_on(self) -> None:
        if self._coordinator is None or not self._coordinator.take_over(self):
            super().pass_on()

    def abandon(self) -> None:
        super().abandon()
        if self.on_abandon is not None:
            self.on_abandon()
