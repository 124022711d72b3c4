"""Tells the keys of recipes from a program's own."""

from __future__ import annotations

from collections import Counter
from typing import Final

from kvtwist.client.operations import HELPER_KEY

_KINDS: Final = {b"queue": "queues", b"semaphore": "semaphores", None: "lock waiters"}


def helper_kind(key: bytes) -> str | None:
    """What *key* belongs to, in the plural. The index of queues counts as theirs."""
    found = HELPER_KEY.search(key)
    return _KINDS[found[2]] if found else None


def by_kind(counts: Counter[str]) -> str:
    """Such as "3 of queues, 1 of semaphores"."""
    return ", ".join(f"{count:,} of {kind}" for kind, count in sorted(counts.items()))
