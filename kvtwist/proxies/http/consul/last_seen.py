"""What the proxy has last seen of keys, so that a write can choose whether to read first.

Any of it may be out of date. A wrong hint costs a request, or a write of an equal value.
"""

from __future__ import annotations

from typing import Final

from kvtwist.proxies.http.consul.verbs import Entry

VALUES_MAX: Final = 1 << 16
LOCKS_MAX: Final = 1 << 10


class Hints:
    """It keeps only hashes of values. A table that is full forgets all."""

    def __init__(self) -> None:
        self._values: dict[int, int] = {}
        self._locks: dict[bytes, Entry] = {}

    def has_value(self, key: bytes, value: bytes) -> bool:
        return self._values.get(hash(key)) == hash(value)

    def lock(self, key: bytes, session: str) -> Entry | None:
        """Without its value; ``None`` unless *session* held it."""
        entry = self._locks.get(key)
        return entry if entry and entry.extras.session == session else None

    def note(self, key: bytes, entry: Entry | None) -> None:
        self._values.pop(hash(key), None)
        self._locks.pop(key, None)
        if entry is None:
            return
        if len(self._values) >= VALUES_MAX:
            self._values.clear()
        self._values[hash(key)] = hash(entry.value)
        if entry.extras.session:
            if len(self._locks) >= LOCKS_MAX:
                self._locks.clear()
            self._locks[key] = entry._replace(value=b"")
