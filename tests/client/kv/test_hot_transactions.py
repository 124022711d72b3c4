"""One client's transactions on hot keys share commits, and nothing else about them changes."""

from math import inf
from random import Random

from twisted.internet.defer import CancelledError

from kvtwist.client import Condition, Delete, Get, Increment, Put
from kvtwist.client.kv.transactions import Transaction
from kvtwist.errors import DiskFull, KeyLocked, KvtwistError, NotANumber, Unavailable
from kvtwist.node.transactions.participant import Participants
from tests.client.kv.atomic_reads import AtomicReadCase
from tests.client.sending.test_tracing import Case
from tests.durable import DurableCase
from tests.seeds import seeds


class HotCase(Case):
    def setUp(self):
        super().setUp()
        self.wait(self.kv.transaction(Put("a", "0"), Put("b", "0")))
        self.sent, send = [], Transaction._send

        def noted(transaction, arguments, *rest):
            self.sent.append(len(arguments["operations"]))
            return send(transaction, arguments, *rest)

        self.patch(Transaction, "_send", noted)

    def count(self, kv=None):
        return (kv or self.kv).transaction(Increment("a"), Increment("b", 10))


class SharingTests(HotCase):
    def test_each_caller_gets_its_own_sums(self):
        for count, commits, seconds in ((1, 1, 5), (8, 2, inf), (256, 3, 5)):
            self.wait(self.kv.delete_many(["a", "b"]))
            self.sent.clear()
            self.reports.clear()
            results = self.results(
                [self.count(self.kv.with_timeout(seconds)) for _ in range(count)]
            )
            self.assertEqual(sorted(results), [(n, 10 * n) for n in range(1, count + 1)])
            self.assertEqual(len(self.sent), commits)
            self.assertEqual([each.node for each in self.reports], ["node-1"] * count)

    def test_a_fenced_write_leaves_after_the_calls_that_wait(self):
        held = self.wait(self.kv.lock("lock").take())
        self.results([*(self.count() for _ in range(3)), self.kv.put("a", "7", held=held)])
        self.assertEqual(self.sent, [2, 4, 1])

    def test_a_bad_call_fails_alone_with_its_own_error(self):
        def bad():
            return self.kv.transaction(Put("a", "text"), Increment("a"), Increment("b"))

        results = self.results([bad() if n == 5 else self.count() for n in range(9)])
        self.assertIsInstance(error := results.pop(5), NotANumber)
        self.assertIn("operation 2", str(error))
        self.assertEqual(sorted(results), [(n, 10 * n) for n in range(1, 9)])
        self.assertEqual([each for each in self.sent if each > 3], [17])

    def test_the_first_calls_of_a_client_share(self):
        kv = self.cluster.client()
        results = self.results([self.count(kv) for _ in range(256)])
        self.assertEqual(results, [(n, 10 * n) for n in range(1, 257)])
        self.assertEqual(len(self.sent), 3)

    def test_what_does_not_share(self):
        for call in (
            lambda _: self.kv.transaction(Put("a", ""), Put("b", ""), when=[Condition("a", None)]),
            lambda _: self.kv.transaction(Get("a"), Put("b", "")),
            lambda _: self.kv.transaction(Delete("a", 77), Put("b", "")),
            lambda n: self.kv.transaction(Increment("c"), Put(f"order {n}", "")),
            lambda _: self.kv.transaction(Put("{t}a", ""), Put("{t}b", "")),
            lambda _: self.kv.with_timeout(0.5).transaction(Put("a", ""), Put("b", "")),
            lambda n: self.kv.with_timeout(5 + n).transaction(Put("a", ""), Put("b", "")),
        ):
            self.sent.clear()
            calls = [*map(call, range(5))]
            self.cluster.advance(0.0001)
            self.assertEqual(self.sent, [2] * 5)
            self.results(calls)

    def test_a_call_that_is_cancelled_while_it_waits_is_left_out(self):
        calls = [self.count() for _ in range(5)]
        calls[3].cancel()
        self.assertIsInstance(self.results(calls)[3], CancelledError)
        self.assertEqual(self.wait(self.kv.get("a")).value, b"4")

    def test_cancelling_in_order_sends_none_of_the_waiting_calls(self):
        calls = [self.count() for _ in range(12)]
        for each in calls[:-1]:
            each.cancel()
        self.results(calls)
        self.assertEqual(self.sent, [2, 2])

    def test_64_callers_get_eight_times_the_rate_of_one(self):
        async def caller():
            for _ in range(8):
                await self.count()

        def rate(count):
            began = self.cluster.reactor.seconds()
            self.assertEqual(self.results([caller() for _ in range(count)]), [None] * count)
            return count / (self.cluster.reactor.seconds() - began)

        self.assertGreater(rate(64), 8 * rate(1))


class OrderTests(HotCase):
    """A program that does not await its transactions finds the value of the last one."""

    nodes = 3

    def put(self, value, *more, kv=None, **options):
        return (kv or self.kv).transaction(Put("a", value), Put("b", value), *more, **options)

    def assert_the_last_holds(self, calls):
        self.assertEqual({*map(type, self.results(calls))}, {tuple})
        found = self.wait(self.kv.get_many(["a", "b"]))
        self.assertEqual([each.value for each in found.values()], [b"last"] * 2)
        self.assertEqual(self.kv._kv.hot_transactions._queue_of, {})

    def test_a_call_that_does_not_share_passes_none(self):
        self.wait(self.put("", Put("c", "")))
        for last in (
            lambda: self.put("last", Get("a")),
            lambda: self.put("last", when=[Condition("a", None)]),
            lambda: self.put("last", Put("c", "")),
            lambda: self.put("last", kv=self.kv.with_timeout(0.9)),
            lambda: self.put("last", kv=self.kv.with_timeout(9)),
        ):
            for count in (2, 8, 256):
                self.assert_the_last_holds([*(self.put("old") for _ in range(count)), last()])

    def test_calls_around_the_end_of_a_step(self):
        for phase in range(25):
            self.cluster.advance((0.002 * phase - self.cluster.reactor.seconds()) % 0.05)
            calls = []
            for _ in range(10):
                calls.append(self.count())
                self.cluster.advance(0.002)
            sums = [each[0] for each in self.results(calls)]
            self.assertEqual(sums, sorted(sums))

    def test_a_bad_call_changes_no_order(self):
        calls = [self.count() for _ in range(5)]
        bad = self.kv.transaction(Increment("a", 2**63 - 1), Increment("b"))
        calls += [self.count() for _ in range(250)]
        self.assertEqual(self.results(calls), [(n, 10 * n) for n in range(1, 256)])
        self.failureResultOf(bad)


class CallbackTests(HotCase):
    """Callers start and cancel transactions from their callbacks. A close ends calls at once."""

    def make_calls(self, random, kv):
        def start():
            if len(calls) < 60:
                keys = random.choice(
                    ("ab", "ab", "ab", "bc", "bc", "abc", "cd", "abd", "abe", "Aab")
                )
                calls.append(call := kv.transaction(*map(Increment, keys)))
                call.addErrback(lambda failure: failure.trap(KvtwistError, CancelledError))
                call.addCallback(ended, keys)

        def ended(result, keys):
            if isinstance(result, tuple):
                sums.extend(zip(keys, result, strict=True))
            for _ in range(random.randrange(4)):
                start()
            if random.random() < 0.1:
                random.choice(calls).cancel()

        calls, sums = [], []
        self.wait(kv.get("a"))
        for step in range(6):
            for _ in range(random.randrange(9)):
                start()
            if step == 2 and random.random() < 0.7:
                kv.close()
            self.cluster.advance(random.choice((0, 0.0005, 0.01)))
        return calls, sums

    def test_each_call_ends_and_nothing_stays(self):
        for seed in seeds(12):
            calls, sums = self.make_calls(Random(seed), kv := self.cluster.client())
            for call in calls:  # it grows
                self.wait(call)
            hot = kv._kv.hot_transactions
            self.assertEqual(len(sums), len({*sums}), seed)
            left = hot._pending, hot._queue_of, hot.queues.waiting()
            self.assertEqual(left, ({}, {}, []), seed)


class FullDiskTests(DurableCase):
    size = 3
    partitions = 8
    capacity_bytes = 1 << 30

    def test_many_refusals_use_up_no_time_of_a_delete(self):
        self.cluster.run(3)
        a, b = self.cluster.key_of(1, "a"), self.cluster.key_of(2, "b")
        self.result(self.client.transaction(Put(a, ""), Put(b, "")))
        for disk in self.cluster.disks.values():
            disk.foreign_bytes = self.capacity_bytes - (40 << 20)
        self.cluster.run(3)
        puts = [self.client.transaction(Put(a, "x"), Put(b, "x")) for _ in range(300)]
        for each in puts:
            each.addErrback(lambda failure: failure.type)
        self.assertEqual(self.result(self.client.transaction(Delete(a), Delete(b))), (True, True))
        self.assertEqual({*map(self.result, puts)}, {DiskFull})


class OutageTests(HotCase):
    nodes = 3

    def test_a_locked_key_fails_only_its_own_calls_as_it_would_alone(self):
        async def lost(*_):
            raise Unavailable("the step is lost")

        self.patch(Participants, "resolve", lost)
        self.wait(self.count())
        kv = self.kv.with_timeout(1)
        (alone,) = self.results([self.count(kv)])
        healthy = [kv.transaction(Put("a", "1"), Put("{a}2", "")) for _ in range(8)]
        errors = self.results([self.count(kv) for _ in range(8)])
        self.assertEqual({*map(type, [alone, *errors])}, {KeyLocked})
        self.assertEqual(self.results(healthy), [(None, None)] * 8)

    def test_a_shared_commit_is_applied_once_through_a_failover(self):
        calls = [self.count() for _ in range(64)]
        first = self.results(calls[:1])
        self.cluster.leader("a").kill()
        self.assertEqual(
            sorted(first + self.results(calls[1:])), [(n, 10 * n) for n in range(1, 65)]
        )
        self.assertEqual((self.sent, self.wait(self.kv.get("b")).value), ([2, 126], b"640"))


class DeadPartitionTests(AtomicReadCase):
    copies = 1

    def test_it_fails_only_its_own_calls(self):
        def count(key):
            call = self.client.transaction(Increment(self.a), Increment(key))
            return call.addErrback(lambda failure: failure.type)

        self.cluster.crash(3)
        alone = self.result(count(self.c))
        calls = [count(key) for key in [self.b, self.c] * 8]
        results = [*map(self.result, calls)]
        self.assertEqual(sorted(results[::2]), [(n, n) for n in range(1, 9)])
        self.assertEqual({alone, *results[1::2]}, {Unavailable})
