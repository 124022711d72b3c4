"""How a replica reports the outcome of a write or read: it calls a method of one object, once.

The object is one of these:

* the request of a client (`kvtwist.node.requests.request`),
* one key of a request with many keys (`kvtwist.node.requests.key_results`),
* a Deferred (`kvtwist.node.partitions.deferreds`).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol, TypeVar

from twisted.logger import Logger

from kvtwist.core.state.answers import Answer
from kvtwist.core.state.commands import Logged
from kvtwist.core.state.records import FoundRecord
from kvtwist.errors import KvtwistError

_Result = TypeVar("_Result")

_log = Logger(namespace="kvtwist.node")


class SubmittedRequest(Protocol):
    """A data command for a partition: both a `WriteCallback` and a `ReadCallback`."""

    @property
    def is_read(self) -> bool:
        """Whether it changes nothing, and has no log entry."""

    @property
    def is_stale(self) -> bool:
        """Whether any voter may answer it, with what it has applied."""

    @property
    def is_recent(self) -> bool:
        """Whether a leader that was confirmed lately may answer it at once."""

    @property
    def key(self) -> bytes: ...

    @property
    def is_wanted(self) -> bool:
        """Whether its caller still waits."""

    @property
    def deadline(self) -> float:
        """On the clock of the time limits."""

    def entry(self, stamp_ms: int, generation: int) -> Logged:
        """The log entry of a write."""

    def applied(self, answer: Answer) -> None:
        """The entry was applied, with this answer."""

    def found(self, record: FoundRecord | None) -> None:
        """The result of a read; ``None`` if there is no such key, or it has expired."""

    def lost(self, error: KvtwistError) -> None:
        """There is no answer from this replica. *error* says whether the write may still be
        applied."""


class WriteCallback(Protocol):
    """Waits until a proposed entry is applied."""

    def applied(self, answer: Answer) -> None:
        """The entry was applied, with this answer."""

    def lost(self, error: KvtwistError) -> None:
        """No answer will come. From a replica, *error* is always `OutcomeUnknown`."""


class ReadCallback(Protocol):
    """Waits for the result of a read.

    :ivar key: the key to read, as it is stored.
    :ivar is_stale: whether the read needs no confirmation by a majority.
    """

    @property
    def key(self) -> bytes: ...

    @property
    def is_stale(self) -> bool: ...

    @property
    def is_wanted(self) -> bool:
        """Whether its caller still waits. If not, there may be no callback."""

    def found(self, record: FoundRecord | None) -> None:
        """``None`` if there is no such key, or it has expired."""

    def lost(self, error: KvtwistError) -> None:
        """No majority has confirmed the read, or the replica has stopped."""


def notify(callback: Callable[[_Result], None], result: _Result) -> None:
    """Call a callback. An exception in it is logged, and harms neither the replica nor other
    callbacks."""
    try:
        callback(result)
    except Exception:
        _log.failure("a bug: the callback of a request raised an exception")
