"""The client: ``from kvtwist.client import Client``."""

from kvtwist.api.operations import (
    Condition,
    Consistency,
    Delete,
    Duration,
    Get,
    Increment,
    Operation,
    Put,
    Touch,
)
from kvtwist.api.records import BatchResult, Change, Item, Record, TransactionResult
from kvtwist.client.client import Client
from kvtwist.client.locks import HeldLock, Lock
from kvtwist.client.mirror import Mirror
from kvtwist.client.scan import Scan
from kvtwist.client.watch import Watch
from kvtwist.core.address import Address
from kvtwist.core.cluster.partition_map import PartitionMap
from kvtwist.core.cluster.topology import ClusterSettings, Member
from kvtwist.core.state.outcomes import Counted
from kvtwist.wire.amp.codec import Values
from kvtwist.wire.observations import Observation

__all__ = [
    "Address",
    "BatchResult",
    "Change",
    "Client",
    "ClusterSettings",
    "Condition",
    "Consistency",
    "Counted",
    "Delete",
    "Duration",
    "Get",
    "HeldLock",
    "Increment",
    "Item",
    "Lock",
    "Member",
    "Mirror",
    "Observation",
    "Operation",
    "PartitionMap",
    "Put",
    "Record",
    "Scan",
    "Touch",
    "TransactionResult",
    "Values",
    "Watch",
]
