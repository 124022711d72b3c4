"""`WriteCallback` and `ReadCallback` as Deferreds, for code that waits with Twisted's usual
means."""

from __future__ import annotations

from twisted.internet.defer import Deferred

from kvtwist.core.state.answers import Answer
from kvtwist.core.state.records import FoundRecord
from kvtwist.errors import KvtwistError


class DeferredWriter(Deferred[Answer]):
    """A `WriteCallback` that is a Deferred."""

    def applied(self, answer: Answer) -> None:
        self.callback(answer)

    def lost(self, error: KvtwistError) -> None:
        self.errback(error)


class DeferredReader(Deferred["FoundRecord | None"]):
    """A `ReadCallback` that is a Deferred."""

    def __init__(self, key: bytes, is_stale: bool = False) -> None:
        super().__init__()
        self.key = key
        self.is_stale = is_stale

    @property
    def is_wanted(self) -> bool:
        return not self.called

    def found(self, record: FoundRecord | None) -> None:
        self.callback(record)

    def lost(self, error: KvtwistError) -> None:
        self.errback(error)


class Barrier(DeferredReader):
    """A read that only waits until all answered writes are applied. No lock holds it up."""

    def __init__(self) -> None:
        super().__init__(b"")
