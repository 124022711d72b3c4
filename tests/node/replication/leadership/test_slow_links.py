"""Clusters in which the link of a node is narrow or long. The matrix of sick nodes has more."""

from twisted.logger import capturedLogs, formatEvent

from kvtwist.node.controller.gossip import MapGossip
from kvtwist.node.replication.leadership.link_speeds import LinkSpeeds
from tests.cluster import ip_of
from tests.inside import partitions_of
from tests.node.replication.leadership.test_slow_disks import LeadershipCase

VALUE = bytes(5000)


class SharedLogTests(LeadershipCase):
    groups = "one"

    def setUp(self):
        super().setUp()
        self.before = self.leads()
        self.leader = max(self.before, key=self.before.get)
        self.name, self.network = f"node-{self.leader}", self.cluster.network

    def write(self, seconds):
        """Return the number of failed puts. The leader must send 100 kB a second to each."""
        errors = []
        for at in range(20 * seconds):
            self.client.put(f"key-{at % 40}", VALUE).addErrback(errors.append)
            self.cluster.run(0.05)
        return len(errors)

    def narrow(self):
        self.network.slow_hosts[ip_of(self.leader)] = 40_000

    def delay(self, *steps):
        usual, ip = type(self.network).delay_seconds(self.network, "", ""), ip_of(self.leader)
        for seconds in steps:
            self.network.delay_seconds = lambda *ends, far=seconds: far if ip in ends else usual
            self.write(1)

    def test_a_narrow_link_hands_over_until_it_is_repaired(self):
        self.narrow()
        with capturedLogs() as logs:
            self.write(10)
        self.assertIn(f"{self.name} gives up leadership: a round", str([*map(formatEvent, logs)]))
        self.assertEqual((self.write(5), self.leads()[self.leader]), (0, 0))
        self.cluster.run(90)  # it catches up, but would fail again
        self.assertEqual(self.leads()[self.leader], 0)
        status = self.status()
        self.assertIn(f"{self.name} has a slow link", status["summary"]["text"])
        self.assertRegex(str(status["notes"]), rf"{self.name} carries only [34]\d KB a second")
        self.network.slow_hosts.clear()
        self.cluster.run(60 + 20)  # until the next probe, and as long as the probes must be fast
        self.assertEqual(self.leads(), self.before)
        self.assertEqual(self.status()["summary"]["level"], "good")

    def test_a_long_round_trip_hands_over(self):
        self.delay(0.15, 0.3)
        self.write(6)
        self.cluster.run(10)
        self.assertEqual(self.leads()[self.leader], 0)
        notes = str(self.status()["notes"])
        self.assertIn(f"{self.name} needs at least 0.6 s for a round trip", notes)

    def test_distance_keeps_a_preferred_leader_and_blocks_no_switch(self):
        self.result(self.client.change_map("set", "leaders", f"node:{self.name}"))
        self.delay(0.12, 0.24)
        self.write(15)
        self.assertEqual(self.leads(), self.before)
        self.assertTrue(partitions_of(self.cluster.nodes[self.leader])._host.can_switch)

    def test_an_idle_link_is_not_judged(self):
        self.delay(0.15)
        self.cluster.run(5)
        usual = self.network.delay_seconds
        self.network.delay_seconds = lambda *ends: 2 * usual(*ends)
        self.cluster.run(20)
        self.assertEqual(self.leads(), self.before)

    def late_members(self):
        """Return a set that collects all members that anyone reports as late from now on."""
        late, look = set(), LinkSpeeds.look

        def noting(speeds, *arguments):
            look(speeds, *arguments)
            late.update(speeds.report.late_members)

        self.patch(LinkSpeeds, "look", noting)
        return late

    def test_only_members_that_are_not_busy_report_late_pings(self):
        late = self.late_members()
        for seconds in (0.15, 0.3, 0.45, 0.6, 0.6, 0.6, 0.6):
            for node in self.cluster.nodes.values():
                partitions_of(node)._host._transport.connections.announce_busy()
            self.delay(seconds)
        self.assertEqual(late, set())
        self.write(5)
        self.assertIn(self.name, late)

    def test_a_pause_does_not_make_a_member_late(self):
        late, host = self.late_members(), self.network.host(ip_of(self.leader))
        for seconds in (0.7, 1.4, 2.1, 2.8):
            host.freeze()
            self.cluster.run(seconds)
            host.thaw()
            self.write(2)
        self.assertEqual(late, set())

    def test_it_stays_without_a_majority_of_the_others(self):
        self.cluster.crash(self.leader % 3 + 1)
        self.delay(0.15, 0.3)
        self.write(10)
        self.assertEqual(self.leads()[self.leader], self.before[self.leader])

    def test_without_reports_of_links_it_stays_and_status_shows_its_lag(self):
        arguments = MapGossip._arguments
        self.patch(MapGossip, "_arguments", lambda *given: arguments(*given) | {"link_state": None})
        self.network.slow_hosts[ip_of(self.leader)] = 80_000
        for client in [self.cluster.client() for _ in range(3)]:  # each has a connection
            for at in range(60):
                client.put(f"key-{at}", VALUE).addErrback(lambda _: None)
        self.cluster.run(4)
        self.assertEqual(self.leads(), self.before)
        status = self.status()
        self.assertIn(f"{self.name} sends its log", status["summary"]["text"])
        lags = {each["name"]: each["lag"] for each in status["nodes"]}
        self.assertGreater(lags.pop(self.name), 10)
        self.assertEqual([*lags.values()], [0, 0])

    def test_it_campaigns_if_it_is_needed(self):
        self.delay(0.15, 0.3)
        self.write(6)
        successor = max(leads := self.leads(), key=leads.get)
        (third,) = {1, 2, 3} - {successor, self.leader}
        with self.network.cut(ip_of(successor), ip_of(third)):
            self.result(self.client.with_timeout(20).put("only on two", "1"))
            self.cluster.crash(successor)
        self.assertEqual(self.result(self.client.with_timeout(20).get("only on two")).value, b"1")
