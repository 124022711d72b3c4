"""Transactions that only read. `tests.serializability.test_atomic_reads` has their isolation."""

from twisted.internet.defer import CancelledError, gatherResults, succeed
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client import Condition, Delete, Get, Increment, Put, Touch
from kvtwist.client.kv.hot_transactions import home_of
from kvtwist.core.cluster.groups import is_seal
from kvtwist.errors import (
    ConditionsFailed,
    DifferentTags,
    MalformedRequest,
    ManyFailed,
    TooLarge,
    Unavailable,
)
from kvtwist.node.atomic_reads.request import ObserveRequests
from kvtwist.node.limits import Limits
from kvtwist.node.replication.host import ReplicaHost
from kvtwist.wire.commands import ObserveKeys
from tests.client.kv.atomic_reads import AtomicReadCase
from tests.cluster import CLIENT_IP, MemoryCluster, ip_of


class ReadTests(AtomicReadCase):
    def log_ends(self):
        return [each.raft.last_index for each in self.replicas().all().values()]

    def test_cost(self):
        """No entry, and a request for each node and round. One partition needs one round."""
        keys = [f"k{number}" for number in range(10)]
        self.result(self.client.put_many(dict.fromkeys(keys[1:], "v"), ttl_seconds=60))
        ends = self.log_ends()
        absent, *records = self.result(self.read(*keys))
        self.assertEqual((absent, {round(each.ttl_seconds) for each in records}), (None, {60}))
        self.assertEqual(len(self.sent), 6)
        self.assertEqual(self.values(self.read("k1", "{k1}x", "k1")), [b"v", None, b"v"])
        self.assertEqual((len(self.sent), self.log_ends()), (7, ends))

    def test_size(self):
        """The values of conditions do not count."""
        a, b, beside = self.a, self.b, b"{%s}" % self.a
        values = {a: bytes((4 << 20) - 1), b: b"1", beside: b"12", self.c: b"12"}
        self.result(self.client.put_many(values))
        found = self.values(self.read(a, b, when=[Condition(beside, None)]))
        self.assertEqual([*map(len, found)], [(4 << 20) - 1, 1])
        for other in (beside, self.c):
            self.assertRaises(TooLarge, self.result, self.read(a, other))

    def test_conditions(self):
        a, b, c = self.a, self.b, self.c
        version = self.put(a, "1")
        when = [Condition(a, version), Condition(a, None), Condition(b, 0)]
        self.assertEqual(self.result(self.read(c, when=when)), (None,))
        reading = self.read(when=[*when, Condition(a, 0), Condition(b, None)])
        error = self.assertRaises(ConditionsFailed, self.result, reading)
        self.assertEqual(error.failures, ((a, version, b"1"), (b, 0, None)))

    def test_touch_between_two_keys(self):
        a, b = self.a, self.b
        self.result(self.client.put_many({a: "1", b: "1"}))
        self.stopped = {}
        reading = self.read(a, b)
        self.let_pass(a, b, a)
        self.result(self.client.transaction(Touch(a, 60), Touch(b, 60)))
        self.let_all_pass()
        self.assertEqual([bool(each.ttl_seconds) for each in self.result(reading)], [True, True])

    def test_other_keys_do_not_disturb(self):
        self.stopped, beside = {}, b"{%s}" % self.a
        reading = self.read(self.a, self.b)
        self.let_pass(self.a, self.b)
        self.result(self.client.batch(Put(beside, "1"), Delete(beside)))
        self.let_pass(self.a, self.b)
        self.assertEqual(self.successResultOf(reading), (None, None))

    def test_cut_links(self):
        for one, seconds_max in (ip_of(1), 0.1), (CLIENT_IP, 1):
            with self.cluster.network.cut(one, ip_of(2)):
                began = self.now()
                self.assertEqual(self.result(self.read(self.a, self.b)), (None, None))
                self.assertLess(self.now() - began, seconds_max)
            self.cluster.run(0.5)

    def test_leader_dies_between_the_rounds(self):
        self.stopped = {}
        reading = self.read(self.a, self.b)
        self.let_pass(self.a, self.b)
        self.cluster.crash(2)
        self.let_all_pass()
        self.assertEqual(self.result(reading), (None, None))

    def test_a_redirect_waits_for_no_other_node(self):
        self.client._kv.runner.set_leader(self.a, "node-3", False)
        self.stopped = {}
        reading = self.read(self.a, self.b)
        self.let_pass(self.a)
        self.assertEqual([*self.stopped], [self.b, self.a])
        self.let_pass(self.a)
        self.assertEqual([*self.stopped], [self.b])  # but the next round does
        self.let_all_pass()
        self.assertEqual(self.result(reading), (None, None))

    def test_cancel_ends_retries(self):
        self.cluster.crash(2)
        self.cluster.crash(3)
        reading = self.read(self.a, self.b, self.c)
        self.cluster.run(1.0)
        reading.cancel()
        self.failureResultOf(reading, CancelledError)
        self.sent.clear()
        self.cluster.run(3.0)
        self.assertEqual(self.sent, [])

    def test_burst(self):
        """More than a connection may have in flight."""
        self.result(gatherResults([self.read(self.a) for _ in range(1100)]))
        self.assertEqual(len(self.sent), 1100)

    def test_cancel_and_close(self):
        cancelled, closed = self.read(self.a, self.b), self.read(self.a, self.b)
        cancelled.cancel()
        self.failureResultOf(cancelled, CancelledError)
        self.result(self.client.close())
        self.failureResultOf(closed, Unavailable)
        self.failureResultOf(self.read(self.a, self.b), Unavailable)

    def test_bad_input(self):
        for keys, versions in ([], None), ([None], None), ([b""] * 2049, None), ([b""], [1, 2]):
            arguments = {"keys": keys, "versions": versions, "wanted": 0}
            asking = self.client.ask(self.cluster.addresses[0], ObserveKeys, arguments)
            self.assertRaises(MalformedRequest, self.result, asking)
        for method in (self.client.observe, self.client.get_available):
            self.assertRaises(TypeError, method, "key")
            self.assertRaises(TypeError, method, [1])
            self.assertEqual(self.result(method([])), {})
            self.assertRaises(TooLarge, self.result, method(map(str, range(2049))))


class OneRoundTests(AtomicReadCase):
    def setUp(self):
        super().setUp()
        self.client = self.client.with_timeout(60)
        self.result(self.client.put_many({self.a: "1", self.b: "1"}))
        self.learn_revisions(self.a, self.b, self.c)

    def rounds(self, count=1):
        self.sent.clear()
        reads = [self.read(self.a, self.b, self.c) for _ in range(count)]
        self.assertEqual([*map(self.values, reads)], [[b"1", b"1", None]] * count)
        return len(self.sent) / 3 / count

    def test_beside_unrelated_writes(self):
        for count in (1, 8, 256):
            self.put(b"{%s}" % self.a, "unrelated")
            self.assertEqual(self.rounds(count), 1)

    def test_after_a_change(self):
        self.put(self.a, "1")
        self.assertEqual([self.rounds() for _ in range(3)], [2, 2, 1])

    def test_answers_without_log_indexes(self):
        answer = ObserveRequests._answer
        self.patch(ObserveRequests, "_answer", lambda *all: answer(*all) | {"log_indexes": None})
        self.assertEqual([self.rounds() for _ in range(3)], [2, 2, 2])

    def test_all_disks_are_rolled_back(self):
        """The next write then gets a revision that the client has already seen."""
        a, b, cluster = self.a, self.b, self.cluster
        cluster.run(2)
        self.put(b"{%s}" % self.c, "syncs the state")
        cluster.run(2)
        copies = {number: disk.copy() for number, disk in cluster.disks.items()}
        self.put(b"{%s}" % b, "lost")
        self.learn_revisions(a, b)
        for number in copies:
            cluster.crash(number)
        cluster.disks.update(copies)
        for number in copies:
            cluster.start_node(number)
        cluster.run(15)
        self.result(self.client.get_many([a, b]))
        self.stopped = {}
        reading = self.read(a, b)
        self.let_pass(a)
        self.result(cluster.client().transaction(Put(a, "2"), Put(b, "2")))
        cluster.run(0.05)
        self.let_all_pass()
        self.assertEqual(self.values(reading), [b"2", b"2"])

    def test_a_connection_opens_during_the_round(self):
        self.stopped = {}
        reading = self.read(self.a, self.b)
        self.let_pass(self.a)
        self.client._kv.links.all()[2].direct.disconnect("a test")
        self.cluster.run(0.3)
        self.let_all_pass()
        self.assertEqual((self.values(reading), len(self.sent)), ([b"1", b"1"], 4))

    def test_a_sealed_log_tells_no_index(self):
        """Its elections can go beyond the index at which the next log begins."""
        self.patch(ReplicaHost, "sync_seal", lambda _: succeed(None))
        self.result(self.client.change_map("set", "groups", "one"))
        while not is_seal(self.replicas().partitions[0].log.applied_generation):
            self.cluster.run(0.1)
        self.cluster.run(0.5)
        self.assertEqual([self.rounds() for _ in range(3)], [2, 2, 2])

    def assert_a_touch_is_whole(self, before=lambda: None, after=lambda: None):
        a, b, self.stopped = self.a, self.b, {}
        reading = self.read(a, b)
        self.let_pass(a)
        before()
        self.result(self.client.transaction(Touch(a, 600), Touch(b, 600)))
        after()
        self.let_all_pass()
        self.assertEqual([bool(each.ttl_seconds) for each in self.result(reading)], [True, True])

    def test_a_touch(self):
        self.assert_a_touch_is_whole()

    def test_a_touch_before_a_restart(self):
        def restart():
            self.cluster.run(2)
            self.put(self.c, "syncs the state")
            for number in (1, 2, 3):
                self.cluster.crash(number)
                self.cluster.start_node(number)
            self.cluster.run(10)

        self.assert_a_touch_is_whole(after=restart)

    def test_a_touch_between_two_switches_of_the_layout(self):
        def switch(layout):
            self.result(self.client.change_map("set", "groups", layout))
            self.cluster.run(10)
            self.assertEqual(self.result(self.client.topology()).is_shared, layout == "one")

        self.assert_a_touch_is_whole(lambda: switch("one"), lambda: switch("each"))


class OutageTests(AtomicReadCase):
    copies = 1

    def test_healthy_keys_go_on(self):
        a, b, c = self.a, self.b, self.c
        self.put(a, "1")
        self.cluster.crash(3)
        reading, available = self.read(a, c), self.client.get_available([a, b, c])
        for _ in range(3):
            self.cluster.run(0.3)
            began = self.now()
            self.put(a, "2")
            self.assertEqual(self.values(self.read(a, b)), [b"2", None])
            self.assertLess(self.now() - began, 0.02)
        error = self.assertRaises(Unavailable, self.result, reading)
        self.assertEqual([*error.waiting_for], ["node-3"], error)
        failed = self.failureResultOf(available, ManyFailed).value
        self.assertEqual((failed.results[a].value, [*failed.errors]), (b"2", [c]))


class MemoryTests(SynchronousTestCase):
    def test_without_a_history(self):
        cluster = MemoryCluster(1, Limits(watch_bytes_max=1))
        cluster.found()
        client, result = cluster.client(), cluster.network.result_of
        keys = b"a", b"{a}deleted", b"{a}expired"
        before = result(client.observe(keys))
        result(client.batch(Put(keys[1], ""), Delete(keys[1]), Put(keys[2], "", 0.001)))
        after = result(client.observe(keys))
        self.assertEqual([after[key].confirms(before[key]) for key in keys], [True, False, False])
        self.assertEqual(result(client.transaction(*map(Get, keys))), (None,) * 3)
        self.assertRaises(DifferentTags, result, client.transaction(*map(Get, "abc")))
        restarted = before[b"a"]._replace(mark=1, revision=1)
        self.assertFalse(restarted.confirms(before[b"a"]))


class HomeTests(SynchronousTestCase):
    def test_the_most_contended_key(self):
        operations = Get("b"), Put("d", ""), Delete("c"), Increment("f"), Increment("e")
        parts, when = [each.checked() for each in operations], [Condition("a", 0).checked()]
        self.assertEqual([home_of(parts[:end], when) for end in (5, 3, 1)], [b"e", b"c", b"a"])


class FetchedTests(AtomicReadCase):
    def test_a_tentative_round_leaves_no_record_outside_the_cache(self):
        self.result(self.client.put(self.a, "1"))
        self.cluster.run(2)
        self.stopped = {}
        reading = self.read(self.a, self.b)
        self.let_pass(self.a)
        partitions = self.replicas(1).partitions.values()
        self.assertFalse(any(each.state.records.has_fetched for each in partitions))
        self.let_all_pass()
        self.assertEqual(self.values(reading), [b"1", None])
