"""Counts and deletes ranges of keys, with the client's public operations."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from contextlib import aclosing
from typing import Final

from kvtwist.api.operations import checked_bytes
from kvtwist.client.scan import Scan
from kvtwist.errors import KvtwistError, ManyFailed, NotDone, OutcomeUnknown

KEYS_AT_ONCE: Final = 2000
"""In one ``delete_many``."""


def checked_prefix_to_delete(prefix: bytes | str) -> bytes:
    """:raises TypeError, ValueError: when it is invalid."""
    checked = checked_bytes("prefix", prefix)
    if not checked:
        raise ValueError("prefix is empty: that would delete all keys")
    return checked


async def count_keys(items: Scan) -> int:
    count = 0
    async for _ in items:
        count += 1
    return count


async def delete_keys(
    items: Scan, delete_many: Callable[[list[bytes]], Awaitable[Mapping[bytes, bool]]]
) -> int:
    """Returns how many of the keys still existed.

    :raises NotDone: only if no key was deleted; else `OutcomeUnknown`.
    """
    deleted = 0
    try:
        async with aclosing(items):
            while keys := await _next_keys(items):
                deleted += sum((await delete_many(keys)).values())
        return deleted
    except ManyFailed as failed:
        deleted += sum(failed.results.values())
        errors = list(failed.errors.values())
    except KvtwistError as error:
        errors = [error]
    worst = next((each for each in errors if not isinstance(each, NotDone)), errors[0])
    if not deleted:
        raise worst
    raise OutcomeUnknown(
        f"{deleted} or more keys were deleted, and others may remain: {worst}", advice=""
    ) from worst


async def _next_keys(items: Scan) -> list[bytes]:
    keys = []
    async for item in items:
        keys.append(item.key)
        if len(keys) == KEYS_AT_ONCE:
            break
    return keys
