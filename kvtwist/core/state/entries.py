"""Which partitions of a group a log entry is for. A group has one partition, or all.

============================== ==================================================================
in a log of several partitions it is for
============================== ==================================================================
a `SinglePut`                  the partition of its key
a `SetGeneration`              all
a `JointCommit`                those of its shares
any other command              the one whose number is in front of it, with cluster version 5
============================== ==================================================================

In the log of one partition, each entry is a plain command.
"""

from __future__ import annotations

from collections.abc import Sequence
from struct import Struct
from typing import Final, TypeAlias

from kvtwist.core.ring import partition_of
from kvtwist.core.state.answers import Answer
from kvtwist.core.state.commands import (
    Logged,
    SetGeneration,
    SinglePut,
    decode_entry,
    encode,
)
from kvtwist.core.state.fields import KIND, MalformedBytes
from kvtwist.core.state.joint import JOINT_KIND, JointCommit, decode_joint, encode_joint
from kvtwist.core.state.machine import StateMachine
from kvtwist.core.state.one_phase import commit_jointly

Routed: TypeAlias = tuple[Logged, int]
"""A command, and the position in its group of the first partition that it is for."""

_ADDRESSED_KIND: Final = KIND.pack(13, 1)
_ADDRESS: Final = Struct(">2sH")
_NOBODY: Final = -1


def encode_shared(command: Logged, number: int) -> bytes:
    """The entry of partition *number* for a log of several."""
    if isinstance(command, JointCommit):
        return encode_joint(command)
    if isinstance(command, (SinglePut, SetGeneration)):
        return encode(command)
    return _ADDRESS.pack(_ADDRESSED_KIND, number) + encode(command)


def route(data: bytes, partitions: int) -> Routed:
    """Decode an entry of a group that has so many *partitions*.

    :raises UnknownKind: when another release wrote it, or it belongs into a shared log.
    :raises MalformedBytes: when it is damaged, or is for no partition of the group.
    """
    if partitions == 1:
        return decode_entry(data), 0
    command, number = _decode_shared(data)
    if isinstance(command, SinglePut):  # a `Write` of one put has a number, and decodes as this
        own = partition_of(command.key, partitions)
        if number not in (_NOBODY, own):
            raise MalformedBytes(f"a put of partition {own} for partition {number}")
        return command, own
    if isinstance(command, SetGeneration):
        if number != _NOBODY:
            raise MalformedBytes("a generation for one partition of several")
        return command, 0
    highest = number
    if isinstance(command, JointCommit):
        highest = max([share[0] for share in command.shares])
    if not 0 <= highest < partitions:
        raise MalformedBytes(f"a {type(command).__name__} for none of {partitions} partitions")
    return command, number


def command_in(data: bytes) -> Logged:
    """Decode the command in a log entry, whether its group has one partition or several.

    It raises the same errors as `kvtwist.core.state.commands.decode`.
    """
    return _decode_shared(data)[0]


def _decode_shared(data: bytes) -> Routed:
    kind = data[:2]
    if kind == JOINT_KIND:
        commit = decode_joint(data)
        return commit, commit.shares[0][0]
    if kind == _ADDRESSED_KIND and len(data) > _ADDRESS.size:
        number: int = _ADDRESS.unpack_from(data)[1]
        return decode_entry(data[_ADDRESS.size :]), number
    return decode_entry(data), _NOBODY


def positions(command: Logged, first: int) -> list[int]:
    """Return the positions in the group of the partitions whose records *command* may change."""
    return [share[0] for share in command.shares] if isinstance(command, JointCommit) else [first]


def needed_keys(
    machines: Sequence[StateMachine], command: Logged, first: int
) -> list[tuple[int, list[bytes]]]:
    """Each of its `positions`, with `StateMachine.needed_keys`."""
    if isinstance(command, JointCommit):
        return [(number, part.unique_keys()) for number, _, part in command.shares]
    return [(first, machines[first].needed_keys(command))]


def apply(machines: Sequence[StateMachine], index: int, command: Logged, first: int) -> Answer:
    """Apply the entry at *index* to those *machines* of its group that it is for."""
    if isinstance(command, JointCommit):
        entered = [machines[number].enter(index, stamp) for number, stamp, _ in command.shares]
        return commit_jointly(entered, command)
    if isinstance(command, SetGeneration):
        for each in machines[1:]:
            each.apply_command(index, command)
    return machines[first].apply_command(index, command)
