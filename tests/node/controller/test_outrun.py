"""A replica catches up under writes that outrun the copy of a shared log, as it does with each."""

from itertools import count

from twisted.internet.task import LoopingCall

from kvtwist.core.cluster.groups import SHARED
from kvtwist.errors import NotLeader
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

    def setUp(self):
        super().setUp()
        shorten_logs(self, 4)
        self.patch(compaction, "HELD_LOG_FACTOR", 1)
        self.patch(compaction, "CATCH_UP_LOGS_BYTES_MAX", MIB)
        self.result(self.client.change_map("set", "rate", str(MIB)))
        self.result(self.client.change_map("set", "leaders", "node:node-1"))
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

    def until_left_empty(self, name="node-3"):
        self.until(lambda: not self.map.is_shared, 30, 0.05)
        self.assertEqual(self.map.origin.empty, (self.map.groups[SHARED].replica_of(name),))

    def assert_recovers(self, number=3):
        self.until(lambda: self.status()["complete"] == PARTITIONS, 30, 0.5)
        self.until_shared(self.map.layout == "one")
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
        self.until_left_empty()
        self.assert_recovers()

    def test_a_voter_that_was_away(self):
        self.want("one")
        self.cluster.start_node(3)
        self.until_left_empty()
        self.assert_recovers()

    def test_another_member_replaces_a_dead_one(self):
        self.replace_by_node_4()
        self.until_left_empty("node-4")
        self.assert_recovers(4)

    def test_the_dead_one_returns_to_a_leader_that_has_missed_the_switch(self):
        """They were a majority of the shared log, so they could confirm outdated reads."""

        def can_follow(host, topology):
            return host._name != "node-3" and (topology.is_shared or host._name != "node-1")

        self.patch(ReplicaHost, "can_follow", can_follow)
        self.replace_by_node_4()
        self.until_left_empty("node-4")
        self.writing.stop()
        self.cluster.start_node(3)
        self.run_for(10)
        self.assertTrue(any(self.replicas(each).replica(SHARED).leads for each in (2, 4)))
        reading = self.replicas(1).partitions[0].read(NAMES[0].encode())
        self.run_for(1)
        self.failureResultOf(reading, NotLeader)

    def test_the_dead_one_returns_during_the_seal(self):
        self.hold_reports(2)
        self.replace_by_node_4()
        self.until(lambda: self.map.seal, 30, 0.05)
        self.cluster.start_node(3)
        self.until(lambda: self.cluster.nodes[3].cluster.saved.seal)
        self.status()
        self.until(lambda: not self.map.seal)
        self.assertEqual(self.map.groups[SHARED].leaving[0].member, "node-3")
        self.assertEqual(self.replicas(3).stopped(), {})
        self.assert_sound()

    def test_a_switch_to_each(self):
        self.replace()
        self.want("each")
        self.until_left_empty()
        self.assert_recovers()

    def test_the_empty_voter_makes_a_majority(self):
        self.replace()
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
        self.assertTrue(self.map.is_shared)
