"""A steady load of one client starves none of its other calls."""

from dataclasses import replace

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client.connections import links
from kvtwist.client.sending import window
from kvtwist.errors import KvtwistError, Unavailable
from tests.cluster import MemoryCluster


class StarvationCase(SynchronousTestCase):
    def begin(self, partitions):
        self.cluster = MemoryCluster(1, partitions=partitions)
        self.cluster.found()
        self.result, self.client = self.cluster.network.result_of, self.cluster.client()
        self.result(self.client.put("key", ""))
        self.done = 0

    def load(self, client, tasks, value):
        async def write(key):
            while not client._kv.links.is_stopped:
                try:
                    await client.put(key, value)
                    self.done += 1
                except KvtwistError:
                    await client._kv.links.pause(0.01)

        for at in range(tasks):
            Deferred.fromCoroutine(write(f"load-{at}"))
        self.cluster.run(0.5)
        self.assertGreater(self.done, 0)


class WindowTests(StarvationCase):
    def setUp(self):
        self.patch(window, "START_TOTAL", 2)
        self.patch(window, "ANSWERS_MAX", 2)
        self.begin(partitions=1)
        self.window = self.client._kv.runner.windows.by_kind[window.WRITES][0]

    def test_short_timeouts_pass_a_long_one_only_for_a_while(self):
        self.load(self.client.with_timeout(0.3), 8, "")
        for seconds in (5, 3600):
            self.assertTrue(self.result(self.client.with_timeout(seconds).put("key", ""), 0.1))

    def test_a_short_timeout_still_passes_a_burst(self):
        burst = [self.client.put(f"burst-{at}", "") for at in range(500)]
        self.assertTrue(self.result(self.client.with_timeout(0.05).put("key", "")))
        self.assertNoResult(burst[20])

    def test_served_requests_are_forgotten(self):
        self.load(self.client.with_timeout(0.3), 8, "")
        self.load(self.client.with_timeout(3600), 2, "")
        self.assertLess(len(self.window._deadlines), 25)


class ConnectionTests(StarvationCase):
    """The connection has room for ten of the values of the load."""

    def setUp(self):
        limits = replace(links.LIMITS, request_bytes_in_flight_max=1 << 20)
        self.patch(links, "LIMITS", limits)
        self.begin(partitions=32)
        self.cluster.network.bytes_per_second = 10 << 20
        self.load(self.client, 40, bytes(100_000))
        self.calls = self.client._kv.links.all()[0].connection.calls_in_flight

    def test_smaller_values_starve_no_large_one(self):
        self.assertTrue(self.result(self.client.put("key", bytes(700_000))))

    def test_a_small_request_passes_the_large_ones(self):
        self.assertGreater(len(self.calls._waiting_large), 5)
        waiting, got = self.calls._waiting_large[-1], self.client.get("key")
        self.assertIn(got, self.calls.all())
        self.assertNotIn(waiting, self.calls.all())

    def test_waiting_requests_end_without_a_node(self):
        waiting = self.client.put("key", bytes(700_000))
        self.assertIn(waiting, self.calls._waiting_large)
        self.cluster.crash(1)
        self.assertRaises(Unavailable, self.result, waiting)
