"""What is still to come, and what would move."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.cluster.groups import group_of
from kvtwist.core.cluster.topology import Topology
from kvtwist.core.controller.goal import goal, remaining, seconds_left
from kvtwist.core.controller.members import decommission, join
from kvtwist.core.controller.seen import Seen
from tests.core.cluster.test_groups import topology
from tests.core.controller.planned_cluster import PlannedCluster, new_member


def gets(map_of: Topology) -> Counter[str]:
    return Counter(name for each in remaining(map_of) for name in each.gets)


class GoalTests(SynchronousTestCase):
    def assert_right(self, before: Topology) -> None:
        """The planner does exactly what was foretold."""
        cluster = PlannedCluster(before)
        after = cluster.settle()
        rows = [after.groups[group_of(at)].members for at in range(after.settings.partitions)]
        self.assertEqual(goal(before), rows)
        copies = sum(cluster.copies[group_of(at)] for at in range(after.settings.partitions))
        self.assertEqual(gets(before).total(), copies)
        self.assertEqual(remaining(after), [])

    def test_nothing(self) -> None:
        for size in (1, 2, 3, 5):
            self.assertEqual(remaining(topology(size)), [])

    def test_join(self) -> None:
        """A new member gets its share. Others hardly get anything."""
        for size in (3, 5):
            joined = join(topology(size), new_member(size + 1), Seen())
            self.assert_right(joined)
            self.assertEqual(gets(joined).most_common(1)[0][0], f"node-{size + 1}")

    def test_leave(self) -> None:
        """The replicas of a member that leaves go to others."""
        leaving = decommission(topology(5), ["node-2", "node-4"])
        self.assert_right(leaving)
        self.assertNotIn("node-2", gets(leaving))

    def test_growing_from_one(self) -> None:
        """A second member gets nothing. With the third, both do."""
        second = join(topology(1), new_member(2), Seen())
        self.assertEqual(remaining(second), [])
        third = join(second, new_member(3), Seen())
        self.assert_right(third)
        self.assertEqual(gets(third), {"node-2": 16, "node-3": 16})

    def test_under_way(self) -> None:
        """What the map has already is still to come until the group has done it."""
        joined = join(topology(3), new_member(4), Seen())
        cluster = PlannedCluster(joined)
        while not any(row.is_under_way for row in cluster.topology.groups.values()):
            cluster.wait(1)
            cluster.plan()
        self.assertEqual(gets(cluster.topology), gets(joined))
        self.assertTrue(any(each.is_under_way for each in remaining(cluster.topology)))

    def test_time(self) -> None:
        """More data and a lower rate take longer."""
        joined = replace(decommission(topology(4), ["node-4"]), move_bytes_per_second=1000)
        changes = remaining(joined)
        without_data = seconds_left(joined, changes, {})
        self.assertGreater(without_data, 0)
        most = max(gets(joined).values())
        sizes = dict.fromkeys(range(16), 1000)
        self.assertEqual(seconds_left(joined, changes, sizes), without_data + most)
        self.assertEqual(seconds_left(joined, [], sizes), 0)
