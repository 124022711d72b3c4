"""What ``kvcli status`` says about members that come, go or stay away."""

from __future__ import annotations

from dataclasses import replace

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.cluster.partition_map import PartitionMap
from kvtwist.core.cluster.topology import Topology
from kvtwist.core.controller.members import join
from kvtwist.core.status.member_notes import flapping_notes, notes
from kvtwist.core.status.slow_members import late_follower_notes
from tests.core.cluster.test_groups import topology
from tests.core.controller.planned_cluster import PlannedCluster, new_member


def notes_of(map_of: Topology) -> list[str]:
    """The notes while all members answer."""
    settings = replace(map_of.settings, replicas=map_of.replicas_wanted)
    rows = tuple(map(map_of.replicas, range(settings.partitions)))
    partition_map = PartitionMap(
        map_of.cluster_id,
        map_of.epoch,
        settings,
        map_of.members,
        rows,
        replicas_in_force=map_of.replicas_in_force,
    )
    return [*notes(partition_map, ())]


class NotesTests(SynchronousTestCase):
    def test_too_few_zones(self) -> None:
        """Three copies need three zones. A member without a zone is one of its own."""
        for zones, count in (("aab", 1), ("aa", 1), ("abc", 0), (("a", "a", "", ""), 0)):
            map_of = topology(len(zones), min(3, len(zones)), partitions=1)
            pairs = zip(map_of.members, zones, strict=True)
            members = tuple(replace(member, zone=zone) for member, zone in pairs)
            found = notes_of(replace(map_of, members=members))
            self.assertEqual(sum("some replicas share a zone" in each for each in found), count)

    def test_second_member(self) -> None:
        """It gets data when there is a third member, also if more replicas are wanted."""
        text = (
            "node-2 has no data until there are 3 members: 2 replicas would survive no more "
            "failures than 1"
        )
        for replicas in (3, 4, 5):
            cluster = PlannedCluster(topology(1, replicas, partitions=1))
            for number, expected in ((2, [text]), (3, []), (4, [])):
                cluster.topology = join(cluster.topology, new_member(number), cluster.seen)
                self.assertEqual(notes_of(cluster.settle()), expected, (replicas, number))


class ReporterTests(SynchronousTestCase):
    """One reporter may have the bad link itself. Several agree on a node."""

    def test_flapping(self) -> None:
        answer = {"flapping": ["c"]}
        (note,) = flapping_notes({"a": answer, "b": {}})
        self.assertRegex(note, "^c .* as a sees it: .* the link between them")
        (note,) = flapping_notes({"a": answer, "b": answer})
        self.assertRegex(note, "^c .* again and again: it restarts")

    def test_late_pings(self) -> None:
        (note,) = late_follower_notes({"c": {"a": 700}}, ())
        self.assertRegex(note, "^a's pings to c take 0.7 s: the link between them")
        (note,) = late_follower_notes({"c": {"a": 700, "b": 900}}, ())
        self.assertRegex(note, "^pings to c take 0.7 s: its link")
