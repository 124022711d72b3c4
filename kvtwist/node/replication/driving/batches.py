"""Values that `Replica` and `MultiRaft` exchange about the store: what to read, and what was
saved."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final, NamedTuple, TypeAlias

from kvtwist.core.state.records import RecordTuple
from kvtwist.storage.states import StoredState
from kvtwist.storage.watermarks import Watermark


class MissingRecords(NamedTuple):
    """What a replica must read from the store before it can apply the next entry or answer a read.

    :ivar keys: the records to read, each with the position of its partition in the group.
    :ivar is_state: whether to load all states instead, because a snapshot has replaced them.
    :ivar expiries_of: the position of a partition that needs the next page of its expiry index.
    """

    keys: tuple[tuple[int, bytes], ...] = ()
    is_state: bool = False
    expiries_of: int | None = None


FetchedRecords: TypeAlias = dict[int, dict[bytes, RecordTuple | None]] | list[StoredState]
"""The records by position and key, or all states."""


@dataclass(slots=True, unsafe_hash=True)
class BatchReceipt:
    """What one replica has put into a batch. The replica gets it back when the batch is committed.

    :ivar ready: the number of the `Ready` in the batch; ``None`` if there is none.
    :ivar states: for each partition, the number of its changes in the batch; empty without any.
    :ivar applied: the index of the last entry whose changes are in the batch.
    :ivar sync: whether the commit must be durable.
    :ivar watermark: saved together with the batch, if term or vote have changed.
    :ivar is_switch: whether the batch replaces log and state by a snapshot.
    """

    ready: Final[int | None]
    states: Final[tuple[int, ...]]
    applied: Final[int]
    sync: Final[bool]
    watermark: Final[Watermark | None]
    is_switch: Final[bool]

    def __init__(
        self,
        ready: int | None = None,
        states: tuple[int, ...] = (),
        applied: int = 0,
        sync: bool = False,
        watermark: Watermark | None = None,
        is_switch: bool = False,
    ) -> None:
        self.ready = ready
        self.states = states
        self.applied = applied
        self.sync = sync
        self.watermark = watermark
        self.is_switch = is_switch
