"""Finds the cluster that has replaced a client's own, for its mirrors and registrations.

A client never leaves its cluster, and a restored cluster is another one. So after an error they ask
the user's addresses with a new client, which is kept if it finds another cluster. They fail
together, and share one question, because each opens connections.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Generic, Protocol, TypeVar

from twisted.internet.defer import Deferred, succeed
from twisted.python.failure import Failure

from kvtwist.client.sending.links import Links, log_if_bug
from kvtwist.core.cluster.partition_map import PartitionMap


class _Source(Protocol):
    _links: Links

    def topology(self) -> Deferred[PartitionMap]: ...
    def close(self) -> Deferred[None]: ...


_Client = TypeVar("_Client", bound=_Source)


class Successor(Generic[_Client]):
    """:param connect: makes a new client for the addresses of *links*."""

    def __init__(self, links: Links, connect: Callable[[], _Client]) -> None:
        self._links = links
        self._connect = connect
        self._client: _Client | None = None
        self._cluster_id = ""
        self._callers: list[Deferred[_Client | None]] = []
        self._asking: Deferred[None] | None = None

    def find(self) -> Deferred[_Client | None]:
        """The client of the latest cluster; ``None`` if there has never been another one."""
        if self._links.is_stopped:
            return succeed(None)
        client = None if self._callers else self._connect()  # first, because it may raise
        caller: Deferred[_Client | None] = Deferred(self._forget)
        self._callers.append(caller)
        if client is not None:
            self._asking = client.topology().addBoth(self._answered, client)
        return caller

    def close(self) -> Deferred[None]:
        """Call it after *links* has stopped."""
        if self._asking and not (self._links.is_inherited or self._links.has_no_reactor):
            self._asking.cancel()
        return succeed(None) if self._client is None else self._client.close()

    def _forget(self, caller: Deferred[_Client | None]) -> None:
        if caller in self._callers:
            self._callers.remove(caller)
            if not self._callers and self._asking is not None:
                self._asking.cancel()

    def _answered(self, result: PartitionMap | Failure, client: _Client) -> None:
        spare: _Client | None = client
        if isinstance(result, Failure):
            log_if_bug(result)
        elif result.cluster_id not in ("", self._cluster_id or self._links.cluster_id):
            spare, self._client, self._cluster_id = self._client, client, result.cluster_id
            client._links.log = self._links.log
            news = "is another one now: only mirrors and registrations follow it"
            self._links.log_change("the cluster", news)
        callers, self._callers = self._callers, []
        if spare is not None:
            spare.close()
        for caller in callers:
            if not caller.called:  # the callback of another one may have cancelled it
                caller.callback(self._client)
