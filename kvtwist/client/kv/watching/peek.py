"""Reads one page of a recipe's keys without waiting for transactions."""

from __future__ import annotations

from typing import NamedTuple

from kvtwist.client.kv.cursor import cursor_at
from kvtwist.client.kv.scan import items_of, partitions_of
from kvtwist.client.kv.view import View
from kvtwist.client.records import Item
from kvtwist.client.sending.tracing import Trace
from kvtwist.core.state.scan import after_prefix


class Peeked(NamedTuple):
    """One page, as it was at one moment. It can be short or empty, and yet not the last.

    :ivar items: the committed records, also of locked keys. One that has expired under a lock has
        1 ms left, until the lock ends.
    :ivar locked: the keys in the page's range that a transaction may yet write, whether or not they
        exist, and the absent ones that it has a condition on. No change need report the unlock.
    :ivar next_start: ``None`` at the end of the prefix.
    """

    items: list[Item]
    locked: set[bytes]
    next_start: bytes | None
    cursor: bytes


async def peek(view: View, trace: Trace, prefix: bytes, start: bytes, limit: int) -> Peeked:
    """Carry out `kvtwist.client.kv.kv.KV.peek`."""
    hidden, seconds = view.prefix, view.timeout_seconds
    partition_map = await view.runner.topology(seconds)
    (number,) = partitions_of(hidden + prefix, partition_map.settings.partitions)
    arguments = {
        "start": hidden + max(prefix, start),
        "end": after_prefix(hidden + prefix),
        "limit": limit,
        "reverse": False,
        "passes_locks": True,
    }
    page = (await view.pages.read(trace, seconds, arguments, {number: None}))[number]
    return Peeked(
        [Item(each.key.removeprefix(hidden), *each[1:]) for each in items_of(page)],
        {key.removeprefix(hidden) for key in page.locked},
        page.next_key and page.next_key.removeprefix(hidden),
        cursor_at(partition_map.cluster_id, number, page.revision),
    )
