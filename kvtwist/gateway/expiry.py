"""Deletes an expired record before a gateway reports it as absent.

The clock alone must not decide. A ``touch`` that found the record alive may still be in flight, and
another gateway's clock may be behind: either would bring the record back. So a gateway first
deletes it, on condition of its revision. That fails the ``touch``, or the ``touch`` fails it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from twisted.internet.defer import Deferred, DeferredList, TimeoutError
from twisted.python.failure import Failure

from kvtwist.errors import EngineUnavailable, KvtwistError, OutcomeUnknown
from kvtwist.gateway.engines import Entry, Transaction
from kvtwist.gateway.engines.grouping import GroupedEngine
from kvtwist.gateway.record_bytes import is_expired
from kvtwist.runtime.waiting import SingleFlight

ATTEMPTS_MAX: Final = 100
PATIENCE_SECONDS: Final = 0.5
"""How long a read waits for deletions in an engine that has failed its latest heartbeat."""


class ExpiredEntries:
    """:ivar takes_writes: whether the engine has confirmed its latest heartbeat. If not, reads go
    on, and find the records that cannot be deleted, as on a node with a full disk.
    """

    def __init__(self, reactor: Any, engine: GroupedEngine) -> None:
        self._reactor = reactor
        self._engine = engine
        self._deleting = SingleFlight[Entry | None]()
        self.takes_writes = True

    async def for_read(
        self, keys: Sequence[bytes], entries: Sequence[Entry | None], now_ms: int
    ) -> Sequence[Entry | None]:
        """What a read reports that has found *entries*. Those that remain count as alive."""
        if not any(is_expired(entry, now_ms) for entry in entries):
            return entries
        deleting = Deferred.fromCoroutine(self.delete(keys, entries, now_ms))
        if self.takes_writes:
            return await deleting
        try:
            return await deleting.addTimeout(PATIENCE_SECONDS, self._reactor)
        except KvtwistError, TimeoutError:
            return entries

    async def delete(
        self, keys: Sequence[bytes], entries: Sequence[Entry | None], now_ms: int
    ) -> list[Entry | None]:
        """*entries*, with ``None`` or a later entry in the place of each expired one.

        :raises NotDone: when one may still be there.
        """
        places = [at for at, entry in enumerate(entries) if is_expired(entry, now_ms)]
        deletions = [self._shared(keys[at], entries[at], now_ms) for at in places]
        results: list[tuple[bool, Any]] = await DeferredList(deletions, consumeErrors=True)
        remaining = [*entries]
        for at, (_, result) in zip(places, results, strict=True):
            if isinstance(result, Failure):
                result.raiseException()
            remaining[at] = result
        return remaining

    def _shared(self, key: bytes, entry: Entry | None, now_ms: int) -> Deferred[Entry | None]:
        assert entry is not None
        return self._deleting.run((key, entry.revision), lambda: self._delete(key, entry, now_ms))

    async def _delete(self, key: bytes, entry: Entry, now_ms: int) -> Entry | None:
        for _ in range(ATTEMPTS_MAX):
            deletion = Transaction({key: entry.revision}, {key: None}, is_expiry=True)
            try:
                if await self._engine.write(deletion) is not None:
                    return None
            except OutcomeUnknown as error:  # the client's own request has done nothing
                raise EngineUnavailable(f"{self._engine.name} confirms no write") from error
            (later,) = await self._engine.read([key])
            if later is None or not is_expired(later, now_ms):
                return later
            entry = later
        raise EngineUnavailable("an expired key changes all the time")
