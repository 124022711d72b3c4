"""Remembers which records have no extras, so that a GET need not read their sidecars.

Extras change only together with the value. So what is known of a version stays true.
"""

from __future__ import annotations

from typing import Final

from kvtwist.proxies.http.consul.verbs import PLAIN, Entry

KEYS_MAX: Final = 1 << 16
VALUE_BYTES_MAX: Final = 4096
"""Readers of a longer value share one response instead."""


class PlainKeys:
    """It keeps only hashes. When it is full, it forgets all."""

    def __init__(self) -> None:
        self._known: dict[int, int] = {}

    def __contains__(self, key: bytes) -> bool:
        return hash(key) in self._known

    def confirms(self, entry: Entry) -> bool:
        return self._known.get(hash(entry.key)) == hash(entry)

    def note(self, key: bytes, entry: Entry | None) -> None:
        if entry is None or entry.extras != PLAIN or len(entry.value) > VALUE_BYTES_MAX:
            self._known.pop(hash(key), None)
            return
        if len(self._known) >= KEYS_MAX:
            self._known.clear()
        self._known[hash(key)] = hash(entry)
