"""Finds the queue that ``kvcli queue list`` has called by a name.

``with_prefix("app:").queue("mail")`` and ``queue("app:mail")`` have one name there, but other keys.
"""

from __future__ import annotations

from typing import NamedTuple

from kvtwist.client import Client
from kvtwist.core.rights import INDEX_PREFIX
from kvtwist.core.state.scan import after_prefix
from kvtwist.core.text import excerpt
from kvtwist.errors import ConfigurationError
from kvtwist.recipes.arguments import helper_prefix
from kvtwist.recipes.queues.model.layout import MARK, Layout, prefix_of
from kvtwist.recipes.queues.queue import Queue


class Named(NamedTuple):
    """:ivar exists: whether the queue has keys, or is in the index."""

    queue: Queue
    prefix: bytes
    exists: bool


async def find(client: Client, name: bytes, prefix: bytes | None) -> Named:
    """:param prefix: that of the queue's clients; ``None`` if the user has not said it.
    :raises ConfigurationError: when no queue can have this name, or several have it.
    """
    if prefix is not None:
        queue, own = queue_of(client, name, prefix), name.removeprefix(prefix)
        found = await _client_prefixes(client, prefix + helper_prefix("queue", own))
        return Named(queue, prefix, bool(found))
    first, *others = (found := await _client_prefixes(client, name + MARK)) or [b""]
    if others:
        choices = " or ".join(f"--prefix={excerpt(each)}" for each in found)
        raise ConfigurationError(f"{len(found)} queues are called {excerpt(name)}: add {choices}")
    return Named(queue_of(client, name, first), first, bool(found))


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


async def _client_prefixes(client: Client, beginning: bytes) -> list[bytes]:
    """Of the queues whose keys have this *beginning*. It reads one key of each, because clients of
    0.3.0 write no index."""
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
