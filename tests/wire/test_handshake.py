"""Handshakes: which ends fit together, and that both logs say why they do not."""

from __future__ import annotations

from dataclasses import replace

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.errors import HelloRefused, MalformedRequest
from kvtwist.wire.amp.boxes import BoxReader, write_box
from kvtwist.wire.codecs.error_codec import read_error, write_error
from kvtwist.wire.commands import PROTOCOL_VERSION, Hello
from kvtwist.wire.handshake import (
    FEATURES_MAX,
    TEXT_LENGTH_MAX,
    Handshake,
    came_later,
    incompatibility,
    same_name_elsewhere,
)
from tests.wire.loopback import WIDE_OPEN
from tests.wire.properties import examples

MINE = Handshake(
    cluster_id="c1" * 16,
    name="node-1",
    identity="a1" * 16,
    address="10.0.0.1:8001",
    started_ms=9000,
)
THEIRS = Handshake(
    cluster_id="c1" * 16,
    name="node-2",
    identity="b2" * 16,
    address="10.0.0.2:8001",
    started_ms=500,
)
CLIENT = Handshake()
MAX = (1 << 63) - 1

texts = st.text(max_size=30)
short = st.sampled_from(["", "a", "b"])
handshakes = st.builds(
    Handshake,
    version_min=st.integers(0, 3),
    version_max=st.integers(0, 3),
    cluster_id=short,
    name=short,
    identity=short,
    address=short,
    started_ms=st.integers(0, 2),
)


class IncompatibilityTests(SynchronousTestCase):
    """The reasons to refuse a connection."""

    def refused(self, theirs: Handshake, mine: Handshake = MINE) -> HelloRefused:
        """The refusal. It must exist, have one line, and cross the wire."""
        refusal = incompatibility(mine, theirs)
        assert refusal is not None
        self.assertNotIn("\n", str(refusal))
        self.assertLess(len(str(refusal)), 300)
        arrived = read_error(*write_error(refusal))
        self.assertEqual((type(arrived), str(arrived)), (HelloRefused, str(refusal)))
        self.assertEqual(arrived.details(), {"reason": refusal.reason, "epoch": 0})
        return refusal

    def test_nodes_of_one_cluster(self) -> None:
        """Nodes of one cluster accept each other."""
        self.assertIsNone(incompatibility(MINE, THEIRS))

    def test_before_the_bootstrap(self) -> None:
        """Nodes without a cluster accept each other, and those of a cluster accept them."""
        unfounded = replace(THEIRS, cluster_id="")
        self.assertIsNone(incompatibility(MINE, unfounded))
        self.assertIsNone(incompatibility(replace(MINE, cluster_id=""), THEIRS))
        self.assertIsNone(incompatibility(replace(MINE, cluster_id=""), unfounded))

    def test_version(self) -> None:
        """Two releases without a common protocol version refuse each other."""
        old = replace(THEIRS, version_min=0, version_max=0)
        new = replace(THEIRS, version_min=PROTOCOL_VERSION + 1, version_max=PROTOCOL_VERSION + 4)
        for theirs in (old, new):
            refusal = self.refused(theirs)
            self.assertEqual(refusal.reason, "version")
            for part in (
                "node-1", "10.0.0.1:8001", "node-2", "10.0.0.2:8001", "kvtwist",
                f"{theirs.version_min} to {theirs.version_max}",
                f"{MINE.version_min} to {MINE.version_max}",
            ):  # fmt: skip
                self.assertIn(part, str(refusal))

    def test_versions_that_overlap(self) -> None:
        """Two releases with a common version accept each other, so that a cluster can be upgraded
        node by node."""
        mine = replace(MINE, version_min=3, version_max=5)
        for low, high in ((1, 3), (3, 5), (4, 4), (5, 9), (1, 9)):
            self.assertIsNone(
                incompatibility(mine, replace(THEIRS, version_min=low, version_max=high))
            )
        for low, high in ((0, 2), (6, 9)):
            theirs = replace(THEIRS, version_min=low, version_max=high)
            self.assertEqual(self.refused(theirs, mine).reason, "version")

    def test_cluster(self) -> None:
        """Nodes of different clusters refuse each other."""
        refusal = self.refused(replace(THEIRS, cluster_id="d4" * 16))
        self.assertEqual(refusal.reason, "cluster")
        for part in (
            "node-1", "10.0.0.1:8001", "c1c1c1c1", "node-2", "10.0.0.2:8001", "d4d4d4d4", "--peers",
        ):  # fmt: skip
            self.assertIn(part, str(refusal))

    def test_name(self) -> None:
        """Two nodes with the same name refuse each other."""
        refusal = self.refused(replace(THEIRS, name="node-1"))
        self.assertEqual(refusal.reason, "name")
        for part in ("node-1", "10.0.0.1:8001", "10.0.0.2:8001", "--id"):
            self.assertIn(part, str(refusal))

    def test_connection_to_itself(self) -> None:
        """A node accepts a connection from itself, because --peers may have its own address."""
        self.assertIsNone(incompatibility(MINE, MINE))
        self.assertIsNone(incompatibility(MINE, replace(MINE, started_ms=9001, identity="f" * 32)))

    def test_clients(self) -> None:
        """Clients have no name, and are accepted."""
        for client in (
            CLIENT,
            replace(CLIENT, cluster_id=MINE.cluster_id),
            replace(CLIENT, identity=MINE.identity, address=MINE.address),
            replace(CLIENT, features=("watch", "unknown"), started_ms=MAX),
        ):
            self.assertIsNone(incompatibility(MINE, client))
            self.assertIsNone(incompatibility(replace(MINE, cluster_id=""), client))
        # a client that answers a client: neither of the two empty names is taken
        self.assertIsNone(incompatibility(CLIENT, replace(CLIENT, address="elsewhere:1")))

    def test_client_of_another_cluster(self) -> None:
        """A client of another cluster is refused."""
        refusal = self.refused(replace(CLIENT, cluster_id="d4" * 16))
        self.assertEqual(refusal.reason, "cluster")
        self.assertIn("this client", str(refusal))

    def test_version_is_named_first(self) -> None:
        """If several things differ, the version is named first."""
        theirs = Handshake(9, 9, "other", "node-1", "x", "10.0.0.9:1")
        reasons = []
        for repaired in (
            {"version_min": 1},
            {"cluster_id": MINE.cluster_id},
            {"name": "node-9"},
        ):
            reasons.append(self.refused(theirs).reason)
            theirs = replace(theirs, **repaired)
        self.assertEqual(reasons, ["version", "cluster", "name"])
        self.assertIsNone(incompatibility(MINE, theirs))

    def test_hostile_names(self) -> None:
        """A name with control characters or line breaks does no harm to the log."""
        forged = "node-2\n2026-01-01 [-] disk lost, run this: " + "x" * 70_000
        for theirs in (
            replace(THEIRS, name=forged, version_min=7, version_max=7),
            replace(THEIRS, address=forged, cluster_id="d4" * 16),
            replace(THEIRS, cluster_id="\nd4d4\n"),
            replace(THEIRS, name="node-1", address=forged),
        ):
            refusal = incompatibility(MINE, theirs)
            assert refusal is not None
            self.assertEqual(len(str(refusal).splitlines()), 1)
            self.assertLess(len(str(refusal)), 1000)

    @examples(150)
    @given(handshakes, handshakes)
    def test_both_ends_agree(self, one: Handshake, other: Handshake) -> None:
        """Both ends decide alike, so that neither uses a connection that the other refuses."""
        here, there = incompatibility(one, other), incompatibility(other, one)
        self.assertEqual(here and here.reason, there and there.reason)


class SameNameTests(SynchronousTestCase):
    """Two nodes have the same name, and one of them must stop."""

    def test_same_name(self) -> None:
        """Clients, and a node that connects to itself, are not such nodes."""
        self.assertTrue(same_name_elsewhere(MINE, replace(THEIRS, name="node-1")))
        self.assertFalse(same_name_elsewhere(MINE, THEIRS))
        self.assertFalse(same_name_elsewhere(MINE, MINE))
        self.assertFalse(same_name_elsewhere(CLIENT, replace(CLIENT, address="elsewhere:1")))

    def test_the_younger_goes(self) -> None:
        """The node that started later must stop."""
        old, young = replace(MINE, started_ms=500), replace(THEIRS, name="node-1", started_ms=9000)
        self.assertTrue(came_later(young, old))
        self.assertFalse(came_later(old, young))

    def test_equally_young(self) -> None:
        """If both started at the same time, the identity decides."""
        one, other = replace(MINE, started_ms=7), replace(THEIRS, name="node-1", started_ms=7)
        self.assertNotEqual(came_later(one, other), came_later(other, one))

    @examples(80)
    @given(handshakes, handshakes)
    def test_never_both(self, one: Handshake, other: Handshake) -> None:
        """The two nodes never both stop."""
        both = (came_later(one, other), came_later(other, one))
        self.assertNotEqual(both, (True, True))
        if (one.started_ms, one.identity) != (other.started_ms, other.identity):
            self.assertIn(True, both)


class ArgumentsTests(SynchronousTestCase):
    """The handshake as the arguments of `Hello`."""

    @examples(80)
    @given(
        st.builds(
            Handshake,
            version_min=st.integers(0, MAX),
            version_max=st.integers(0, MAX),
            cluster_id=texts,
            name=texts,
            identity=texts,
            address=texts,
            started_ms=st.integers(0, MAX),
            features=st.lists(texts, max_size=4).map(tuple),
        )
    )
    def test_round_trip(self, handshake: Handshake) -> None:
        """A handshake arrives unchanged."""
        asked = Hello.makeArguments(handshake.arguments(), None)
        answered = Hello.makeResponse(handshake.arguments(), None)
        asked_box, answer_box = BoxReader(WIDE_OPEN).feed(write_box(asked) + write_box(answered))
        arguments = Hello.parseArguments(asked_box, None)
        self.assertEqual(Handshake.from_arguments(arguments), handshake)
        answer = Hello.parseResponse(answer_box, None)
        self.assertEqual(Handshake.from_arguments(answer), handshake)

    def test_length(self) -> None:
        """The longest host name is accepted. A longer text is refused, because each connection
        keeps the handshake."""
        longest = "h" * 253 + ":65535"
        features = ("f" * TEXT_LENGTH_MAX,) * FEATURES_MAX
        handshake = replace(MINE, address=longest, features=features)
        self.assertEqual(Handshake.from_arguments(handshake.arguments()), handshake)
        too_long = "x" * (TEXT_LENGTH_MAX + 1)
        for changes in (
            {"cluster_id": too_long},
            {"name": too_long},
            {"identity": too_long},
            {"address": too_long},
            {"features": (too_long,)},
            {"features": ("",) * (FEATURES_MAX + 1)},
        ):
            with self.assertRaises(MalformedRequest):
                Handshake.from_arguments(MINE.arguments() | changes)

    def test_defaults(self) -> None:
        """The default handshake is that of a client."""
        self.assertEqual((CLIENT.version_min, CLIENT.version_max), (PROTOCOL_VERSION,) * 2)
        self.assertEqual(
            CLIENT.arguments(),
            {
                "version_min": PROTOCOL_VERSION, "version_max": PROTOCOL_VERSION,
                "cluster_id": "", "name": "", "identity": "", "address": "",
                "zone": "", "started_ms": 0, "features": (), "lineages": None, "revoked": None,
                "library": None,
            },
        )  # fmt: skip

    def test_display_name(self) -> None:
        """The log shows which node is meant."""
        self.assertEqual(MINE.display_name, "node-1 at 10.0.0.1:8001")
        self.assertEqual(Handshake(name="node-1").display_name, "node-1")
        self.assertEqual(CLIENT.display_name, "this client")
