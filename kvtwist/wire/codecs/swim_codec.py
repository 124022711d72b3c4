"""Converts the messages of `kvtwist.core.swim` to bytes, for `kvtwist.wire.commands.Gossip`, and
back.

**The format.** Numbers are big-endian, and have one byte unless the text gives another size. An
identity has 16 bytes. The messages follow each other, without anything between them:

=======  ===========================================================================================
message  kind, subject (an identity), number of gossip updates; then the updates
update   state, incarnation (8), identity, number of accusers; then their identities
=======  ===========================================================================================

Any bytes lead either to messages or to a `MalformedRequest`. All numbers have a limit, so the
receiver never needs much memory (W6).
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Final

from kvtwist.core.swim import GossipUpdate, Kind, Message, State
from kvtwist.core.swim.messages import ACCUSERS_MAX, GOSSIP_UPDATES_MAX
from kvtwist.errors import MalformedRequest

MESSAGES_MAX: Final = 32
"""In one box."""

_MESSAGE: Final = struct.Struct(">B16sB")
_GOSSIP_UPDATE: Final = struct.Struct(">BQ16sB")
_IDENTITY: Final = struct.Struct(">16s")


def write_swim(messages: Sequence[Message]) -> bytes:
    """Write at most `MESSAGES_MAX` messages."""
    pieces = []
    for message in messages:
        subject = bytes.fromhex(message.subject)
        pieces.append(_MESSAGE.pack(message.kind, subject, len(message.gossip_updates)))
        for gossip_update in message.gossip_updates:
            identity, accusers = bytes.fromhex(gossip_update.identity), gossip_update.accusers
            pieces.append(
                _GOSSIP_UPDATE.pack(
                    gossip_update.state, gossip_update.incarnation, identity, len(accusers)
                )
            )
            pieces.extend(map(bytes.fromhex, accusers))
    return b"".join(pieces)


def read_swim(data: bytes) -> list[Message]:
    """Read the messages of one box.

    :raises MalformedRequest: when the data is damaged, or has too much of anything.
    """
    messages: list[Message] = []
    at = 0
    try:
        while at < len(data):
            if len(messages) == MESSAGES_MAX:
                raise ValueError(f"more than {MESSAGES_MAX} messages")
            message, at = _read_message(data, at)
            messages.append(message)
    except (ValueError, struct.error) as problem:
        raise MalformedRequest(f"rumours, at byte {at}: {problem}") from None
    return messages


def _read_message(data: bytes, at: int) -> tuple[Message, int]:
    kind, subject, count = _MESSAGE.unpack_from(data, at)
    if count > GOSSIP_UPDATES_MAX:
        raise ValueError(f"{count} rumours in one message")
    at += _MESSAGE.size
    gossip_updates = []
    for _ in range(count):
        gossip_update, at = _read_gossip_update(data, at)
        gossip_updates.append(gossip_update)
    return Message(Kind(kind), subject.hex(), tuple(gossip_updates)), at


def _read_gossip_update(data: bytes, at: int) -> tuple[GossipUpdate, int]:
    state, incarnation, identity, count = _GOSSIP_UPDATE.unpack_from(data, at)
    if count > ACCUSERS_MAX:
        raise ValueError(f"{count} accusers in one rumour")
    at += _GOSSIP_UPDATE.size
    end = at + count * _IDENTITY.size
    accusers = [_IDENTITY.unpack_from(data, each)[0].hex() for each in range(at, end, 16)]
    return GossipUpdate(identity.hex(), State(state), incarnation, tuple(accusers)), end
