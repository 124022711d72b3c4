"""Removes the queues of a deleted prefix from the index that lists queues.

A queue that is still in use must stay listed. Its clients trust their last look at the index for
`INDEX_CHECK_SECONDS`. So the deleter waits that long, and lists the queues again that have got keys
meanwhile. A client that puts a job later notices by itself that the entry is gone.
"""

from __future__ import annotations

from kvtwist.client.kv.kv import KV
from kvtwist.client.queues.model.layout import INDEX_CHECK_SECONDS, INDEX_TTL_SECONDS, prefix_of
from kvtwist.core.rights import INDEX_PREFIX
from kvtwist.errors import ManyFailed, Refused


async def unlist_queues(root: KV, prefix: bytes) -> None:
    """Delete the index entries of the queues under *prefix*, whose keys were just deleted."""
    entries = await _queues_under(root, INDEX_PREFIX + prefix)
    if not entries:
        return
    try:
        await root.delete_many(sorted(entries))
        await root.links.pause(INDEX_CHECK_SECONDS)
        if in_use := entries & {INDEX_PREFIX + each for each in await _queues_under(root, prefix)}:
            await root.put_many(dict.fromkeys(sorted(in_use), b""), ttl_seconds=INDEX_TTL_SECONDS)
    except ManyFailed as failed:
        for error in failed.errors.values():
            if not isinstance(error, Refused):  # a certificate may read more than it may write
                raise error from None


async def _queues_under(root: KV, prefix: bytes) -> set[bytes]:
    return {prefix_of(each.key) async for each in root.scan(prefix, keys_only=True)} - {b""}
