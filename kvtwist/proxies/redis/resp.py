"""RESP2 and RESP3: bytes to requests, and replies to bytes."""

from __future__ import annotations

import re
from typing import Final, NamedTuple, TypeAlias

ARGUMENT_BYTES: Final = 64
"""What an argument counts beyond its length: the memory of an empty one."""
INLINE_BYTES_MAX: Final = 64 << 10

OVERSIZED: Final = [b"an oversized request"]
"""In the place of a request that is over the limit. Compare with ``is``."""

_HEADER_BYTES_MAX: Final = 13
_ARRAY: Final = re.compile(rb"\*(-?[0-9]{1,9})\r\n")
_BULK: Final = re.compile(rb"\$([0-9]{1,9})\r\n")
_WORD: Final = re.compile(
    rb"""\s*+([^\s"']*+)(?:"((?:[^"\\]|\\.)*+)"|'((?:\\'|[^'])*+)')?(?:\s++|\Z)""", re.DOTALL
)
_ESCAPE: Final = re.compile(rb"\\(?:x([0-9a-fA-F]{2})|(.))", re.DOTALL)
_ESCAPED: Final = {b"n": b"\n", b"r": b"\r", b"t": b"\t", b"b": b"\b", b"a": b"\a"}


class Error(Exception):
    """An error reply. Its text begins with a code, such as ``ERR``. Commands may raise it."""


class Encoded(NamedTuple):
    """A reply as it is sent."""

    data: bytes


class NullArray:
    """The reply of an aborted ``EXEC``, which RESP2 tells from a missing value."""


Reply: TypeAlias = (
    "bytes | int | list[Reply] | dict[bytes, Reply] | Encoded | Error | NullArray | None"
)
Request: TypeAlias = list[bytes]


def status(text: bytes) -> Encoded:
    return Encoded(b"+%b\r\n" % _one_line(text))


def text_of(data: bytes) -> str:
    """For the text of an `Error`, which is sent as these bytes again."""
    return data.decode(errors="surrogateescape")


def bytes_of(error: Exception) -> bytes:
    return str(error).encode(errors="surrogateescape")


def _one_line(text: bytes) -> bytes:
    return text.replace(b"\r", b" ").replace(b"\n", b" ")


OK: Final = status(b"OK")


def encode(reply: Reply, protocol: int = 2) -> bytes:
    if isinstance(reply, bytes):
        return b"$%d\r\n%b\r\n" % (len(reply), reply)
    if isinstance(reply, Encoded):
        return reply.data
    if isinstance(reply, int):
        return b":%d\r\n" % reply
    if isinstance(reply, Error):
        return b"-%b\r\n" % _one_line(bytes_of(reply))
    if isinstance(reply, list):
        return b"".join([b"*%d\r\n" % len(reply), *(encode(each, protocol) for each in reply)])
    if isinstance(reply, dict):
        head = b"%%%d\r\n" % len(reply) if protocol == 3 else b"*%d\r\n" % (2 * len(reply))
        return head + b"".join(encode(each, protocol) for pair in reply.items() for each in pair)
    return b"_\r\n" if protocol == 3 else b"$-1\r\n" if reply is None else b"*-1\r\n"


def size_bytes(request: Request) -> int:
    return sum(map(len, request)) + ARGUMENT_BYTES * len(request)


class Parser:
    """Reads arrays of bulk strings, and inline commands.

    **Invariant:** its work is linear in the input, however that is cut. It keeps no byte of a
    request that is over the limit, and goes on after it.

    :ivar bytes_max: of one request, as `size_bytes` counts them.
    :ivar has_input: false if `next` would return ``None``.
    """

    __slots__ = (
        "_at",
        "_data",
        "_later",
        "_left",
        "_needed",
        "_size",
        "_skip",
        "_words",
        "bytes_max",
        "has_input",
    )

    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self.has_input = False
        self._data = b""
        self._at = 0
        self._later = bytearray()  # follows `_data`, and is joined to it once it can be of use
        self._needed = 0  # bytes from `_at` on, without which reading again is in vain
        self._left = 0  # arguments of the array that is being read
        self._skip = 0  # bytes of an oversized argument
        self._words: Request = []
        self._size = 0

    @property
    def held_bytes(self) -> int:
        return len(self._data) + len(self._later) + (self._size if self._words else 0)

    def feed(self, data: bytes) -> None:
        self.has_input = True
        if self._data or self._later:
            self._later += data
        else:
            self._data = data

    def next(self) -> Request | None:
        """The next request, which is never empty; ``None`` until it is complete.

        :raises Error: when the bytes are no request. What follows cannot be read.
        """
        while self._data or self._later:
            request = self._read() if len(self._data) - self._at >= self._needed else None
            if request is not None:
                self._needed = 0
                if self._at == len(self._data):
                    self._data, self._at, self.has_input = b"", 0, bool(self._later)
                if request:
                    return request
            elif not self._join():
                break
        self._data, self._at, self.has_input = self._data[self._at :], 0, False
        return None

    def _join(self) -> bool:
        left = len(self._data) - self._at
        if not self._later or left + len(self._later) < self._needed:
            return False
        self._data, self._at = self._data[self._at :] + self._later, 0
        self._later = bytearray()
        return True

    def _read(self) -> Request | None:
        if self._skip:
            skipped = min(self._skip, len(self._data) - self._at)
            self._at, self._skip, self._needed = self._at + skipped, self._skip - skipped, 1
            if self._skip:
                return None
        elif not self._left:
            if not self._data.startswith(b"*", self._at):
                return self._inline()
            found = _ARRAY.match(self._data, self._at)
            if found is None:
                return self._wait_for_header("invalid multibulk length")
            self._at, self._left = found.end(), max(0, int(found[1]))
            self._size = ARGUMENT_BYTES * self._left
        return self._arguments()

    def _arguments(self) -> Request | None:
        data, words = self._data, self._words
        while self._left:
            found = _BULK.match(data, self._at)
            if found is None:
                return self._wait_for_header("expected '$' and a bulk length")
            start, length = found.end(), int(found[1])
            end = start + length
            if self._size + length > self.bytes_max:
                words.clear()
                self._skip = max(0, end + 2 - len(data))
            elif end + 2 > len(data):
                self._needed = end + 2 - self._at
                return None
            elif data.startswith(b"\r\n", end):
                words.append(data[start:end])
            else:
                raise _protocol_error("a bulk string is longer than its length")
            self._at, self._left, self._size = end + 2, self._left - 1, self._size + length
            if self._skip:
                self._at, self._needed = len(data), 1
                return None
        self._words = []
        return words if self._size <= self.bytes_max else OVERSIZED

    def _wait_for_header(self, otherwise: str) -> Request | None:
        self._needed = len(self._data) - self._at + 1
        if self._needed > _HEADER_BYTES_MAX or self._data.find(b"\n", self._at) >= 0:
            raise _protocol_error(otherwise)
        return None

    def _inline(self) -> Request | None:
        data, at, limit = self._data, self._at, min(INLINE_BYTES_MAX, self.bytes_max)
        end = data.find(b"\n", at, at + limit)
        if end < 0:
            self._needed = len(data) - at + 1
            if self._needed > limit:
                raise _protocol_error("too big inline request")
            return None
        self._at = end + 1
        words = _split(data[at:end].strip())
        return words if size_bytes(words) <= self.bytes_max else OVERSIZED


def _split(line: bytes) -> Request:
    """The words of an inline command, which has the quotes of ``redis-cli``."""
    words, at = [], 0
    while at < len(line):
        found = _WORD.match(line, at)
        if found is None:
            raise _protocol_error("unbalanced quotes in request")
        plain, double, single = found.groups(b"")
        words.append(plain + _ESCAPE.sub(_unescape, double) + single.replace(b"\\'", b"'"))
        at = found.end()
    return words


def _unescape(found: re.Match[bytes]) -> bytes:
    return bytes([int(found[1], 16)]) if found[1] else _ESCAPED.get(found[2], found[2])


def _protocol_error(why: str) -> Error:
    return Error(f"ERR Protocol error: {why}")
