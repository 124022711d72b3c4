"""The reports of a member to its observer and to its clients."""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum
from typing import TYPE_CHECKING, Protocol

from kvtwist.core.raft import Entry, Message, ReadState, Ready, SnapshotMetadata
from tests.simulation.raft.machine import Answer

if TYPE_CHECKING:
    from tests.simulation.raft.member import Member

Reply = Callable[[object], None]
"""Called with an `Answer`, a `ClientAnswer`, a `Dropped` (nothing was done), or a `Lost`."""


class Lost(Enum):
    """Why there is no answer."""

    NOT_DONE = "another entry is in its place, or the read was not confirmed"
    UNKNOWN = "a snapshot has taken its place"


class Watch(Protocol):
    """The observer of all members: see `tests.simulation.raft.invariants`."""

    def started(self, member: Member) -> None:
        """The member has started or restarted."""

    def took(self, member: Member, ready: Ready) -> None:
        """The member has taken a Ready, and not acted on it yet."""

    def took_for_reads(
        self, member: Member, messages: list[Message], reads: list[ReadState]
    ) -> None:
        """The member has taken messages or confirmed reads without a Ready."""

    def stepped(self, member: Member, took: bool) -> None:
        """The member has finished its work. Returns whether anything has changed."""

    def synced(self, member: Member) -> None:
        """More of its writes are durable."""

    def applied(self, member: Member, entry: Entry, answer: Answer | None) -> None:
        """Its state machine has applied an entry."""

    def described(self, member: Member, snapshot: SnapshotMetadata) -> None:
        """It has made a snapshot."""

    def installed(self, member: Member, snapshot: SnapshotMetadata) -> None:
        """It has installed a snapshot."""

    def asked(self, member: Member, context: bytes) -> None:
        """A client has started a read."""

    def failed(self, member: Member) -> None:
        """Its disk has failed, so the member has stopped."""
