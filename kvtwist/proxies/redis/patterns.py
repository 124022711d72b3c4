"""The glob patterns of ``KEYS`` and ``SCAN``."""

from __future__ import annotations

import re
from typing import Final

from kvtwist.proxies.redis.resp import Error

PATTERN_BYTES_MAX: Final = 1024

_TOKEN: Final = re.compile(rb"\[(\^?)((?:\\.|[^\]]-.|[^\]])*+)\]?|\\?.", re.DOTALL)
_MEMBER: Final = re.compile(rb"\\(.)|(.)-(.)|(.)", re.DOTALL)


class Pattern:
    """Matches in a time of at most the key's length times the pattern's.

    :ivar prefix: of all keys that match.
    """

    def __init__(self, text: bytes) -> None:
        if len(text) > PATTERN_BYTES_MAX:
            raise Error(f"ERR a pattern has at most {PATTERN_BYTES_MAX:,} bytes")
        self.length = len(text)
        self.prefix, is_literal = b"", True
        pieces = [b""]  # between stars
        for token in _TOKEN.finditer(text):
            is_literal = is_literal and token[0][:1] not in b"*?["
            if is_literal:
                self.prefix += token[0][-1:]
            if token[0] == b"*":
                pieces.append(b"")
            else:
                pieces[-1] += _one_byte(token)
        # The first place where a piece fits is never worse than a later one: no backtracking.
        middle = b"".join(b"(?>.*?%b)" % piece for piece in pieces[1:-1])
        last = b".*" + pieces[-1] if len(pieces) > 1 else b""
        self.matches = re.compile(pieces[0] + middle + last, re.DOTALL).fullmatch


def _one_byte(token: re.Match[bytes]) -> bytes:
    if token[0] == b"?":
        return b"."
    if token[2] is None:
        return re.escape(token[0][-1:])
    members = b""
    for escaped, low, high, plain in _MEMBER.findall(token[2]):
        ends = escaped + low + high + plain
        members += b"\\x%02x-\\x%02x" % (min(ends), max(ends))
    if not members:
        return b"." if token[1] else b"(?!)"
    return b"[%b%b]" % (token[1], members)
