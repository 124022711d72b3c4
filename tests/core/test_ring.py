"""The ring, compared with fixed numbers and with very simple code."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise

import mmh3
from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.ring import (
    RING_SIZE,
    Ring,
    hash_bytes,
    partition_of,
    partitions_of,
    tag,
    token_labels,
)
from tests.seeds import scaled

names_of_members = st.lists(
    st.text("abc-019", min_size=1, max_size=6), min_size=1, max_size=8, unique=True
)
tokens_per_member = st.integers(1, 9)
any_keys = st.lists(st.binary(max_size=12), min_size=1, max_size=50)
positions = st.integers(0, RING_SIZE - 1)

quickly = settings(deadline=None, max_examples=scaled(60))

SAME_POSITION = ("m30972", "m9093")
"""Two names with the same hash, 3604664142, in order."""


def naive_tokens(names: Sequence[str], tokens: int) -> list[tuple[int, str]]:
    """The tokens, computed from the definition."""
    labels = {name: [name] for name in names}
    if tokens > 1:
        labels = {name: [f"{name}#{number}" for number in range(tokens)] for name in names}
    return sorted(
        (mmh3.hash(label, 0, signed=False), name) for name in names for label in labels[name]
    )


def naive_clockwise(tokens: list[tuple[int, str]], position: int) -> list[str]:
    """The members of all tokens in clockwise order from *position*, by a linear scan."""
    after = [name for token, name in tokens if token > position]
    return after + [name for token, name in tokens if token <= position]


def edges(ring: Ring) -> list[int]:
    """The positions where an off-by-one error would show: around each token, and around 0."""
    near = [position + step for position, _ in ring.tokens for step in (-1, 0, 1)]
    return [position % RING_SIZE for position in [*near, -1, 0, 1]]


class HashTests(SynchronousTestCase):
    """Positions of bytes on the ring."""

    def test_vectors(self) -> None:
        """The hash is the same in all releases."""
        vectors = {
            b"": 0,
            b"hello": 0x248BFA47,
            b"hello, world": 0x149BBB7F,
            b"19 Jan 2038 at 3:14:07 AM": 0xE31E8A70,
            b"The quick brown fox jumps over the lazy dog.": 0xD5C48BFC,
            b"node-1": 2279687268,
            b"node-1#0": 1092808254,
            b"user:1": 3416794175,
        }
        for data, position in vectors.items():
            self.assertEqual(hash_bytes(data), position, data)

    def test_tag(self) -> None:
        """The tag is the text in the first pair of braces."""
        tags = {
            b"a{x}b": b"x",
            b"{x}": b"x",
            b"{x}{y}": b"x",
            b"a}{b}": b"b",
            b"{a{b}c}": b"a{b",
            b"{a}}": b"a",
            b"{}a": b"{}a",
            b"a{}{b}": b"a{}{b}",
            b"{": b"{",
            b"{a": b"{a",
            b"}": b"}",
            b"}a{": b"}a{",
            b"{}": b"{}",
            b"plain": b"plain",
            b"": b"",
        }
        for key, expected in tags.items():
            self.assertEqual(tag(key), expected, key)

    @quickly
    @given(st.binary(), st.binary(min_size=1), st.binary())
    def test_same_tag(self, before: bytes, inside: bytes, after: bytes) -> None:
        """Keys with the same tag are in the same partition."""
        inside = inside.translate(None, b"{}") or b"x"
        key = before.translate(None, b"{}") + b"{" + inside + b"}" + after
        self.assertEqual(tag(key), inside)
        self.assertEqual(partition_of(key, 4096), partition_of(inside, 4096))

    def test_partitions_pinned(self) -> None:
        """The partition of a key is the same in all releases."""
        keys = [b"apple", b"banana", b"cherry", b"user:1", b"{user:1}.mail", b"", b"hello"]
        expected = [28, 61, 62, 50, 50, 0, 9]
        self.assertEqual([partition_of(key, 64) for key in keys], expected)

    @quickly
    @given(st.binary(), st.integers(0, 12))
    def test_partition_is_an_arc(self, key: bytes, exponent: int) -> None:
        """A partition is an equal part of the ring."""
        partitions = 1 << exponent
        partition = partition_of(key, partitions)
        arc = RING_SIZE // partitions
        self.assertEqual(partition, mmh3.hash(tag(key), 0, signed=False) // arc)
        self.assertIn(partition, range(partitions))

    @quickly
    @given(st.lists(st.binary(max_size=9) | st.text("ab{}", max_size=9).map(str.encode)))
    def test_many_keys(self, keys: list[bytes]) -> None:
        """`partitions_of` finds the same partitions as `partition_of`."""
        for partitions in (1, 64, 4096):
            expected = [partition_of(key, partitions) for key in keys]
            self.assertEqual(partitions_of(keys, partitions), expected)


class TokenTests(SynchronousTestCase):
    """Positions of members on the ring."""

    def test_labels(self) -> None:
        """The labels of tokens are the same in all releases."""
        self.assertEqual(token_labels("node-1", 1), ["node-1"])
        self.assertEqual(token_labels("node-1", 3), ["node-1#0", "node-1#1", "node-1#2"])

    def test_positions_pinned(self) -> None:
        """The tokens are the same in all releases."""
        self.assertEqual(
            Ring(["node-1"], 5).tokens,
            (
                (1092808254, "node-1"),
                (1340442554, "node-1"),
                (1874820189, "node-1"),
                (3685799543, "node-1"),
                (4140397138, "node-1"),
            ),
        )

    def test_default(self) -> None:
        """A member has 128 tokens by default."""
        ring = Ring(["node-1", "node-2"])
        self.assertEqual(len(ring.tokens), 2 * 128)
        self.assertIn((1779216113, "node-2"), ring.tokens)

    @quickly
    @given(names_of_members, tokens_per_member)
    def test_order_of_names(self, names: list[str], tokens: int) -> None:
        """The order of the names does not matter."""
        ring = Ring(names, tokens)
        self.assertEqual(ring.tokens, tuple(naive_tokens(names, tokens)))
        self.assertEqual(ring.tokens, Ring(reversed(names), tokens).tokens)
        self.assertEqual(ring.members, tuple(sorted(names)))

    def test_same_position(self) -> None:
        """If two tokens collide, the first name in order covers the position."""
        first, second = SAME_POSITION
        for names in (SAME_POSITION, SAME_POSITION[::-1]):
            ring = Ring(names, 1)
            self.assertEqual(ring.tokens, ((3604664142, first), (3604664142, second)))
            self.assertEqual({ring.successor(position) for position in edges(ring)}, {first})
            self.assertEqual(ring.preference_list(0), SAME_POSITION)
            self.assertEqual((ring.share(first), ring.share(second)), (1.0, 0.0))

    def test_no_members(self) -> None:
        """A ring without members is refused."""
        error = self.assertRaises(ValueError, Ring, [], 1)
        self.assertEqual(str(error), "a ring needs at least one member")

    def test_duplicate_name(self) -> None:
        """A name cannot be on the ring twice."""
        error = self.assertRaises(ValueError, Ring, ["b", "a", "b"], 1)
        self.assertEqual(str(error), "'b' is listed twice among the ring's members")

    def test_no_tokens(self) -> None:
        """A member without tokens is refused."""
        self.assertRaises(ValueError, Ring, ["a"], 0)


class SeedTests(SynchronousTestCase):
    """One token for each member and no partitions: the mapping of the original Go program."""

    PLACES = (
        (b"apple", 1880549520, "node-1"),
        (b"banana", 4116851631, "node-2"),
        (b"user:1", 3416794175, "node-2"),
        (b"user:3", 2212319606, "node-1"),
        (b"key-1", 2561742240, "node-3"),
        (b"key-9", 3102890356, "node-3"),
        (b"key-16", 1556390581, "node-1"),
        (b"key-29", 3151393506, "node-2"),
        (b"", 0, "node-2"),
    )

    def test_pinned(self) -> None:
        """Each key belongs to the same node as in the Go program."""
        ring = Ring(["node-1", "node-2", "node-3"], 1)
        tokens = ((937034566, "node-2"), (2279687268, "node-1"), (3150381792, "node-3"))
        self.assertEqual(ring.tokens, tokens)
        for key, position, member in self.PLACES:
            self.assertEqual(hash_bytes(key), position, key)
            self.assertEqual(naive_clockwise(list(tokens), position)[0], member, key)
            self.assertEqual(ring.member_of(key), member, key)

    def test_key_on_a_token(self) -> None:
        """A key exactly on a token belongs to the *next* token."""
        ring = Ring(["node-1", "node-2", "node-3"], 1)
        self.assertEqual(hash_bytes(b"$b{\xab"), hash_bytes(b"node-1"))
        self.assertEqual(ring.member_of(b"$b{\xab"), "node-3")
        self.assertEqual(hash_bytes(b"a\xd3\xa3\x91"), hash_bytes(b"node-3"))
        self.assertEqual(ring.member_of(b"a\xd3\xa3\x91"), "node-2")

    def test_tag(self) -> None:
        """A ring without partitions uses tags, too."""
        ring = Ring(["node-1", "node-2", "node-3"], 1)
        self.assertEqual(ring.member_of(b"banana{apple}"), "node-1")


class WalkTests(SynchronousTestCase):
    """Members in clockwise order from a position."""

    @quickly
    @given(names_of_members, tokens_per_member, positions)
    def test_successor(self, names: list[str], tokens: int, anywhere: int) -> None:
        """Every position has one successor: the member of the next token."""
        ring = Ring(names, tokens)
        for position in [*edges(ring), anywhere]:
            expected = naive_clockwise(naive_tokens(names, tokens), position)[0]
            self.assertEqual(ring.successor(position), expected)

    @quickly
    @given(names_of_members, tokens_per_member, any_keys)
    def test_every_key(self, names: list[str], tokens: int, keys: list[bytes]) -> None:
        """Every key belongs to a member."""
        ring = Ring(names, tokens)
        for key in keys:
            self.assertIn(ring.member_of(key), names)
            self.assertEqual(ring.member_of(key), ring.successor(hash_bytes(tag(key))))

    @quickly
    @given(names_of_members, tokens_per_member, positions, st.integers(0, 10))
    def test_preference_list(
        self, names: list[str], tokens: int, anywhere: int, length: int
    ) -> None:
        """A preference list has each member once, in clockwise order."""
        ring = Ring(names, tokens)
        for position in [*edges(ring), anywhere]:
            walk = naive_clockwise(naive_tokens(names, tokens), position)
            expected = tuple(dict.fromkeys(walk))
            self.assertEqual(ring.preference_list(position), expected)
            self.assertEqual(ring.preference_list(position, length), expected[:length])

    def test_single_member(self) -> None:
        """A single member is in its preference list once."""
        self.assertEqual(Ring(["a"]).preference_list(0, 3), ("a",))

    @quickly
    @given(names_of_members, tokens_per_member)
    def test_share(self, names: list[str], tokens: int) -> None:
        """The shares match the covered positions, and add up to the whole ring."""
        ring = Ring(names, tokens)
        covered = dict.fromkeys(names, 0)
        bounds = [0, *(position for position, _ in ring.tokens), RING_SIZE]
        for start, end in pairwise(bounds):
            covered[ring.successor(start)] += end - start
        for name in names:
            self.assertEqual(ring.share(name), covered[name] / RING_SIZE)
        self.assertEqual(sum(covered.values()), RING_SIZE)

    def test_share_of_an_unknown_name(self) -> None:
        """An unknown name raises `KeyError`."""
        self.assertRaises(KeyError, Ring(["a"]).share, "b")

    def test_even(self) -> None:
        """With the default number of tokens, ten members have nearly equal shares."""
        ring = Ring([f"node-{number}" for number in range(1, 11)])
        for name in ring.members:
            self.assertApproximates(ring.share(name), 0.1, 0.03)


class ChangeTests(SynchronousTestCase):
    """What moves on a plain ring when members join and leave."""

    @quickly
    @given(names_of_members, tokens_per_member, any_keys)
    def test_join(self, names: list[str], tokens: int, keys: list[bytes]) -> None:
        """Keys only move to the new member."""
        before, after = Ring(names, tokens), Ring([*names, "newcomer"], tokens)
        for key in keys:
            self.assertIn(after.member_of(key), {before.member_of(key), "newcomer"})

    @quickly
    @given(names_of_members, tokens_per_member, any_keys)
    def test_leave(self, names: list[str], tokens: int, keys: list[bytes]) -> None:
        """Only keys of the member that leaves move."""
        before, after = Ring([*names, "leaver"], tokens), Ring(names, tokens)
        for key in keys:
            if before.member_of(key) != "leaver":
                self.assertEqual(after.member_of(key), before.member_of(key))

    def test_some_move(self) -> None:
        """A new member gets its share of the keys."""
        before, after = Ring(["a", "b", "c"]), Ring(["a", "b", "c", "d"])
        keys = [b"key-%d" % number for number in range(1000)]
        moved = sum(before.member_of(key) != after.member_of(key) for key in keys)
        self.assertApproximates(moved / len(keys), 1 / 4, 0.08)
