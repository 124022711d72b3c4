"""What a recipe needs of its client."""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from dataclasses import dataclass
from itertools import count
from typing import Any, Final, NamedTuple, Protocol, Self, TypeVar

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorCore

from kvtwist.api.operations import Consistency
from kvtwist.api.records import Change, Item, Record
from kvtwist.core.backoff import backoff
from kvtwist.errors import OutcomeUnknown, Overloaded, Unavailable
from kvtwist.recipes.log import Log

OUTAGES: Final = (Unavailable, Overloaded, OutcomeUnknown)
RETRY_SECONDS: Final = 0.05
RETRY_SECONDS_MAX: Final = 1.0

_Result = TypeVar("_Result")
_Error = TypeVar("_Error", bound=BaseException)
_Item_co = TypeVar("_Item_co", covariant=True)


class Peeked(NamedTuple):
    """One page, as it was at one moment. It can be short or empty, and yet not the last.

    :ivar items: the committed records, also of locked keys. One that has expired under a lock has
        1 ms left, until the lock ends.
    :ivar locked: the keys in the page's range that a transaction may yet write, whether or not they
        exist, and the absent ones that it has a condition on. No change need report the unlock.
    :ivar next_start: ``None`` at the end of the prefix.
    """

    items: list[Item]
    locked: set[bytes]
    next_start: bytes | None
    cursor: bytes


class Turn(NamedTuple):
    """:ivar changes: in their order; none if the time is up.
    :ivar has_skipped: they begin at another waiter's later cursor, so some may be missing.
    """

    changes: list[Change]
    cursor: bytes
    has_skipped: bool


class Stream(Protocol[_Item_co]):
    """A scan or a watch."""

    @property
    def cursor(self) -> bytes | None: ...
    def __aiter__(self) -> Self: ...
    def __anext__(self) -> Awaitable[_Item_co]: ...
    async def aclose(self) -> None: ...


class Store(Protocol):
    """Public methods of `kvtwist.client.Client`."""

    def get(self, key: bytes, *, consistency: Consistency) -> Deferred[Record | None]: ...
    def put(self, key: bytes, value: bytes, *, ttl_seconds: float) -> Deferred[int]: ...
    def add(self, key: bytes, value: bytes, *, ttl_seconds: float) -> Deferred[int | None]: ...
    def compare_and_set(
        self, key: bytes, value: bytes, version: int, *, ttl_seconds: float
    ) -> Deferred[int]: ...
    def touch(self, key: bytes, ttl_seconds: float, *, version: int) -> Deferred[bool]: ...
    def delete(self, key: bytes, *, version: int) -> Deferred[bool]: ...
    @property
    def batch(self) -> Callable[..., Deferred[tuple[Any, ...]]]: ...
    @property
    def transaction(self) -> Callable[..., Deferred[tuple[Any, ...]]]: ...
    def get_many(
        self, keys: Iterable[bytes], *, consistency: Consistency
    ) -> Deferred[dict[bytes, Record | None]]: ...
    def scan(
        self, prefix: bytes, *, end: bytes | None = None, keys_only: bool = False
    ) -> Stream[Item]: ...
    def watch(self, prefix: bytes, *, after: bytes | None) -> Stream[Change]: ...
    def wait(
        self, key: bytes, version: int, *, timeout_seconds: float | None = None
    ) -> Deferred[Record | None]: ...
    def with_timeout(self, timeout_seconds: float) -> Self: ...


class Connections(Protocol):
    """`kvtwist.client.sending.links.Links`."""

    why_stopped: str
    log: Log

    @property
    def is_stopped(self) -> bool: ...
    @property
    def is_inherited(self) -> bool: ...
    def log_change(self, subject: str, news: str) -> None: ...
    def mark(self, error: _Error) -> _Error: ...
    def is_foreign(self, error: BaseException) -> bool: ...
    def may_recover(self, end_seconds: float) -> bool: ...
    def pause(self, seconds: float) -> Deferred[None]: ...
    def readable_prefixes(self) -> tuple[bytes, ...]: ...


@dataclass(frozen=True, slots=True)
class Context:
    """One client, or one view of it.

    :ivar prefix: what *store* puts before each key.
    :ivar limit_seconds: the time of ``with_timeout``; infinite without one.
    :ivar seconds: the `kvtwist.wire.clock.lease_clock`.
    :ivar locks: who holds which of this client's locks, by whole key.
    :ivar read_clock: the lowest and the highest Unix time that it can be now, by a majority of the
        replicas of a key. ``None`` if nodes up to 0.3.0 prevent that. It raises `Unavailable`.
    :ivar successor: the same view of the cluster to follow now (`kvtwist.client.successor`).
    :ivar peek: reads up to *limit* keys with a *prefix*, which has a hash tag, from *start* on. It
        waits for no transaction, except at a node of release 0.3.0.
    :ivar take_turn: waits for some *seconds* until a *prefix* changes. The *cursor* tells all who
        do so that there is nothing to do up to it. Each change wakes one of them, and more unless
        one soon comes back with a cursor after it. It raises `Compacted` as a watch does.
    """

    store: Store
    prefix: bytes
    timeout_seconds: float
    limit_seconds: float
    reactor: Any
    seconds: Callable[[], float]
    random: Callable[[], float]
    connections: Connections
    locks: dict[bytes, object]
    read_clock: Callable[[bytes], Coroutine[Any, Any, tuple[float, float] | None]]
    successor: Callable[[], Awaitable[Context]]
    peek: Callable[[bytes, bytes, int], Awaitable[Peeked]]
    take_turn: Callable[[bytes, bytes, float], Awaitable[Turn]]

    def wall_seconds(self) -> float:
        return time.time() if IReactorCore.providedBy(self.reactor) else self.seconds()

    def read(self, key: bytes) -> Deferred[Record | None]:
        return self.store.get(key, consistency="linearizable")

    async def wait(self, key: bytes, version: int, end_seconds: float) -> Record | None:
        """:raises TimeoutError: at *end_seconds*, unless an outage is the reason."""
        seconds = end_seconds - self.seconds()
        try:
            return await self.store.wait(key, version, timeout_seconds=seconds)
        except TimeoutError as error:
            if seconds > 0 and error.__cause__ is not None:
                await self.read(key)  # the last read may only have had too little time
            raise

    def pause_up_to(self, seconds: float) -> Deferred[None]:
        return self.connections.pause(max(0.0, seconds) * self.random())

    async def persist(self, work: Callable[[], Awaitable[_Result]], end_seconds: float) -> _Result:
        """Repeat *work* during an outage. At *end_seconds*, raise its error."""
        for attempt in count():
            try:
                return await work()
            except OUTAGES:
                left_seconds = end_seconds - self.seconds()
                seconds = backoff(attempt, RETRY_SECONDS, RETRY_SECONDS_MAX)
                if left_seconds <= 0 or not self.connections.may_recover(end_seconds):
                    raise
                await self.pause_up_to(min(seconds, left_seconds))
        raise AssertionError("unreachable: counting never ends")
