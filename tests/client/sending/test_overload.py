"""Overload, and programs that block their reactor: each call ends in time, and few as unknown."""

from __future__ import annotations

from collections import Counter
from random import Random

from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

from kvtwist.client.sending import window
from kvtwist.core.cluster.groups import META
from kvtwist.core.ring import partition_of
from kvtwist.errors import ManyFailed, OutcomeUnknown, Overloaded, Unavailable
from kvtwist.storage.store import Store
from kvtwist.wire.commands import Put
from tests.cluster import CLIENT_IP, ip_of
from tests.durable import DurableCase
from tests.inside import router_of

TIMEOUT_SECONDS = 5.0
LATE_SECONDS = 0.2
VALUE = b"v" * 500
DISK_BYTES_PER_SECOND = 250_000


class Outcomes:
    """Counts how calls end, by key.

    :ivar latest_seconds: the longest duration of a call.
    """

    def __init__(self, clock):
        self.clock = clock
        self.counts = Counter[str]()
        self.errors = []
        self.open = 0
        self.latest_seconds = self.last_done = 0.0

    def add(self, call):
        self.open += 1
        return call.addBoth(self._ended, self.clock.now)

    def _ended(self, result, began):
        self.open -= 1
        self.latest_seconds = max(self.latest_seconds, self.clock.now - began)
        done, errors = len(result) if isinstance(result, dict) else 1, []
        if isinstance(result, Failure):
            done, errors = 0, [result.value]
            if isinstance(result.value, ManyFailed):
                done, errors = len(result.value.results), [*result.value.errors.values()]
        if done:
            self.counts["done"] += done
            self.last_done = self.clock.now
        self.errors += errors
        for error in errors:
            kinds = {"unknown": OutcomeUnknown, "not done": Unavailable, "other": Exception}
            self.counts[next(name for name in kinds if isinstance(error, kinds[name]))] += 1


class LoadCase(DurableCase):
    size = 3

    def setUp(self):
        super().setUp()
        self.cluster.run(3.0)
        self.clock = self.cluster.network.clock
        self.outcomes = Outcomes(self.clock)

    def move_away(self, seconds):
        """Each packet from or to the client takes *seconds*."""
        network = self.cluster.network
        self.patch(network, "delay_seconds", lambda *ends: seconds if CLIENT_IP in ends else 0.001)

    def assert_ended(self, seconds=TIMEOUT_SECONDS):
        """All calls end within *seconds* of their start."""
        self.cluster.run(seconds + LATE_SECONDS)
        self.assertEqual(self.outcomes.open, 0)
        self.assertLessEqual(self.outcomes.latest_seconds, seconds + LATE_SECONDS)
        self.assertEqual(self.outcomes.counts["other"], 0, self.outcomes.errors[:1])


class PauseTests(LoadCase):
    """The program blocks its reactor for longer than the timeout."""

    def pause(self, seconds):
        host = self.cluster.network.host(CLIENT_IP)
        host.freeze()
        self.cluster.run(seconds)
        host.thaw()

    def test_thousands_on_one_key(self):
        """All calls end, the counter has exactly those that succeeded, and the client recovers."""
        self.result(self.client.increment("count", 0))
        for _ in range(4000):
            self.outcomes.add(self.client.increment("count"))
        self.pause(5.5)
        self.cluster.run(0.5)
        self.assertEqual(self.outcomes.open, 0)
        done = self.outcomes.counts["done"]
        self.assertEqual(self.outcomes.counts, {"done": done, "not done": 4000 - done})
        self.assertEqual(self.result(self.client.increment("count")).number, done + 1)

    def test_boxes_on_one_partition(self):
        """The same for calls with many keys."""
        self.put("{a}", "")
        for call in range(1500):
            self.outcomes.add(self.client.put_many({f"{{a}}{call}:{at}": "" for at in range(2)}))
        self.pause(5.5)
        self.cluster.run(0.5)
        self.assertEqual(self.outcomes.open, 0)
        self.put("{a}", "later")

    def test_timer_before_answer(self):
        """After a pause the reactor may run its timers before it reads. The answer still counts."""
        self.put("key", "old")
        self.move_away(0.06)
        writing = self.client.put("key", "new")
        self.pause(5.5)
        self.result(writing)

    def test_call_right_after_pause(self):
        """It has not waited for the pause, though the timer notices that only later."""
        client = self.cluster.client(timeout_seconds=0.1)
        self.result(client.put("key", "old"))
        for number in (1, 2, 3):
            self.cluster.network.host(ip_of(number)).freeze()
        client.get("key").addErrback(lambda _: None)  # keeps the timer running
        self.cluster.network.host(CLIENT_IP).freeze()
        self.cluster.run(1.0)
        self.outcomes.add(client.put("key", "new"))
        self.cluster.network.host(CLIENT_IP).thaw()
        self.assert_ended(0.1)

    def test_pauses_without_end(self):
        """A program that is blocked nearly all the time still gets its timeouts."""
        self.put("key", "old")
        for number in (1, 2, 3):
            self.cluster.network.host(ip_of(number)).freeze()
        self.outcomes.add(self.client.get("key"))
        for _ in range(16):
            self.pause(0.4)
        self.assertEqual(self.outcomes.counts, {"not done": 1})


class OverloadTests(LoadCase):
    """Ten times the load that the cluster can serve. The bandwidth of its disks limits that."""

    def setUp(self):
        super().setUp()
        disks = {ip_of(number): disk for number, disk in self.cluster.disks.items()}
        write = Store.write

        def slow_write(store, batch, **options):
            disk = disks[store._reactor.ip]
            busy_seconds = batch.size_bytes / DISK_BYTES_PER_SECOND
            disk.stalled_until = max(disk.stalled_until, self.clock.now) + busy_seconds
            return write(store, batch, **options)

        self.patch(Store, "write", slow_write)
        self.patch(window, "START_TOTAL", 16)  # this cluster is some 30 times slower than real ones
        self.keys = (f"key-{number}" for number in range(10**9))
        self.peak = self.closed_loop(100, 2.0)

    def closed_loop(self, in_flight, seconds):
        """The rate with a fixed number of puts in flight."""
        outcomes, began = Outcomes(self.clock), self.clock.now

        def put(_=None):
            if self.clock.now < began + seconds:
                outcomes.add(self.client.put(next(self.keys), VALUE)).addCallback(put)

        for _ in range(in_flight):
            put()
        self.cluster.run(seconds + 2.0)
        self.assertEqual([*outcomes.counts], ["done"])
        return outcomes.counts["done"] / (outcomes.last_done - began)

    def clients(self, count):
        return [self.cluster.client(random=Random(number).random) for number in range(count)]

    def assert_copes(self, began, seconds):
        """The cluster has kept its rate for *seconds*, and the excess was not done."""
        self.assert_ended()
        counts = self.outcomes.counts
        self.assertGreater(counts["done"] / (self.outcomes.last_done - began), 0.8 * self.peak)
        self.assertGreater(self.outcomes.last_done - began, seconds)
        self.assertLess(counts["unknown"], 0.01 * counts["done"])
        self.assertIn("overloaded", str(self.outcomes.errors[-1]))
        self.assertGreater(self.closed_loop(100, 1.0), 0.8 * self.peak)

    def burst(self, clients, seconds):
        began = self.clock.now
        for number in range(int(10 * self.peak * TIMEOUT_SECONDS)):
            self.outcomes.add(clients[number % len(clients)].put(next(self.keys), VALUE))
        self.assert_copes(began, seconds)

    def test_one_client(self):
        self.burst([self.client], 4.0)

    def test_many_clients(self):
        self.burst(self.clients(20), 2.5)

    def test_steady_rate(self):
        clients, began = self.clients(20), self.clock.now
        for _ in range(70):
            for number in range(int(self.peak)):
                self.outcomes.add(clients[number % len(clients)].put(next(self.keys), VALUE))
            self.cluster.run(0.1)
        self.assert_copes(began, 7.0)

    def test_clients_without_windows(self):
        """The nodes shed their load: each write is sent once, as stock AMP clients do."""
        clients, began = self.clients(20), self.clock.now
        known = self.result(self.client.topology())
        for _ in range(70):
            for number in range(int(self.peak)):
                key = next(self.keys).encode()
                leader = known.leaders[known.partition_of(key)].address
                put = {"key": key, "value": VALUE, "timeout_ms": 4900}
                asked = clients[number % 20].ask(leader, Put, put, TIMEOUT_SECONDS)
                self.outcomes.add(asked.addCallback(lambda answer: answer["version"]))
            self.cluster.run(0.1)
        self.cluster.run(TIMEOUT_SECONDS)
        counts = self.outcomes.counts
        self.assertGreater(counts["done"] / (self.outcomes.last_done - began), 0.8 * self.peak)
        self.assertGreater(self.outcomes.last_done - began, 7.0)
        self.assertEqual({type(each) for each in self.outcomes.errors}, {Overloaded})

    def test_retry_joins_late_write(self):
        """A write that is slower than its first attempts has one log entry."""
        self.result(self.client.increment("count"))
        replicas = [each for group, each in self.replicas().all().items() if group != META]
        before = sum(replica.raft.last_index for replica in replicas)
        for disk in self.cluster.disks.values():
            disk.stalled_until = self.clock.now + 0.9
        self.assertEqual(self.result(self.client.increment("count")).number, 2)
        self.cluster.run(0.5)
        self.assertEqual(sum(replica.raft.last_index for replica in replicas), before + 1)
        self.assertEqual(
            [router_of(node).late_writes for node in self.cluster.nodes.values()], [{}] * 3
        )

    def test_many_keys(self):
        began = self.clock.now
        for _ in range(int(self.peak * TIMEOUT_SECONDS)):
            self.outcomes.add(self.client.put_many({next(self.keys): VALUE for _ in range(10)}))
        # The client sheds three latencies before the deadline, and a late save can make that 1.1 s.
        self.assert_copes(began, 3.8)


class WindowTests(LoadCase):
    """Congestion control costs nothing where there is no congestion."""

    def test_far_away(self):
        """A long round trip is no overload."""
        self.move_away(0.15)
        self.put("key", "")
        for number in range(3000):
            self.outcomes.add(self.client.put(f"key-{number}", ""))
        self.assert_ended()
        self.assertEqual(self.outcomes.counts, {"done": 3000})

    def test_slower_than_before(self):
        """Neither is a latency that has risen for another reason."""
        for number in range(20):
            self.put(f"key-{number}", "")
        self.move_away(0.1)
        for number in range(2000):
            self.outcomes.add(self.client.put(f"key-{number}", ""))
        self.assert_ended()
        self.assertEqual(self.outcomes.counts, {"done": 2000})

    def test_order(self):
        """Waiting writes are sent in their order."""
        calls = [self.client.increment("count") for _ in range(2000)]
        self.assertEqual([self.result(call).number for call in calls], [*range(1, 2001)])

    def stall(self):
        """Take the majority away, and start more writes than any window admits."""
        self.put("key", "")
        self.cluster.crash(2)
        self.cluster.crash(3)
        for _ in range(2000):
            self.outcomes.add(self.client.put("key", ""))

    def test_outage_is_named(self):
        """Requests that wait behind failing ones do not blame the load. Stale reads pass them."""
        self.stall()
        self.cluster.run(2.0)
        self.cluster.network.result_of(self.client.get("key", consistency="stale"), 0.1)
        self.assert_ended()
        self.assertEqual([each for each in self.outcomes.errors if "overloaded" in str(each)], [])

    def test_other_partitions(self):
        """A partition whose requests are stuck delays no other one."""
        leaders = self.result(self.client.topology()).leaders
        keys = [f"key-{number}" for number in range(30)]
        by_ip = {
            leaders[partition_of(key.encode(), self.partitions)].address.host: key for key in keys
        }
        (ip, stuck), (_, free), *_ = by_ip.items()
        self.put(stuck, "")
        self.put(free, "")
        with self.cluster.network.cut(CLIENT_IP, ip):
            for _ in range(2000):
                self.outcomes.add(self.client.put(stuck, ""))
            self.cluster.network.result_of(self.client.put(free, ""), 0.05)
            self.assert_ended()

    def test_close(self):
        """`close` ends the waiting requests at once, and leaves no timer."""
        self.stall()
        self.cluster.run(0.3)
        self.result(self.client.close())
        self.assertEqual(self.outcomes.open, 0)
        self.assertEqual(self.cluster.network.host(CLIENT_IP).getDelayedCalls(), [])

    def test_cancelled(self):
        """A cancelled request is never sent, and keeps no place."""
        self.result(self.client.increment("count", 0))
        calls = [self.client.increment("count", 0 if at < 500 else 1) for at in range(2000)]
        for call in reversed(calls):
            call.cancel()
            self.failureResultOf(call, CancelledError)
        self.assertEqual(self.result(self.client.increment("count", 0)).number, 0)
        self.assertTrue(self.client._kv.runner.is_idle)


class DeadlineTests(LoadCase):
    """Calls that consist of several steps have one deadline for all of them."""

    def test_short_wait_behind_longer_requests(self):
        """A new client has no partition map, and its first request has much more time."""
        for number in (1, 2, 3):
            self.cluster.network.host(ip_of(number)).freeze()
        client = self.cluster.client()
        client.get("key").addErrback(lambda failure: failure.trap(Unavailable))
        self.cluster.run(2.3)
        waiting = client.wait("key", 0, timeout_seconds=0.05)
        self.cluster.run(0.06)
        self.failureResultOf(waiting, TimeoutError)

    def test_scan(self):
        """The nodes freeze while a scan looks for a leader."""
        self.put("key", "")
        self.cluster.crash(2)
        self.cluster.crash(3)
        self.cluster.run(2.0)

        async def scan(client):
            return [item async for item in client.scan()]

        self.outcomes.add(Deferred.fromCoroutine(scan(self.client)))
        self.cluster.run(3.0)
        self.cluster.network.host(ip_of(1)).freeze()
        self.assert_ended()
