"""The client's connections: a `Link` for each address, and a `Route` for each member.

Both are made when the client first needs them. A link accepts any node of the cluster. A route
borrows a link whose handshake names its member. Each link also has an *anonymous* route, to
whichever node answers there.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from math import inf
from ssl import SSLContext
from typing import Any, TypeAlias, TypeVar
from weakref import WeakSet

from twisted.internet.defer import CancelledError, Deferred, DeferredList, succeed
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvtwist import __version__
from kvtwist.client.connections.connection_log import ConnectionLog
from kvtwist.client.connections.expiry_warning import ExpiryWarning
from kvtwist.client.connections.freezes import Freezes
from kvtwist.client.connections.route import Route
from kvtwist.client.connections.route_tunnel import RouteTunnel
from kvtwist.client.log import Hook, Log
from kvtwist.client.loops.reactor import LoopReactor
from kvtwist.core.address import Address
from kvtwist.core.cluster.cluster_ids import Vote
from kvtwist.core.cluster.partition_map import PartitionMap
from kvtwist.core.cluster.target import Target
from kvtwist.core.cluster.topology import Member
from kvtwist.core.rights import ALL_KEYS
from kvtwist.errors import ConfigurationError, HelloRefused, KvtwistError, NotSent
from kvtwist.runtime.forks import after_fork, notice_fork
from kvtwist.wire.amp.boxes import BoxLimits
from kvtwist.wire.connection.limits import DEFAULT_LIMITS, VALUE_BYTES_MAX_MAX
from kvtwist.wire.connection.timeouts import Timeouts
from kvtwist.wire.handshake import BUSY_NOTICES, PROGRESS_NOTICES, Handshake, features, shown
from kvtwist.wire.link.intervals import LinkTimes
from kvtwist.wire.link.keepalive import PingsOnDemand
from kvtwist.wire.link.link import Link
from kvtwist.wire.link.tunnel_endpoint import TunnelEndpoint
from kvtwist.wire.net.endpoint import Dialer, is_name
from kvtwist.wire.tls import Tls
from kvtwist.wire.write_batch import WriteBatch

LIMITS = replace(DEFAULT_LIMITS, boxes=BoxLimits.for_values_of(VALUE_BYTES_MAX_MAX))
"""A client reads the largest values that any node can be configured to accept."""
TIMES = LinkTimes(hello_retry_factor=3.0)
"""After a timeout, the next handshake gets three times as long. With a lower factor, clients that
all give up on a slow node and dial again keep it busy."""

LIBRARY = f"kvtwist {__version__}"
"""How a client names itself in its handshakes."""

INHERITED = "this client belongs to the parent process: make one after the fork"

_Item = TypeVar("_Item")
_Waiters: TypeAlias = "dict[Deferred[None], None]"
"""An ordered set."""

_log = Logger(namespace="kvtwist.client")
_Error = TypeVar("_Error", bound=BaseException)


class Links:
    """The links of one client.

    :param addresses: of the nodes that the user has named. `to` adds links to others.
    :param tls: the certificate of this client, if it has one.
    :param insecure: whether to connect to other machines without a certificate.
    :param expected_id: the start of the only cluster id that the client accepts; may be empty.
    :raises ConfigurationError: when the client needs a certificate.

    :ivar named: the addresses that the user has named.
    :ivar cluster_id: the cluster that this client works with; empty before the first answer.
    :ivar former_id: the cluster of the client that this one replaces, if any.
    :ivar followed: the map that says which member is at which address; ``None`` before the first.
    :ivar log: of the client, its mirrors and its recipes.
    :ivar on_call: the program's hook (`kvtwist.client.sending.tracing`).
    :ivar on_open: called when a connection has opened, before its first request.
    :ivar on_ping: called about once a second for each connection.
    :ivar check_calls: called with each link about once a second, and often while it is silent.
    :ivar why_stopped: the reason, for errors.
    """

    def __init__(
        self,
        reactor: Any,
        addresses: Iterable[Address],
        random: Callable[[], float],
        timeouts: Timeouts,
        tls: Tls | None = None,
        insecure: bool = False,
        expected_id: str = "",
    ) -> None:
        notice_fork()  # later, these links would count as the parent's
        self._reactor = reactor
        self.cluster_id = self.former_id = ""
        self.expected_id = expected_id
        self._random = random
        self.timeouts = timeouts
        self.freezes = Freezes(reactor)
        call_soon = reactor.loop.call_soon if isinstance(reactor, LoopReactor) else None
        self._write_batch = WriteBatch(call_soon)
        self._is_stopped = False
        self.why_stopped = "the client is closed"
        self._is_inherited = False
        self.followed: PartitionMap | None = None
        self.log = Log()
        self.on_call: Hook | None = None
        self._connection_log = ConnectionLog(self.log_change)
        self.on_open: Callable[[], None] = lambda: None
        self.on_ping: Callable[[], None] = lambda: None
        self.check_calls: Callable[[Link], None] = lambda _: None
        self._pauses: _Waiters = {}
        self._waiting: _Waiters = {}  # for a connection
        self._watching: _Waiters = {}  # for any change
        self._links: dict[Address, Link] = {}
        self._anonymous: dict[Address, Route] = {}
        self._routes: dict[str, Route] = {}  # by `_key`
        self._members: dict[str, Member] = {}  # those of `followed`, by `_key`
        self._last_seen: dict[Address, Vote] = {}
        self._tls = tls
        self._expiry = ExpiryWarning(tls)
        self._is_local = tls is None and not insecure
        self.named = tuple(addresses)
        if elsewhere := [each for each in self.named if self._is_too_far(each)]:
            raise ConfigurationError(
                f"{elsewhere[0]} is on another machine, and this client has no certificate: use "
                "--cert=FILE, or cert= in a program. With --insecure everybody in between can read "
                "and change the data"
            )
        for address in self.named:
            self.to(address)
        _in_this_process.add(self)

    def to(self, target: Target) -> Route:
        """The route to a member. A new route starts to connect at once.

        An address means its member if the map has exactly one there, and otherwise whoever answers.

        :raises NotSent: when the client was closed.
        """
        if isinstance(target, Member):
            key = self._key(target)
            return self._routes.get(key) or self._add_route(self._members.get(key, target))
        if len(there := self._members_at(target)) == 1:
            return self.to(there[0])
        self.link_to(target)
        return self._anonymous[target]

    def link_to(self, address: Address) -> Link:
        """The link to *address*. A new link starts to connect at once."""
        if address in self._links:
            return self._links[address]
        if self.is_stopped:
            raise NotSent(self.why_stopped)
        if self._is_too_far(address):
            raise NotSent(f"{address} is on another machine, and this client has no certificate")
        link = self._make_link(address, check_peer=partial(self._check_direct_peer, address))
        self._links[address], self._anonymous[address] = link, self._make_route(link)
        link.start()
        return link

    def _key(self, member: Member) -> str:
        """A member's name, which outlasts its state, address and identity. Gateways may share a
        name, and never move."""
        is_gateway = self.followed is not None and self.followed.engine
        return f"{member.name} {member.address}" if is_gateway else member.name

    def _members_at(self, address: Address) -> list[Member]:
        return [each for each in self._members.values() if each.address == address]

    def _add_route(self, member: Member) -> Route:
        if self.is_stopped:
            raise NotSent(self.why_stopped)
        route = self._make_route(self.link_to(member.address), member.name)
        # A dial that has failed at once may have added the route already.
        route = self._routes.setdefault(self._key(member), route)
        self._choose([route])
        return route

    def _make_route(self, link: Link, member: str = "") -> Route:
        tunnel = RouteTunnel(self._reactor, link, self._relays, self._make_tunnel)
        return Route(self._reactor, link, tunnel, member)

    def tls_context(self) -> SSLContext | None:
        """Return that of new connections; ``None`` if the client has no certificate."""
        return self._tls.credentials().dialling if self._tls else None

    def readable_prefixes(self) -> tuple[bytes, ...]:
        """By the client's certificate."""
        own = self._tls.credentials().own.principal if self._tls else None
        return ALL_KEYS if own is None or own.reading.has_all else (*own.read, *own.write)

    def log_change(self, subject: str, news: str) -> None:
        """What ends with the client, or stays with the parent process, is no news."""
        if self.log.wants_changes and not self.is_stopped:
            self.log.report(subject, news)

    def _make_link(self, address: Address, **options: Any) -> Link:
        link = Link(
            self._reactor,
            address,
            self._make_handshake,
            self._random,
            self.timeouts,
            times=TIMES,
            limits=LIMITS,
            write_batch=self._write_batch,
            tls=self._tls,
            on_ping=self._pinged,
            on_silence=self._went_silent,
            schedule=PingsOnDemand,
            **options,
        )
        link.on_change(self._link_changed)
        return link

    def _make_tunnel(
        self, address: Address, member: str, find_relay: Callable[[], Awaitable[Address]]
    ) -> Link:
        def make_endpoint(dialer: Dialer) -> TunnelEndpoint:
            return TunnelEndpoint(dialer, member, find_relay, self.timeouts, self._tls)

        def check_peer(theirs: Handshake) -> HelloRefused | None:
            if theirs.name != member:  # it has just taken that address
                return HelloRefused(f"the tunnel has led to {shown(theirs.name)}")
            return self._check_peer(theirs)

        return self._make_link(address, make_endpoint=make_endpoint, check_peer=check_peer)

    def _is_too_far(self, address: Address) -> bool:
        """Whether this client would have to send data in clear to another machine."""
        return self._is_local and not address.is_loopback

    def follow(self, partition_map: PartitionMap) -> None:
        """Expect the members where this map has them."""
        before, self.followed = self.followed, partition_map
        self._members = {self._key(each): each for each in partition_map.members}
        if not self.is_stopped and (before is None or _places(before) != _places(partition_map)):
            for key, member in self._members.items():
                self._place(key, member)
            self._choose_all()
            _wake(self._waiting)
        self.drop_unused()

    def _place(self, key: str, member: Member) -> None:
        """Move the route of *member* to its address, or add a route if a link is there."""
        route = self._routes.get(key)
        if route is None:
            if link := self._links.get(member.address):
                self._routes[key] = self._make_route(link, member.name)
        elif self._is_too_far(member.address):
            self._routes.pop(key).stop()
        elif route.address != member.address:
            route.move(self.link_to(member.address))

    def drop_unused(self) -> None:
        """Drop the routes of former members, and then the links that nothing needs any more.

        A link is dropped once it is down, unless the user has named its address, or a route or a
        member has that address.
        """
        # Without a map, the client cannot tell who is a member.
        if self.followed is None:
            return
        for key, route in [*self._routes.items()]:
            # A former member keeps its route only while its own address may lead to it. It gets no
            # tunnel and no borrowed link.
            if key not in self._members and (route.is_down or route.link is not route.direct):
                self._routes.pop(key, route).stop()
        used = {*self.named, *(each.address for each in self._routes.values())}
        unused = []
        for address, route in [*self._anonymous.items()]:
            if route.is_down and address not in used and not self._members_at(address):
                self._last_seen.pop(address, None)
                del self._links[address], self._anonymous[address]
                unused.append(route)
        for route in unused:  # only now, because the callers that this wakes may dial again
            route.direct.stop()
            route.stop()

    def redial_misled(self) -> None:
        """Disconnect each link whose host name has led to the wrong member, for a new DNS lookup.

        DNS may have lagged behind a move. The link stays connected if a member's route uses it, or
        if the member that answers there has no other connection that answers pings. Otherwise the
        client would lose its only working connection to that member.
        """
        used = [each.link for each in self.all() if each.member and each.connection]
        reached = {each.member for each in self.all() if each.connection and not each.link.is_quiet}
        for route in self.all():
            link = route.direct
            theirs = link.handshake
            # A link that works and leads to the right member is in `used`.
            is_spare = theirs is not None and theirs.name in reached and link not in used
            # An anonymous route accepts any node, and an IP address would lead to the same node
            # again.
            if is_spare and route.member and is_name(route.address.host):
                link.disconnect("its name has led to another member")

    def _went_silent(self, link: Link) -> None:
        """Ping the other connections too, because a NAT forgets them all at once."""
        for each in self._links.values():
            each.is_in_doubt = True
        self.check_calls(link)

    def _pinged(self, link: Link) -> None:
        """*link* may have become quiet, or be heard again."""
        self.freezes.count()
        self._expiry.check(self.log, self.freezes.wall_seconds())
        routes = (each for each in self._routes.values() if link in (each.direct, each.tunnel.link))
        if link.is_quiet or any(each.via or each.tunnel.link for each in routes):
            self._choose_all()
        self.on_ping()
        self.check_calls(link)

    def _link_changed(self, link: Link) -> None:
        """Update the routes and wake the waiting callers, after *link* has connected or failed.

        In order: report a new connection, log the change, let all routes choose their links again,
        dial all members if no direct connection is left, and wake the callers.
        """
        if link.connection is not None:
            # This comes before any route can send a request on the new connection.
            self.on_open()
            self._expiry.check(self.log, self.freezes.wall_seconds())
        if self.log.wants_debug and not self.is_stopped:
            kind = "connection" if link in self.dialled() else "tunnel"
            news = "is open" if link.connection else f"is down: {link.problem}"
            self.log.debug(f"the {kind} to {link.address}", news)
        for route in self.all():
            # The log names members, and several routes can share this address.
            if link.connection is None and route.direct is link:
                self._connection_log.attempt_failed(route)
        self._choose_all()
        if link.connection is None and self.followed is not None and not self._relays():
            # Links are made on demand, so a member that has led nothing may have no link yet. It
            # may be the last member within reach.
            for member in self.followed.members:
                # `to` refuses if the client is closed, or lacks a certificate for that address.
                with suppress(NotSent):
                    self.to(member)
        if link.connection is not None:
            # These callers wait for a connection. `notify` wakes the callers that wait for any
            # change.
            _wake(self._waiting)
        self.notify()

    def when_changed(self, seconds: float) -> Deferred[None]:
        """Fires when a link has changed, at `notify`, or after *seconds*."""
        return self._wait(self._watching, seconds)

    def notify(self) -> None:
        _wake(self._watching)

    def _choose_all(self) -> None:
        self._choose(self._every_route())

    def _choose(self, routes: Sequence[Route]) -> None:
        """Let *routes* take their best links. Only then do the callers that wait go on."""
        if self.is_stopped:
            return
        others = self._relays()
        for route in routes:
            route.choose(others, self.followed.cluster_id if self.followed else "")
        self._connection_log.look_at(self.all())
        has_relays = self.followed is not None and not self.followed.engine
        for route in routes:
            route.tunnel.need(route.member if has_relays and route.needs_tunnel else "")
        for route in routes:
            route.notify()

    def _relays(self) -> list[Link]:
        """The connected links that are no tunnels.

        A client that has no cluster yet takes another one only from an address that the user has
        named, not from one where a member has been.
        """
        wanted = self.followed.cluster_id if self.followed and not self.cluster_id else ""
        return [
            link
            for link in self.dialled()
            if link.handshake is not None
            and (wanted in ("", link.handshake.cluster_id) or link.address in self.named)
        ]

    def connected_links(self) -> list[Link]:
        """The links to any node of the cluster, even to one that the map does not have."""
        tunnels = (each.tunnel.link for each in self._routes.values())
        return [*self._relays(), *(each for each in tunnels if each and each.connection)]

    @property
    def reaches_a_member(self) -> bool:
        """Whether a link leads to a member of `followed`, at whichever address."""
        if self.followed is None:
            return False
        cluster_id, names = _places(self.followed)
        return any(
            theirs and theirs.name in names and theirs.cluster_id in ("", cluster_id)
            for theirs in (link.handshake for link in self.connected_links())
        )

    def may_recover(self, end_seconds: float) -> bool:
        """Whether it is worth waiting for the end of an outage. It is not if most addresses lead to
        another cluster, as after a restore. Nor is an endless wait for nodes that the client has
        never reached, which would hide a wrong address."""
        if self.is_stopped or (self.followed is None and end_seconds == inf):
            return False
        refusals = sum(each.refused is not None for each in self.dialled())
        return 2 * refusals <= len(self._links) or self.reaches_a_member

    def mark(self, error: _Error) -> _Error:
        """Note in *error* which cluster it comes from, for `is_foreign`."""
        if isinstance(error, KvtwistError):
            error._origin = self._origin()
        return error

    def is_foreign(self, error: BaseException) -> bool:
        """Whether *error*, or its cause, is known to come from a client of another cluster."""
        cause: BaseException | None = error
        while isinstance(cause, KvtwistError):
            if cause._origin:
                return cause._origin.isdisjoint(self._origin())
            cause = cause.__cause__
        return False

    def _origin(self) -> frozenset[str]:
        """The cluster's id, and its addresses: a client that has never connected has only those."""
        if self.is_stopped:  # to other clients, its errors are no outage of their cluster
            return frozenset({self.why_stopped})
        cluster_id = self.followed.cluster_id if self.followed else ""
        return frozenset(map(str, [*self._links, cluster_id])) - {""}

    def all(self) -> list[Route]:
        """The routes to members, and the anonymous routes of the other addresses."""
        at: dict[Link, list[Route]] = {}
        for route in self._routes.values():
            at.setdefault(route.direct, []).append(route)
        return [
            each for route in self._anonymous.values() for each in at.get(route.direct, [route])
        ]

    def _every_route(self) -> list[Route]:
        return [*self._routes.values(), *self._anonymous.values()]

    def dialled(self) -> list[Link]:
        """The link of each address, with or without a connection."""
        return [*self._links.values()]

    async def any(self, seconds: float) -> Route:
        """A random route that has a connection. If none has one, the first that gets one.

        :raises NotSent: after *seconds*. The error says for each node why it cannot be reached.
        """
        return await self._one_of(lambda: [each for each in self.all() if each.connection], seconds)

    async def any_link(self, seconds: float, failed: Link | None = None) -> Link:
        """The same for `connected_links`: if possible, neither a silent nor the *failed* one."""

        def find() -> list[Link]:
            found = self.connected_links()
            heard = [each for each in found if not each.silence.is_noted] or found
            return [each for each in heard if each is not failed] or heard

        return await self._one_of(find, seconds)

    async def _one_of(self, find: Callable[[], Sequence[_Item]], seconds: float) -> _Item:
        end = self.timeouts.seconds() + seconds
        while not (found := find()):
            if self.is_stopped:
                raise NotSent(self.why_stopped)
            left_seconds = end - self.timeouts.seconds()
            if left_seconds < 1e-6:
                raise self.unreachable()
            await self._wait(self._waiting, left_seconds)
        return self.draw(found)

    def draw(self, items: Sequence[_Item]) -> _Item:
        """One of *items*, at random."""
        return items[int(self._random() * len(items)) % len(items)]

    def jittered(self, seconds: float) -> float:
        # At least half of the pause remains. A narrower range would let clients retry together, and
        # a wider range would allow retries with hardly any pause.
        return seconds * (1 + self._random()) / 2

    def unreachable(self) -> NotSent:
        """An error that says for each node why the client cannot use it."""
        links = self.all()
        problems = ", ".join(
            f"{link.address} ({link.problem or 'no answer yet'})" for link in links
        )
        return NotSent(
            f"no node can be reached: {problems}",
            waiting_for=[str(link.address) for link in links],
        )

    def set_cluster_id(self, cluster_id: str) -> None:
        """From now on, accept only nodes of this cluster.

        The client closes its connections to other nodes, and makes the handshake with them again.

        :raises NotSent: when the client already belongs to another cluster.
        """
        if self.cluster_id == cluster_id:
            return
        if self.cluster_id:
            raise NotSent(
                f"this client belongs to cluster {self.cluster_id[:8]}, "
                f"and a node answered for cluster {cluster_id[:8]}: check --peers"
            )
        self.cluster_id = cluster_id
        for link in self.connected_links():
            link.check()

    def pause(self, seconds: float) -> Deferred[None]:
        """Fires after *seconds*, or earlier if the client is closed."""
        return self._wait(self._pauses, seconds)

    def _wait(self, waiters: _Waiters, seconds: float) -> Deferred[None]:
        if self.is_stopped:
            return succeed(None)
        pause: Deferred[None] = Deferred()
        waiters[pause] = None

        def over(result: Failure | None) -> Failure | None:
            waiters.pop(pause, None)
            return result

        pause.addTimeout(seconds, self._reactor, onTimeoutCancel=lambda *_: None)
        return pause.addBoth(over)

    def stop(self) -> Deferred[None]:
        """Close all connections. Fires when they are closed."""
        self._is_stopped = True
        if self.has_no_reactor:
            self._release()
            return succeed(None)
        _wake(self._pauses)
        self.notify()
        parts: list[Route | Link] = [*self._every_route(), *self.dialled()]
        stopping = [each.stop().addErrback(log_if_bug) for each in parts]
        _wake(self._waiting)
        return DeferredList(stopping).addCallback(lambda _: None)

    @property
    def is_stopped(self) -> bool:
        """Whether the client can send nothing more."""
        notice_fork()
        return self._is_stopped

    @property
    def is_inherited(self) -> bool:
        """Whether the client belongs to the parent of this process."""
        notice_fork()
        return self._is_inherited

    @property
    def has_no_reactor(self) -> bool:
        """Whether the event loop of this client has ended."""
        return isinstance(self._reactor, LoopReactor) and self._reactor.loop.is_closed()

    def forked(self) -> None:
        """This is a new process. The sockets and the sessions belong to its parent.

        The sockets are closed without a word to the nodes, or to the reactor: it would stop
        listening for the parent, too. Another thread may have been anywhere in the client.

        A Twisted client that was never connected goes on: ``twistd`` forks to become a daemon.
        """
        is_used = any(each.was_connected for each in self.dialled()) or bool(self.cluster_id)
        if is_used or isinstance(self._reactor, LoopReactor):
            self._is_inherited = True
            if not self._is_stopped:
                self._is_stopped, self.why_stopped = True, INHERITED
            self._release()

    def _release(self) -> None:
        parts: list[Route | Link] = [*self._every_route(), *self.dialled()]
        self._links, self._anonymous, self._routes = {}, {}, {}
        for each in parts:
            each.release(self.is_inherited)

    def other_clusters(self) -> list[Vote]:
        """The nodes that answer for another cluster than the one that this client follows."""
        wanted = self.followed.cluster_id if self.followed else self.expected_id
        return [
            vote
            for link in self.dialled()
            if (link.connection or link.refused) and (vote := self._last_seen.get(link.address))
            if vote.cluster_id and not vote.cluster_id.startswith(wanted)
        ]

    def _check_direct_peer(self, address: Address, theirs: Handshake) -> HelloRefused | None:
        self._last_seen[address] = Vote(address, theirs.identity, theirs.cluster_id)
        return self._check_peer(theirs)

    def _check_peer(self, theirs: Handshake) -> HelloRefused | None:
        """Refuse a node of another cluster. A node without a cluster does not refuse the client."""
        if theirs.cluster_id.startswith(self.cluster_id or self.expected_id):
            return None
        wanted = self.cluster_id[:8] or self.expected_id
        if not theirs.cluster_id:
            text = f"it does not belong to cluster {wanted} (yet): check --peers"
            return HelloRefused(text, reason="cluster")
        return HelloRefused(
            f"it belongs to cluster {shown(theirs.cluster_id[: len(wanted)])}, not to {wanted}: "
            f"check --peers{' and --cluster-id' if self.expected_id else ''}",
            reason="cluster",
        )

    def _make_handshake(self) -> Handshake:
        return Handshake(
            cluster_id=self.cluster_id,
            features=(*features(LIMITS.boxes), BUSY_NOTICES, PROGRESS_NOTICES),
            library=LIBRARY,
        )


def _places(partition_map: PartitionMap) -> tuple[str, dict[str, Address]]:
    """The cluster, and the address of each member."""
    return partition_map.cluster_id, {each.name: each.address for each in partition_map.members}


def _wake(waiters: _Waiters) -> None:
    for waiter in [*waiters]:
        if not waiter.called:  # the callback of another one may have cancelled it
            waiter.callback(None)


def log_if_bug(failure: Failure) -> None:
    """The errback of work whose result nobody needs any more."""
    if not failure.check(KvtwistError, CancelledError):
        _log.failure("a bug in the client", failure)


def kvtwist_error(failure: Failure) -> KvtwistError:
    """The `KvtwistError` in *failure*. Any other exception is a bug, and is raised."""
    error = failure.value
    if not isinstance(error, KvtwistError):
        failure.raiseException()
    return error


def abandon(work: Deferred[Any]) -> None:
    """Cancel *work*. If it has failed already, a bug is logged.

    Errors of the cancellation are ignored: the garbage collector may have closed its coroutine.
    """
    work.addErrback(log_if_bug if work.called else lambda _: None)
    work.cancel()


_in_this_process: WeakSet[Links] = WeakSet()


def _forked() -> None:
    for links in list(_in_this_process):
        links.forked()


after_fork(_forked)
