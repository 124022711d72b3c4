"""Reads all data of a partition, or of all in a shared log, as it is at one moment, piece by piece.

A reader holds a view of the store, which keeps disk space in use. So `PartitionReader.close` must
be called soon (S5).
"""

from __future__ import annotations

from collections.abc import Generator
from contextlib import ExitStack
from itertools import islice

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvtwist.errors import StorageError, Unavailable
from kvtwist.storage.engine import Engine, EngineView
from kvtwist.storage.group_snapshots import END_OF_PARTITION, framed
from kvtwist.storage.snapshots import STEP_BYTES, read_snapshot, snapshot_ends
from kvtwist.storage.states import load_header, load_transactions
from kvtwist.storage.store import Store

_CHUNK_BYTES = STEP_BYTES
_CHUNKS_PER_PIECE = 32
_RECORD_BYTES = 24
"""About what a record takes in a snapshot besides its key and value."""
PIECE_BYTES_MAX = _CHUNK_BYTES * _CHUNKS_PER_PIECE
DURATION_SECONDS_MAX = 900.0
BYTES_PER_SECOND_MIN = 256 << 10


def duration_seconds_max(size_bytes: int) -> float:
    """How long the transfer of a snapshot may take that has brought so many bytes until now.

    A large partition may take long, but a transfer that hardly moves must end.
    """
    return DURATION_SECONDS_MAX + size_bytes / BYTES_PER_SECOND_MIN


class PartitionReader:
    """Reads the states with these *ids* (`kvtwist.storage.group_snapshots`). `open_partition`
    creates it.

    :param for_backup: as for `read_snapshot`.

    :ivar header: of the first state.
    :ivar data_bytes: of the keys and values in all.
    :ivar size_bytes: about what all pieces will have.
    :ivar read_bytes: what the pieces have had of each.
    :ivar now_ms: as for `read_snapshot`. Set it before the first piece.
    """

    def __init__(self, store: Store, engine: Engine, ids: range, for_backup: bool) -> None:
        """Runs on the store's thread."""
        self._store = store
        self._for_backup = for_backup
        self._views = ExitStack()
        view = self._views.enter_context(engine.view(*snapshot_ends(ids[-1])))
        headers = [header for id in ids if (header := load_header(id, view)) is not None]
        if len(headers) < len(ids):
            raise Unavailable(f"group {ids[0]} has no state here")
        self.header = headers[0]
        self.data_bytes = sum(each.data_bytes for each in headers)
        self.size_bytes = self.data_bytes + _RECORD_BYTES * sum(each.key_count for each in headers)
        self.read_bytes = [0] * len(ids)
        self.now_ms = 0
        self._ids = ids
        self._view: EngineView | None = view
        self._chunks: Generator[bytes] | None = self._read(view)
        self._is_reading = self._is_closing = False

    def latest(self) -> Deferred[int]:
        """`kvtwist.core.state.transactions.Transactions.latest`. Ask before the first piece."""
        return self._store.read(lambda _: self._latest())

    def _latest(self) -> int:
        assert self._view is not None, "it is closed"
        return load_transactions(self._view, self._ids[0], self.header).latest

    def _read(self, view: EngineView) -> Generator[bytes]:
        for at, id in enumerate(self._ids):
            snapshot = read_snapshot(view, id, for_backup=self._for_backup, now_ms=self.now_ms)
            assert snapshot is not None, "its header was there"
            is_last = id == self._ids[-1]
            for chunk in snapshot.chunks(_CHUNK_BYTES):
                self.read_bytes[at] += len(chunk)
                yield chunk if is_last else framed(chunk)
            if not is_last:
                yield END_OF_PARTITION

    def read(self) -> Deferred[tuple[bytes, bool]]:
        """The next piece, and whether it is the last. Only one piece can be read at a time.

        Fails with `StorageError` when the disk fails or its data is damaged.
        """
        assert self._chunks is not None and not self._is_closing, "it is closed"
        self._is_reading = True
        reading = self._store.read_in_steps(islice(self._chunks, _CHUNKS_PER_PIECE))
        return reading.addBoth(self._was_read)

    def _was_read(self, chunks: list[bytes] | Failure) -> tuple[bytes, bool] | Failure:
        self._is_reading = False
        if self._is_closing:
            self.close()
        if isinstance(chunks, Failure):
            return chunks
        return b"".join(chunks), len(chunks) < _CHUNKS_PER_PIECE

    def close(self) -> None:
        """Close the view, after the piece that is being read."""
        self._is_closing = True
        if not self._is_reading:
            self._store.read(lambda _: self._close()).addErrback(self._drop)

    def _drop(self, failure: Failure) -> None:
        """The store is closed, and accepts no more jobs. It may still be busy with the last one."""
        failure.trap(StorageError)
        self._chunks = self._view = None

    def _close(self) -> None:
        """Drop all references to the view. The engine frees it when there are none."""
        chunks, self._chunks, self._view = self._chunks, None, None
        if chunks is not None:
            chunks.close()
        self._views.close()


def open_partition(
    store: Store, group: int, count: int = 1, *, for_backup: bool = False
) -> Deferred[PartitionReader]:
    """A reader of *count* states as they are now, from that with the id *group* on."""
    ids = range(group, group + count)
    return store.read(lambda engine: PartitionReader(store, engine, ids, for_backup))
