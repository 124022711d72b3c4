"""The interface to the data of a node.

`kvtwist.node.replication.raft_partitions` implements it on disk, `kvtwist.node.partitions.memory`
in memory, and `kvtwist.node.external.partitions` over another database.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Mapping
from typing import Any, Protocol

from twisted.internet.defer import Deferred
from twisted.protocols import amp
from twisted.python.failure import Failure

from kvtwist.core.cluster.topology import Topology
from kvtwist.core.state.changes import ChangeHistory, NodeHistory
from kvtwist.core.state.scan import FoundPage, ScanRange
from kvtwist.errors import (
    DiskFull,
    KvtwistError,
    StorageError,
    Unavailable,
)
from kvtwist.node.partitions.callbacks import SubmittedRequest
from kvtwist.node.partitions.parked_reads import WaitingRead
from kvtwist.node.partitions.reader import PartitionReader
from kvtwist.node.partitions.status import NodeStatus, PartitionFigures, StatusPage
from kvtwist.wire.connection.connection import Responder


class Partitions(Protocol):
    """The partitions of a node."""

    @property
    def key_count(self) -> int: ...

    def start(self, topology: Topology) -> None:
        """The cluster is founded: create or load the partitions of this node."""

    def stop(self, why: KvtwistError) -> Deferred[None]:
        """Refuse commands from now on. Fires when the disk has all changes."""

    def hand_over(self) -> Coroutine[Any, Any, None]:
        """This node stops: give its leaderships to other nodes."""

    def leads(self, number: int) -> bool:
        """Whether this node leads partition *number*."""

    def leader(self, number: int) -> str | None:
        """The name of the leader of partition *number*.

        Empty if the replica here knows no leader; ``None`` if this node has no replica.
        """

    def is_alive(self, name: str) -> bool:
        """Whether this node has heard from member *name* recently."""

    def submit(self, number: int, request: SubmittedRequest) -> None:
        """Have partition *number* carry out *request*. It calls back, within this call or later.

        :raises NotLeader: when another node must carry it out. Nothing was done.
        :raises KvtwistError: when nothing was done for another reason. Then the request gets no
            callback.
        """

    def open_reader(self, number: int, is_confirmed: bool) -> Deferred[PartitionReader]:
        """A reader of partition *number* for a backup, with all changes that were answered before.

        :param is_confirmed: whether a quorum must confirm that this node still leads.
        """

    def scan(self, number: int, wanted: ScanRange) -> Deferred[FoundPage]:
        """A page of partition *number*, with all changes that were answered before.

        It ends before a key that a transaction has locked, also if that is its first one.

        :raises NotLeader: when another node leads it.
        """

    @property
    def history(self) -> NodeHistory:
        """The latest changes of all partitions here."""

    def changes(self, number: int, or_voter: bool = False) -> ChangeHistory | None:
        """The latest changes of partition *number*; ``None`` if this node keeps none.

        :param or_voter: whether any voter will do.
        :raises NotLeader: when this node does not lead it.
        """

    def catch_up(self, number: int) -> Deferred[None]:
        """Fires when this node has applied all changes of partition *number* that were answered
        before.

        :raises NotLeader: when another node leads it.
        """

    def wait(self, number: int, key: bytes, version: int) -> WaitingRead:
        """Read *key*, which is in partition *number*, as soon as it has another version.

        :raises NotLeader: when another node leads the partition.
        """

    def on_full(self, notify: Callable[[], None]) -> None:
        """Have *notify* called when the disk is full. Then close all readers: they keep disk space
        in use."""

    def describe(self, first: int, count: int) -> StatusPage:
        """Status of at most *count* replicas, from group *first* on."""

    def node_status(self) -> NodeStatus | None:
        """Status of the whole node; ``None`` if it has no replicas."""

    def figures(self) -> PartitionFigures:
        """Numbers for the metrics."""

    def trouble(self) -> str:
        """Why this node should get no requests, although the cluster is founded; empty if it
        should."""

    def responders(self) -> Mapping[type[amp.Command], Responder]:
        """For commands between nodes that carry data."""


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
