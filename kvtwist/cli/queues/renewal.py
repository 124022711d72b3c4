"""Keeps queues that have jobs in the index, so that their metrics and alerts do not end."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from math import inf
from typing import Final

from kvtwist.client.kv.kv import KV
from kvtwist.client.queues.inspection import QUEUES_AT_ONCE, QueueStats
from kvtwist.client.queues.model.layout import INDEX_TTL_SECONDS, MARK
from kvtwist.core.rights import INDEX_PREFIX
from kvtwist.core.text import excerpt
from kvtwist.errors import KvtwistError
from kvtwist.runtime.gather import all_of
from kvtwist.runtime.semaphore import Semaphore

DAY_SECONDS: Final = 86_400.0
RENEW_BELOW_SECONDS: Final = INDEX_TTL_SECONDS - DAY_SECONDS
RETRY_SECONDS: Final = 3600.0
"""A renewal that has failed is repeated, with its warning, after this time."""


class IndexRenewal:
    """Renews the entries that nobody has written for a day. Queues in use cost it no write."""

    def __init__(self, kv: KV, warn: Callable[[str], None]) -> None:
        self._kv = kv
        self._warn = warn
        self._retry_at: dict[bytes, float] = {}

    async def renew(self, queues: Iterable[QueueStats]) -> None:
        """Renew those of *queues* that have jobs. A failure is only a warning."""
        now, turns = self._kv.seconds(), Semaphore(QUEUES_AT_ONCE)
        self._retry_at = {key: at for key, at in self._retry_at.items() if at > now}
        names = {
            key: each.name
            for each in queues
            if each.waiting + each.delayed + each.running + each.dead
            and (key := _index_key(each)) not in self._retry_at
        }
        with suppress(KvtwistError):  # scrapes report an outage, and the next one reads again
            entries = await self._kv.get_many(names)
            await all_of(
                turns.run(self._touch, key, names[key], left_seconds)
                for key, entry in entries.items()
                if entry and (left_seconds := entry.ttl_seconds or inf) < RENEW_BELOW_SECONDS
            )

    async def _touch(self, key: bytes, name: bytes, left_seconds: float) -> None:
        """Unlike a put, this does not bring back an entry that was deleted meanwhile."""
        try:
            await self._kv.touch(key, INDEX_TTL_SECONDS)
        except KvtwistError as error:
            self._retry_at[key] = self._kv.seconds() + RETRY_SECONDS
            self._warn(
                f"the queue {excerpt(name)} has jobs, but leaves the metrics in "
                f"{left_seconds / DAY_SECONDS:.1f} days unless a worker or producer uses it, "
                f"because its index entry cannot be renewed: {error}"
            )


def _index_key(queue: QueueStats) -> bytes:
    return b"%s%s%s%s}:" % (INDEX_PREFIX, queue.name, MARK, queue.name.removeprefix(queue.prefix))
