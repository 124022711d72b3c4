"""What the proxy has last seen of keys, so that a write can choose whether to read first.

Any of it may be out of date. A wrong hint costs a request.
"""

from __future__ import annotations

from typing import Final

from kvtwist.http.consul.verbs import Entry

LOCKS_MAX: Final = 1 << 10


class Hints:
    """A table that is full forgets all."""

    def __init__(self) -> None:
        self._locks: dict[bytes, Entry] = {}

    def lock(self, key: bytes, session: str) -> Entry | None:
        """Without its value; ``None`` unless *session* held it."""
        entry = self._locks.get(key)
        return entry if entry and entry.extras.session == session else None

    def note(self, key: bytes, entry: Entry | None) -> None:
        self._locks.pop(key, None)
        if entry is None:
            return
        if entry.extras.session:
            if len(self._locks) >= LOCKS_MAX:
                self._locks.clear()
            self._locks[key] = entry._replace(value=b"")
