"""The client: ``from kvtwist.client import Client``."""

from typing import TYPE_CHECKING, TypeAlias

from kvtwist.client.client import Client
from kvtwist.client.delete_record import DeleteRecord
from kvtwist.client.kv.scan import Scan
from kvtwist.client.kv.snapshots.copy import RangeCopy
from kvtwist.client.kv.snapshots.rounds import ChangeProbe
from kvtwist.client.kv.watching.watch import Watch
from kvtwist.client.lazy_imports import queue_names
from kvtwist.client.mirror import Mirror
from kvtwist.client.operations import (
    Condition,
    Consistency,
    Delete,
    Duration,
    Enqueue,
    Get,
    Increment,
    Operation,
    Put,
    Touch,
)
from kvtwist.client.recipes.acquisition import Acquisition
from kvtwist.client.recipes.elections import Election, Leader
from kvtwist.client.recipes.held_lock import HeldLock
from kvtwist.client.recipes.leases import Lease
from kvtwist.client.recipes.locks import Lock
from kvtwist.client.recipes.registrations import Registration
from kvtwist.client.records import BatchResult, CallReport, Change, Item, Record, TransactionResult
from kvtwist.client.typed import view as _view
from kvtwist.client.typed.codecs import T, TypedChange, TypedItem
from kvtwist.client.typed.forms import Twisted
from kvtwist.client.typed.mirror import TypedMirror
from kvtwist.core.address import Address
from kvtwist.core.cluster.partition_map import PartitionMap
from kvtwist.core.cluster.topology import ClusterSettings, Member
from kvtwist.core.state.outcomes import Counted
from kvtwist.runtime import (
    twisted_services as twisted_services,  # before a pickle imports Twisted's
)
from kvtwist.wire.amp.codec import Values
from kvtwist.wire.observations import Observation

__all__ = [
    "Acquisition",
    "Address",
    "BatchResult",
    "CallReport",
    "Change",
    "ChangeProbe",
    "Client",
    "ClusterSettings",
    "Condition",
    "Consistency",
    "Counted",
    "Delete",
    "DeleteRecord",
    "Duration",
    "Election",
    "Enqueue",
    "Get",
    "HeldLock",
    "Increment",
    "Item",
    "Job",
    "JobInfo",
    "JobState",
    "Leader",
    "Lease",
    "Lock",
    "Member",
    "Mirror",
    "Observation",
    "Operation",
    "PartitionMap",
    "Put",
    "Queue",
    "QueueStats",
    "RangeCopy",
    "Record",
    "Registration",
    "Scan",
    "Schedule",
    "ScheduleInfo",
    "Touch",
    "TransactionResult",
    "TypedChange",
    "TypedItem",
    "TypedJob",
    "TypedMirror",
    "TypedQueue",
    "TypedView",
    "Values",
    "Watch",
    "WorkerInfo",
]

TypedView: TypeAlias = _view.TypedView[Twisted, T]

if TYPE_CHECKING:
    from kvtwist.client.queue_exports import (
        Job,
        JobInfo,
        JobState,
        Queue,
        QueueStats,
        Schedule,
        ScheduleInfo,
        TypedJob,
        TypedQueue,
        WorkerInfo,
    )
else:
    __getattr__, __dir__ = queue_names(__name__, "queue_exports")
