"""One blocking client, whose gets and puts are direct calls. Two would hinder each other."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from random import Random
from typing import Any
from unittest.mock import patch

from twisted.internet.task import deferLater
from twisted.internet.threads import deferToThreadPool

from kvtwist.blocking import Client
from kvtwist.blocking.direct_calls import DirectCall
from kvtwist.errors import KvtwistError
from tests.chaos.load import REGISTERS, History, Keys, _seen
from tests.linearizability.history import Kind

_PAUSE_SECONDS = 0.02
_WAIT_SECONDS, _CALM_SECONDS = 0.1, 2.0
"""With the usual limits, hardly any call to so busy a cluster would be direct."""


@contextmanager
def counting_direct_calls(counts: dict[str, int]) -> Iterator[None]:
    """Count those that were "answered" on the caller's thread, and those "taken over"."""

    def counted(method: str, how: str) -> Any:
        original, counts[how] = getattr(DirectCall, method), 0

        def count(call: DirectCall) -> Any:
            result = original(call)
            counts[how] += bool(result)
            return result

        return patch.object(DirectCall, method, count)

    with counted("_finish", "answered"), counted("_as_request", "taken over"):
        yield


class BlockingWorker:
    """Runs as a `tests.chaos.load.Worker` does, on the same registers."""

    def __init__(
        self, reactor: Any, peers: list[str], keys: Keys, history: History, random: Random
    ) -> None:
        self._reactor, self._history, self._random = reactor, history, random
        self._keys = [key for key in keys.all if key.startswith(REGISTERS)]
        self._client = Client(peers, insecure=True, timeout_seconds=2)
        self._is_ending = False
        self.counts: dict[str, int] = {}

    async def run(self) -> None:
        key = self._keys[0]
        patient = patch("kvtwist.blocking.direct_calls.WAIT_SECONDS", _WAIT_SECONDS)
        with patient, counting_direct_calls(self.counts):
            while not self._is_ending:
                await self._one(key)
                assert self._client._made is not None
                self._client._made._kv.runner.windows.calm_seconds = _CALM_SECONDS
                await deferLater(self._reactor, _PAUSE_SECONDS)
                if self._random.random() < 0.1:  # the first calls to a partition are not direct
                    key = self._random.choice(self._keys)

    def end(self) -> None:
        self._is_ending = True

    async def close(self) -> None:
        await self._on_thread(self._client.close)

    async def _one(self, key: bytes) -> None:
        recorder, clock = self._history.recorder, self._history.clock
        try:
            if self._random.random() < 0.5:
                ticket = recorder.begin("blocking", Kind.GET, key, at=clock())
                version, value = _seen(await self._on_thread(self._client.get, key))
                recorder.answered(ticket, at=clock(), version=version, value=value)
            else:
                value = b"blocking:%d" % len(recorder)
                ticket = recorder.begin("blocking", Kind.PUT, key, at=clock(), value=value)
                version = await self._on_thread(self._client.put, key, value)
                recorder.answered(ticket, at=clock(), version=version)
        except KvtwistError as error:
            self._history.failed(ticket, error)

    def _on_thread(self, *call: Any) -> Any:
        return deferToThreadPool(self._reactor, self._reactor.getThreadPool(), *call)
