"""Clusters in which some or all nodes lack CPU time."""

from twisted.logger import capturedLogs, formatEvent

from tests.cluster import CLIENT_IP, ip_of
from tests.durable import replicas_of
from tests.node.replication.leadership.test_slow_disks import LeadershipCase
from tests.simulation.cores import cores
from tests.simulation.throttle import Throttle


class OwnLogsTests(LeadershipCase):
    def found(self):
        self.hosts = {each: self.cluster.network.host(ip_of(each)) for each in self.cluster.disks}
        running = self.enterContext(cores(self.hosts.values(), 0))
        self.cores = dict(zip(self.hosts, running, strict=True))
        super().found()

    def setUp(self):
        super().setUp()
        self.cluster.run(2.0)
        self.before = self.leads()
        self.busiest = max(self.before, key=self.before.get)

    def terms(self):
        return [each.raft.term for each in replicas_of(self.cluster.nodes[1]).all().values()]

    def test_a_throttled_node_hands_over_until_it_is_well(self):
        name, throttle = f"node-{self.busiest}", Throttle(self.hosts[self.busiest])
        with capturedLogs() as logs:
            self.assertEqual(self.write(3), [])
        self.assertEqual(self.leads()[self.busiest], 0)
        self.assertIn(f"{name} gives up leadership: it gets only", str([*map(formatEvent, logs)]))
        terms = self.terms()
        self.cluster.run(25)
        self.assertEqual(self.terms(), terms)
        status = self.status()
        self.assertIn(f"{name} is starved of CPU time", status["summary"]["text"])
        self.assertRegex(str(status["notes"]), rf"{name} gets only [45][.\d]* % of a CPU core")
        self.assertNotIn("disk", str([status["summary"], status["notes"]]))
        throttle.end()
        self.cluster.run(14)
        self.assertEqual(self.leads(), self.before)
        self.assertEqual(self.status()["summary"]["level"], "good")

    def test_the_others_name_it_until_it_is_dead(self):
        Throttle(self.hosts[self.busiest])
        self.cluster.run(4)
        with self.cluster.network.cut(CLIENT_IP, ip_of(self.busiest)):
            status = self.status()
        self.assertIn(f"node-{self.busiest} is starved of CPU time", str(status["summary"]))
        self.assertNotIn("--replace", str(status["notes"]))
        self.cluster.crash(self.busiest)
        self.cluster.run(10)
        self.assertNotIn("CPU", str(self.status()))

    def test_one_node_after_the_other(self):
        for number, host in self.hosts.items():
            throttle = Throttle(host)
            self.cluster.run(12)
            self.assertEqual(self.leads()[number], 0)
            throttle.end()

    def test_a_twentieth_of_a_core_without_pauses(self):
        self.cores[self.busiest].slowness = 20
        self.assertEqual(self.write(4, rate=400), [])
        self.assertEqual(self.leads()[self.busiest], 0)

    def test_leaders_stay_if_all_are_throttled(self):
        terms = self.terms()
        Throttle(*self.hosts.values())
        self.write(10, rate=8)
        self.assertEqual(self.terms(), terms)

    def test_the_busiest_of_equal_nodes_stays(self):
        terms, key = self.terms(), self.cluster.key_of(self.busiest)
        for core in self.cores.values():
            core.slowness = 20
        for _ in range(50):
            for _ in range(200):
                self.client.get(key).addErrback(lambda _: None)
            self.cluster.run(0.1)
        self.assertGreater(self.cores[self.busiest].busy_seconds, 4.5)
        self.assertLess(min(each.busy_seconds for each in self.cores.values()), 2.5)
        self.assertEqual(self.terms(), terms)

    def test_single_pauses_are_no_starvation(self):
        terms = self.terms()
        for _ in range(5):
            self.hosts[self.busiest].freeze()
            self.cluster.run(0.3)
            self.hosts[self.busiest].thaw()
            self.cluster.run(2)
        self.assertEqual(self.terms(), terms)


class SharedLogTests(OwnLogsTests):
    groups = "one"
