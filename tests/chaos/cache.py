"""Writers that fill a small bound of evictable keys several times over.

Each key is written once, has no TTL, and is never deleted. So an acknowledged key that is absent
in the end was evicted.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import count
from random import Random
from typing import Any

from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import deferLater

from kvtwist.client import Client
from kvtwist.core.ring import partition_of
from kvtwist.errors import KvtwistError, ManyFailed
from tests.chaos.report import Report

PREFIX = b"kvtwist-evictable:"
SHARE_BYTES = 64 << 10
"""The bound is so much for each partition."""
OVERSHOOT_MAX = 1.25
FILLS_MIN = 3
WRITERS = 4
PAUSE_SECONDS = 0.1
LAST_WRITES = 8
"""Each partition must take so many after the faults. A new leader trims only when it is written."""


def value_of(key: bytes) -> bytes:
    """Return the only value that *key* ever has. A quarter of the values are small."""
    random = Random(key)
    return random.randbytes(random.randrange(256 if random.random() < 0.25 else 8192))


class Cache:
    """The writers, and what they know."""

    def __init__(self, reactor: Any, peers: Sequence[str], partitions: int, random: Random) -> None:
        self._reactor = reactor
        self._peers = peers
        self._partitions = partitions
        self._random = random
        self._numbers = count()
        self._written: dict[bytes, int] = {}
        self._awaited: list[int] | None = None  # by partition, the writes until the end
        self._found: dict[bytes, bytes] | None = None

    async def run(self) -> None:
        """Write until `end`, and then read the whole cache."""
        client = Client(self._reactor, self._peers, insecure=True, random=self._random.random)
        try:
            writers = [Deferred.fromCoroutine(self._write(client)) for _ in range(WRITERS)]
            await gatherResults(writers, consumeErrors=True)
            self._found = {item.key: item.value async for item in client.scan(PREFIX)}
        finally:
            await client.close()

    def end(self) -> None:
        """Let `run` end once each partition has taken `LAST_WRITES` more."""
        self._awaited = [LAST_WRITES] * self._partitions

    async def _write(self, client: Client) -> None:
        while self._awaited is None or max(self._awaited) > 0:
            await deferLater(self._reactor, 2 * PAUSE_SECONDS * self._random.random())
            keys = [
                PREFIX + b"%d" % next(self._numbers) for _ in range(self._random.choice((1, 6)))
            ]
            values = {key: value_of(key) for key in keys}
            try:
                await (client.put_many(values) if keys[1:] else client.put(*keys, *values.values()))
            except KvtwistError as error:
                keys = [*error.results] if isinstance(error, ManyFailed) else []
            for key in keys:
                self._written[key] = len(key) + len(values[key])
                if self._awaited is not None:
                    self._awaited[partition_of(key, self._partitions)] -= 1

    def judge(self, report: Report) -> None:
        if self._found is None:
            report.problems.append("the cache could not be written and read in the end")
        else:
            judge(report, self._written, self._found)


def judge(report: Report, written: dict[bytes, int], found: dict[bytes, bytes]) -> None:
    """Add the verdict on the cache to *report*.

    :param written: the size of each acknowledged key with its value.
    :param found: the cache in the end.
    """
    bound_bytes = SHARE_BYTES * report.partitions
    fills = sum(written.values()) / bound_bytes
    size = sum(len(key) + len(value) for key, value in found.items()) / bound_bytes
    evicted = len(written.keys() - found.keys())
    report.cache = (
        f"{fills:.1f} times the bound of {bound_bytes:,} bytes written, {evicted:,} of "
        f"{len(written):,} keys evicted, {size:.2f} times the bound in the end"
    )
    if size > OVERSHOOT_MAX:
        report.problems.append(f"the cache ended at {size:.2f} times its bound")
    if wrong := [key for key, value in found.items() if value != value_of(key)]:
        report.wrong.append(f"{len(wrong)} cached values were never written, first: {wrong[0]!r}")
    if not evicted:
        report.too_little.append("no key was evicted")
    if fills < FILLS_MIN:
        report.too_little.append(f"the cache was filled {fills:.1f} times, not {FILLS_MIN}")
