"""The snapshot of a Raft group: that of each of its partitions in turn, all from one view.

All but the last come in frames, each with its length in front, and end with an empty frame. So the
stream of a group with one partition is that of `kvtwist.storage.snapshots`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from struct import Struct
from typing import Final

from kvtwist.core.raft import Ready
from kvtwist.core.state.fields import MalformedBytes
from kvtwist.storage.engine import Batch
from kvtwist.storage.snapshots import BATCH_BYTES, SnapshotWriter
from kvtwist.storage.states import StoredState

_LENGTH: Final = Struct(">I")
END_OF_PARTITION: Final = _LENGTH.pack(0)


def framed(chunk: bytes) -> bytes:
    return _LENGTH.pack(len(chunk)) + chunk if chunk else b""


class GroupWriter:
    """A `SnapshotWriter` for all partitions of *group*. One batch installs them all.

    :param data_versions: of the current data of each.
    """

    def __init__(
        self, group: int, data_versions: Sequence[int], index: int, batch_bytes: int = BATCH_BYTES
    ) -> None:
        self._writers = [
            SnapshotWriter(id, data_version, index, batch_bytes)
            for id, data_version in enumerate(data_versions, group)
        ]
        self._at = 0
        self._left_bytes = 0  # of the current frame
        self._cut_length = b""

    def feed(self, chunk: bytes) -> list[Batch]:
        data, self._cut_length = self._cut_length + chunk, b""
        batches: list[Batch] = []
        while data:
            writer = self._writers[self._at]
            if writer is self._writers[-1]:
                return batches + writer.feed(data)
            if self._left_bytes:
                own, data = data[: self._left_bytes], data[self._left_bytes :]
                self._left_bytes -= len(own)
                batches += writer.feed(own)
            elif len(data) < _LENGTH.size:
                self._cut_length, data = data, b""
            else:
                (self._left_bytes,), data = _LENGTH.unpack_from(data), data[_LENGTH.size :]
                if not self._left_bytes:
                    batches += writer.finish()
                    self._at += 1
        return batches

    def finish(self) -> Iterator[Batch]:
        if self._at < len(self._writers) - 1:
            raise MalformedBytes(f"the snapshot ends in partition {self._at}")
        return self._writers[-1].finish()

    def install(self, batch: Batch, ready: Ready, replaced: Sequence[StoredState]) -> int:
        for writer, state in zip(self._writers[1:], replaced[1:], strict=True):
            writer.replace_state(batch, state)
        return self._writers[0].install(batch, ready, replaced[0])

    def discard(self) -> Batch:
        batch = Batch()
        for writer in self._writers:
            batch.extend(writer.discard())
        return batch
