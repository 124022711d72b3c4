"""Decides when the client has a tunnel to a member, and through which node.

A tunnel begins when the member's address has failed, is quiet, or has not accepted a connection
within `HEAD_START_SECONDS`. It ends when the route has a better link, and has no request left.

Each attempt begins with a dry run on a connection that exists. So a dead member costs the other
nodes no TLS handshakes, and no request waits for a tunnel that cannot come.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Final, TypeAlias

from twisted.internet.defer import Deferred, succeed

from kvtwist.client.connections.distance import transit_seconds
from kvtwist.core.address import Address
from kvtwist.errors import NotSent
from kvtwist.wire.commands import Tunnel
from kvtwist.wire.link.intervals import DEFAULT_TIMES
from kvtwist.wire.link.link import Link

HEAD_START_SECONDS: Final = 0.2
"""The first direct attempt gets so long before a tunnel is tried. With less, distant members cause
needless dry runs."""
LINGER_SECONDS: Final = 0.3
"""How often to look whether a tunnel that is no longer needed is idle."""
DRY_RUN_SECONDS: Final = 1.0
"""The timeout of a dry run, besides the transit time."""
BUSY_TRY_EVERY: Final = 11
"""A busy relay is asked in one of so many attempts. If a member fails, all clients ask at once. So
a smaller number adds to the overload. Relays are asked in turn, so a number that shares a factor
with their count would skip some of them."""

MakeTunnel: TypeAlias = Callable[[Address, str, Callable[[], Awaitable[Address]]], Link]
"""Makes a link to a member, from its address, its name, and a function that finds a relay."""


class RouteTunnel:
    """The tunnel of one route.

    :param direct: the link to the member's address.
    :param relays: returns the connected links that are no tunnels.

    :ivar link: the tunnel; ``None`` if none is needed.
    :ivar relay: the address of its latest attempt.
    """

    def __init__(
        self, reactor: Any, direct: Link, relays: Callable[[], list[Link]], make: MakeTunnel
    ) -> None:
        self._reactor = reactor
        self._direct = direct
        self._relays = relays
        self._make = make
        self.link: Link | None = None
        self.relay: Address | None = None
        self._member = ""
        self._attempts = 0
        self._has_head_start = True
        self._was_direct = False
        self._timer: Any = None

    @property
    def is_first_attempt(self) -> bool:
        """Whether requests should wait for the tunnel. Not if the member seems frozen."""
        return self.link is not None and self.link.is_first_attempt and not self._direct.is_mute

    @property
    def is_opening(self) -> bool:
        """Whether a relay has agreed to the first attempt, which has not ended."""
        return self.is_first_attempt and self.relay is not None

    def need(self, member: str) -> None:
        """Have a tunnel to *member*; none if it is empty. Call it after each change of a link."""
        self._member, direct = member, self._direct
        self._was_direct = self._was_direct or (not member and direct.connection is not None)
        if not member:
            if self.link is not None:
                self._after(LINGER_SECONDS if self.link.connection else 0.0, self._end_if_idle)
        elif self.link is not None or self._is_direct_near():
            return
        elif direct.is_first_attempt and self._has_head_start:
            self._after(HEAD_START_SECONDS, self._end_head_start)
        else:
            self.link = self._make(direct.address, member, self._find_relay)
            self.link.start()

    def move(self, direct: Link) -> None:
        """The member has another address. An open tunnel stays, because a backup may need it."""
        self._direct, self._was_direct, self._has_head_start = direct, False, True
        if self.link is None or self.link.connection is None:
            self.stop()

    def stop(self) -> Deferred[None]:
        """Close the tunnel at once. Fires when it is closed."""
        timer, self._timer = self._timer, None
        if timer is not None and timer.active():
            timer.cancel()
        link, self.link, self.relay, self._member = self.link, None, None, ""
        return succeed(None) if link is None else link.stop()

    def _is_direct_near(self) -> bool:
        """Whether the address is reachable: the handshake runs, or the node is at a limit."""
        direct = self._direct
        return direct.is_turned_away or (direct.is_first_attempt and direct.was_accepted)

    def _after(self, seconds: float, act: Callable[[], None]) -> None:
        if self._timer is not None and self._timer.active():
            return
        self._timer = self._reactor.callLater(seconds, act)

    def _end_head_start(self) -> None:
        self._has_head_start = False
        self.need(self._member)

    def _end_if_idle(self) -> None:
        if self._member or self.link is None:
            return
        connection = self.link.connection
        if connection is not None and not connection.calls_in_flight.is_empty:
            self._after(LINGER_SECONDS, self._end_if_idle)
        else:
            self.stop()

    async def _find_relay(self) -> Address:
        """Return the IP address of a node that agrees to relay a tunnel to the member.

        Each attempt takes the next node, spares it if it is busy, and asks it for a dry run. Then
        the attempt checks that the tunnel is still needed.

        :raises NotSent: if this attempt should open no tunnel. The tunnel's link tries again later.
        """
        relays, self._attempts = self._relays(), self._attempts + 1
        # A quiet node may be frozen, so ask it only if all nodes are quiet.
        relays = [each for each in relays if not each.is_quiet] or relays
        if not relays:
            raise NotSent("no other node can be reached")
        relay = relays[self._attempts % len(relays)]
        # If a member that was reachable fails, all its clients ask at once, which would add to an
        # overload. A member that was never reached directly may have no other way.
        if self._was_direct and relay.is_busy and self._attempts % BUSY_TRY_EVERY:
            raise NotSent("the other nodes are overloaded")
        resolved = relay.resolved  # its connection may end during the waits
        seconds = DRY_RUN_SECONDS + transit_seconds(relay)
        await relay.call(Tunnel, {"member": self._member, "dry_run": True}, seconds)
        if self._was_direct and not self._direct.is_quiet:
            # The relay reaches the member, so the member has probably restarted, and the relay was
            # first to notice. Give the direct link time to reconnect.
            await self._direct.when_attempt_ended(DEFAULT_TIMES.reconnect_max_seconds)
        # During the waits, the route may have found a link, or the member's address may have
        # answered.
        if not self._member or self._is_direct_near():
            raise NotSent("no tunnel is needed")
        self.relay = relay.address
        return resolved
