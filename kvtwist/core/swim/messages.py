"""The messages between members, and what a node knows of each member.

All values are small and have a limit, so that they fit into the arguments of an AMP command.
Members appear by their *identity*, which belongs to one data directory.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum
from typing import Final

GOSSIP_UPDATES_MAX: Final = 10
"""In one message."""
ACCUSERS_MAX: Final = 3
"""In one gossip update: the first accuser, and all confirmations that count."""


class State(IntEnum):
    """How a member is. At the same incarnation, the higher state overrides the lower one."""

    ALIVE = 0
    SILENT = 1
    """This node does not hear the member. That is its own view, so no gossip update has this
    state."""
    SUSPECT = 2
    """The member answers no ping, neither directly nor through others. It can still refute this."""
    DEAD = 3
    """The member has not refuted the suspicion in time."""


class Kind(IntEnum):
    """What a message asks or says. Each one can carry gossip updates."""

    PING = 0
    """Asks the receiver, which is the subject, for an `ACK`."""
    PING_REQ = 1
    """Asks the receiver to ping the subject for the sender."""
    ACK = 2
    """The subject is alive. That is the sender itself, or the subject of a `PING_REQ`."""
    NACK = 3
    """The subject of a `PING_REQ` has not answered the sender. But the sender is alive."""
    GOSSIP_UPDATES = 4
    """There is nothing but gossip updates. The subject is the sender."""


@dataclass(frozen=True, slots=True)
class GossipUpdate:
    """What is said about a member.

    :ivar identity: the member.
    :ivar state: `State.ALIVE`, `State.SUSPECT` or `State.DEAD`.
    :ivar incarnation: only the member itself raises it, to refute older gossip updates: see
        `kvtwist.core.swim.gossip_updates`.
    :ivar accusers: the members whose own probes have failed.
    """

    identity: str
    state: State
    incarnation: int
    accusers: tuple[str, ...] = ()

    @property
    def rank(self) -> tuple[int, State]:
        """Its precedence among the updates about its member: the higher rank wins."""
        return self.incarnation, self.state


@dataclass(frozen=True, slots=True)
class Message:
    """A message to another member. The caller knows the sender.

    :ivar subject: the identity that this is about: see `Kind`.
    :ivar gossip_updates: up to `GOSSIP_UPDATES_MAX`.
    """

    kind: Kind
    subject: str
    gossip_updates: tuple[GossipUpdate, ...] = ()


@dataclass(frozen=True, slots=True)
class Liveness:
    """How a member is, as this node sees it.

    :ivar since_tick: a tick of this node, as `Swim.now_tick` counts them.
    :ivar accusers: according to whom it is suspect or dead.
    """

    identity: str
    state: State
    since_tick: int
    accusers: tuple[str, ...] = ()
