"""Simulated clusters whose evictable keys outgrow their bound."""

from collections import OrderedDict
from dataclasses import replace
from random import Random

from twisted.internet.defer import Deferred, gatherResults
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client import Get, Put
from kvtwist.core.eviction import Survey
from kvtwist.core.ring import partition_of
from kvtwist.errors import ConfigurationError, NotLeader, Overloaded
from kvtwist.node.eviction import durable, evictor
from kvtwist.node.limits import Limits
from kvtwist.node.replication.log.proposals import Proposals
from tests.cluster import MemoryCluster
from tests.durable import DurableCase, DurableCluster, replicas_of
from tests.inside import partitions_of

PREFIX = "kvtwist-evictable:"
MARKABLE, MARK = "django:cache:", b"\0kvtwist-evictable"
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

    def list_few_keys(self):
        self.patch(evictor, "MEMORY_BYTES", 4 * 4000)
        self.patch(evictor, "MEMORY_PART", 0)

    def test_only_marked_values_go(self):
        kept = {f"{MARKABLE}unmarked": PAGE, f"{MARKABLE}middle": MARK + PAGE}
        kept |= dict.fromkeys([*OTHERS, MARKABLE[:-1], f"x{MARKABLE}"], PAGE + MARK)
        self.result(self.client.put(f"{MARKABLE}unmarked", PAGE + MARK))
        self.result(self.client.put_many(kept))
        self.write(8, 600, lambda key: self.client.put(MARKABLE + key, PAGE + MARK))
        self.cluster.run(1)
        self.assertTrue(all(self.result(self.client.get_many(kept)).values()))
        self.assertTrue(
            0.9 * BOUND
            < (2050 + self.record_bytes) * self.result(self.client.count(f"{MARKABLE}p"))
            < 1.1 * BOUND
        )

    def assert_reads_protect(self):
        reads = {
            "get": self.cache.get,
            "recent": lambda key: self.cache.get(key, consistency="recent"),
            "many": lambda key: self.cache.get_many([key, "absent"]),
            "batch": lambda key: self.cache.batch(Get(key)),
            "touch": lambda key: self.cache.touch(key, 1000),
        }
        self.result(self.cache.put_many(dict.fromkeys([*reads, "unread"], PAGE)))
        for turn in range(12):
            self.write(4, 48, name=f"crawl{turn}-")
            for key, read in reads.items():
                self.result(read(key))
        self.assertEqual({key for key in self.keys() if "crawl" not in key}, {*reads})

    def test_reads_protect_an_entry(self):
        self.assert_reads_protect()

    def test_reads_protect_an_entry_beyond_the_memory_of_the_list(self):
        self.list_few_keys()
        self.assert_reads_protect()

    def test_one_hash_tag_may_use_the_shares_of_its_leader(self):
        leaders = self.result(self.client.topology()).leaders
        leader = max(leaders, key=leaders.count)
        tag = next(each for each in TAGS if leaders[partition_of(each.encode(), 4)] == leader)
        pool_bytes = BOUND * leaders.count(leader) // self.partitions
        self.write(8, 400, lambda key: self.cache.put(tag + key, PAGE))
        self.cluster.run(1)
        self.assertTrue(0.9 * pool_bytes < self.cached_bytes() <= pool_bytes > BOUND // 4)
        self.write(8, 400, name="later")  # the other partitions get their shares back
        self.cluster.run(1)
        self.assertTrue(0.9 * BOUND < self.cached_bytes() <= BOUND)
        self.assertLessEqual(keys_of("later", range(250, 400)), {*self.keys()})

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
        self.list_few_keys()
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

    def assert_a_new_leader_keeps_what_is_read(self):
        hot = keys_of("hot", range(12))
        self.result(self.cache.put_many(dict.fromkeys(hot, PAGE)))
        for turn in range(6):
            self.write(4, 48, name=f"crawl{turn}-")
            self.result(self.cache.get_many(hot))
        for number in (1, 2, 3):
            self.cluster.crash(number)
            self.cluster.start_node(number, groups=self.groups)
        self.cluster.run(5)
        self.write(4, 60, name="later")
        self.assertGreater(self.total("evicted_keys"), 30)
        self.assertLessEqual(hot, {*self.keys()})

    def test_a_new_leader_keeps_what_is_read(self):
        self.assert_a_new_leader_keeps_what_is_read()

    def test_a_new_leader_keeps_what_is_read_beyond_the_memory_of_the_list(self):
        self.list_few_keys()
        self.assert_a_new_leader_keeps_what_is_read()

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

        def when_saved(replicas, number):
            if number == partition_of(f"{PREFIX}key".encode(), self.partitions):
                scans.append(None)
                if len(scans) < 3:
                    raise NotLeader("the node is starting")
            return real(replicas, number)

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


class DefaultTests(SynchronousTestCase):
    def bound(self, cluster):
        cluster.found()
        status = cluster.network.result_of(cluster.client().status(cluster.addresses[0]))
        return status["evictable_bytes_max"]

    def test_with_a_disk(self):
        for capacity_bytes, bound in ((100 << 30, 256 << 20), (80 << 20, 10 << 20)):
            cluster = DurableCluster(1, 4)
            cluster.disks[1].capacity_bytes = capacity_bytes
            self.assertEqual(self.bound(cluster), bound)

    def test_in_memory(self):
        for data_bytes_max, bound in ((4 << 30, 256 << 20), (BOUND, BOUND // 4)):
            self.assertEqual(
                self.bound(MemoryCluster(1, Limits(data_bytes_max=data_bytes_max))), bound
            )

    def test_zero_evicts_nothing(self):
        cluster = MemoryCluster(1, Limits(data_bytes_max=BOUND, evictable_bytes_max=0), 4)
        self.assertIsNone(self.bound(cluster))
        client, keys = cluster.client(), keys_of(PREFIX, range(150))
        cluster.network.result_of(client.put_many(dict.fromkeys(keys, PAGE)))
        cluster.network.run(5)
        self.assertEqual(cluster.network.result_of(client.count(PREFIX)), len(keys))


class CostTests(SynchronousTestCase):
    """One node in memory, with entries of 300 bytes."""

    def start(self, bound):
        cluster = MemoryCluster(1, Limits(evictable_bytes_max=bound), 4)
        cluster.found()
        self.cache, self.result = cluster.client().with_prefix(PREFIX), cluster.network.result_of

    def test_the_hit_rate_is_near_that_of_exact_lru(self):
        capacity, exact, hits, exact_hits = 400, OrderedDict(), 0, 0
        self.start(capacity * (len(PREFIX) + 4 + 300 + 256))
        weights = [rank**-0.9 for rank in range(1, 5001)]
        for rank in Random(1).choices(range(5000), weights, k=8000):
            if self.result(self.cache.get(f"{rank:04}")):
                hits += 1
            else:
                self.result(self.cache.put(f"{rank:04}", bytes(300)))
            exact_hits += exact.pop(rank, False)
            exact[rank] = True
            if len(exact) > capacity:
                exact.popitem(last=False)
        self.assertGreater(hits / exact_hits, 0.97)

    def test_a_write_to_a_larger_cache_scans_no_more(self):
        self.patch(evictor, "MEMORY_BYTES", 4 * 8000)
        scanned, add = [], Survey.add
        self.patch(Survey, "add", lambda survey, page: (scanned.extend(page), add(survey, page)))
        costs = []
        for count in (500, 5000):
            self.start(count * 580)
            for start in range(0, 2 * count, 50):
                if start == count:
                    scanned.clear()
                values = dict.fromkeys(map(str, range(start, start + 50)), bytes(300))
                self.result(self.cache.put_many(values))
            costs.append(len(scanned) / count)
        self.assertTrue(0 < costs[1] < 1.5 * costs[0], costs)
