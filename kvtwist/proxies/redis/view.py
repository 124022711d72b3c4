"""What commands run on: some keys as they were read, and the changes made to them since.

A view notes the version of each key that a command has looked at. If those versions still hold
when its changes are written, the commands took effect at that moment, all at once.

A new TTL is a change of the value, too. `kvtwist.client.Client.touch` keeps the version, so neither
``WATCH`` nor a command that has read the TTL would notice it.
"""

from __future__ import annotations

from collections.abc import Mapping
from math import ceil
from typing import Final, TypeAlias

from kvtwist.errors import TooLarge

NEVER: Final = 0
"""The TTL of a key that does not expire."""
KEEP: Final = -1
"""In the place of a TTL: the key expires as before."""
CHANGED: Final = -1
"""The version of a key that was changed in this view."""
VALUE_BYTES_MAX: Final = 16 << 20
USED_BYTES_MAX: Final = 64 << 20
"""The size limit of all values that the commands on one view get and set. It bounds their memory
and time."""

Stored: TypeAlias = tuple[bytes, int, float | None]
"""The fields of a `kvtwist.client.Record`."""


class Unread(Exception):
    """A command needs more than was read. Read its keys, and run it on a new view."""


class View:
    """Keys are those of the cluster, with the prefix of their database. Times are in ms.

    :param records: ``None`` for a key that does not exist.

    :ivar now_ms: Unix time.
    :ivar seen: the versions on which the commands depend; 0 for a key that does not exist.
    :ivar changes: the new value, or ``None`` to delete the key, and the TTL.
    :ivar undone: the keys that were set, and then deleted.
    """

    __slots__ = ("_records", "_used_bytes", "changes", "now_ms", "seen", "undone")

    def __init__(self, records: Mapping[bytes, Stored | None], now_ms: int) -> None:
        self._records = records
        self._used_bytes = 0
        self.now_ms = now_ms
        self.seen: dict[bytes, int] = {}
        self.changes: dict[bytes, tuple[bytes | None, int]] = {}
        self.undone: dict[bytes, None] = {}

    def has(self, key: bytes) -> bool:
        return self._value(key) is not None

    def get(self, key: bytes) -> bytes | None:
        value = self._value(key)
        if value:
            self.use(len(value))
        return value

    def version(self, key: bytes) -> int:
        if key in self.changes:
            return CHANGED
        self._record(key)
        return self.seen[key]

    def ttl_ms(self, key: bytes) -> int:
        _, ttl_ms = self.changes.get(key, (None, KEEP))
        if ttl_ms != KEEP:
            return ttl_ms
        record = self._record(key)
        return NEVER if record is None or record[2] is None else ceil(record[2] * 1000 - 0.5)

    def set(self, key: bytes, value: bytes, ttl_ms: int) -> None:
        self.use(len(value))
        if ttl_ms == KEEP and key in self.changes:
            _, ttl_ms = self.changes[key]
        self.changes[key] = value, ttl_ms
        self.undone.pop(key, None)

    def set_until(self, key: bytes, value: bytes, end_ms: int) -> None:
        """Set a key that expires at a Unix time, which may have passed."""
        if end_ms > self.now_ms:
            self.set(key, value, end_ms - self.now_ms)
        else:
            self.delete(key)
            self.undone[key] = None

    def delete(self, key: bytes) -> None:
        if key in self.changes and self.changes[key][0] is not None:
            self.undone[key] = None
        self.changes[key] = None, NEVER

    def use(self, size_bytes: int) -> None:
        """:raises TooLarge: when the commands have handled too many bytes."""
        self._used_bytes += size_bytes
        check_used(self._used_bytes)

    def _value(self, key: bytes) -> bytes | None:
        if key in self.changes:
            return self.changes[key][0]
        record = self._record(key)
        return None if record is None else record[0]

    def _record(self, key: bytes) -> Stored | None:
        if key not in self._records:
            raise Unread
        record = self._records[key]
        self.seen[key] = 0 if record is None else record[1]
        return record


def check_used(size_bytes: int) -> None:
    if size_bytes > USED_BYTES_MAX:
        raise TooLarge(
            f"a command, transaction or script reads and writes at most {USED_BYTES_MAX >> 20} MiB"
        )
