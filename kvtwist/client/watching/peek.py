"""Reads one page of a recipe's keys without waiting for transactions."""

from __future__ import annotations

from kvtwist.api.records import Item
from kvtwist.client.cursor import cursor_at
from kvtwist.client.scan import items_of, partitions_of
from kvtwist.client.sending.scan_pages import ScanPages
from kvtwist.client.watching.watch_polls import WatchedCluster
from kvtwist.core.state.scan import after_prefix
from kvtwist.recipes.context import Peeked


async def peek(
    cluster: WatchedCluster, pages: ScanPages, prefix: bytes, start: bytes, limit: int
) -> Peeked:
    """`kvtwist.recipes.context.Context.peek`."""
    hidden, seconds = cluster.hidden, cluster.timeout_seconds
    partition_map = await cluster.runner.topology(seconds)
    (number,) = partitions_of(hidden + prefix, partition_map.settings.partitions)
    arguments = {
        "start": hidden + max(prefix, start),
        "end": after_prefix(hidden + prefix),
        "limit": limit,
        "reverse": False,
        "passes_locks": True,
    }
    page = (await pages.read(seconds, arguments, {number: None}))[number]
    return Peeked(
        [Item(each.key.removeprefix(hidden), *each[1:]) for each in items_of(page)],
        {key.removeprefix(hidden) for key in page.locked},
        page.next_key and page.next_key.removeprefix(hidden),
        cursor_at(partition_map.cluster_id, number, page.revision),
    )
