"""Other ways to make the same bytes durable, for comparison with the store.

Each has a ``commit`` that returns when a batch is on the disk. kvtwist's `Store` calls it, except
for the bare file. So the comparison shows the cost of a batch.
"""

from __future__ import annotations

import os
import sqlite3
from collections.abc import Callable
from importlib import import_module
from pathlib import Path
from typing import Any

from kvtwist.storage.engine import Batch
from kvtwist.storage.rocks import RocksEngine
from kvtwist.testing.memory_engine import MemoryEngine

INSTALL = {"lmdb": "pip install lmdb"}


class File(MemoryEngine):
    """Appends to a file and calls ``fdatasync``."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        directory.mkdir()
        self._descriptor = os.open(directory / "file", os.O_CREAT | os.O_WRONLY | os.O_APPEND)

    def commit(self, batch: Batch, *, sync: bool) -> None:
        os.write(self._descriptor, b"".join(key + value for _, key, value in batch.operations))
        os.fdatasync(self._descriptor)

    def close(self) -> None:
        os.close(self._descriptor)


class Sqlite(MemoryEngine):
    """SQLite with a write-ahead log that is synced at each commit. Each batch is a transaction."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        directory.mkdir()
        self._database = sqlite3.connect(
            directory / "database", isolation_level=None, check_same_thread=False
        )
        self._database.execute("pragma journal_mode = wal")
        self._database.execute("pragma synchronous = full")
        self._database.execute("create table kv (key blob primary key, value blob) without rowid")

    def commit(self, batch: Batch, *, sync: bool) -> None:
        rows = [(key, value) for _, key, value in batch.operations]
        self._database.execute("begin")
        self._database.executemany("insert or replace into kv values (?, ?)", rows)
        self._database.execute("commit")

    def close(self) -> None:
        self._database.close()


class Lmdb(MemoryEngine):
    """LMDB with its default settings. Each batch is a transaction."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        lmdb: Any = import_module("lmdb")
        self._environment = lmdb.open(str(directory), map_size=1 << 32)

    def commit(self, batch: Batch, *, sync: bool) -> None:
        with self._environment.begin(write=True) as transaction:
            for _, key, value in batch.operations:
                transaction.put(key, value)

    def close(self) -> None:
        self._environment.close()


ENGINES: dict[str, Callable[[Path], Any]] = {
    "kvtwist": RocksEngine,
    "fdatasync": File,
    "sqlite": Sqlite,
    "lmdb": Lmdb,
}


def absent() -> dict[str, str]:
    """Return the engines that are not installed, with the commands that install them."""
    missing = {}
    for name, install in INSTALL.items():
        try:
            import_module(name)
        except ImportError:
            missing[name] = install
    return missing
