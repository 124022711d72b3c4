"""What the partitions of a node report to ``kvcli status`` and to the metrics."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from kvtwist.core.status.replica_status import ReplicaStatus


class StatusPage(NamedTuple):
    """The states of some replicas.

    :ivar following: the group where the next page begins; 0 on the last page.
    """

    descriptions: list[ReplicaStatus]
    following: int


class NodeStatus(NamedTuple):
    """The state of a node as a whole.

    :ivar leads: the number of partitions that it leads.
    :ivar held: the number of partitions of which it has a replica.
    :ivar condition: ``open`` if its disk works, otherwise what is wrong.
    :ivar trouble: the problem in more words, or empty.
    """

    leads: int
    held: int
    condition: str
    trouble: str


class PartitionStats(NamedTuple):
    """Numbers for the metrics of a node. "Led" means: led by this node, and able to commit.

    :ivar complete: the number of led partitions with all their replicas.
    :ivar missing: the number of led partitions that miss a replica, or have one that is behind.
    :ivar key_count: in led partitions.
    :ivar waiting_entries: of led partitions, that have no majority yet.
    :ivar applied_entries: of all replicas here, since their logs began.
    :ivar synced_entries: the entries that these logs have had.
    :ivar lags: how many entries each member lacks, in the led partition where it lacks the most.
    :ivar is_sweep_failing: whether a gateway cannot delete expired keys.
    """

    complete: int = 0
    missing: int = 0
    key_count: int = 0
    waiting_entries: int = 0
    applied_entries: int = 0
    synced_entries: int = 0
    lags: Mapping[str, int] = {}
    is_sweep_failing: bool = False
