"""Joins the small boxes that one read causes: one write for each connection, not one for each box.

A read often leads to answers or new requests on several connections. For example, a client gets an
answer from one node and sends its next request to another one. So all connections of a client, or
of a node, share one `WriteBatch`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from twisted.logger import Logger

_log = Logger(namespace="kvtwist.wire")


class Flushable(Protocol):
    """An object that holds back bytes while a batch is open."""

    def flush(self) -> None:
        """Send these bytes."""


class WriteBatch:
    """The batch is open while one connection handles what it has read.

    :param call_soon: of an asyncio event loop, for `open_for_iteration`.

    :ivar is_open: whether boxes have to wait for the end of the batch.
    :ivar written_bytes: of all boxes that these connections have sent or queued.
    """

    __slots__ = ("_call_soon", "_flushables", "is_open", "written_bytes")

    def __init__(self, call_soon: Callable[[Callable[[], None]], object] | None = None) -> None:
        self._call_soon = call_soon
        self.is_open = False
        self.written_bytes = 0
        self._flushables: list[Flushable] = []

    def open(self) -> bool:
        """Open the batch. Returns ``False`` if it is open already: then its opener closes it."""
        if self.is_open:
            return False
        self.is_open = True
        return True

    def open_for_iteration(self) -> bool:
        """On an asyncio loop, open the batch until the next iteration. Returns whether it did.

        A transport would join the same boxes. But it would register its socket for that, which
        costs more there than the rest of a request.
        """
        if self._call_soon is not None:
            self._call_soon(self.close)
            self.is_open = True
        return self.is_open

    def run(self, act: Callable[[], None]) -> None:
        """Call *act* with an open batch."""
        is_opener = self.open()
        try:
            act()
        finally:
            if is_opener:
                self.close()

    def add(self, flushable: Flushable) -> None:
        """Flush *flushable* when the batch closes."""
        self._flushables.append(flushable)

    def has_only(self, flushable: Flushable) -> bool:
        return all(each is flushable for each in self._flushables)

    def close(self) -> None:
        self.is_open = False
        flushables, self._flushables = self._flushables, []
        for flushable in flushables:
            try:
                flushable.flush()
            except Exception:  # the bytes of the other connections must leave anyway
                _log.failure("a bug: sending a write batch failed")
