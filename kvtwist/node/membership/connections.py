"""Which of a node's inbound connections belong to members."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from kvtwist.wire.connection.connection import Connection


@dataclass(slots=True)
class MemberConnections:
    """The Raft transport fills it, and the port reads it. Without Raft it stays empty.

    :ivar names: of the member at the other end.
    :ivar with_raft: those on which Raft messages have arrived.
    :ivar holders: the members that have replicas. Only they have long entries to send; any node can
        become a member without replicas.
    :ivar announce_busy: tells the members that this node's heartbeats may be late.
    """

    names: dict[Connection, str] = field(default_factory=dict)
    with_raft: set[Connection] = field(default_factory=set)
    holders: set[str | None] = field(default_factory=set)
    announce_busy: Callable[[], None] = lambda: None
