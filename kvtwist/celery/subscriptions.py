"""A queue that lives only as long as its connection: for remote control, events and `Broadcast`.

The cluster knows nothing of it. It watches the broadcasts of its exchanges from the moment of each
binding, so a reply that comes before the consumer is not lost.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final

from twisted.internet.defer import CancelledError, Deferred, succeed

from kvtwist.blocking import Client, calls
from kvtwist.celery.clients import on_io_thread
from kvtwist.celery.exchanges import broadcast_prefix
from kvtwist.celery.inbox import Inbox
from kvtwist.celery.outages import OUTAGES, PAUSE_SECONDS
from kvtwist.client import Client as TwistedClient
from kvtwist.client import Watch
from kvtwist.errors import Compacted, KvtwistError

MESSAGES_MAX: Final = 10_000
"""If so many wait for a slow consumer, each new one replaces the oldest."""


class Subscription:
    """:ivar routing_keys: of its bindings, by exchange.
    :ivar messages: the envelopes of those exchanges, whatever their routing keys.
    """

    def __init__(self, kv: Client, inbox: Inbox) -> None:
        self.routing_keys: dict[str, set[str]] = {}
        self.messages: deque[bytes] = deque(maxlen=MESSAGES_MAX)
        self._kv, self._inbox, self._thread = kv, inbox, calls.worker
        self._consumer: Callable[[bytes], bool] | None = None
        self._following: list[Deferred[None]] = []
        self._is_closed = False

    def bind(self, exchange: str, routing_key: str) -> None:
        if exchange not in self.routing_keys:
            on_io_thread(self._kv, partial(self._start, exchange))
        self.routing_keys.setdefault(exchange, set()).add(routing_key)

    def consume(self, consumer: Callable[[bytes], bool]) -> None:
        self._consumer = consumer
        for _ in range(len(self.messages)):
            self._inbox.post(self._deliver)

    def close(self) -> None:
        def cancel() -> Deferred[None]:
            for each in self._following:
                each.cancel()
            return succeed(None)

        self._consumer, self._is_closed = None, True
        self._thread.end(cancel)

    def _deliver(self) -> bool:
        consumer = self._consumer
        return consumer is not None and bool(self.messages) and consumer(self.messages.popleft())

    async def _start(self, exchange: str, kv: TwistedClient) -> None:
        watch = kv.watch(broadcast_prefix(exchange))
        try:
            await watch
        except BaseException:
            await watch.aclose()
            raise
        self._following.append(Deferred.fromCoroutine(self._follow(exchange, kv, watch)))

    async def _follow(self, exchange: str, kv: TwistedClient, watch: Watch) -> None:
        links, seen = kv._kv.links, _Seen()
        try:
            while not (self._is_closed or links.is_stopped):
                try:
                    change = await anext(watch)
                except Compacted:
                    links.log.report(f"the exchange {exchange!r}", "may have lost some broadcasts")
                    await watch.aclose()
                    watch, seen = kv.watch(broadcast_prefix(exchange)), _Seen()
                except OUTAGES:  # the watch goes on where it was
                    await links.pause(PAUSE_SECONDS)
                else:
                    if change.kind == "put" and seen.is_new(change.version, change.key):
                        self._arrived(change.value)
        except CancelledError, StopAsyncIteration:
            pass
        except KvtwistError as error:
            self._inbox.fail(error)
        finally:
            await watch.aclose()

    def _arrived(self, envelope: bytes) -> None:
        has_room = len(self.messages) < MESSAGES_MAX
        self.messages.append(envelope)
        if has_room and self._consumer is not None:
            self._inbox.post(self._deliver)


class _Seen:
    """A watch can repeat a change. Those of one hash tag come in the order of their versions."""

    def __init__(self) -> None:
        self._version = 0
        self._keys: set[bytes] = set()

    def is_new(self, version: int, key: bytes) -> bool:
        if version > self._version:
            self._version, self._keys = version, set()
        is_new = version == self._version and key not in self._keys
        self._keys.add(key)
        return is_new
