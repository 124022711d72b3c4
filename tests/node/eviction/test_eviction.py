"""Simulated clusters whose evictable keys outgrow their bound."""

from dataclasses import replace

from twisted.internet.defer import Deferred, gatherResults
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client import Put
from kvtwist.core.ring import partition_of
from kvtwist.errors import ConfigurationError, NotLeader, Overloaded
from kvtwist.node.eviction import durable, evictor
from kvtwist.node.limits import Limits
from kvtwist.node.replication.log.proposals import Proposals
from tests.cluster import MemoryCluster
from tests.durable import DurableCase, DurableCluster, replicas_of
from tests.inside import partitions_of

PREFIX = "kvtwist-evictable:"
BOUND = 400_000
PAGE = bytes(2000)
TAGS = [*{partition_of(b"%d" % n, 4): f"{{{n}}}" for n in range(50)}.values()]
OTHERS = ("kvtwist-evictable", "kvtwist-evictable;", "kvtwist-evictablf", f"x{PREFIX}", "session")


def key_of(name, number):
    """The keys take turns among the partitions, so that all shares fill alike."""
    return f"{name}{number}{TAGS[number % len(TAGS)]}"


def keys_of(name, numbers):
    return {key_of(name, each) for each in numbers}


class Scenes:
    size = 3
    record_bytes = 64
    limits = Limits(evictable_bytes_max=BOUND)

    def setUp(self):
        self.cluster = DurableCluster(self.size, self.partitions)
        self.cluster.limits = self.limits
        self.found()

    @property
    def cache(self):
        return self.client.with_prefix(PREFIX)

    def keys(self):
        async def scan():
            return {each.key.decode(): each.value async for each in self.cache.scan()}

        return self.result(Deferred.fromCoroutine(scan()))

    def cached_bytes(self):
        overhead = len(PREFIX) + self.record_bytes
        return sum(len(key) + len(value) + overhead for key, value in self.keys().items())

    def total(self, name):
        answers = (self.result(self.client.status(each)) for each in self.running())
        return sum(each[name] for each in answers)

    def running(self):
        return [self.cluster.addresses[number - 1] for number in self.cluster.nodes]

    def write(self, writers, count, put=None, name="page"):
        """Write *count* pages. Return the peak size of a node's data."""

        async def writer():
            for number in numbers:
                await (put or (lambda key: self.cache.put(key, PAGE)))(key_of(name, number))
                peaks.extend(map(self.data_bytes, self.cluster.nodes.values()))

        numbers, peaks = iter(range(count)), []
        self.result(gatherResults([Deferred.fromCoroutine(writer()) for _ in range(writers)]))
        return max(peaks)

    def data_bytes(self, node):
        machines = [each.machine for each in replicas_of(node).partitions.values()]
        return sum(each.data_bytes + self.record_bytes * each.key_count for each in machines)

    def test_the_oldest_writes_go_and_no_other_key(self):
        self.result(self.client.put_many(dict.fromkeys(OTHERS, PAGE)))
        self.result(self.cache.put("lock", "small"))
        self.write(1, 150)
        self.assertEqual(len(self.keys()), 151)
        self.result(self.cache.put(key_of("page", 0), PAGE))
        self.write(1, 100, name="later")
        keys = self.keys()
        self.assertLessEqual({"lock", key_of("page", 0), *keys_of("later", range(100))}, {*keys})
        self.assertFalse(keys_of("page", range(1, 50)) & {*keys})
        self.assertTrue(0.9 * BOUND < self.cached_bytes() <= BOUND)
        self.assertTrue(all(self.result(self.client.get_many(OTHERS)).values()))
        self.assertEqual(self.total("evicted_keys"), 251 - len(keys))

    def test_overwrites_and_expiries_below_the_bound_evict_nothing(self):
        self.write(8, 100)
        self.write(256, 512, lambda _: self.cache.put("hot", PAGE))
        for _ in range(4):
            self.write(8, 40, lambda key: self.cache.put(key, PAGE, ttl_seconds=1), "short")
            self.cluster.run(4)
        self.assertEqual((len(self.keys()), self.total("evicted_keys")), (101, 0))

    def test_a_value_over_the_share_goes_alone(self):
        self.write(8, 100)
        self.result(self.cache.put("huge", bytes(BOUND // self.partitions)))
        self.cluster.run(0.5)
        self.assertEqual((len(self.keys()), self.total("evicted_keys")), (100, 1))

    def test_many_small_values_go_too(self):
        self.write(8, 1800, lambda key: self.cache.put(key, bytes(200)))
        self.assertTrue(0.9 * BOUND < self.cached_bytes() <= BOUND)

    def test_keys_beyond_the_memory_of_the_list(self):
        self.patch(evictor, "MEMORY_BYTES", 4 * 4000)
        for _ in range(6):  # a leader cannot tell these overwrites from new keys
            self.write(8, 100)
        self.assertEqual(len(self.keys()), 100)
        self.write(8, 600, name="later")
        self.cluster.run(1)
        self.assertTrue(0.7 * BOUND < self.cached_bytes() <= BOUND)
        self.assertLessEqual(keys_of("later", range(500, 600)), {*self.keys()})


class DiskTests(Scenes, DurableCase):
    def test_the_peak_with_many_writers(self):
        for writers in (8, 256):
            self.assertLess(self.write(writers, 1000, name=f"of{writers}-"), 1.25 * BOUND)

    def test_the_peak_with_bulk_writes_and_transactions(self):
        def pages(key):
            return dict.fromkeys(keys_of(key.partition("{")[0] + "-", range(4)), PAGE)

        self.assertLess(
            self.write(32, 200, lambda key: self.cache.put_many(pages(key))), 1.25 * BOUND
        )
        peak = self.write(
            32,
            200,
            lambda key: self.cache.transaction(*map(Put, pages(key), [PAGE] * 4, strict=False)),
            "t",
        )
        self.assertLess(peak, 1.25 * BOUND)

    def test_a_transaction_over_the_whole_bound_succeeds(self):
        self.write(8, 200)
        self.result(self.cache.transaction(*(Put(str(n), bytes(20_000)) for n in range(40))))
        self.cluster.run(2)
        self.assertLessEqual(self.cached_bytes(), BOUND)

    def test_a_new_leader_finds_the_old_keys_on_a_cold_disk(self):
        self.write(8, 300)
        self.cluster.run(2)
        leader = next(n for n in self.cluster.nodes if self.replicas(n).partitions[0].leads)
        self.cluster.crash(leader)
        for number in self.cluster.nodes:
            self.cluster.go_cold(number)
        self.assertLess(self.write(32, 600, name="later"), 1.25 * BOUND)
        self.assertFalse([key for key in self.keys() if key.startswith("page")])

    def test_values_over_the_share_take_turns(self):
        self.client = self.cluster.client(timeout_seconds=60)
        self.write(8, 200)
        peak = self.write(16, 32, lambda key: self.cache.put(key, bytes(101_000)), "huge")
        self.assertLess(peak, BOUND + self.partitions * 102_000)

    def test_a_transaction_with_values_over_the_share_in_all_partitions(self):
        puts = [Put(key, bytes(101_000)) for key in sorted(keys_of("huge", range(4)))]
        self.result(self.cache.transaction(*puts))
        self.cluster.run(2)
        self.assertEqual((self.keys(), self.total("evicted_oversized_keys")), ({}, 4))

    def test_a_write_that_the_log_has_refused_blocks_no_other(self):
        self.result(self.cache.put("huge", ""))
        self.cluster.run(2)
        refusals, propose = [Overloaded("the log is long")], Proposals.propose
        self.patch(Proposals, "propose", lambda *a: refusals.pop() if refusals else propose(*a))
        self.result(self.cache.put("huge", bytes(101_000)))
        self.assertEqual(refusals, [])

    def test_keys_can_grow_beside_others_that_are_spared(self):
        tag = TAGS[0]
        self.result(self.cache.put_many({f"{n}{tag}": bytes(200) for n in range(80)}))
        for size in (5000, 99_000):
            self.result(self.cache.put(f"a{tag}", bytes(size)))
        for size in (20_000, 65_000):
            self.result(self.cache.batch(Put(f"a{tag}", bytes(size)), Put(f"b{tag}", bytes(size))))

    def test_an_empty_cache_beside_other_data_refuses_nothing(self):
        self.result(self.client.put_many(dict.fromkeys(keys_of("other", range(400)), PAGE)))
        self.cluster.run(2)
        self.patch(evictor, "Overloaded", None)
        self.write(16, 16, lambda key: self.cache.put(key, bytes(15_000)))

    def test_a_lower_bound_applies_without_a_write(self):
        self.write(8, 180)
        self.cluster.limits = replace(self.limits, evictable_bytes_max=BOUND // 4)
        for number in (1, 2, 3):
            self.cluster.crash(number)
            self.cluster.start_node(number, groups=self.groups)
        self.cluster.run(5)
        self.assertLessEqual(self.cached_bytes(), BOUND // 4)
        self.assertEqual(self.total("evictable_bytes"), self.cached_bytes())


class SharedLogTests(DiskTests):
    groups = "one"


class MemoryTests(Scenes, DurableCase):
    record_bytes = 256
    limits = Limits(data_bytes_max=4 * BOUND, evictable_bytes_max=BOUND)

    def setUp(self):
        self.cluster = MemoryCluster(self.size, self.limits, self.partitions)
        self.cluster.found()
        self.client = self.cluster.client()

    def data_bytes(self, node):
        return 0


class FailingScanTests(DurableCase):
    size, limits, setUp = 1, Scenes.limits, Scenes.setUp

    def test_a_scan_that_fails_at_once_is_repeated_only_later(self):
        """As at a node that leads, but is still starting. Only its reactor can end that state."""

        def when_saved(*arguments):
            scans.append(None)
            if len(scans) < 3:
                raise NotLeader("the node is starting")
            return real(*arguments)

        scans, real = [], durable._Replicas.when_saved
        self.patch(durable._Replicas, "when_saved", when_saved)
        partitions_of(self.cluster.nodes[1])._host.on_second = lambda: None
        self.result(self.client.put(f"{PREFIX}key", PAGE))
        self.cluster.run(2)
        self.assertIn(len(scans), (1, 2))  # for the write's proposal, and for its change
        self.result(self.client.put(f"{PREFIX}key", PAGE))
        self.cluster.run(1)
        status = self.result(self.client.status(self.cluster.addresses[0]))
        self.assertGreater(status["evictable_bytes"], len(PAGE))


class OptionTests(SynchronousTestCase):
    def test_a_bound_without_its_unit(self):
        self.assertRaises(ConfigurationError, Limits, evictable_bytes_max=256)

    def test_a_bound_over_the_memory(self):
        cluster = MemoryCluster(1, Limits(data_bytes_max=BOUND, evictable_bytes_max=BOUND))
        self.assertRaises(ConfigurationError, cluster.start)


class DefaultTests(DurableCase):
    def test_nothing_is_evicted(self):
        """A program may have chosen the prefix for keys that must stay."""
        cluster = MemoryCluster(1, Limits(data_bytes_max=BOUND), self.partitions)
        cluster.found()
        client, keys = cluster.client(), keys_of(PREFIX, range(150))
        cluster.network.result_of(client.put_many(dict.fromkeys(keys, PAGE)))
        cluster.network.run(5)
        self.assertEqual(cluster.network.result_of(client.count(PREFIX)), len(keys))

    def test_a_node_with_a_disk_has_no_bound(self):
        self.result(self.client.put(f"{PREFIX}key", PAGE))
        status = self.result(self.client.status(self.cluster.addresses[0]))
        self.assertIsNone(status["evictable_bytes_max"])
        self.assertTrue(status["has_seen_evictable_keys"])
