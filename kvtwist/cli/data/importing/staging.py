"""Keeps the records of an import until all of its input has been read."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from typing import Final

from kvtwist.cli.data.importing.document import Document
from kvtwist.cli.data.importing.records import Record
from kvtwist.core.text import excerpt

CHUNK_KEYS: Final = 1000
CHUNK_BYTES: Final = 8 << 20


class Staging:
    """Each key once, in the order of the input. The memory is bounded, because SQLite moves the
    rest to a file without a name. All methods raise `sqlite3.Error` if that disk is full."""

    def __init__(self) -> None:
        # `kvcli shell` reads the input and writes the keys in different threads.
        self._database = sqlite3.connect("", check_same_thread=False)
        self._database.execute("PRAGMA cache_size = -32768")  # KiB
        self._database.execute(
            "CREATE TABLE records (key UNIQUE, value, ttl, place, flags, tagged)"
        )
        self.count = 0

    def add(self, record: Record, document: Document) -> None:
        execute = self._database.execute
        if execute("INSERT OR IGNORE INTO records VALUES (?, ?, ?, ?, ?, ?)", record).rowcount:
            self.count += 1
            return
        earlier = Record(*execute("SELECT * FROM records WHERE key = ?", record[:1]).fetchone())
        if earlier._replace(place=record.place) != record:
            cause = f"key {excerpt(record.key, 40)} differs from the one in line {earlier.place}"
            document.doubt("repeats", record.place, cause, "stores the later one")
            execute("REPLACE INTO records VALUES (?, ?, ?, ?, ?, ?)", record)

    def chunks(self) -> Iterator[dict[bytes, Record]]:
        chunk, size_bytes = {}, 0
        rows = self._database.execute("SELECT * FROM records ORDER BY rowid")
        for record in map(Record._make, rows):
            chunk[record.key] = record
            size_bytes += len(record.key) + len(record.value)
            if len(chunk) == CHUNK_KEYS or size_bytes >= CHUNK_BYTES:
                yield chunk
                chunk, size_bytes = {}, 0
        if chunk:
            yield chunk

    def longest(self) -> list[Record]:
        """The records with the longest key and the longest value."""
        row = "(SELECT rowid FROM records ORDER BY length({}) DESC LIMIT 1)"
        query = f"SELECT * FROM records WHERE rowid IN ({row.format('key')}, {row.format('value')})"
        return [*map(Record._make, self._database.execute(query))]

    def close(self) -> None:
        self._database.close()
