"""Names, settings, and the cluster map that is computed from them."""

from __future__ import annotations

from collections.abc import Callable

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.address import Address
from kvtwist.core.cluster.placement import place
from kvtwist.core.cluster.topology import (
    PARTITIONS_MAX,
    BootstrapRecord,
    ClusterSettings,
    Member,
    Topology,
    check_name,
)
from kvtwist.core.ring import Ring, partition_of
from kvtwist.errors import ConfigurationError
from tests.seeds import scaled

GOOD_NAMES = [
    "a",
    "7",
    "node-1",
    "Node_1",
    "kv.rack-2.example.org",
    "a--b",
    "a..b",
    "a_",
    "x" * 64,
]

BAD_NAMES = [
    "x" * 65,
    "a/b",
    "../a",
    "a\\b",
    "a b",
    " a",
    "a ",
    "a\n",
    "a\x00",
    "a\x1b[2J",
    ".",
    "..",
    ".a",
    "a.",
    "-a",
    "a-",
    "_a",
    "--help",
    "a:b",
    "a,b",
    "a#0",
    "a{b}",
    "caf\u00e9",
    "\u0663",
    "\uff41",
]


def member(name: str, port: int = 8001) -> Member:
    """A member with a simple identity and address."""
    return Member(name, f"{port:032x}", Address("10.0.0.1", port))


def members(count: int) -> list[Member]:
    """node-1 to node-*count*."""
    return [member(f"node-{number}", 8000 + number) for number in range(1, count + 1)]


def topology_of(members: list[Member], settings: ClusterSettings) -> Topology:
    """The map of a new cluster."""
    return BootstrapRecord(tuple(members), settings).topology()


def refusal_of(call: Callable[..., object], *args: object, **kwargs: object) -> str:
    """The message of the error that *call* raises."""
    try:
        result = call(*args, **kwargs)
    except ConfigurationError as error:
        return str(error)
    raise AssertionError(f"{args or kwargs} was taken: {result!r}")


class CheckNameTests(SynchronousTestCase):
    """Names of nodes."""

    def test_good(self) -> None:
        """Sensible names are accepted."""
        for name in GOOD_NAMES:
            self.assertEqual(check_name(name), name)

    def test_bad(self) -> None:
        """Names that would break file names, logs or lists are refused, such as ``../a``."""
        for name in BAD_NAMES:
            message = refusal_of(check_name, name)
            self.assertEqual(len(message.splitlines()), 1, message)
            self.assertIn(repr(name), message)
            self.assertIn("64", message)

    def test_empty(self) -> None:
        """An empty name is refused, for example after ``--id=$NAME`` without that variable."""
        self.assertIn("--id is empty", refusal_of(check_name, ""))

    @settings(deadline=None)
    @given(st.text(max_size=70))
    def test_any(self, name: str) -> None:
        """Every accepted name is a valid file name."""
        try:
            check_name(name)
        except ConfigurationError as error:
            self.assertEqual(len(str(error).splitlines()), 1)
        else:
            self.assertTrue(name.isascii() and 1 <= len(name) <= 64)
            self.assertEqual(set(name) & set('/\\:*?"<>|, \t\r\n\x00'), set())
            self.assertNotIn(name[0], ".-")


class SettingsTests(SynchronousTestCase):
    """The settings of a cluster."""

    def test_powers_of_two(self) -> None:
        """Every power of two is a valid number of partitions."""
        for exponent in range(13):
            self.assertEqual(ClusterSettings(partitions=1 << exponent).partitions, 1 << exponent)
        self.assertEqual(PARTITIONS_MAX, 4096)

    def test_other_numbers(self) -> None:
        """Other numbers of partitions are refused."""
        for partitions in (-64, -1, 0, 3, 63, 65, 100, 4095, 4097, 8192):
            message = refusal_of(ClusterSettings, partitions=partitions)
            self.assertIn(f"--partitions={partitions}", message)
            self.assertIn("4096", message)

    def test_no_replicas_or_tokens(self) -> None:
        """A cluster needs at least one replica and one token."""
        for number in (0, -1):
            self.assertIn(str(number), refusal_of(ClusterSettings, replicas=number))
            self.assertIn(str(number), refusal_of(ClusterSettings, tokens_per_member=number))

    def test_tokens_have_a_limit(self) -> None:
        """Too many tokens are refused. They could come from a broken peer, and cost hours."""
        self.assertIn(str(1 << 40), refusal_of(ClusterSettings, tokens_per_member=1 << 40))

    def test_defaults(self) -> None:
        """The defaults are the same in all releases."""
        self.assertEqual(
            ClusterSettings(),
            ClusterSettings(partitions=16, replicas=3, tokens_per_member=128, durable=False),
        )


class TopologyTests(SynchronousTestCase):
    """Members, settings, and the partitions of each member."""

    def test_fields(self) -> None:
        """A topology has the cluster's id, epoch and settings."""
        topology = topology_of(members(2), ClusterSettings(partitions=8))
        self.assertEqual(
            (topology.cluster_id, topology.epoch), (topology.bootstrap_record.cluster_id, 1)
        )
        self.assertEqual(topology.settings, ClusterSettings(partitions=8))

    def test_member(self) -> None:
        """A member is found by its name."""
        topology = topology_of(members(3), ClusterSettings())
        self.assertEqual(topology.member("node-2"), members(3)[1])
        self.assertRaises(KeyError, topology.member, "node-4")

    @settings(deadline=None, max_examples=scaled(30))
    @given(st.integers(1, 6), st.integers(0, 6), st.integers(1, 5), st.sampled_from([1, 2, 8, 128]))
    def test_owners_and_replicas(
        self, count: int, exponent: int, replicas: int, tokens: int
    ) -> None:
        """Owners and replicas are those of the placement."""
        chosen = ClusterSettings(1 << exponent, replicas, tokens)
        topology = topology_of(members(count), chosen)
        names = [each.name for each in members(count)]
        rows = place(Ring(names, tokens), 1 << exponent, replicas).replicas
        for partition, row in enumerate(rows):
            held_by = topology.replicas(partition)
            self.assertEqual(tuple(each.name for each in held_by), row)
            self.assertEqual(topology.owner(partition), held_by[0])
            self.assertEqual(len(set(held_by)), min(replicas, count))
            self.assertTrue(set(held_by) <= set(topology.members))
        self.assertEqual(len(rows), chosen.partitions)
        self.assertRaises(IndexError, topology.owner, chosen.partitions)

    @settings(deadline=None)
    @given(st.binary(max_size=30))
    def test_partition_of_a_key(self, key: bytes) -> None:
        """The topology finds the same partition as a client."""
        topology = topology_of(members(2), ClusterSettings(partitions=16, tokens_per_member=4))
        self.assertEqual(topology.partition_of(key), partition_of(key, 16))
        self.assertTrue(0 <= topology.partition_of(key) < 16)

    def test_keys_with_one_tag(self) -> None:
        """Keys with one tag are in one partition."""
        topology = topology_of(members(3), ClusterSettings())
        found = {topology.partition_of(b"{user:42}.%d" % number) for number in range(50)}
        self.assertEqual(found, {topology.partition_of(b"user:42")})

    def test_address_and_identity_do_not_matter(self) -> None:
        """A member keeps its partitions when its address or identity changes."""
        moved = [
            Member(each.name, "f" * 32, Address("10.9.9.9", each.address.port))
            for each in members(4)
        ]
        self.assertEqual(
            topology_of(members(4), ClusterSettings()).placement,
            topology_of(moved, ClusterSettings()).placement,
        )

    def test_lone_member(self) -> None:
        """A single member owns every partition."""
        topology = topology_of(members(1), ClusterSettings())
        for partition in range(topology.settings.partitions):
            self.assertEqual(topology.replicas(partition), tuple(members(1)))
