"""A program that keeps all keys of the cluster in its memory. It scans once, and then watches.

It checks more than a watch promises: each change of a partition comes once, and in the order of the
versions. Only those with long values can be missing.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from random import Random
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from kvtwist.client import Change, Client
from kvtwist.client.kv.cursor import read_cursor
from kvtwist.core.address import Address
from kvtwist.core.ring import partition_of
from kvtwist.errors import Compacted, KvtwistError
from kvtwist.testing.network import Network
from tests.simulation.nodes.cache_writers import PREFIX
from tests.simulation.nodes.history import History
from tests.simulation.nodes.plan import Plan
from tests.simulation.nodes.surroundings import WATCHED_VALUE_BYTES_MAX

IP: Final = "10.0.5.1"
PAUSE_SECONDS: Final = 0.2
TIMEOUT_SECONDS: Final = 2.0


class Watcher:
    """Such a program.

    :param peers: the addresses of the members, which can change.

    :ivar may_pause: whether it sometimes does something else for a while, and falls behind.
    :ivar known: the keys that it knows, with their values.
    :ivar counts: how many changes it has seen, and which errors.
    """

    def __init__(
        self, plan: Plan, network: Network, history: History, peers: Sequence[Address]
    ) -> None:
        self._plan = plan
        self._network = network
        self._history = history
        self._peers = peers
        self._random = Random(f"watcher {plan.seed}")
        self._revisions: dict[int, int] = {}  # by partition, the last version that it knows
        self.may_pause = True
        self.known: dict[bytes, bytes] = {}
        self.counts: Counter[str] = Counter()

    def start(self) -> None:
        """Follow the keys until the end of the run."""
        host = self._network.boot(IP)
        Deferred.fromCoroutine(self._run(host)).addErrback(self._history.is_bug)

    async def _run(self, host: Any) -> None:
        client, failures = self._new_client(host), 0
        cursor: bytes | None = None
        while True:
            watch = None
            try:
                if cursor is None:
                    cursor = await self._scan(client)
                watch = client.watch(after=cursor)
                async for change in watch:
                    self._note(change)
                    cursor, failures = watch.cursor, 0
                    if self.may_pause and self._random.random() < 0.05:
                        await deferLater(host, self._random.random(), lambda: None)
                        break  # another watch goes on from the cursor
            except Compacted:
                self.counts["compacted"] += 1
                cursor = None
            except KvtwistError:
                self.counts["unavailable"] += 1
                failures += 1
                # All members may have moved.
                if failures > 1 or self._random.random() < 0.5:
                    client.close()
                    client = self._new_client(host)
                await deferLater(host, PAUSE_SECONDS, lambda: None)
            # Not in a "finally": the garbage collector would run that at the end of the run.
            if watch is not None:
                await watch.aclose()

    async def _scan(self, client: Client) -> bytes:
        scan = client.scan()
        self.known = {item.key: item.value async for item in scan}
        assert scan.cursor is not None
        self._revisions = read_cursor(scan.cursor).revisions
        return scan.cursor

    def _note(self, change: Change) -> None:
        """:raises AssertionError: when it does not follow the last change of its partition."""
        kind, key, value, version = change
        partition = partition_of(key, self._plan.partitions)
        last, self._revisions[partition] = self._revisions[partition], version
        can_miss = (
            max(self._plan.value_bytes, self._plan.cache_share_bytes) > WATCHED_VALUE_BYTES_MAX
        )
        if version <= last or (version > last + 1 and not can_miss):
            raise AssertionError(f"the change after version {last} is {change}")
        if kind == "put":
            self.known[key] = value
        else:
            self.known.pop(key, None)
        self._history.watched(key, version, self.known.get(key))
        self.counts["changes"] += 1
        if kind == "deleted" and key.startswith(PREFIX):  # no client deletes these keys
            self.counts["evictions"] += 1

    def _new_client(self, host: Any) -> Client:
        peers = [str(each) for each in self._peers]
        return Client(
            host, peers, timeout_seconds=TIMEOUT_SECONDS, random=self._random.random, insecure=True
        )
