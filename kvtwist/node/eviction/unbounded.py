"""A node with ``--evictable-bytes-max=0``, to which evictable keys are ordinary ones."""

from __future__ import annotations

from kvtwist.core.eviction import NoBound
from kvtwist.core.state.changes import NodeHistory


class Unbounded:
    """Takes the place of an `Evictor`, and only notices evictable keys, so that status can warn."""

    def __init__(self, history: NodeHistory) -> None:
        self._has_seen_keys = False
        history.on_evictable = self._note

    def _note(self, number: int, version: int, key: bytes, value_bytes: int | None) -> None:
        self._has_seen_keys |= value_bytes is not None

    def stop(self) -> None:
        """Nothing runs."""

    def stats(self) -> NoBound:
        return NoBound(self._has_seen_keys)
