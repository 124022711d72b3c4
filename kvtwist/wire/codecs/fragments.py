"""Cuts large boxes into fragments, and joins them at the other end. Sans-I/O.

A box of 16 MiB in one piece would delay all other boxes on its connection, and keep both ends busy
for a while. So such a box travels as a series of `kvtwist.wire.commands.Fragment`s of up to
`FRAGMENT_BYTES_MAX` each. Other boxes may come between them, but no second large one. Both ends
must support this (`FEATURE` in the handshake).

In: the bytes of a box. Out: the bytes of its fragments. At the other end, in: the fragments. Out:
the same box as if it had arrived in one piece.

Rule 1: a joined box has the same limits as any other. The fragments go through a `BoxReader` as
they arrive. So a box beyond the limits never takes more memory, and no reactor iteration has to
read all of it.

Rule 2: fragments are an error of the stream if they are out of order, empty or nested, or if they
end before or after their box. Then a `FramingError` is raised, and nothing more is accepted.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from kvtwist.wire.amp.arguments import piece_name
from kvtwist.wire.amp.boxes import (
    COMMAND,
    LARGE_BYTES,
    VALUE_BYTES_MAX,
    Box,
    BoxLimits,
    BoxReader,
    FramingError,
    OversizedBox,
    Parts,
    pair,
)
from kvtwist.wire.commands import Fragment

FEATURE: Final = "fragments"
"""The feature in the handshake of a peer that can join fragments."""
FRAGMENT_BYTES_MAX: Final = LARGE_BYTES
"""A longer box is cut into fragments. No fragment is a longer box."""
PIECE_BYTES_MAX: Final = 15 * VALUE_BYTES_MAX
"""How much of the large box one fragment has: full AMP values, with room for their names."""

FRAGMENT: Final = Fragment.commandName
_NUMBER: Final = b"number"
_LAST: Final = b"last"
_PIECE: Final = b"piece"
_HEADER: Final = pair(COMMAND, FRAGMENT)
_END: Final = b"\0\0"


def cut(box: bytes | Parts, piece_bytes_max: int = PIECE_BYTES_MAX) -> Iterator[bytes]:
    """Make the fragments of a box, one at a time: only then is its part of the box copied.

    :param box: must not be empty.
    """
    parts = box if isinstance(box, Parts) else Parts([box])
    last = (len(parts) - 1) // piece_bytes_max
    for number, piece in enumerate(parts.runs(piece_bytes_max)):
        yield _fragment(Parts(piece), number, number == last)


def _fragment(piece: Parts, number: int, is_last: bool) -> bytes:
    pieces: list[bytes | memoryview] = [
        _HEADER,
        pair(_NUMBER, b"%d" % number),
        pair(_LAST, b"True" if is_last else b"False"),
    ]
    for at, value in enumerate(piece.runs(VALUE_BYTES_MAX), start=1):
        name = _name(at)
        pieces += (bytes((0, len(name))), name, sum(map(len, value)).to_bytes(2, "big"), *value)
    pieces.append(_END)
    return b"".join(pieces)


def _name(number: int) -> bytes:
    """The key of part *number* of a piece (`kvtwist.wire.amp.arguments.Blob`)."""
    return _PIECE if number == 1 else piece_name(_PIECE, number)


class Joiner:
    """Joins the fragments that arrive on one connection.

    :param limits: how large a joined box may be.

    :ivar read_bytes: the total size of all pieces so far.

    **Invariant:** at most one box is unfinished, and a `BoxReader` limits its memory.
    """

    def __init__(self, limits: BoxLimits) -> None:
        self.reader = BoxReader(limits)
        self.read_bytes = 0
        self._number = 0

    def feed(self, fragment: Box) -> Box | None:
        """Take in the next fragment. Returns the whole box after its last fragment.

        :raises FramingError: when the fragment does not continue the one before.
        """
        try:
            return self._feed(fragment)
        except FramingError:
            self.reader.clear()  # from now on it accepts nothing
            raise

    def _feed(self, fragment: Box) -> Box | None:
        if isinstance(fragment, OversizedBox):
            raise FramingError(f"a fragment is over {fragment.setting}={fragment.limit}")
        if fragment.get(_NUMBER) != b"%d" % self._number:
            raise FramingError(f"the next fragment is number {self._number}, and another came")
        last = fragment.get(_LAST)
        if last not in (b"True", b"False"):
            raise FramingError("a fragment does not say whether it is the last")
        boxes = self._read(fragment)
        if last == b"False":
            if boxes:
                raise FramingError("a box ended before its last fragment")
            self._number += 1
            return None
        self._number = 0
        if len(boxes) != 1 or self.reader.is_inside_box:
            raise FramingError("the last fragment does not end one box")
        if boxes[0].get(COMMAND) == FRAGMENT:
            raise FramingError("there is a fragment inside a fragment")
        return boxes[0]

    def _read(self, fragment: Box) -> list[Box]:
        """The boxes that the fragment completes. To join its parts first would copy them."""
        part = fragment.get(_PIECE)
        if not part:
            raise FramingError("a fragment is empty")
        boxes: list[Box] = []
        number = 1
        while part is not None:
            boxes += self.reader.feed(part)
            self.read_bytes += len(part)
            number += 1
            part = fragment.get(_name(number))
        return boxes
