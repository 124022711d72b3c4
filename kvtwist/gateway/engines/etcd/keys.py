"""Reads any number of keys at one moment: in several requests, all at the revision of the first."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from kvtwist.errors import EngineUnavailable, TooLarge
from kvtwist.gateway.engines import Entry, Forgotten
from kvtwist.gateway.engines.etcd.epochs import COMPARES_MAX, Epochs
from kvtwist.gateway.engines.etcd.messages import Body, text
from kvtwist.gateway.engines.etcd.pages import entry_of

ATTEMPTS_MAX: Final = 12
"""Seven can go to finding etcd's ``--max-txn-ops``."""


class KeyReads:
    """`kvtwist.gateway.engines.ExternalEngine.read`."""

    def __init__(self, epochs: Epochs) -> None:
        self._epochs = epochs
        self._keys_max: int = COMPARES_MAX  # in one request; lower once etcd has refused that

    async def read(self, keys: Sequence[bytes], is_stale: bool) -> list[Entry | None]:
        options = {"serializable": True} if is_stale else {}
        ranges = [{"key": text(key), **options} for key in keys]
        count = min(len(ranges), self._keys_max) or 1
        for _ in range(ATTEMPTS_MAX):
            try:
                return await self._read(ranges, count)
            except TooLarge as error:
                if not (count := count // 2):
                    raise
                if "--max-txn-ops" in str(error):  # otherwise only these values are large
                    self._keys_max = min(self._keys_max, count)
            except Forgotten:  # also at another member that lags behind the first one
                pass
        raise EngineUnavailable("etcd interrupts a read of many keys again and again")

    async def _read(self, ranges: Sequence[Body], count: int) -> list[Entry | None]:
        """:raises Forgotten: when the revision of the first request is gone, or may be."""
        found, timeline, raw = await self._epochs.read(ranges[:count])
        for at in range(count, len(ranges), count):
            pinned = [each | {"revision": str(raw)} for each in ranges[at : at + count]]
            more, later, _ = await self._epochs.read(pinned)
            if later != timeline:
                raise Forgotten("etcd may have been restored")
            found += more
        return [entry_of(each["kvs"][0], timeline) if each.get("kvs") else None for each in found]
