"""A client's addresses lead to two clusters."""

from __future__ import annotations

import os
from random import Random
from unittest.mock import patch

from twisted.logger import capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from kvtwist import aio, blocking
from kvtwist.client.connections.cluster_choice import WAIT_SECONDS
from kvtwist.core.address import Address
from kvtwist.core.cluster.cluster_ids import Vote, majority
from kvtwist.errors import ConfigurationError, Unavailable
from tests.cluster import MemoryCluster, ip_of


class ChoiceCase(SynchronousTestCase):
    """node-3 has come back as a cluster of its own."""

    def setUp(self):
        self.cluster = MemoryCluster(partitions=2)
        self.cluster.found()
        self.split()

    def split(self):
        self.cluster.crash(3)
        self.cluster.start_node(3, founders=())
        self.ours, self.other = (self.cluster.nodes[n].cluster.founded().cluster_id for n in (1, 3))

    def result(self, deferred):
        return self.cluster.network.result_of(deferred)

    def chosen(self, *numbers, **options):
        began = self.cluster.network.clock.now
        found = self.result(self.cluster.client(*numbers, **options).topology())
        self.seconds = self.cluster.network.clock.now - began
        return found.cluster_id

    def freeze(self, *numbers, seconds=60.0):
        for number in numbers:
            host = self.cluster.network.host(ip_of(number))
            host.freeze()
            self.cluster.network.clock.after(seconds, lambda each: each.thaw(), host)


class MajorityTests(ChoiceCase):
    def test_the_unknown_node_answers_first(self):
        self.freeze(1, 2, seconds=0.3)
        with capturedLogs() as events:
            self.assertEqual(self.chosen(3, 1, 2), self.ours)
        (line,) = [each for each in map(formatEvent, events) if "2 clusters" in each]
        self.assertIn(f"{self.other[:8]} (10.0.0.3:8001): this client uses {self.ours[:8]}", line)

    def test_a_tie_names_both(self):
        client = self.cluster.client(1, 3, timeout_seconds=0.3)
        for call in (client.put("k", "v"), client.change_map("pause")):
            error = self.assertRaises(Unavailable, self.result, call)
            self.assertIn(f"{self.ours[:8]} (10.0.0.1:8001) and {self.other[:8]}", str(error))
        self.cluster.crash(3)
        self.assertEqual(self.result(client.with_timeout(3).topology()).cluster_id, self.ours)

    def test_two_addresses_of_one_node(self):
        votes = [Vote(Address(f"host-{at}", 1), node, node) for at, node in enumerate("aab")]
        self.assertEqual(majority(votes), "")

    def test_a_majority_does_not_wait(self):
        self.freeze(3)
        self.assertEqual(self.chosen(), self.ours)
        self.assertLess(self.seconds, 0.05)

    def test_closed_ports_cost_no_time(self):
        self.cluster.crash(2)
        self.cluster.crash(3)
        self.assertEqual(self.chosen(), self.ours)
        self.assertLess(self.seconds, 0.05)

    def test_one_member_is_enough(self):
        self.freeze(2, 3)
        self.assertEqual(self.chosen(), self.ours)
        self.assertLess(self.seconds, WAIT_SECONDS + 0.05)
        self.assertEqual(self.chosen(timeout_seconds=0.1), self.ours)

    def test_a_short_call_behind_a_long_one(self):
        self.freeze(2, 3)
        client = self.cluster.client()
        client.topology()
        self.cluster.run(0.05)
        self.assertEqual(self.result(client.with_timeout(0.1).topology()).cluster_id, self.ours)

    def test_closed_while_it_waits(self):
        self.freeze(2, 3)
        client = self.cluster.client()
        call = client.topology()
        self.cluster.run(0.1)
        client.close()
        self.assertIn("closed", str(self.failureResultOf(call, Unavailable).value))

    def test_connected_before_the_bootstrap(self):
        """The handshakes of the members name no cluster, and they still count."""
        self.cluster = MemoryCluster(partitions=2)
        self.cluster.start(1, 2)
        clients = [self.cluster.client(random=Random(seed).random) for seed in range(4)]
        self.cluster.run(0.1)
        self.cluster.start(3)
        self.cluster.run(1.0)
        self.split()
        self.cluster.run(2.0)
        self.assertEqual({self.result(each.topology()).cluster_id for each in clients}, {self.ours})


class ExpectedIdTests(ChoiceCase):
    def test_it_decides(self):
        self.assertEqual(self.chosen(cluster_id=self.other), self.other)
        self.freeze(2)
        self.assertEqual(self.chosen(3, 2, 1, cluster_id=self.ours[:8].upper()), self.ours)
        self.assertLess(self.seconds, 0.05)

    def test_only_the_unknown_node_answers(self):
        with patch.dict(os.environ, KVTWIST_CLUSTER_ID=self.ours[:8]):
            error = self.assertRaises(Unavailable, self.chosen, 3, timeout_seconds=0.3)
            self.assertIn(f"cluster {self.other[:8]}, not to {self.ours[:8]}", str(error))
            self.assertEqual(self.chosen(3, cluster_id=""), self.other)

    def test_mirrors_follow_no_other_cluster(self):
        client = self.cluster.client(cluster_id=self.ours, timeout_seconds=0.3)
        self.result(client.topology())
        self.cluster.crash(1)
        self.cluster.crash(2)
        self.assertIsNone(self.result(client._kv.successor.find()))

    def test_bad_ids(self):
        for make, peers in ((self.cluster.client, 1), (aio.Client, ":1"), (blocking.Client, ":1")):
            for bad in ("abc", "production", "a" * 33, "a" * 8 + "\n", "\udcff"):
                self.assertRaises(ConfigurationError, make, peers, cluster_id=bad)
            self.assertRaises(TypeError, make, peers, cluster_id=12345678)
            with patch.dict(os.environ, KVTWIST_CLUSTER_ID="x"):
                error = self.assertRaises(ConfigurationError, make, peers)
                self.assertIn("KVTWIST_CLUSTER_ID", str(error))
