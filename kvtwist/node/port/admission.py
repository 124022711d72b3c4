"""Which connections a node accepts.

A node has ``connections_max`` places, and reserves some of them for the other members. When all
other places are taken, a new connection gets a reserved place. It may stay there only if its
`Hello` shows that a member is at the other end.

When the reserved places are taken too, the node closes a connection that has not sent `Hello`. It
takes the IP address with the most of them, and closes its oldest one. So idle connections never
keep a member out.

A member is recognized by the address in its `Hello`, because before the bootstrap nothing else is
known of it.

A tunnel takes two places. All tunnels together take half of the places at most: one that arrives
through another has a member's IP address, so the limit for each address would not stop a chain.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Final, NamedTuple

from kvtwist.errors import Overloaded, Refused
from kvtwist.node.limits import Limits
from kvtwist.wire.connection.connection import Connection

RESERVED_PER_MEMBER: Final = 8
"""Places for one member: its two links, and earlier connections that are not closed yet."""
RARE_PINGS_CONNECTIONS_MIN: Final = 100
RARE_PINGS_IDLE_SECONDS_MIN: Final = 15


class Reached(NamedTuple):
    """A limit of connections that is reached."""

    setting: str
    limit: int

    def __str__(self) -> str:
        return f"over {self.setting}={self.limit}"


class Admission:
    """The places of a node.

    :param count_others: counts the other members.

    :ivar addresses: the IP address of each connection that has a place.
    """

    def __init__(self, limits: Limits, count_others: Callable[[], int]) -> None:
        self.limits = limits
        self._count_others = count_others
        self.addresses: dict[Connection, str] = {}
        self._per_address: Counter[str] = Counter()
        # Connections in reserved places, with the limit that sent them there; None for a member.
        self._reserved: dict[Connection, Reached | None] = {}
        self._tunnels: set[Connection] = set()

    def refusal(self, address: str) -> Reached | None:
        """Why a new connection from *address* gets no place; ``None`` if it gets one."""
        reason, reserved_places = self._limit_reached(address), self._reserved_places
        # A connection that had to give up its place stays open until the reactor's next turn.
        is_full = self._taken >= self.limits.connections_max + reserved_places
        return reason if is_full or not reserved_places else None

    def add(self, connection: Connection, address: str) -> None:
        if reason := self._limit_reached(address):
            if len(self._reserved) >= self._reserved_places:
                self._make_room()
            self._reserved[connection] = reason
        self.addresses[connection] = address
        self._per_address[address] += 1

    def hello_received(self, connection: Connection, is_member: bool) -> Reached | None:
        """The other end has sent `Hello`. Returns why the connection cannot stay; ``None`` if it
        can."""
        if is_member and connection in self._reserved:
            self._reserved[connection] = None
        return self._reserved.get(connection)

    def check_room_for_tunnel(self) -> None:
        """:raises Overloaded: when there is no place for another tunnel."""
        limit = self.limits.connections_max
        if len(self._tunnels) >= limit // 4 or self._are_open_places_taken:
            raise _no_tunnel(Reached("connections_max", limit))

    def add_tunnel(self, connection: Connection) -> None:
        """Give *connection* a second place.

        :raises NotDone: when it has one, or only a place that is reserved for members.
        """
        if connection in self._tunnels:
            raise Refused("this connection has asked for a tunnel already")
        if reached := self._reserved.get(connection):
            raise _no_tunnel(reached)
        self._tunnels.add(connection)

    def remove_tunnel(self, connection: Connection) -> None:
        self._tunnels.discard(connection)

    def remove(self, connection: Connection) -> None:
        self.remove_tunnel(connection)
        address = self.addresses.pop(connection)
        self._reserved.pop(connection, None)
        self._per_address[address] -= 1
        if not self._per_address[address]:
            del self._per_address[address]

    @property
    def wants_rare_pings(self) -> bool:
        """Whether the node has many connections, and lets them be idle between rare pings."""
        return (
            len(self.addresses) >= RARE_PINGS_CONNECTIONS_MIN
            and self.limits.idle_seconds_max >= RARE_PINGS_IDLE_SECONDS_MIN
        )

    @property
    def free_places(self) -> int:
        return max(0, self.limits.connections_max - self._taken)

    @property
    def _taken(self) -> int:
        return len(self.addresses) + len(self._tunnels)

    @property
    def _are_open_places_taken(self) -> bool:
        open_places = self.limits.connections_max - self._reserved_places
        return self._taken - len(self._reserved) >= open_places

    @property
    def _reserved_places(self) -> int:
        return min(RESERVED_PER_MEMBER * self._count_others(), self.limits.connections_max // 2)

    def _limit_reached(self, address: str) -> Reached | None:
        """The limit that leaves only a reserved place for a connection from *address*; ``None``
        if none does."""
        limits = self.limits
        if self._are_open_places_taken:
            return Reached("connections_max", limits.connections_max)
        if self._per_address[address] >= limits.connections_per_address_max:
            return Reached("connections_per_address_max", limits.connections_per_address_max)
        return None

    def _make_room(self) -> None:
        """Close the connection that has to give up its reserved place."""
        candidates = [each for each, reason in self._reserved.items() if reason] or [
            *self._reserved
        ]
        [(address, _)] = Counter(self.addresses[each] for each in candidates).most_common(1)
        oldest = next(each for each in candidates if self.addresses[each] == address)
        reason = self._reserved.pop(oldest)
        oldest.drop(str(reason or "a newer connection of a member needs its place"))


def _no_tunnel(reached: Reached) -> Overloaded:
    return Overloaded(
        f"there is no room for a tunnel: {reached}", setting=reached.setting, limit=reached.limit
    )
