"""A map with keys in byte order, which can be frozen in a very short time.

**Structure.** The map has two levels. Keys are in *leaves*: plain dictionaries of at most
`LEAF_KEYS_MAX` keys. A sorted list has the first key of each leaf. So finding a key is one binary
search and one dictionary lookup, both in C. A leaf is sorted only when it is iterated or split. So
plain writes do not pay for the order.

**Freezing** copies the list of leaves, and not the leaves themselves. That is one pointer for some
hundred keys. Later changes copy a leaf before they change it (copy-on-write), at most once for each
freeze.

Values must not be ``None``.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from typing import Generic, TypeVar

LEAF_KEYS_MAX = 512
LEAF_KEYS_MIN = 64

V = TypeVar("V")


class SortedMapView(Generic[V]):
    """The map at the moment of a freeze. It iterates over (key, value) in the order of keys."""

    __slots__ = ("_count", "_firsts", "_leaves")

    def __init__(self, firsts: list[bytes], leaves: list[dict[bytes, V]], count: int) -> None:
        self._firsts = firsts
        self._leaves = leaves
        self._count = count

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[tuple[bytes, V]]:
        return _walk(self._firsts, self._leaves, b"", None, False)

    def items(
        self, start: bytes = b"", end: bytes | None = None, reverse: bool = False
    ) -> Iterator[tuple[bytes, V]]:
        """(key, value) for all keys from *start* up to, but not including, *end*."""
        return _walk(self._firsts, self._leaves, start, end, reverse)


class SortedMap(Generic[V]):
    """A map with bytes as keys, in byte order.

    **Invariant:** all keys of leaf n are >= ``_firsts[n]`` and < ``_firsts[n + 1]``. ``_firsts[0]``
    is empty. No leaf has more than `LEAF_KEYS_MAX` keys.

    **Invariant:** a leaf whose ``_leaf_epochs`` differs from ``_epoch`` never changes, because a
    view uses it, too.
    """

    __slots__ = ("_count", "_epoch", "_firsts", "_leaf_epochs", "_leaves")

    def __init__(self) -> None:
        self._firsts = [b""]
        self._leaves: list[dict[bytes, V]] = [{}]
        self._leaf_epochs = [0]
        self._epoch = 0
        self._count = 0

    def __len__(self) -> int:
        return self._count

    def get(self, key: bytes) -> V | None:
        return self._leaves[bisect_right(self._firsts, key) - 1].get(key)

    def put(self, key: bytes, value: V) -> V | None:
        """Store *value* under *key*. Returns the old value, or ``None``."""
        at = bisect_right(self._firsts, key) - 1
        leaf = self._leaves[at] if self._leaf_epochs[at] == self._epoch else self._copy_leaf(at)
        before = leaf.get(key)
        leaf[key] = value
        if before is None:
            self._count += 1
            if len(leaf) > LEAF_KEYS_MAX:
                self._split(at, key)
        return before

    def remove(self, key: bytes) -> V:
        """Remove *key* and return its value.

        :raises KeyError: when there is no such key.
        """
        at = bisect_right(self._firsts, key) - 1
        leaf = self._leaves[at] if self._leaf_epochs[at] == self._epoch else self._copy_leaf(at)
        value = leaf.pop(key)
        self._count -= 1
        if len(leaf) < LEAF_KEYS_MIN:
            self._merge(at)
        return value

    def items(
        self, start: bytes = b"", end: bytes | None = None, reverse: bool = False
    ) -> Iterator[tuple[bytes, V]]:
        """(key, value) for all keys from *start* up to, but not including, *end*. The map must not
        change meanwhile."""
        return _walk(self._firsts, self._leaves, start, end, reverse)

    def freeze(self) -> SortedMapView[V]:
        """A view of the map as it is now. Later changes do not appear in it."""
        self._epoch += 1
        return SortedMapView(self._firsts.copy(), self._leaves.copy(), self._count)

    def _copy_leaf(self, at: int) -> dict[bytes, V]:
        """Replace a leaf that a view uses, too, by a copy that can change."""
        leaf = self._leaves[at] = self._leaves[at].copy()
        self._leaf_epochs[at] = self._epoch
        return leaf

    def _split(self, at: int, newest: bytes) -> None:
        """Split a leaf that has become too large because of the key *newest*."""
        leaf = self._leaves[at]
        keys = sorted(leaf)
        # Keys that arrive in order, as in a restore, fill each leaf. Others leave it half full.
        is_append = at == len(self._leaves) - 1 and keys[-1] == newest
        cut = len(keys) - 1 if is_append else len(keys) // 2
        self._leaves[at : at + 1] = [
            {key: leaf[key] for key in keys[:cut]},
            {key: leaf[key] for key in keys[cut:]},
        ]
        self._firsts.insert(at + 1, keys[cut])
        self._leaf_epochs.insert(at + 1, self._epoch)

    def _merge(self, at: int) -> None:
        """Join a small leaf with a neighbour, if both fit into one. An empty leaf is removed.

        The joined leaf is at most three quarters full, so the next keys do not split it again.
        """
        if len(self._leaves) == 1:
            return
        left = min(at, len(self._leaves) - 2)
        left_leaf, right_leaf = self._leaves[left], self._leaves[left + 1]
        key_count = len(left_leaf) + len(right_leaf)
        if self._leaves[at] and key_count > 3 * LEAF_KEYS_MAX // 4:
            return
        if left_leaf and right_leaf:
            self._leaves[left] = {**left_leaf, **right_leaf}
            self._leaf_epochs[left] = self._epoch
        elif right_leaf:
            self._leaves[left] = right_leaf
            self._leaf_epochs[left] = self._leaf_epochs[left + 1]
        del self._leaves[left + 1], self._leaf_epochs[left + 1], self._firsts[left + 1]


def _walk(
    firsts: list[bytes],
    leaves: list[dict[bytes, V]],
    start: bytes,
    end: bytes | None,
    reverse: bool,
) -> Iterator[tuple[bytes, V]]:
    lowest = bisect_right(firsts, start) - 1
    too_high = len(leaves) if end is None else bisect_left(firsts, end)
    for step in range(too_high - lowest):
        leaf = leaves[too_high - 1 - step if reverse else lowest + step]
        keys = sorted(leaf)
        until = len(keys) if end is None else bisect_left(keys, end)
        keys = keys[bisect_left(keys, start) : until]
        if reverse:
            keys.reverse()
        for key in keys:
            yield key, leaf[key]
