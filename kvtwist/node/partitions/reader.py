"""Reads all data of a partition as it is at one moment, piece by piece.

A reader holds a view of the store, which keeps disk space in use. So `PartitionReader.close` must
be called soon (S5).
"""

from __future__ import annotations

from collections.abc import Generator
from contextlib import ExitStack

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvtwist.errors import StorageError, Unavailable
from kvtwist.storage.engine import Engine, EngineView
from kvtwist.storage.snapshots import read_snapshot, snapshot_ends
from kvtwist.storage.states import load_header, load_transactions
from kvtwist.storage.store import Store

_CHUNK_BYTES = 128 << 10
_CHUNKS_PER_PIECE = 4
PIECE_BYTES_MAX = _CHUNK_BYTES * _CHUNKS_PER_PIECE
DURATION_SECONDS_MAX = 900.0
BYTES_PER_SECOND_MIN = 256 << 10


def duration_seconds_max(size_bytes: int) -> float:
    """How long the transfer of a snapshot may take that has brought so many bytes until now.

    A large partition may take long, but a transfer that hardly moves must end.
    """
    return DURATION_SECONDS_MAX + size_bytes / BYTES_PER_SECOND_MIN


class PartitionReader:
    """Reads one partition. `open_partition` creates it.

    :param for_backup: as for `read_snapshot`.

    :ivar header: of the state that is read.
    :ivar now_ms: as for `read_snapshot`. Set it before the first piece.
    """

    def __init__(self, store: Store, engine: Engine, group: int, for_backup: bool) -> None:
        """Runs on the store's thread."""
        self._store = store
        self._for_backup = for_backup
        self._views = ExitStack()
        view = self._views.enter_context(engine.view(*snapshot_ends(group)))
        header = load_header(group, view)
        if header is None:
            raise Unavailable(f"group {group} has no state here")
        self.header = header
        self.now_ms = 0
        self._group = group
        self._view: EngineView | None = view
        self._pieces: Generator[tuple[bytes, bool], None, None] | None = self._read(view, group)

    def latest(self) -> Deferred[int]:
        """`kvtwist.core.state.transactions.Transactions.latest`. Ask before the first piece."""
        return self._store.read(lambda _: self._latest())

    def _latest(self) -> int:
        assert self._view is not None, "it is closed"
        return load_transactions(self._view, self._group, self.header).latest

    def _read(self, view: EngineView, group: int) -> Generator[tuple[bytes, bool], None, None]:
        snapshot = read_snapshot(view, group, for_backup=self._for_backup, now_ms=self.now_ms)
        assert snapshot is not None, "its header was there"
        chunks, gathered = snapshot.chunks(_CHUNK_BYTES), []
        for chunk in chunks:
            gathered.append(chunk)
            if len(gathered) == _CHUNKS_PER_PIECE:
                yield b"".join(gathered), False
                gathered = []
        yield b"".join(gathered), True

    def read(self) -> Deferred[tuple[bytes, bool]]:
        """The next piece, and whether it is the last. Only one piece can be read at a time.

        Fails with `StorageError` when the disk fails or its data is damaged.
        """
        return self._store.read(lambda _: self._next())

    def _next(self) -> tuple[bytes, bool]:
        assert self._pieces is not None, "it is closed"
        return next(self._pieces)

    def close(self) -> None:
        """Close the view, after the piece that is being read."""
        closed = self._store.read(lambda _: self._close())
        closed.addErrback(self._drop)

    def _drop(self, failure: Failure) -> None:
        """The store is closed, and accepts no more jobs. It may still be busy with the last one."""
        failure.trap(StorageError)
        self._pieces = self._view = None

    def _close(self) -> None:
        """Drop all references to the view. The engine frees it when there are none."""
        pieces, self._pieces, self._view = self._pieces, None, None
        if pieces is not None:
            pieces.close()
        self._views.close()


def open_partition(
    store: Store, group: int, *, for_backup: bool = False
) -> Deferred[PartitionReader]:
    """A reader of *group* as it is now."""
    return store.read(lambda engine: PartitionReader(store, engine, group, for_backup))
