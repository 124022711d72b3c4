"""Values of the core as arguments of commands."""

from __future__ import annotations

from dataclasses import replace

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.address import Address
from kvtwist.core.cluster.bootstrap import BootstrapView
from kvtwist.core.cluster.topology import LOST, BootstrapRecord, ClusterSettings, Member
from kvtwist.errors import ConfigurationError, OutcomeUnknown
from kvtwist.wire.values import read_topology, read_view, write_topology, write_view

ME = Member("node-1", "1" * 32, Address("10.0.0.1", 8001))
SETTINGS = ClusterSettings(partitions=16, durable=True)
RECORD = BootstrapRecord((ME,), SETTINGS)
VIEWS = [
    BootstrapView(ME, (ME.address,), SETTINGS),
    BootstrapView(ME, (ME.address,), SETTINGS, restored="ab" * 32),
    BootstrapView(ME, (ME.address,), SETTINGS, RECORD.cluster_id, RECORD),
]


class ViewTests(SynchronousTestCase):
    """The answer to `GetBootstrapState`."""

    def test_round_trip(self) -> None:
        """It arrives unchanged."""
        for view in VIEWS:
            self.assertEqual(read_view(write_view(view)), view)

    def test_invalid_name(self) -> None:
        """An invalid name is refused, because it would appear in the log and on terminals."""
        for changes in ({"name": "node-1\x1b[2J"}, {"restored": "\x1b[2J"}):
            self.assertRaises(ConfigurationError, read_view, write_view(VIEWS[0]) | changes)

    def test_without_restored(self) -> None:
        """Without ``restored``, the node was not restored."""
        answer = write_view(VIEWS[1]) | {"restored": None}
        self.assertEqual(read_view(answer), VIEWS[0])


class TopologyTests(SynchronousTestCase):
    """The answer to `DescribeTopology`."""

    def test_what_has_changed(self) -> None:
        """Clients get the settings of today, and the state of each member."""
        members = (replace(ME, state=LOST, zone="a"),)
        topology = replace(
            RECORD.topology(),
            members=members,
            replicas_wanted=5,
            replicas_in_force=1,
            is_paused=True,
        )
        seen = read_topology(write_topology(topology))
        self.assertEqual((seen.members, seen.settings.replicas), (members, 5))
        self.assertEqual((seen.replicas_in_force, seen.is_paused), (1, True))

    def test_contradictions(self) -> None:
        """Each member has a state, which is a word."""
        answer = write_topology(RECORD.topology())
        for states in ([], ["active", "active"], ["\x1b[2J"]):
            self.assertRaises(OutcomeUnknown, read_topology, answer | {"states": states})
        self.assertRaises(OutcomeUnknown, read_topology, answer | {"zones": []})
