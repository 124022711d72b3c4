"""Converts the messages of `kvtwist.core.swim` to bytes, for `kvtwist.wire.commands.Gossip`, and
back.

**The format.** Numbers are big-endian, and have one byte unless the text gives another size. An
identity has 16 bytes. The messages follow each other, without anything between them:

=======  ===========================================================================================
message  kind, subject (an identity), number of rumours; then the rumours
rumour   state, incarnation (8), identity, number of accusers; then their identities
=======  ===========================================================================================

Any bytes lead either to messages or to a `MalformedRequest`. All numbers have a limit, so the
receiver never needs much memory (W6).
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Final

from kvtwist.core.swim import Kind, Message, Rumour, State
from kvtwist.core.swim.messages import ACCUSERS_MAX, RUMOURS_MAX
from kvtwist.errors import MalformedRequest

MESSAGES_MAX: Final = 32
"""In one box."""

_MESSAGE: Final = struct.Struct(">B16sB")
_RUMOUR: Final = struct.Struct(">BQ16sB")
_IDENTITY: Final = struct.Struct(">16s")


def write_swim(messages: Sequence[Message]) -> bytes:
    """Write at most `MESSAGES_MAX` messages."""
    pieces = []
    for message in messages:
        subject = bytes.fromhex(message.subject)
        pieces.append(_MESSAGE.pack(message.kind, subject, len(message.rumours)))
        for rumour in message.rumours:
            identity, accusers = bytes.fromhex(rumour.identity), rumour.accusers
            pieces.append(_RUMOUR.pack(rumour.state, rumour.incarnation, identity, len(accusers)))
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
    if count > RUMOURS_MAX:
        raise ValueError(f"{count} rumours in one message")
    at += _MESSAGE.size
    rumours = []
    for _ in range(count):
        rumour, at = _read_rumour(data, at)
        rumours.append(rumour)
    return Message(Kind(kind), subject.hex(), tuple(rumours)), at


def _read_rumour(data: bytes, at: int) -> tuple[Rumour, int]:
    state, incarnation, identity, count = _RUMOUR.unpack_from(data, at)
    if count > ACCUSERS_MAX:
        raise ValueError(f"{count} accusers in one rumour")
    at += _RUMOUR.size
    end = at + count * _IDENTITY.size
    accusers = [_IDENTITY.unpack_from(data, each)[0].hex() for each in range(at, end, 16)]
    return Rumour(identity.hex(), State(state), incarnation, tuple(accusers)), end
