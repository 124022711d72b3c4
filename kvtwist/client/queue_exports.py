"""The names of queues in `kvtwist.client`, which imports them at their first use."""

from typing import TypeAlias

from kvtwist.recipes.queues import typed as _typed_queues
from kvtwist.recipes.queues.inspection import JobInfo, JobState, QueueStats
from kvtwist.recipes.queues.jobs import Job
from kvtwist.recipes.queues.managing.workers import WorkerInfo
from kvtwist.recipes.queues.queue import Queue
from kvtwist.recipes.queues.scheduling.listing import ScheduleInfo
from kvtwist.recipes.queues.scheduling.times import Schedule
from kvtwist.recipes.typed.codecs import T
from kvtwist.recipes.typed.forms import R, Twisted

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
