"""``LCS``: the longest common subsequence of two values."""

from __future__ import annotations

from typing import Final

from kvtwist.proxies.redis.commands.arguments import SYNTAX, integer
from kvtwist.proxies.redis.resp import Error, Reply
from kvtwist.proxies.redis.view import View

LENGTH_MAX: Final = 8 << 10


def lcs(view: View, first: bytes, second: bytes, *words: bytes) -> Reply:
    flags, least, rest = set(), 0, iter(words)
    for word in map(bytes.upper, rest):
        if word == b"MINMATCHLEN" and (number := next(rest, None)) is not None:
            least = integer(number)
        elif word in (b"LEN", b"IDX", b"WITHMATCHLEN"):
            flags.add(word)
        else:
            raise Error(SYNTAX)
    if flags >= {b"LEN", b"IDX"}:
        raise Error("ERR If you want both the length and indexes, please just use IDX.")
    a, b = view.get(first) or b"", view.get(second) or b""
    if max(len(a), len(b)) > LENGTH_MAX:
        raise Error(f"ERR LCS compares values of at most {LENGTH_MAX:,} bytes")
    view.use(256 * (len(a) + len(b)))  # as slow as copying so many
    runs = _runs(a, b)
    common = b"".join(a[i : i + length] for i, _, length in reversed(runs))
    if b"IDX" not in flags:
        return len(common) if b"LEN" in flags else common
    matches: list[Reply] = [
        [[i, i + length - 1], [j, j + length - 1], *[length] * (b"WITHMATCHLEN" in flags)]
        for i, j, length in runs
        if length >= least
    ]
    return {b"matches": matches, b"len": len(common)}


def _runs(a: bytes, b: bytes) -> list[tuple[int, int, int]]:
    """The start in *a*, the start in *b* and the length of each common run, last first.

    A row of the usual table is one integer, with a 0 bit wherever the length grows.
    """
    places = [0] * 256
    for j, byte in enumerate(b):
        places[byte] |= 1 << j
    ones = (1 << len(b)) - 1
    rows = [ones]
    for byte in a:
        matched = rows[-1] & places[byte]
        rows.append((rows[-1] + matched | rows[-1] - matched) & ones)

    def common(i: int, j: int) -> int:
        return j - (rows[i] & (1 << j) - 1).bit_count()

    runs, i, j = [], len(a), len(b)
    while i and j:
        end = i
        while i and j and a[i - 1] == b[j - 1]:
            i, j = i - 1, j - 1
        if i < end:
            runs.append((i, j, end - i))
        elif common(i - 1, j) > common(i, j - 1):
            i -= 1
        else:
            j -= 1
    return runs
