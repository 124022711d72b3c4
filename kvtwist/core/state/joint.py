"""The one entry of a transaction whose partitions share a log, and its bytes.

`kvtwist.core.state.one_phase` applies it. It needs cluster version 5.
"""

from __future__ import annotations

from dataclasses import dataclass
from struct import Struct
from typing import Final, TypeAlias

from kvtwist.core.state.fields import KIND, FieldReader, MalformedBytes, pack
from kvtwist.core.state.steps import Part, encode_part, read_part

Share: TypeAlias = tuple[int, int, Part]
"""A partition, its stamp, and what the transaction does there. Each has its own log time."""

JOINT_KIND: Final = KIND.pack(14, 1)
_HEAD: Final = Struct(">QQQQHH")
_SHARE: Final = Struct(">HQ")


@dataclass(slots=True, unsafe_hash=True)
class JointCommit:
    """Carry out all *shares*, or none.

    The first four fields are as in `kvtwist.core.state.commands.Write`, and *condition_count* is as
    in `kvtwist.core.state.steps.Commit`.

    :ivar shares: the first is that of the home, which has the session.
    """

    generation: Final[int]
    session: Final[int]
    seq: Final[int]
    lowest_unanswered: Final[int]
    condition_count: Final[int]
    shares: Final[tuple[Share, ...]]

    def __init__(
        self,
        generation: int,
        session: int,
        seq: int,
        lowest_unanswered: int,
        condition_count: int,
        shares: tuple[Share, ...],
    ) -> None:
        self.generation = generation
        self.session = session
        self.seq = seq
        self.lowest_unanswered = lowest_unanswered
        self.condition_count = condition_count
        self.shares = shares


def encode_joint(commit: JointCommit) -> bytes:
    """:raises ValueError: when a field is out of bounds."""
    whose = commit.generation, commit.session, commit.seq, commit.lowest_unanswered
    pieces = [JOINT_KIND, pack(_HEAD, *whose, commit.condition_count, len(commit.shares))]
    for number, stamp_ms, part in commit.shares:
        pieces += pack(_SHARE, number, stamp_ms), encode_part(part)
    return b"".join(pieces)


def decode_joint(data: bytes) -> JointCommit:
    """:raises MalformedBytes: when the bytes are damaged."""
    reader = FieldReader(data, KIND.size)
    generation, session, seq, lowest, condition_count, count = reader.fields(_HEAD)
    shares: dict[int, Share] = {}
    for _ in range(count):
        number, stamp_ms = reader.fields(_SHARE)
        shares[number] = number, stamp_ms, read_part(reader)
    reader.end()
    if not 1 < len(shares) == count:
        raise MalformedBytes(f"{count} parts of a transaction in {len(shares)} partitions")
    return JointCommit(generation, session, seq, lowest, condition_count, (*shares.values(),))
