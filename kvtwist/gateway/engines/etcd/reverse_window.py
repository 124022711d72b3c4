"""Finds the highest keys of a range.

To sort in descending order, etcd loads all values of a range, whatever ``limit`` is. Counting only
walks its index. So a reverse scan cuts its range into *pieces*, has them counted in one request,
and cuts the highest one again until that is small enough to sort.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import pairwise
from typing import Final, NamedTuple

from kvtwist.gateway.engines.etcd.messages import Body, key_of, span

SORTED_MAX: Final = 128
"""So many entries may etcd have to load for one request."""
EVEN_PIECES: Final = 16
SKIPPED_BYTES_MAX: Final = 24
"""One request gets past so many bytes that all keys of a piece share."""
INHERITED_MAX: Final = 128
"""So many cuts does a page pass on to the next one."""


class _Piece(NamedTuple):
    """It ends where the next one starts.

    :ivar size: the number of its keys; ``None`` before they are counted.
    :ivar lowest: of its keys.
    """

    start: bytes
    size: int | None = None
    lowest: bytes = b""


class ReverseWindow:
    """A `kvtwist.gateway.engines.etcd.windows.Window` that moves down. All its requests must read
    the same revision.

    **Invariant:** the pieces, in ascending order, cover all that has not been read.

    :param earlier: if one of them is the page before, its cuts save counting all keys again.
    """

    def __init__(self, first: bytes, last: bytes, earlier: Iterable[ReverseWindow]) -> None:
        self._first: bytes = first
        self._last: bytes = last
        self._end: bytes = last
        known = next((each._pieces for each in earlier if each._leads_to(first, last)), [])
        cuts = [each.start for each in known if each.size != 0 and first < each.start < last]
        self._pieces: list[_Piece] = [_Piece(start) for start in (first, *cuts[-INHERITED_MAX:])]
        self._counting: list[bytes] = []  # the starts of the ranges, if they only count

    @property
    def is_over(self) -> bool:
        return not self._pieces

    def _leads_to(self, first: bytes, last: bytes) -> bool:
        return last < self._last and (self._end <= last or first == self._first)

    def ranges(self, limit: int) -> list[Body]:
        start, size, lowest = self._pieces[-1]
        if size is not None and size <= SORTED_MAX:
            self._counting = []
            return [span(start, self._end, limit=limit, sort_order="DESCEND")]
        self._counting = [start] if size is None else [start, *cuts_between(lowest, self._end)]
        bounds = pairwise([*self._counting, self._end])
        return [span(low, high, limit=1, keys_only=True) for low, high in bounds]

    def move(self, answers: list[Body]) -> list[Body]:
        top = self._pieces.pop()
        found: list[Body] = []
        if self._counting:
            self._pieces += map(_counted, self._counting, answers, strict=False)
        else:
            found = answers[0]["kvs"]
            self._end = key_of(found[-1])
            self._pieces.append(top._replace(size=int(answers[0]["count"]) - len(found)))
        while self._pieces and self._pieces[-1].size == 0:
            self._end = self._pieces.pop().start
        self._join_small_pieces()
        return found

    def _join_small_pieces(self) -> None:
        while len(self._pieces) > 1:
            below, top = self._pieces[-2:]
            if below.size is None or top.size is None or below.size + top.size > SORTED_MAX:
                return
            self._pieces[-2:] = [
                _Piece(below.start, below.size + top.size, below.lowest or top.lowest)
            ]


def _counted(start: bytes, answer: Body) -> _Piece:
    size = int(answer.get("count", 0))
    return _Piece(start, size, key_of(answer["kvs"][0]) if size else b"")


def cuts_between(lowest: bytes, end: bytes) -> list[bytes]:
    """Keys between the two: some evenly spread, and others ever closer to *lowest*, where keys
    with a long common prefix are. The first cuts off *lowest* alone, so the piece always shrinks.
    """
    width = len(lowest) + 2
    low, high = (int.from_bytes(key[:width].ljust(width, b"\0")) for key in (lowest, end))
    steps = [(high - low) * number // EVEN_PIECES for number in range(1, EVEN_PIECES)]
    steps += [(high - low) >> 8 * number for number in range(1, SKIPPED_BYTES_MAX + 1)]
    return [lowest + b"\0", *sorted({(low + step).to_bytes(width) for step in steps if step})]
