"""Reads and writes AMP boxes. Sans-I/O.

In: chunks of a stream, of any length. Out: complete boxes; and back.

The format is stock AMP's. A box is a list of pairs. A pair is a key and a value, each with its
length before it (two bytes, big-endian). A zero in the place of a key's length ends the box. A key
has 1 to 255 bytes, and a value 0 to 65,535.

Rule 1: memory stays limited for any stream. The reader reads a box beyond its limits to the end,
because it needs the start of the next one. But it keeps only what an error answer needs
(`OversizedBox`).

Rule 2: after a `FramingError` the stream is not AMP, and the reader accepts nothing more.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, TypeAlias

KEY_BYTES_MAX: Final = 255
VALUE_BYTES_MAX: Final = 65535

ASK: Final = b"_ask"
COMMAND: Final = b"_command"
ANSWER: Final = b"_answer"
ERROR: Final = b"_error"
ERROR_CODE: Final = b"_error_code"
ERROR_DESCRIPTION: Final = b"_error_description"

_ENVELOPE: Final = frozenset((ASK, COMMAND, ANSWER, ERROR, ERROR_CODE))
_ENVELOPE_VALUE_BYTES_MAX: Final = 255

Box: TypeAlias = dict[bytes, bytes]
"""One AMP box. If a key comes twice, the last value counts, as in stock AMP."""


LARGE_BYTES: Final = 1 << 20
"""A longer box is large. It is written in parts."""

BOX_BYTES: Final = 512
"""The memory for a box without its values, approximately. 64 KiB can have thousands of boxes."""


def size_bytes(box: Box) -> int:
    """The total size of the values in a box."""
    return sum(map(len, box.values()))


class Parts:
    """The bytes of a large box, in parts. To join them would cost as much time and memory again."""

    __slots__ = ("_size_bytes", "parts")

    def __init__(self, parts: Sequence[bytes | memoryview]) -> None:
        self.parts = parts
        self._size_bytes = sum(map(len, parts))

    def __len__(self) -> int:
        return self._size_bytes

    def __bytes__(self) -> bytes:
        return b"".join(self.parts)

    def runs(self, size_bytes: int) -> Iterator[list[bytes | memoryview]]:
        """The same bytes, divided into runs of *size_bytes*. The last run may be shorter.

        Nothing is copied.
        """
        run: list[bytes | memoryview] = []
        room = size_bytes
        for part in self.parts:
            view = memoryview(part)
            while len(view) >= room:
                run.append(view[:room])
                yield run
                view, run, room = view[room:], [], size_bytes
            if view:
                run.append(view)
                room -= len(view)
        if run:
            yield run


class FramingError(Exception):
    """The stream is not AMP. The rest of it has no meaning."""


class OversizedBox(dict[bytes, bytes]):
    """The rest of a box that exceeded a limit: its command and tag, and the limit."""

    __slots__ = ("actual", "limit", "setting")

    def __init__(self, setting: str, limit: int, actual: int) -> None:
        super().__init__()
        self.setting = setting
        self.limit = limit
        self.actual = actual


@dataclass(frozen=True, slots=True)
class BoxLimits:
    """How large a box may be.

    :ivar box_bytes_max: the total size of keys, values and their lengths.
    :ivar box_pairs_max: the number of pairs.
    """

    box_bytes_max: int
    box_pairs_max: int

    @classmethod
    def for_values_of(cls, value_bytes_max: int) -> BoxLimits:
        """Limits for boxes with values of *value_bytes_max*.

        A box may have twice this size, and 256 KiB for everything else. So a value that is a little
        too long still arrives, and the error can name the limit for values.
        """
        return cls.of_bytes(2 * value_bytes_max + (1 << 18))

    @classmethod
    def of_bytes(cls, box_bytes_max: int) -> BoxLimits:
        """Limits for boxes of this size, with enough pairs for the longest possible value."""
        return cls(box_bytes_max, 256 + box_bytes_max // VALUE_BYTES_MAX)


class BoxReader:
    """Reads boxes from a stream.

    :ivar limits: how large a box may be.
    :ivar boxes: how many boxes were completed so far.
    :ivar is_inside_box: whether there is an unfinished box.
    :ivar held_bytes: the memory for the unfinished box.

    **Invariant:** between two calls of `feed`, at most one box is incomplete, and at most one of
    its pairs is held as undecoded bytes.
    """

    __slots__ = (
        "_box",
        "_box_bytes",
        "_over",
        "_pairs",
        "_rest",
        "boxes",
        "held_bytes",
        "is_inside_box",
        "limits",
    )

    def __init__(self, limits: BoxLimits) -> None:
        self.limits = limits
        self._rest = b""
        self._box: Box = {}
        self._pairs = 0
        self._box_bytes = 0
        self._over = False
        self.boxes = 0
        self.is_inside_box = False
        self.held_bytes = 0

    def clear(self) -> None:
        """Forget the unfinished box. The reader accepts nothing more."""
        self._over = True
        self._rest = b""
        self._box = {}
        self._pairs = self._box_bytes = self.held_bytes = 0
        self.is_inside_box = False

    def feed(self, data: bytes) -> list[Box]:
        """Take in the next chunk, and return the boxes that it completes.

        :raises FramingError: when a key is longer than AMP allows.
        """
        if self._over:
            raise FramingError("the stream is over: it was no AMP before")
        stream = self._rest + data if self._rest else data
        end = len(stream)
        boxes: list[Box] = []
        box, at, pairs = self._box, 0, self._pairs
        box_at = -self._box_bytes  # where the box began, perhaps in an earlier chunk
        pairs_max, bytes_max = self.limits.box_pairs_max, self.limits.box_bytes_max
        while at + 2 <= end:
            key_bytes = stream[at + 1]
            if stream[at]:
                self._over = True
                raise FramingError(
                    f"a key of {stream[at] << 8 | key_bytes} bytes (AMP allows {KEY_BYTES_MAX}): "
                    "is this AMP at all?"
                )
            key_at = at + 2
            if key_bytes == 0:
                boxes.append(box)
                pairs = 0
                box = self._box = {}
                at = box_at = key_at
                continue
            key_end = key_at + key_bytes
            value_at = key_end + 2
            if value_at > end:
                break
            pair_end = value_at + (stream[key_end] << 8 | stream[key_end + 1])
            if pair_end > end:
                break
            pairs += 1
            box[stream[key_at:key_end]] = stream[value_at:pair_end]
            if pairs > pairs_max or pair_end - box_at > bytes_max:
                self._pairs, self._box_bytes = pairs, pair_end - box_at
                box = self._box = self._envelope_of(box)
            at = pair_end
        self._pairs, self._box_bytes = pairs, at - box_at
        self.boxes += len(boxes)
        self._rest = rest = stream[at:]
        self.is_inside_box = bool(self._pairs or rest)
        self.held_bytes = len(rest) + (0 if isinstance(box, OversizedBox) else self._box_bytes)
        return boxes

    def _envelope_of(self, box: Box) -> OversizedBox:
        """The part of a too large box that the reader keeps. Called for each further pair."""
        if isinstance(box, OversizedBox):
            over = box
        elif self._box_bytes > self.limits.box_bytes_max:
            over = OversizedBox("box_bytes_max", self.limits.box_bytes_max, self._box_bytes)
        else:
            over = OversizedBox("box_pairs_max", self.limits.box_pairs_max, self._pairs)
        envelope = {key: value for key, value in box.items() if _is_envelope(key, value)}
        over.clear()
        over.update(envelope)
        return over


def _is_envelope(key: bytes, value: bytes) -> bool:
    return key in _ENVELOPE and len(value) <= _ENVELOPE_VALUE_BYTES_MAX


def pair(key: bytes, value: bytes) -> bytes:
    """Write one pair.

    :raises ValueError: when key or value does not fit AMP's lengths.
    """
    if not 1 <= len(key) <= KEY_BYTES_MAX:
        raise ValueError(f"an AMP key has 1 to {KEY_BYTES_MAX} bytes, not {len(key)}")
    if len(value) > VALUE_BYTES_MAX:
        raise ValueError(f"an AMP value has at most {VALUE_BYTES_MAX} bytes, not {len(value)}")
    return b"%b%b%b%b" % (len(key).to_bytes(2, "big"), key, len(value).to_bytes(2, "big"), value)


def write_box(box: Mapping[bytes, bytes]) -> bytes:
    """Write a box.

    :raises ValueError: when a key or value does not fit AMP's lengths, or the box is empty.
    """
    if not box:
        raise ValueError("AMP does not allow an empty box")
    return b"".join([*(pair(key, value) for key, value in box.items()), b"\0\0"])
