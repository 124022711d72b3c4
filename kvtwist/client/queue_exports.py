"""The names of queues in `kvtwist.client`, which imports them at their first use."""

from typing import TypeAlias

from kvtwist.client.queues import typed as _typed_queues
from kvtwist.client.queues.inspection import JobInfo, JobState, QueueStats
from kvtwist.client.queues.jobs import Job
from kvtwist.client.queues.managing.workers import WorkerInfo
from kvtwist.client.queues.queue import Queue
from kvtwist.client.queues.scheduling.listing import ScheduleInfo
from kvtwist.client.queues.scheduling.times import Schedule
from kvtwist.client.typed.codecs import T
from kvtwist.client.typed.forms import R, Twisted

__all__ = [
    "Job",
    "JobInfo",
    "JobState",
    "Queue",
    "QueueStats",
    "Schedule",
    "ScheduleInfo",
    "TypedJob",
    "TypedQueue",
    "WorkerInfo",
]

TypedQueue: TypeAlias = _typed_queues.TypedQueue[Twisted, T, R]
TypedJob: TypeAlias = _typed_queues.TypedJob[Twisted, T, R]
