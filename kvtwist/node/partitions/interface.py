"""The interfaces to the data of a node.

`kvtwist.node.replication.raft_partitions` implements them on disk, `kvtwist.node.partitions.memory`
in memory, and `kvtwist.gateway.partitions` over another database.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, Protocol

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvtwist.core.state.changes import ChangeHistory, NodeHistory
from kvtwist.core.state.machine import StateMachine
from kvtwist.core.state.records import FoundRecord
from kvtwist.core.state.scan import FoundPage, KeyRange, ScanRange
from kvtwist.errors import (
    DiskFull,
    StorageError,
    Unavailable,
)
from kvtwist.node.partitions.callbacks import SubmittedRequest
from kvtwist.node.partitions.parked_reads import WaitingRead

PAGES_AT_ONCE: Final = 2
"""A node has so many reads of pages under way. More would take the processor from all
other requests. A page that waits for other nodes does not count."""


class PageReceiver(Protocol):
    """Collects the pages of one request.

    :ivar is_over: whether it needs no more of them.
    """

    is_over: bool

    def receive(self, result: FoundPage | Failure, at: int) -> None:
        """Take the page for the place *at* of the request."""


class Partitions(Protocol):
    """What the requests for keys need, on every kind of node."""

    def leads(self, number: int) -> bool:
        """Whether this node leads partition *number*."""

    def leader(self, number: int) -> str | None:
        """The name of the leader of partition *number*.

        Empty if the replica here knows no leader; ``None`` if this node has no replica.
        """

    def submit(self, number: int, request: SubmittedRequest) -> None:
        """Have partition *number* carry out *request*. It calls back, within this call or later.

        :raises NotLeader: when another node must carry it out. Nothing was done.
        :raises KvtwistError: when nothing was done for another reason. Then the request gets no
            callback.
        """

    def scan(self, number: int, wanted: ScanRange) -> Deferred[FoundPage]:
        """A page of partition *number*, with all changes that were answered before.

        It ends before a key that a transaction has locked, also if that is its first one,
        unless *wanted* passes locks.

        :raises NotLeader: when another node leads it.
        """

    def scan_into(self, number: int, wanted: ScanRange, receiver: PageReceiver, at: int) -> bool:
        """`scan` without a Deferred, which costs more than a cached page does. Returns false if the
        caller must use `scan`."""

    def scan_shared(self, ranges: Sequence[ScanRange]) -> Deferred[list[FoundPage]] | None:
        """`scan` for all partitions at one moment, with a range for each. It has the first pages,
        up to the work of a full one. ``None`` unless this node leads all in one log."""

    def wait(self, number: int, key: bytes, version: int) -> WaitingRead:
        """Read *key*, which is in partition *number*, as soon as it has another version.

        :raises NotLeader: when another node leads the partition.
        """


class Watchable(Partitions, Protocol):
    """Partitions that keep their latest changes on this node. Those of a gateway do not."""

    @property
    def history(self) -> NodeHistory:
        """The latest changes of all partitions here."""

    def changes(self, number: int, or_voter: bool = False) -> ChangeHistory | None:
        """The latest changes of partition *number*.

        :param or_voter: whether any voter will do.
        :raises NotLeader: when this node does not lead it.
        """

    def catch_up(self, number: int) -> Deferred[None]:
        """Fires when this node has applied all changes of partition *number* that were answered
        before.

        :raises NotLeader: when another node leads it.
        """

    def settled(
        self, number: int, ranges: Sequence[KeyRange], advances: bool
    ) -> Deferred[StateMachine]:
        """`catch_up`, and wait for the transactions in *ranges* that may be decided by now. Use
        the result at once, and only to read what it has in memory.

        :param advances: first bring log time up to the clock, if a key of *ranges* expires by that.
        :raises KeyLocked: when one does not end in time.
        """

    def read_applied(self, number: int, key: bytes) -> Deferred[FoundRecord | None]:
        """A stale read at the leader."""

    def pause_expiry(self, is_paused: bool) -> None:
        """Meanwhile no entry removes what has expired, because that advances log time."""

    def expires_within(self, ranges: Sequence[KeyRange], span_ms: int) -> bool:
        """Whether a key of *ranges* may expire so soon in a partition that this node leads."""


def readable(result: Any) -> Any:
    """What was read from the disk, or raise the failure.

    :raises Unavailable: when the disk has failed. Its own errors cannot cross the wire.
    """
    if isinstance(result, Failure):
        error = result.value
        if isinstance(error, StorageError) and not isinstance(error, DiskFull):
            raise Unavailable(f"the partition cannot be read: {error}") from error
        result.raiseException()
    return result
