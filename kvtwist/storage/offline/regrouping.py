"""Writes the partitions of a backup as the groups of a new cluster, which may have another number.

Both numbers are powers of two, so a new partition is a part of one old one, or several whole ones.
It gets the highest revision of those, and the log time of the first. Each partition has a log time
of its own, so the records of the others get new expiries with the same time left.

The result depends only on the backup, so all replicas are equal. It has no sessions, which belong
to clients of the old cluster.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from kvtwist.core.cluster.groups import FIRST_GENERATION, group_of
from kvtwist.core.raft import Configuration, HardState, Ready, SnapshotMetadata
from kvtwist.core.ring import partition_of
from kvtwist.core.state.fields import MalformedBytes
from kvtwist.core.state.partition_state import PartitionState
from kvtwist.core.state.records import NEVER, RecordTuple
from kvtwist.core.state.snapshot import Restore
from kvtwist.storage import logs
from kvtwist.storage.engine import Batch
from kvtwist.storage.offline.reading import check_partition
from kvtwist.storage.snapshots import BATCH_BYTES, Batches, write_only_state
from kvtwist.storage.states import FIRST_DATA_VERSION, header_of, save_header

TERM = 1
"""The term of the last entry before the log of a restored group begins."""
_NO_MEMBERS = Configuration()
"""The members of the groups are known only when the cluster is founded."""


class Regrouping:
    """Call `add` for each of the *old* partitions, in order, and then `finish`."""

    def __init__(self, old: int, new: int, commit: Callable[[Batch], None]) -> None:
        self._old, self._new, self._commit = old, new, commit
        self._batches = Batches(BATCH_BYTES)
        self._states: dict[int, PartitionState] = {}

    def add(self, number: int, applied_index: int, chunks: Iterable[bytes]) -> int:
        """Returns the partition's revision.

        :raises MalformedBytes, UnknownKind: when it is damaged.
        """
        first = number * self._new // self._old
        targets = range(first, first + max(1, self._new // self._old))
        source = PartitionState(0)

        def put(key: bytes, record: RecordTuple) -> None:
            target = first if self._new == self._old else partition_of(key, self._new)
            if target not in targets:
                raise MalformedBytes(f"the key {key[:40]!r} is of another partition")
            state, (value, version, expires_at_ms) = self._state(target, source), record
            shift_ms = state.log_time_ms - source.log_time_ms
            if expires_at_ms == NEVER or not shift_ms:
                state.put(key, record)
            elif expires_at_ms > source.log_time_ms:
                state.put(key, (value, version, expires_at_ms + shift_ms))

        reading = Restore(source, put)
        for chunk in chunks:
            reading.feed(chunk)
            for batch in self._batches.take_full():
                self._commit(batch)
        check_partition(reading.finish(), applied_index)
        for target in targets:
            state = self._state(target, source)
            state.revision = max(state.revision, source.revision)
            state.applied_index = max(state.applied_index, applied_index)
        return source.revision

    def finish(self) -> int:
        """Give each group a log that continues after its state. Returns the number of keys."""
        last = Batch()
        for number, state in self._states.items():
            group, index = group_of(number), state.applied_index
            save_header(last, group, header_of(state, FIRST_DATA_VERSION))
            logs.save_base(last, group, SnapshotMetadata(index, TERM, _NO_MEMBERS))
            logs.save(last, group, Ready(1, HardState(TERM, 0, index)), index)
        for batch in (*self._batches.take_all(), last):
            self._commit(batch)
        return sum(each.key_count for each in self._states.values())

    def _state(self, number: int, source: PartitionState) -> PartitionState:
        if (state := self._states.get(number)) is None:
            state = write_only_state(self._batches, group_of(number), FIRST_DATA_VERSION)
            state.generation, state.log_time_ms = FIRST_GENERATION, source.log_time_ms
            self._states[number] = state
        return state
