"""Consistent hashing: maps a key to a partition, and a position on the ring to members.

For keys: `partition_of` takes a key and the number of partitions Q, and returns the key's
partition.

For members: `Ring` takes the members' names and the number of tokens for each. `Ring.successor`
returns the next member clockwise from a position. `Ring.preference_list` returns all members in
clockwise order. A ring never changes. The same names, in any order, give the same ring on every
node.

**The ring** has 2^32 positions. Each member has several *tokens* (virtual nodes) on it: hashes of
labels that are made from its name. A member covers the positions from the previous token up to its
own. So a new member only takes positions from others, and a member that leaves only gives away its
own. More tokens make the shares more even.

**Partitions** are Q equal arcs of the ring, numbered clockwise from position 0.
`kvtwist.core.cluster.placement` chooses the members that hold each partition.

The caller must pass positions from 0 to 2^32 - 1. The number of partitions must be a power of two,
and must not change while the cluster exists.

Sources: Karger et al., "Consistent hashing and random trees", STOC 1997; DeCandia et al., "Dynamo:
Amazon's highly available key-value store", SOSP 2007, section 4.2 (virtual nodes) and 4.3 (the
preference list). The hash is Appleby's MurmurHash3, the 32-bit variant for x86, with seed 0.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterable, Sequence
from itertools import pairwise
from typing import Any, Final

import mmh3

RING_SIZE: Final = 1 << 32
"""Number of positions on the ring."""

TOKENS_PER_MEMBER_DEFAULT: Final = 128

_BRACE: Final = ord("{")
"""As a number: ``number in key`` takes a tenth of the time of ``b"{" in key``."""

_hash: Final[Callable[[bytes, int, bool], Any]] = mmh3.hash
"""Arguments: bytes, seed, and whether the result is signed. The result is an ``int``, but compiled
code must not know that: its own multiplication of a large factor aborts the process if a signal
handler raises meanwhile."""


def hash_bytes(data: bytes) -> int:
    """The position of *data* on the ring: 0 to 2^32 - 1."""
    position: int = _hash(data, 0, False)
    return position


def tag(key: bytes) -> bytes:
    """The part of *key* that is hashed. Keys with the same tag are in the same partition.

    The tag is the text between the first ``{`` and the next ``}``. If the key has no such pair, or
    the text between them is empty, the tag is the whole key.
    """
    if _BRACE not in key:
        return key
    _, _, rest = key.partition(b"{")
    inside, closed, _ = rest.partition(b"}")
    return inside if inside and closed else key


def partition_of(key: bytes, partitions: int) -> int:
    """The partition of *key*, from 0 to *partitions* - 1."""
    # Every request runs this line. A key without a brace needs only one call, to the hash.
    partition: int = _hash(tag(key) if _BRACE in key else key, 0, False) * partitions >> 32
    return partition


def partitions_of(keys: Sequence[bytes], partitions: int) -> list[int]:
    """`partition_of` for each of *keys*. One call for many keys is faster."""
    tags = map(tag, keys) if b"{" in b"".join(keys) else keys
    return [_hash(each, 0, False) * partitions >> 32 for each in tags]


def token_labels(name: str, tokens: int) -> list[str]:
    """The texts whose hashes are the tokens of the member *name*.

    A single token has the name itself as its label. Several tokens have ``name#0``, ``name#1`` and
    so on. Never change this: nodes of all releases must compute the same tokens.
    """
    return [name] if tokens == 1 else [f"{name}#{number}" for number in range(tokens)]


class Ring:
    """The members' tokens on the ring.

    :param names: the members' names, in any order.
    :param tokens_per_member: number of tokens (virtual nodes) of each member.
    :raises ValueError: when there is no name, a name is listed twice, or there are no tokens.
    :ivar members: the names, sorted.

    **Invariant:** the tokens are sorted by position. Tokens at the same position are sorted by
    name.
    """

    __slots__ = ("_names", "_positions", "members")

    def __init__(
        self, names: Iterable[str], tokens_per_member: int = TOKENS_PER_MEMBER_DEFAULT
    ) -> None:
        self.members = _distinct(names)
        if tokens_per_member < 1:
            raise ValueError(f"a member needs at least one token, not {tokens_per_member}")
        tokens = sorted(
            (hash_bytes(label.encode()), name)
            for name in self.members
            for label in token_labels(name, tokens_per_member)
        )
        self._positions = tuple(position for position, _ in tokens)
        self._names = tuple(name for _, name in tokens)

    @property
    def tokens(self) -> tuple[tuple[int, str], ...]:
        """All tokens as (position, member's name), clockwise from position 0."""
        return tuple(zip(self._positions, self._names, strict=True))

    def successor(self, position: int) -> str:
        """The member of the first token *after* the position. After the last token comes the
        first."""
        return self._names[self._index_after(position) % len(self._names)]

    def member_of(self, key: bytes) -> str:
        """The successor of the key's tag: the key's member in a ring without partitions."""
        return self.successor(hash_bytes(tag(key)))

    def preference_list(self, position: int, length: int | None = None) -> tuple[str, ...]:
        """The members in clockwise order after the position, each once. The successor is the first.

        The list has at most *length* members; ``None`` means all members.
        """
        wanted = len(self.members) if length is None else min(length, len(self.members))
        start = self._index_after(position)
        found: dict[str, None] = {}
        for index in range(start, start + len(self._names)):
            if len(found) >= wanted:
                break
            found[self._names[index % len(self._names)]] = None
        return tuple(found)

    def share(self, name: str) -> float:
        """The part of the ring that the member *name* covers: 0.0 to 1.0.

        :raises KeyError: when there is no such member.
        """
        if name not in self.members:
            raise KeyError(name)
        covered = 0
        previous = self._positions[-1] - RING_SIZE
        for position, member in self.tokens:
            if member == name:
                covered += position - previous
            previous = position
        return covered / RING_SIZE

    def _index_after(self, position: int) -> int:
        """Index of the first token after the position; the number of tokens if there is none."""
        return bisect_right(self._positions, position)


def _distinct(names: Iterable[str]) -> tuple[str, ...]:
    """Sort the names, and check that each is there once."""
    ordered = sorted(names)
    if not ordered:
        raise ValueError("a ring needs at least one member")
    for name, following in pairwise(ordered):
        if name == following:
            raise ValueError(f"{name!r} is listed twice among the ring's members")
    return tuple(ordered)
