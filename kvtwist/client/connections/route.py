"""The way to one member, whichever link leads there now.

A route takes the first of these links whose handshake has the member's name, a quiet one last:

1. the link to the member's address;
2. the link to any other address: members have swapped theirs, or a load balancer is there;
3. a tunnel through a node that the client reaches (`kvtwist.client.connections.route_tunnel`).

So a request for one member never goes to another. The first link keeps dialling, and the route
returns to it as soon as it works.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from twisted.internet.defer import Deferred, TimeoutError, fail, succeed
from twisted.protocols import amp

from kvtwist.client.connections.route_tunnel import RouteTunnel
from kvtwist.errors import NotSent
from kvtwist.wire.connection.call import Call
from kvtwist.wire.connection.connection import Arguments, Connection
from kvtwist.wire.handshake import shown
from kvtwist.wire.link.link import Link
from kvtwist.wire.net.dns import Unresolved


class Mute(NotSent):
    """The member's port is within reach, but it does not answer: it is probably frozen."""


class Route:
    """Sends as a `Link` does.

    :ivar direct: the link to `address`. Other routes may use it too.
    :ivar member: its name; empty for an anonymous route, which takes any node at `address`.
    :ivar link: the one in use; `direct` if none leads to the member.
    :ivar connection: to the member; ``None`` if there is none.
    :ivar kept: the route stays with this connection while it lasts, even if there is a better one.
    """

    def __init__(self, reactor: Any, direct: Link, tunnel: RouteTunnel, member: str) -> None:
        self._reactor = reactor
        self.address = direct.address
        self.direct = self.link = direct
        self.tunnel = tunnel
        self.member = member
        self._cluster_id = ""
        self.connection: Connection | None = None
        self.kept: Connection | None = None
        self._was_connected = self._is_stopped = False
        self._waiting: dict[Deferred[None], None] = {}  # an ordered set

    @property
    def is_first_attempt(self) -> bool:
        """Whether the route has never had a connection, and a link has yet to fail."""
        is_over = self._was_connected or self._is_stopped
        return not is_over and (self.direct.is_first_attempt or self.tunnel.is_first_attempt)

    @property
    def is_down(self) -> bool:
        return self.connection is None and not self.is_first_attempt

    @property
    def is_resolving(self) -> bool:
        """Whether the route waits for DNS or for a relay, so nothing speaks against the member."""
        if self.connection is not None or self._is_stopped:
            return False
        return self.direct.is_resolving or (self.tunnel.is_opening and not self._was_connected)

    @property
    def needs_tunnel(self) -> bool:
        """Whether the route is open, and no other link leads to the member."""
        is_cut = self.connection is None or self.link.is_quiet
        return not self._is_stopped and (is_cut or self.link is self.tunnel.link)

    @property
    def problem(self) -> str:
        """Why there is no connection, in a few words; empty if there is one."""
        if self.connection is not None:
            return ""
        there = self.direct.handshake
        if there is None:
            return self.direct.problem
        if self._cluster_id not in ("", there.cluster_id):
            return "it belongs to another cluster, or to none yet"
        return f"{shown(there.name)} is there now"

    @property
    def via(self) -> str:
        """The address that the client has dialled, if it is not the member's; else empty."""
        if self.link is self.direct:
            return ""
        return str(self.tunnel.relay if self.link is self.tunnel.link else self.link.address)

    def move(self, direct: Link) -> None:
        """Follow the member to the address of *direct*."""
        self.address, self.direct = direct.address, direct
        self._was_connected = self.connection is not None
        self.tunnel.move(direct)

    def choose(self, others: Iterable[Link], cluster_id: str) -> None:
        """Take the best link to the member. Call this after each change of a link or of the map.

        A `kept` connection stays while it leads to the member. Otherwise the route takes the first
        link that does: the direct link, one of *others*, or the tunnel. Quiet links come last.

        :param cluster_id: the member's; empty if the client has no map yet.
        """
        if self._is_stopped:
            return
        self._cluster_id = cluster_id
        # A backup needs its `kept` connection, because the node ties its views to that connection.
        if self.kept is None or self.kept is not self.link.connection or not self._fits(self.link):
            # An anonymous route means whichever node is at its address, so it borrows no link.
            links = [self.direct, *others, self.tunnel.link] if self.member else []
            fitting = [each for each in links if each and self._fits(each)]
            self.link = min(fitting, key=lambda each: each.is_quiet, default=self.direct)
        # The default link may lead to another node, which must get no request for this member.
        self.connection = self.link.connection if self._fits(self.link) else None
        self._was_connected = self._was_connected or self.connection is not None

    def _fits(self, link: Link) -> bool:
        """A member that has no cluster yet fits: its status says why."""
        theirs = link.handshake
        if theirs is None or not self.member:
            return theirs is not None
        is_ours = not self._cluster_id or theirs.cluster_id in ("", self._cluster_id)
        return is_ours and theirs.name == self.member

    def notify(self) -> None:
        """End all waits: something has changed."""
        waiting, self._waiting = self._waiting, {}
        for waiter in waiting:
            if not waiter.called:  # the callback of another one may have cancelled it
                waiter.callback(None)

    def when_changed(self, timeout_seconds: float) -> Deferred[None]:
        """Fires after the next `notify`, or after *timeout_seconds*."""
        waiting: Deferred[None] = Deferred()
        self._waiting[waiting] = None

        def ended(result: Any) -> Any:
            self._waiting.pop(waiting, None)
            return result

        waiting.addTimeout(timeout_seconds, self._reactor).addBoth(ended)
        return waiting.addErrback(lambda failure: failure.trap(TimeoutError) and None)

    def when_first_attempt_ended(self, timeout_seconds: float) -> Deferred[None]:
        """Fires when `is_first_attempt` is false, or after *timeout_seconds*."""
        if not self.is_first_attempt or timeout_seconds <= 0:
            return succeed(None)
        end = self._reactor.seconds() + timeout_seconds
        return self.when_changed(timeout_seconds).addCallback(
            lambda _: self.when_first_attempt_ended(round(end - self._reactor.seconds(), 3))
        )

    def call(
        self, command: type[amp.Command], arguments: Arguments, timeout_seconds: float
    ) -> Deferred[Arguments]:
        """Send *command*. Without a connection it fails with `NotSent`."""
        if self.connection is None:
            return fail(self.not_sent())
        return self.connection.call(command, arguments, timeout_seconds)

    def send(self, call: Call, arguments: Arguments) -> None:
        """Send the command of *call*. Without a connection it fails with `NotSent`."""
        if self.connection is None:
            call.failed(self.not_sent())
        else:
            self.connection.send(call, arguments)

    def stop(self) -> Deferred[None]:
        """End the route for good. Fires when its tunnel is closed."""
        self._is_stopped, self.connection = True, None
        stopping = self.tunnel.stop()
        self.notify()
        return stopping

    def release(self, is_inherited: bool) -> None:
        """As `Link.release`."""
        self._is_stopped, self.connection = True, None
        if self.tunnel.link is not None:
            self.tunnel.link.release(is_inherited)

    def not_sent(self) -> NotSent:
        """The error for a request while there is no connection."""
        why = self.problem or "connection lost"
        direct, tunnel = self.direct, self.tunnel.link
        is_greeting = direct.is_first_attempt and direct.was_accepted
        is_mute = is_greeting or direct.is_mute or (tunnel is not None and tunnel.is_mute)
        kind = Unresolved if self.is_resolving else Mute if is_mute else NotSent
        return kind(f"{self.address} cannot be reached: {why}", without_address=why)
