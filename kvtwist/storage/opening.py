"""Opens a node's storage. Tests pass another `OpenStorage`, with a simulated disk."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeAlias

from kvtwist.storage.directory import DataDirectory, check_not_old
from kvtwist.storage.disk_threads import Thread, Worker
from kvtwist.storage.store import Store


@dataclass(frozen=True, slots=True)
class Storage:
    """A node's open data directory, and its store.

    :ivar side_worker: writes beside the store, also while that is full or busy. Without one,
        revocations are saved only with the map.
    """

    directory: DataDirectory
    store: Store
    side_worker: Worker | None = None


OpenStorage: TypeAlias = Callable[[Any, Path, str, str], Storage]
"""Its arguments are the reactor, the path, the node's name, and an identity for a new directory."""


def open_storage(reactor: Any, path: Path, name: str, new_identity: str) -> Storage:
    """Open a directory with RocksDB and its threads.

    :raises ConfigurationError, StorageError: as `DataDirectory` does.
    """
    # This import is slow, and nodes in memory do not need it.
    from kvtwist.storage.rocks import RocksEngine

    check_not_old(path)
    directory = DataDirectory(path, RocksEngine, name, new_identity)
    writer, reader = Thread(reactor, "kvtwist-writer"), Thread(reactor, "kvtwist-reader")
    compactor = Thread(reactor, "kvtwist-compactor")
    store = Store(reactor, directory.engine, writer, reader, directory.watermarks, compactor)
    return Storage(directory, store, Thread(reactor, "kvtwist-side"))
