"""Counts and deletes ranges of keys."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from contextlib import aclosing
from typing import Final, TypeAlias

from kvtwist.client.fanout.scan_pages import Bounds
from kvtwist.client.kv.scan import Scan, ScanArguments, partitions_of
from kvtwist.client.kv.view import View
from kvtwist.client.operations import HELPER_KEY, checked_bytes
from kvtwist.client.sending.retries import whole_ms
from kvtwist.client.sending.tracing import Trace
from kvtwist.errors import KvtwistError, ManyFailed, NotDone, OutcomeUnknown

COUNT_PART: Final = 0.2
"""A node counts for this part of the timeout, and then says how far it has come."""
KEYS_AT_ONCE: Final = 2000
"""In one ``delete_many``."""

DeleteMany: TypeAlias = Callable[[list[bytes]], Awaitable[Mapping[bytes, bool]]]


def checked_prefix_to_delete(prefix: bytes | str) -> bytes:
    """:raises TypeError, ValueError: when it is invalid."""
    checked = checked_bytes("prefix", prefix)
    if not checked:
        raise ValueError("prefix is empty: that would delete all keys")
    return checked


async def count_keys(view: View, trace: Trace, wanted: ScanArguments) -> int:
    """Count a range: at the nodes, unless helper keys are left out, which nodes do not know."""
    timeout_seconds = view.timeout_seconds
    partition_count = (await view.runner.topology(timeout_seconds)).settings.partitions
    arguments, count = wanted.page_arguments(), 0
    if wanted.helper_keys:
        arguments["count_ms"] = whole_ms(COUNT_PART * timeout_seconds)
    bounds: Bounds = dict.fromkeys(partitions_of(wanted.prefix, partition_count))
    while bounds:
        pages = await view.pages.read(trace, timeout_seconds, arguments, bounds)
        for page in pages.values():
            own = (not HELPER_KEY.search(key) for key in page.keys)
            count += page.note if wanted.helper_keys else sum(own)
        bounds = {n: page.next_key for n, page in pages.items() if page.next_key is not None}
    return count


async def delete_keys(
    items: Scan, delete_many: DeleteMany, clean_up: Callable[[], Awaitable[None]] | None = None
) -> int:
    """Delete the keys of *items*, and return how many of them still existed.

    :param clean_up: the last step, after the keys are deleted.
    :raises NotDone: only if no key was deleted; else `OutcomeUnknown`.
    """
    deleted = 0
    try:
        async with aclosing(items):
            while keys := await _next_keys(items):
                deleted += sum((await delete_many(keys)).values())
        if clean_up is not None:
            await clean_up()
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
