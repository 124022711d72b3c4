"""Keys expire on time on all replicas, although memory has only the next expiries."""

from twisted.internet.defer import Deferred
from twisted.internet.task import LoopingCall

from kvtwist.errors import StoreDamaged
from kvtwist.storage import expiries
from kvtwist.storage.records import StoredRecords
from kvtwist.storage.store import Store
from kvtwist.testing.memory_engine import MemoryEngine
from tests.client.kv.test_scan import items_of
from tests.durable import DurableCase
from tests.expiries import index_problem
from tests.seeds import scaled


class ExpiryPageTests(DurableCase):
    size = 3
    partitions = 2

    def shrink(self, entries):
        self.patch(expiries, "PAGE_ENTRIES", entries)
        self.patch(expiries, "KEPT_ENTRIES", 2 * entries)
        self.patch(expiries, "SEARCHED_ENTRIES", 4 * entries)

    def held(self):
        return [each for number in (1, 2, 3) for each in self.replicas(number).partitions.values()]

    def fill(self, count, ttl_seconds):
        values = {f"key-{number}": "v" for number in range(count)}
        self.result(self.client.put_many(values, ttl_seconds=ttl_seconds))

    def check(self, key_count):
        self.assertEqual(sum(each.machine.key_count for each in self.held()), 3 * key_count)
        self.assertEqual(len({(each.number, each.revision) for each in self.held()}), 2)
        for each in self.held():
            self.assertEqual(index_problem(each.state.records), "")

    def test_many_keys_expire_together(self):
        """A leader notices within a second, and then removes 1,024 keys at each tick."""
        count = min(scaled(2500), 100_000)
        self.shrink(count // 25)
        self.fill(count, 10)
        self.cluster.run(1)
        self.check(count)
        for each in self.held():
            self.assertLess(len([*each.state.records.expiries.items()]), count // 8)
        self.cluster.run(9 + 1.3 + count / 40_000)
        self.check(0)

    def test_large_values_are_loaded_in_small_groups(self):
        """Also if the partition's mean size is small."""
        self.fill(4000, 1000)
        pages = {f"{{page}}{number}": bytes(16 << 10) for number in range(400)}
        self.result(self.client.put_many(pages, ttl_seconds=5))
        self.cluster.run(2)
        loaded, add_fetched = [], StoredRecords.add_fetched

        def counting(records, found):
            loaded.append(len(records._fetched) + len(found))
            return add_fetched(records, found)

        self.patch(StoredRecords, "add_fetched", counting)
        for number in (1, 2, 3):
            self.cluster.go_cold(number)
        self.cluster.run(6)
        self.check(4000)
        self.assertIn(max(loaded), range(64, 2 * 66))

    def test_constant_refreshes_of_cold_keys(self):
        self.shrink(4)
        for number in (1, 2, 3):
            self.cluster.go_cold(number)
        for _ in range(8):
            self.fill(60, 2)
            self.cluster.run(1)
            self.check(60)
        self.cluster.run(2.3)
        self.check(0)

    def test_a_restart_and_a_switch_of_the_layout(self):
        self.shrink(4)
        self.fill(60, 30)
        self.cluster.crash(2)
        self.restart(2)
        other = "one" if self.groups == "each" else "each"
        self.result(self.client.change_map("set", "groups", other))
        self.cluster.run(20)
        self.assertEqual(self.cluster.nodes[1].cluster.founded().is_shared, other == "one")
        self.check(60)
        self.cluster.run(12)
        self.check(0)

    def test_a_page_arrives_after_a_switch_of_the_layout(self):
        """The new replicas inherit the states for which the old ones have begun to read."""
        read, delayed = Store.read, []

        def delay_pages(store, job):
            if getattr(job, "func", None) is not expiries._read_page:
                return read(store, job)
            delayed.append(Deferred().addCallback(lambda _: read(store, job)))
            return delayed[-1]

        self.shrink(4)
        self.fill(60, 30)
        patch = self.patch(Store, "read", delay_pages)
        for number in (1, 2, 3):
            replicas = self.replicas(number)
            for replica in replicas.all().values():
                for each in replica.partitions:
                    if not each.state.records.expiries.is_in_memory:
                        replicas._fetch_expiries(replica, each, None)
        other = "one" if self.groups == "each" else "each"
        self.result(self.client.change_map("set", "groups", other))
        self.cluster.run(33)
        patch.restore()
        for each in delayed:
            each.callback(None)
        self.cluster.run(2)
        self.check(0)

    def test_replicas_learn_that_nothing_expires_any_more(self):
        self.shrink(4)
        self.fill(60, 1000)
        self.fill(60, None)
        self.cluster.run(2)
        self.assertEqual({each.state.records.expiries.horizon_ms() for each in self.held()}, {None})

    def test_a_snapshot_while_removals_lag_beyond_the_horizon(self):
        self.shrink(4)
        self.fill(100, 1)
        self.put("key-plain", "v")
        for each in self.held():
            each.expiry._waiting_count = 1
        self.cluster.run(2)
        writing = LoopingCall(lambda: self.client.put_many(dict.fromkeys("abcdef", "")) and None)
        writing.clock = self.replicas()._reactor
        writing.start(0.001)  # so that log time never stands still
        self.cluster.run(0.02)
        scan = items_of(self.client.with_timeout(0.2), "key-", snapshot=True)
        self.assertEqual(len(self.result(Deferred.fromCoroutine(scan))), 1)

    def test_a_damaged_page_stops_only_its_own_replica(self):
        def first_keys(*_):
            patch.restore()
            raise StoreDamaged("a bit has flipped")

        self.shrink(4)
        self.fill(60, 5)
        patch = self.patch(MemoryEngine, "first_keys", first_keys)
        while not self.flushLoggedErrors(StoreDamaged):
            self.assertLess(self.cluster.network.clock.now, 60)
            self.cluster.run(0.01)
        self.assertEqual(sum(len(self.replicas(number).stopped()) for number in (1, 2, 3)), 1)


class SharedLogTests(ExpiryPageTests):
    groups = "one"
