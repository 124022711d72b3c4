"""Counts the keys of a range in pieces.

etcd counts by walking its index, and takes no write meanwhile: for half a second at a million keys.
Only counting shows where the keys are. So each count cuts the pieces that it finds too large, for
the next one. The first few counts of a large range still stop the writes.
"""

from __future__ import annotations

from itertools import pairwise
from typing import Final

from kvtwist.gateway.engines.etcd.members import Members
from kvtwist.gateway.engines.etcd.messages import Body, key_of, span
from kvtwist.gateway.engines.etcd.reverse_window import cuts_between

PIECE_KEYS_MAX: Final = 20_000
PIECES_PER_REQUEST: Final = 8
ANSWER_SECONDS: Final = 15.0
"""If a count gave up, etcd would go on with it, and the next one would be as large."""


class KeyCounts:
    """`kvtwist.gateway.engines.ExternalEngine.count`. The pieces are of different moments."""

    def __init__(self, members: Members) -> None:
        self._members = members
        self._cuts: list[bytes] = []  # ascending, from the latest count

    async def count(self, start: bytes, end: bytes) -> int:
        pieces = [*pairwise([start, *(each for each in self._cuts if start < each < end), end])]
        answers: list[Body] = []
        for at in range(0, len(pieces), PIECES_PER_REQUEST):
            answers += await self._ask(pieces[at : at + PIECES_PER_REQUEST])
        self._cuts, total, joined = [], 0, 0
        for (low, high), answer in zip(pieces, answers, strict=True):
            count = int(answer.get("count", 0))
            total, joined = total + count, joined + count
            if joined > PIECE_KEYS_MAX:
                self._cuts.append(low)
                joined = count
            if count > PIECE_KEYS_MAX:
                self._cuts += cuts_between(key_of(answer["kvs"][0]), high)
        return total

    async def _ask(self, pieces: list[tuple[bytes, bytes]]) -> list[Body]:
        gets = [{"request_range": span(*each, limit=1, keys_only=True)} for each in pieces]
        answer = await self._members.ask("kv/txn", {"success": gets}, seconds=ANSWER_SECONDS)
        return [each["response_range"] for each in answer["responses"]]
