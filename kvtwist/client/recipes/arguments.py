"""Checks the arguments that recipes share, before anything is sent."""

from __future__ import annotations

from math import inf
from typing import Final

from kvtwist.client.kv.kv import KV
from kvtwist.client.operations import (
    TTL_SECONDS_MAX,
    Duration,
    checked_bytes,
    checked_seconds,
)
from kvtwist.core.eviction import EVICTABLE_PREFIX
from kvtwist.core.ring import tag
from kvtwist.core.text import excerpt, quoted

TTL_SECONDS: Final = 10.0
TTL_SECONDS_MIN: Final = 1.0
"""A shorter lease could end during an ordinary request."""
NAME_BYTES_MAX: Final = 1024
"""A helper key has the name twice. This leaves room in 4 KiB for any id, and a client's prefix."""


def checked_lease(ttl_seconds: Duration | None, what: str) -> float:
    seconds = 0.0 if ttl_seconds is None else checked_seconds("ttl_seconds", ttl_seconds)
    if seconds < TTL_SECONDS_MIN:
        raise ValueError(f"a {what} has a time to live of {TTL_SECONDS_MIN:g} second or more")
    if seconds > TTL_SECONDS_MAX:
        raise ValueError(f"a {what} has a time to live of at most {TTL_SECONDS_MAX:,} seconds")
    return seconds


def checked_wait(wait_seconds: Duration | None) -> float:
    return inf if wait_seconds is None else checked_seconds("wait_seconds", wait_seconds)


def checked_count(name: str, number: int, highest: int) -> int:
    if type(number) is not int:
        raise TypeError(f"{name} is an int, not {type(number).__name__}")
    if not 1 <= number <= highest:
        raise ValueError(f"{name} is between 1 and {highest:,}, not {number}")
    return number


def check_not_evictable(kv: KV, what: str, name: bytes) -> None:
    """Refuse a *what* whose keys the nodes could evict. Its helper keys continue with a colon."""
    if (kv.prefix + name + b":").startswith(EVICTABLE_PREFIX):
        raise ValueError(
            f"the {what} {excerpt(kv.prefix + name)} could be evicted: choose a name outside the "
            f"prefix {EVICTABLE_PREFIX.decode()!r}"
        )


def helper_prefix(kind: str, name: bytes | str) -> bytes:
    """Return the prefix of all keys of one semaphore or queue.

    The prefix begins with *name*, so the rights for *name* are enough. Its hash tag is the tag in
    *name*, or else *name* itself.
    """
    given = checked_bytes("name", name)
    if len(given) > NAME_BYTES_MAX:
        raise ValueError(
            f"the name of a {kind} has at most {NAME_BYTES_MAX:,} bytes, not {len(given):,}"
        )
    prefix = b"%s:kvtwist-%s{%s}:" % (given, kind.encode(), given)
    if tag(prefix) == prefix:
        raise ValueError(f"a {kind} cannot be called {quoted(given)}: its hash tag would be empty")
    return prefix
