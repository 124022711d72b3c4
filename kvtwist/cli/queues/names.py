"""Finds the queue that ``kvcli queue list`` has called by a name.

``with_prefix("app:").queue("mail")`` and ``queue("app:mail")`` have one name there, but other keys.

They are in different partitions, too, so an outage can hide one. Any name could also have a prefix
that ends within a word, as in ``with_prefix("ma").queue("il")``. Ruling all those out would need
most partitions, so they do not count against a queue that was found.
"""

from __future__ import annotations

from contextlib import suppress
from typing import NamedTuple

from kvtwist.client import Client
from kvtwist.client.kv.kv import KV
from kvtwist.client.kv.partial_scans import PartialScans
from kvtwist.client.queues.model.layout import MARK, Layout, prefix_of
from kvtwist.client.queues.queue import Queue
from kvtwist.client.recipes.arguments import helper_prefix
from kvtwist.core.rights import INDEX_PREFIX
from kvtwist.core.ring import partition_of
from kvtwist.core.state.scan import after_prefix
from kvtwist.core.text import excerpt
from kvtwist.core.words import partitions
from kvtwist.errors import ConfigurationError, Unavailable


class Named(NamedTuple):
    """:ivar exists: whether the queue has keys, or is in the index.
    :ivar warning: says which partitions were not searched for namesakes, if any.
    """

    queue: Queue
    prefix: bytes
    exists: bool
    warning: str = ""


async def find(client: Client, name: bytes, prefix: bytes | None, is_strict: bool = False) -> Named:
    """Find the queue with this name, in the partitions that can have one.

    :param prefix: that of the queue's clients; ``None`` if the user has not said it.
    :param is_strict: whether even a namesake whose prefix ends within a word must be ruled out.
    :raises ConfigurationError: when no queue can have this name, or several have it.
    :raises Unavailable: when the user may mean a queue in an unavailable partition.
    """
    if prefix is not None:
        queue, own = queue_of(client, name, prefix), name.removeprefix(prefix)
        found = await _client_prefixes(client, prefix + helper_prefix("queue", own))
        return Named(queue, prefix, bool(found))
    possible = await _partitions_by_prefix(client._kv, name)
    scans = PartialScans(client._kv, {*possible.values()})
    first, *others = (found := await _client_prefixes(scans, name + MARK)) or [b""]
    scans.check_any()
    if others:
        choices = " or ".join(f"--prefix={excerpt(each)}" for each in found)
        raise ConfigurationError(f"{len(found)} queues are called {excerpt(name)}: add {choices}")
    named = Named(queue_of(client, name, first), first, bool(found))
    if not scans.missing:
        return named
    unread = [name[:length] for length, number in possible.items() if number in scans.missing]
    where, option = partitions(scans.missing), f"--prefix={excerpt(first)}"
    if found and not is_strict and all(each[-1:].isalnum() for each in unread):
        return named._replace(warning=f"{where} cannot be searched: using the queue with {option}")
    cause = next(iter(scans.missing.values()))
    example = "the one that was found" if found else "a queue without one"
    raise Unavailable(
        f"{where} may have a queue {excerpt(name)}, so say its prefix, such as {option} for "
        f"{example}: {cause}",
        waiting_for=cause.waiting_for,
    )


async def _partitions_by_prefix(kv: KV, name: bytes) -> dict[int, int]:
    """Return the partition of each possible queue called *name*, by the length of its prefix."""
    count = (await kv.runner.topology(kv.timeout_seconds)).settings.partitions
    possible = {}
    for length in range(len(name)):
        with suppress(ValueError):
            whole = name[:length] + helper_prefix("queue", name[length:])
            possible[length] = partition_of(whole, count)
    return possible


def queue_of(client: Client, name: bytes, prefix: bytes) -> Queue:
    """From the fields of a `QueueStats`.

    :raises ConfigurationError: when no queue can have them.
    """
    try:
        return client.with_prefix(prefix).queue(own_name(name, prefix))
    except ValueError as error:
        raise ConfigurationError(str(error)) from error


def own_name(name: bytes, prefix: bytes) -> bytes:
    """Return the name that a client with *prefix* uses, or raise `ConfigurationError`."""
    if not name.startswith(prefix):
        raise ConfigurationError(
            f"{excerpt(name)} does not begin with the prefix {excerpt(prefix)}: write the whole "
            "name, as kvcli queue list does"
        )
    return name.removeprefix(prefix)


async def _client_prefixes(client: Client | PartialScans, beginning: bytes) -> list[bytes]:
    """Return the client prefixes of the queues whose keys have this *beginning*.

    It reads one key of each queue, because a queue may have no entry in the index.
    """
    found = set[bytes]()
    for hidden in (INDEX_PREFIX, b""):
        start: bytes | None = hidden + beginning
        while start is not None:
            scan = client.scan(hidden + beginning, start=start, limit=1, keys_only=True)
            start = None
            async for item in scan:
                if whole := prefix_of(item.key.removeprefix(hidden)):
                    found.add(Layout(whole).client_prefix)
                start = after_prefix(hidden + whole) if whole else item.key + b"\0"
    return sorted(found)
