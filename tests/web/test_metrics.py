"""``/metrics`` of simulated clusters, and its text format."""

from __future__ import annotations

import shutil
import subprocess

from twisted.trial.unittest import SkipTest, SynchronousTestCase

from kvtwist.core.address import Address
from kvtwist.core.status.histogram import Histogram
from kvtwist.core.status.metrics import COUNTER, HISTOGRAM, Metric, gauge
from kvtwist.errors import DiskFull
from kvtwist.node.limits import Limits
from kvtwist.web.metrics import metrics_reply
from tests.cluster import MemoryCluster, ip_of
from tests.durable import DurableCluster
from tests.web.metrics import Values, read_metrics, total
from tests.web.test_node import HTTP_PORT, get

PARTITIONS = 16
LED = "kvtwist_led_partitions"


def text_of(*metrics: Metric) -> str:
    text = metrics_reply(metrics).body
    assert isinstance(text, str)
    return text


class FormatTests(SynchronousTestCase):
    """The text for Prometheus."""

    def test_gauge(self) -> None:
        """A value without labels."""
        lines = ["# HELP a_b Is a b.", "# TYPE a_b gauge", "a_b 0.25", ""]
        self.assertEqual(text_of(gauge("a_b", "Is a b.", 0.25)).split("\n"), lines)

    def test_labels(self) -> None:
        """Labels are escaped."""
        metric = Metric("x_total", COUNTER, "X.", {("a", 'b"\\\n'): 3}, ("one", "two"))
        self.assertIn('x_total{one="a",two="b\\"\\\\\\n"} 3\n', text_of(metric))

    def test_large_numbers(self) -> None:
        """Counters stay exact, up to a million million."""
        self.assertIn("a 123456789012\n", text_of(gauge("a", "A.", 123_456_789_012)))

    def test_histogram(self) -> None:
        """Each bucket counts the ones before it, too."""
        histogram = Histogram()
        for seconds in (0.0005, 0.0015, 60.0):
            histogram.add(seconds)
        text = text_of(Metric("t_seconds", HISTOGRAM, "T.", {(): histogram}))
        for line in (
            't_seconds_bucket{le="0.001"} 1',
            't_seconds_bucket{le="0.002"} 2',
            't_seconds_bucket{le="10"} 2',
            't_seconds_bucket{le="+Inf"} 3',
            "t_seconds_sum 60.002",
            "t_seconds_count 3",
        ):
            self.assertIn(f"{line}\n", text)


class ClusterMetricsTests(SynchronousTestCase):
    """Three nodes, and what they count."""

    def setUp(self) -> None:
        self.cluster = DurableCluster(3, PARTITIONS)
        for number in (1, 2, 3):
            self.start(number)
        self.cluster.run(8.0)
        self.client = self.cluster.client()

    def start(self, number: int) -> None:
        self.cluster.start_node(number, http=Address(ip_of(number), HTTP_PORT))

    def metrics(self, number: int) -> Values:
        status, text = get(self.cluster, number, "/metrics")
        self.assertEqual(status, 200)
        return read_metrics(text)

    def led(self, *numbers: int) -> tuple[float, float]:
        """How many partitions these nodes lead: complete ones, and others."""
        seen = [self.metrics(number) for number in numbers]
        complete = sum(each[f'{LED}{{replicas="complete"}}'] for each in seen)
        return complete, sum(each[f'{LED}{{replicas="missing"}}'] for each in seen)

    def test_healthy(self) -> None:
        """The leaders together lead all partitions and have all keys."""
        for number in range(10):
            self.cluster.network.result_of(self.client.put(f"key-{number}", "value"))
        self.assertEqual(self.led(1, 2, 3), (PARTITIONS, 0))
        seen = [self.metrics(number) for number in (1, 2, 3)]
        self.assertEqual(sum(each["kvtwist_keys"] for each in seen), 10)
        puts = sum(each['kvtwist_requests_total{command="Put",outcome="done"}'] for each in seen)
        self.assertEqual(puts, 10)
        for each in seen:
            self.assertEqual(each["kvtwist_ready"], 1)
            self.assertEqual(each["kvtwist_partitions"], PARTITIONS)
            self.assertEqual(total(each, "kvtwist_member_alive"), 2)
            self.assertGreater(total(each, "kvtwist_round_trip_seconds"), 0)
            self.assertGreater(each["kvtwist_sync_seconds_count"], 0)
            self.assertEqual(each['kvtwist_connections{kind="member"}'], 4)

    def test_lost_node(self) -> None:
        """After an election all partitions are led again, and each misses a replica."""
        won = sum(total(self.metrics(number), "kvtwist_leaderships_total") for number in (1, 2))
        self.cluster.crash(3)
        self.cluster.run(3.0)
        self.assertEqual(self.led(1, 2), (0, PARTITIONS))
        seen = self.metrics(1)
        self.assertEqual(seen['kvtwist_member_alive{member="node-3"}'], 0)
        self.assertNotIn('kvtwist_round_trip_seconds{member="node-3"}', seen)
        now = sum(total(self.metrics(number), "kvtwist_leaderships_total") for number in (1, 2))
        self.assertGreater(now, won)

    def test_lost_majority(self) -> None:
        """A node without a majority leads nothing."""
        for number in (2, 3):
            self.cluster.crash(number)
        self.cluster.run(3.0)
        self.assertEqual(self.led(1), (0, 0))
        self.assertGreater(total(self.metrics(1), "kvtwist_leaderships_lost_total"), 0)

    def test_full_disk(self) -> None:
        """A node with a full disk leads nothing, and the others lead everything."""
        self.cluster.disks[1].problem = DiskFull("the disk is full")
        for number in range(20):
            self.client.put(f"key-{number}", "value").addErrback(lambda _: None)
        self.cluster.run(5.0)
        self.assertEqual(sum(self.led(1)), 0)
        self.assertEqual(sum(self.led(2, 3)), PARTITIONS)

    def test_refused(self) -> None:
        """What a node refuses is counted by the limit."""
        self.cluster.crash(1)
        self.cluster.limits = Limits(connections_per_address_max=1)
        self.start(1)
        self.cluster.run(2.0)
        clients = [self.cluster.client(1) for _ in range(30)]
        for client in clients:
            client.get("key").addErrback(lambda _: None)
        self.cluster.run(3.0)
        seen = self.metrics(1)
        self.assertGreater(seen['kvtwist_refused_total{limit="connections_per_address_max"}'], 0)

    def test_too_small(self) -> None:
        """A cluster with fewer nodes than wanted replicas is never complete."""
        cluster = DurableCluster(1, PARTITIONS)
        cluster.start_node(1, http=Address(ip_of(1), HTTP_PORT))
        cluster.run(2.0)
        seen = read_metrics(get(cluster, 1, "/metrics")[1])
        self.assertEqual(seen[f'{LED}{{replicas="missing"}}'], PARTITIONS)

    def test_memory(self) -> None:
        """Nodes in memory lead what they own."""
        cluster = MemoryCluster(2)
        for number in (1, 2):
            cluster.start_node(number, http=Address(ip_of(number), HTTP_PORT))
        cluster.run(2.0)
        seen = [read_metrics(get(cluster, number, "/metrics")[1]) for number in (1, 2)]
        self.assertEqual(sum(total(each, LED) for each in seen), 16)

    def test_not_founded(self) -> None:
        """A node that waits for others has metrics."""
        cluster = DurableCluster(3, PARTITIONS)
        cluster.start_node(1, http=Address(ip_of(1), HTTP_PORT))
        cluster.run(1.0)
        seen = read_metrics(get(cluster, 1, "/metrics")[1])
        self.assertEqual((seen["kvtwist_ready"], seen["kvtwist_partitions"]), (0, 0))

    def test_counters_begin_at_0(self) -> None:
        """Prometheus does not see the first event of a counter that was not there before."""
        cluster = DurableCluster(3, PARTITIONS)
        cluster.start_node(1, http=Address(ip_of(1), HTTP_PORT))
        cluster.run(1.0)
        seen = read_metrics(get(cluster, 1, "/metrics")[1])
        for counter in (
            'leaderships_total{cause="timeout"}',
            'leaderships_lost_total{cause="no majority"}',
            'snapshots_total{result="failed"}',
            'refused_total{limit="connections_max"}',
        ):
            self.assertEqual(seen.get(f"kvtwist_{counter}"), 0, counter)

    def test_promtool(self) -> None:
        """Prometheus' own check finds nothing to improve."""
        if shutil.which("promtool") is None:
            raise SkipTest("needs promtool, which comes with Prometheus")
        _, text = get(self.cluster, 1, "/metrics")
        checked = subprocess.run(
            ["promtool", "check", "metrics"], input=text, capture_output=True, text=True
        )
        self.assertEqual((checked.returncode, checked.stdout, checked.stderr), (0, "", ""))
