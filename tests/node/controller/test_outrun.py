"""A replica catches up under writes that outrun the copy of a shared log, as it does with each."""

from functools import partial
from itertools import count

from twisted.internet.task import LoopingCall

from kvtwist.core.cluster.groups import SHARED
from kvtwist.core.controller import rows
from kvtwist.errors import HasLeft, NotLeader
from kvtwist.node.controller import controller, sealing
from kvtwist.node.replication.host import ReplicaHost
from kvtwist.node.replication.log import compaction
from tests.durable import salvaged_values, shorten_logs
from tests.node.controller.test_layouts import KEYS, PARTITIONS, LayoutCase

MIB = 1 << 20
VALUE_BYTES = 1 << 16
NAMES = [f"{{{key}}}{at}" for at in range(16) for key in KEYS]


class OutrunCase(LayoutCase):
    """A copy of everything takes 4 s, in which clients write 1.6 MiB. A leader keeps 1 MiB."""

    groups = "auto"
    has_crashed = True

    def setUp(self):
        super().setUp()
        shorten_logs(self, 4)
        self.patch(compaction, "HELD_LOG_FACTOR", 1)
        self.patch(compaction, "CATCH_UP_LOGS_BYTES_MAX", MIB)
        self.patch(sealing, "OUTRUN_SECONDS", 25)
        self.patch(rows, "NEW_REPLICA_SILENT_SECONDS_MAX", 10)
        self.result(self.client.change_map("set", "rate", str(MIB)))
        self.result(self.client.change_map("set", "leaders", "node:node-1"))
        if self.has_crashed:
            self.cluster.crash(3)
        self.written, self.failed = dict.fromkeys(NAMES, bytes(VALUE_BYTES)), []
        self.result(self.client.put_many(self.written))
        self.writing = LoopingCall(self.write, count())
        self.writing.clock = self.host
        self.writing.start(0.16)
        self.run_for(2)

    def write(self, numbers):
        number = next(numbers)
        name = NAMES[number % len(NAMES)]
        self.written[name] = value = (b"%d" % number).ljust(VALUE_BYTES)
        self.client.put(name, value).addErrback(self.failed.append)

    def replace(self):
        self.join(3, replace=True)

    def replace_by_node_4(self):
        self.join(4)
        self.run_for(12)
        self.result(self.client.change_map("remove", "node-3"))

    def until_spread(self, *successors, empty=()):
        self.until(lambda: not self.map.is_shared, 60, 0.05)
        row, origin = self.map.groups[SHARED], self.map.origin
        numbers = [int(row.member_of(id)[-1]) for id in origin.voters]
        self.assertEqual(numbers, [*successors, *empty])
        self.assertEqual(origin.empty, origin.voters[len(successors) :])

    def until_left_empty(self):
        self.cluster.start_node(3)
        self.until_spread(1, 2, empty=[3])

    def assert_recovers(self, number=3, drained=None):
        """The layout does not change until that node has all its replicas."""

        def has_moved():
            groups = [*map(self.map.row_of, range(PARTITIONS))]
            return all(row.replica_of(f"node-{number}") and not row.is_under_way for row in groups)

        origin = self.map.origin
        self.until(lambda: has_moved() and self.status()["complete"] == PARTITIONS, 40, 0.5)
        self.assertEqual(self.map.origin, origin)
        if drained:
            errors, name = self.cluster.fatal_errors, f"node-{drained}"
            self.until(lambda: name in errors, step=0.1)
            self.assertIsInstance(errors.pop(name), HasLeft)
            self.cluster.crash(drained)
        self.until_shared(self.map.layout == "one", 30)
        self.writing.stop()
        self.run_for(3)
        self.assertEqual(self.failed, [])
        values = salvaged_values(self.cluster.disks[number])
        self.assertTrue(all(values[name.encode()] == each for name, each in self.written.items()))
        self.assert_sound()


class EachTests(OutrunCase):
    groups = "each"

    def test_a_replaced_node(self):
        self.replace()
        self.assert_recovers()


class SharedTests(OutrunCase):
    def test_a_replaced_node(self):
        self.replace()
        self.until_spread(1, 2)
        self.assert_recovers()

    def test_a_voter_that_was_away(self):
        self.want("one")
        self.until_left_empty()
        self.assert_recovers()

    def test_another_member_replaces_a_dead_one(self):
        self.replace_by_node_4()
        self.until_spread(1, 2)
        self.assert_recovers(4)

    def test_the_dead_one_returns_to_a_leader_that_has_missed_the_switch(self):
        """They were a majority of the shared log, so they could confirm outdated reads."""

        def can_follow(host, topology):
            return host._name != "node-3" and (topology.is_shared or host._name != "node-1")

        self.patch(ReplicaHost, "can_follow", can_follow)
        self.replace_by_node_4()
        self.until_spread(1, 2)
        self.writing.stop()
        self.cluster.start_node(3)
        self.run_for(10)
        reading = self.replicas(1).partitions[0].read(NAMES[0].encode())
        self.run_for(1)
        self.failureResultOf(reading, NotLeader)

    def test_a_switch_to_each(self):
        self.replace()
        self.want("each")
        self.until_spread(1, 2)
        self.assert_recovers()

    def test_the_empty_voter_makes_a_majority(self):
        self.until_left_empty()
        self.until_shared(False)
        self.writing.stop()
        self.run_for(0.2)
        self.cluster.crash(1)
        self.cluster.crash(3)
        self.cluster.start_node(3)
        self.run_for(15)
        found = self.outcome(self.client.get_many(NAMES))
        self.assertTrue(all(found[name].value == each for name, each in self.written.items()))

    def test_status_while_the_switch_waits(self):
        lost = self.map.groups[SHARED].replica_of("node-3")
        self.replace()
        self.until(
            lambda: self.map.groups[SHARED].replica_of("node-3") not in (None, lost), step=0.1
        )
        self.result(self.client.change_map("pause"))
        note = "writes have outrun a snapshot of partitions 0 to 3 for node-3"
        self.run_for(3)
        self.assertNotIn(note, str(self.status()["notes"]))
        self.run_for(3)
        self.assertIn(note, str(self.status()["notes"]))
        self.assertRegex(str(self.status()["notes"]), "the switch waits until .* is not paused")
        self.assertTrue(self.map.is_shared)

    def test_a_switch_that_fails_after_the_move_is_given_up(self):
        """No copy is left that status could describe. Later the move begins again."""
        held = self.hold_reports(2)
        self.replace()
        self.until(lambda: self.map.seal, 30, 0.1)
        self.run_for(3)
        self.assertEqual(self.map.groups[SHARED].members, ("node-1", "node-2"))
        note = "writes have outrun a copy of the shared Raft log: the switch waits"
        self.assertIn(note, str(self.status()["notes"]))
        self.until(lambda: self.map.groups[SHARED].replica_of("node-3"), 30, 0.5)
        held.clear()
        self.until_spread(1, 2)
        self.assertNotIn(note, str(self.status()["notes"]))


class Version5Tests(OutrunCase):
    def found(self):
        self.cluster.start_node = partial(self.cluster.start_node, cluster_version_max=5)
        super().found()

    def test_a_replaced_node(self):
        self.replace()
        self.until_spread(1, 2)
        self.assert_recovers()
        self.assertEqual(self.map.cluster_version, 5)


class DrainTests(OutrunCase):
    """node-4 takes the place of a node that runs."""

    groups = "one"
    has_crashed = False

    def drain(self, number=3):
        self.join(4)
        self.run_for(1)
        self.until(lambda: "node-4" in self.map.active, step=0.1)
        self.result(self.client.change_map("decommission", f"node-{number}"))

    def test_it_keeps_its_replica_until_the_switch(self):
        self.drain()
        self.until_spread(1, 2, 3)
        self.assert_recovers(4, drained=3)

    def test_the_leader(self):
        self.drain(1)
        self.until_spread(1, 2, 3)
        self.assert_recovers(4, drained=1)

    def test_a_slow_disk_that_reports_in_time(self):
        self.patch(controller, "too_slow", lambda _: {"node-3"})
        self.want("each")
        self.join(4)
        self.until_spread(1, 2, 3)


class GrowthTests(OutrunCase):
    """Two new replicas are added at once."""

    size = 1
    has_crashed = False

    def test_from_one_replica_to_three(self):
        self.join(2)
        self.join(3)
        self.until_spread(1)
        self.assert_recovers()
