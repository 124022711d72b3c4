"""Recognizes the small writes that a program needs before it can delete data.

They may use part of a low disk's reserve (`kvtwist.node.replication.free_space`). Nodes tell them
by shape. A client that imitates one gets no more than that part.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from kvtwist.core.state.commands import Logged, SinglePut, Write
from kvtwist.core.state.joint import JointCommit
from kvtwist.core.state.operations import Operation, Put, VersionCondition
from kvtwist.core.state.records import ABSENT
from kvtwist.core.state.steps import Begin, Commit, Prepare, size_bytes

HOLDER: Final = re.compile(rb"(\S{1,255}) (\d{1,10}) [0-9a-f]{16}")
"""`kvtwist.client.recipes.acquisition.unique_name`. Nothing else tells a lock from another key."""
QUEUE_MARK: Final = b":kvtwist-queue{"
"""Each key of a queue contains this."""
JOB_STEP_BYTES_MAX: Final = 32 << 10
LOCK_BYTES_MAX: Final = 256
LOCK_TTL_MS_MAX: Final = 60_000
"""Within these two limits, the ``add`` of any value may be a lock or an election."""


def is_cleanup(command: Logged) -> bool:
    """Whether *command* takes a lock, or belongs to a step of a job."""
    if isinstance(command, SinglePut):
        return _is_lock(Put(command.key, command.value, command.ttl_ms))
    if isinstance(command, Write):
        operations = command.operations
        if len(operations) == 1 and _is_lock(operations[0]):
            return True
        return is_job_step(command.conditions, operations)
    if isinstance(command, JointCommit):
        return command.shares[0][2].is_cleanup
    return isinstance(command, (Prepare, Commit, Begin)) and command.part.is_cleanup


def is_job_step(conditions: Sequence[VersionCondition], operations: Sequence[Operation]) -> bool:
    """Whether a write claims, moves or ends a job that exists (`client.queues.model.layout`).

    A write that is only fenced by a job uses none of the job's keys, and does not count.
    """
    for condition in conditions:
        key = condition.key
        if key.endswith(b":job") and QUEUE_MARK in key and condition.version != ABSENT:
            place = key[: key.rindex(b":") + 1]
            if any(each.key.startswith(place) for each in operations):
                return size_bytes(conditions, operations) <= JOB_STEP_BYTES_MAX
    return False


def _is_lock(put: Operation) -> bool:
    if not isinstance(put, Put) or not put.ttl_ms:
        return False
    is_small = put.ttl_ms <= LOCK_TTL_MS_MAX and len(put.value) <= LOCK_BYTES_MAX
    return (is_small and put.version == ABSENT) or HOLDER.fullmatch(put.value) is not None
