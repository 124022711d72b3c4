"""Finds the cluster that has replaced a client's own, for its mirrors and registrations.

A client never leaves its cluster, and a restored cluster is another one. So after an error they ask
the user's addresses with a new client. They fail together, and share one question, because each
opens connections.

Rule 1: the new client takes another cluster only from most of the addresses
(`kvtwist.client.connections.cluster_choice`).

Rule 2: an earlier cluster wins whenever it serves a linearizable read. The clients of the later
ones are then closed, so their mirrors and registrations fail, and ask again. A handshake is not
enough: a node that was forgotten in a restore still has the old id.

Rule 3: only a restored cluster is followed, or one in memory after another in memory. Any other is
empty by mistake, as when nodes have started without their directories.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Generic, TypeVar

from twisted.internet.defer import Deferred, gatherResults, succeed
from twisted.python.failure import Failure

from kvtwist.client.connections.links import Links, log_if_bug
from kvtwist.client.kv.view import View
from kvtwist.client.sending.map_cache import Maps
from kvtwist.client.sending.retries import whole_ms
from kvtwist.core.cluster.partition_map import PartitionMap
from kvtwist.core.cluster.version_floor import floor_of
from kvtwist.wire import commands

PROBE_PAUSE_SECONDS: Final = 1.0
PROBE_SECONDS: Final = 2.0
PROBE_KEY: Final = b"kvtwist-probe"
"""It is only read. It follows a prefix that the client may read."""
CLIENTS_MAX: Final = 3
"""So many of the latest successors are kept, in case they return. Each goes on connecting."""
LEFT: Final = "this client has left that cluster for an earlier one"
NOT_RESTORED: Final = (
    "was not restored from a backup, so mirrors and registrations do not follow it: start the "
    "nodes with their data, or restore a backup. To use the new cluster, restart this program"
)


_Client = TypeVar("_Client", bound=View)


class Successor(Generic[_Client]):
    """The clients of later clusters. *connect* makes a new one for the addresses of *links*."""

    def __init__(self, links: Links, maps: Maps, connect: Callable[[], _Client]) -> None:
        self._links = links
        self._maps = maps
        self._connect = connect
        self._clients: list[_Client] = []  # the last one is followed
        self._callers: list[Deferred[_Client | None]] = []
        self._asking: Deferred[None] | None = None
        self._is_probing = False
        self._refused_id = ""

    def find(self) -> Deferred[_Client | None]:
        """The client of the cluster to follow; ``None`` for the client's own."""
        if self._links.is_stopped:
            return succeed(None)
        client = None if self._callers else self._connect()  # first, because it may raise
        caller: Deferred[_Client | None] = Deferred(self._forget)
        self._callers.append(caller)
        if client is not None:
            self._asking = Deferred.fromCoroutine(self._ask(client)).addBoth(self._answered, client)
        return caller

    def close(self) -> Deferred[None]:
        """Close the later clients. Call it after *links* has stopped."""
        if self._asking and not (self._links.is_inherited or self._links.has_no_reactor):
            self._asking.cancel()
        return gatherResults([each.runner.close() for each in self._clients]).addCallback(
            lambda _: None
        )

    def _all_links(self) -> list[Links]:
        return [self._links, *(each.links for each in self._clients)]

    def _forget(self, caller: Deferred[_Client | None]) -> None:
        if caller in self._callers:
            self._callers.remove(caller)
            if not self._callers and self._asking is not None:
                self._asking.cancel()

    async def _ask(self, client: _Client) -> None:
        client.links.former_id = self._all_links()[-1].cluster_id
        found = await client.runner.topology(client.timeout_seconds, True)
        is_new = found.cluster_id not in ("", *(each.cluster_id for each in self._all_links()))
        if not is_new or await self._return_to_first_serving(self._all_links()):
            return
        if self._may_follow(found):
            self._move_to(client)
        elif found.cluster_id != self._refused_id:
            self._refused_id = found.cluster_id
            self._links.log.error(f"the new cluster {found.cluster_id[:8]}", NOT_RESTORED)

    def _may_follow(self, found: PartitionMap) -> bool:
        if found.settings.durable:
            return floor_of(each.identity for each in found.members) > 0
        followed = (self._clients[-1].runner.leaders.maps if self._clients else self._maps).current
        return followed is not None and not followed.settings.durable

    def _answered(self, result: Failure | None, client: _Client) -> None:
        if result is not None:
            log_if_bug(result)
        callers, self._callers = self._callers, []
        if client not in self._clients:
            client.runner.close()
        for caller in callers:
            if not caller.called:  # the callback of another one may have cancelled it
                caller.callback(self._clients[-1] if self._clients else None)

    def _move_to(self, client: _Client) -> None:
        if self._links.is_stopped:
            return
        client.links.log, client.links.on_call = self._links.log, self._links.on_call
        self._clients.append(client)
        if len(self._clients) > CLIENTS_MAX:
            self._clients.pop(0).runner.close()
        news = "is another one now: only mirrors and registrations follow it"
        self._links.log_change("the cluster", news)
        if not self._is_probing:
            self._is_probing = True
            Deferred.fromCoroutine(self._probe_earlier()).addErrback(log_if_bug)

    async def _probe_earlier(self) -> None:
        while self._clients and not self._links.is_stopped:
            await self._return_to_first_serving(self._all_links()[:-1])
            await self._links.pause(PROBE_PAUSE_SECONDS)
        self._is_probing = False

    async def _return_to_first_serving(self, candidates: list[Links]) -> bool:
        for links in candidates:
            if await _serves(links) and links in self._all_links():
                self._return_to(links)
                return True
        return False

    def _return_to(self, links: Links) -> None:
        kept = self._all_links().index(links)
        self._clients, later = self._clients[:kept], self._clients[kept:]
        if later:
            news = f"{links.cluster_id[:8]} is back: mirrors and registrations return to it"
            self._links.log_change("the cluster", news)
        for client in later:
            client.links.why_stopped = LEFT
            client.runner.close()
            for give_up in [*client.protected.values()]:
                give_up(LEFT)  # or its holder would count on the rest of its lease


async def _serves(links: Links) -> bool:
    """Whether a connected node answers a linearizable read. Each is asked: some may be cut off."""
    if not links.connected_links():
        return False
    key = next(iter(links.readable_prefixes()), b"") + PROBE_KEY
    arguments = {"key": key, "timeout_ms": whole_ms(PROBE_SECONDS)}
    reads = [each.call(commands.Get, arguments, PROBE_SECONDS) for each in links.connected_links()]
    return any(await gatherResults([each.addErrback(log_if_bug) for each in reads]))
