"""Follows all keys through the faults, with a watch and with a mirror."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Any

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from kvtwist.client.client import Client
from kvtwist.client.kv.watching.watch import Change, Watch
from kvtwist.errors import Unavailable
from tests.chaos.values import name_of

_LOOK_SECONDS = 0.1


class Watcher:
    """One watch lasts for the whole run. The database has the history of minutes, and never goes
    back in time, so even `Compacted` is a problem.

    :ivar changes: of the watch, with the names of their values.
    :ivar errors: after which the watch went on, counted by name.
    """

    def __init__(self, reactor: Any, peers: list[str]) -> None:
        self._reactor = reactor
        self._client = Client(reactor, peers, insecure=True)
        self._problems: list[str] = []
        self._copy: dict[bytes, bytes] = {}
        self.changes: list[Change] = []
        self.errors: Counter[str] = Counter()

    async def begin(self) -> None:
        """Call this while the store is empty."""
        scan = self._client.scan()
        assert not [item async for item in scan]
        self._mirror = await self._client.mirror()
        self._watch = self._client.watch(after=scan.cursor)
        self._following = Deferred.fromCoroutine(self._follow(self._watch))
        self._following.addErrback(
            lambda failure: self._problems.append(f"the watch ended with {failure.value!r}")
        )

    async def end(self, seconds_max: float) -> list[str]:
        """Wait until both copies have the contents of the store. Return all problems."""
        end = self._reactor.seconds() + seconds_max
        while True:
            stored = {item.key: item.value async for item in self._client.scan()}
            copies = {"mirror": self._mirror.copy()}
            if not self._problems:
                copies["watch"] = self._copy
            differences = [
                f"after {seconds_max:g} s the {name} still differs from the store in {keys}"
                for name, copy in copies.items()
                if (keys := _different(copy, stored))
            ]
            if not differences or self._reactor.seconds() > end:
                break
            await deferLater(self._reactor, _LOOK_SECONDS, lambda: None)
        await self._watch.aclose()
        await self._following
        await self._client.close()
        return self._problems + differences

    async def _follow(self, watch: Watch) -> None:
        while True:
            try:
                change = await anext(watch)
            except StopAsyncIteration:
                return
            except Unavailable as error:
                self.errors[type(error).__name__] += 1
                continue
            self.changes.append(change._replace(value=name_of(change.value) or b""))
            if change.kind == "put":
                self._copy[change.key] = change.value
            else:
                self._copy.pop(change.key, None)


def _different(copy: Mapping[bytes, bytes], stored: Mapping[bytes, bytes]) -> list[bytes]:
    return sorted(key for key in {*copy, *stored} if copy.get(key) != stored.get(key))
