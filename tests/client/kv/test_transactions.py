"""`transaction`, `update_many`, ``held=`` on any key, and calls that meet a locked key."""

from dataclasses import replace
from random import Random

from twisted.internet.defer import CancelledError, Deferred, DeferredList, gatherResults
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client import Condition, Delete, Get, Increment, Put
from kvtwist.client.kv.updating.user_functions import Elsewhere
from kvtwist.client.sending.request import Request
from kvtwist.core.ring import partition_of
from kvtwist.core.state.answers import Voted, Written
from kvtwist.core.state.outcomes import Found
from kvtwist.errors import (
    ConditionsFailed,
    DifferentTags,
    KeyLocked,
    LockLost,
    ManyFailed,
    OutcomeUnknown,
    TooLarge,
    Unavailable,
)
from kvtwist.node.transactions.participant import Participants
from kvtwist.wire import commands
from tests.cluster import MemoryCluster
from tests.durable import DurableCase


def transfer(records):
    alice, bob = (int(records[key].value) for key in ("alice", "bob"))
    return {"alice": f"{alice - 1}", "bob": f"{bob + 1}"}


async def vote_for_anything(*_):
    return Voted(1, Written((Found(0, None),)))


class Case(DurableCase):
    size = 3
    partitions = 4

    def setUp(self):
        super().setUp()
        self.cluster.run(2.0)
        self.assertEqual(len({partition_of(key, 4) for key in (b"alice", b"bob")}), 2)
        self.result(self.client.put_many({"alice": "100", "bob": "0"}))

    def failure(self, kind, deferred):
        return self.assertRaises(kind, self.result, deferred)

    def answered_requests(self):
        """A list that gets each request of a client when it is answered."""
        requests, answered = [], Request.answered
        self.patch(Request, "answered", lambda *each: requests.append(each[0]) or answered(*each))
        return requests


class TransactionTests(Case):
    def test_limits(self):
        keys = [f"n{number}" for number in range(1025)]
        self.failure(TooLarge, self.client.transaction(*map(Increment, keys)))
        self.failure(TooLarge, self.client.update_many(keys, self.fail))
        self.failure(TooLarge, self.client.transaction(Put("n0", bytes(4 << 20))))
        for send in (self.client.transaction, self.client.batch):
            self.failure(TooLarge, send(Put("{t}", "1"), Put("{t}" + "k" * 65_536, "1")))
        self.assertEqual(
            self.result(self.client.transaction(*map(Increment, keys[1:]))), (1,) * 1024
        )
        self.assertIsNone(self.get("n0"))

    def test_reading_has_no_unknown_outcome(self):
        self.patch(Participants, "propose", lambda *_: Deferred())
        self.patch(Participants, "prepare", vote_for_anything)
        self.failure(OutcomeUnknown, self.client.transaction(Put("{alice}", ""), Get("{bob}")))
        self.cluster.crash(2)
        self.cluster.crash(3)
        self.failure(Unavailable, self.client.transaction(Get("alice"), Get("bob")))

    def test_batch_points_to_it(self):
        error = self.failure(DifferentTags, self.client.batch(Get("alice"), Get("bob")))
        self.assertIn("use a transaction", str(error))

    def test_time_grows_with_size(self):
        """Many keys, large values and several partitions get a longer first attempt."""
        requests = self.answered_requests()
        for operations in ([Delete("a")], [Delete("a")] * 1000, [Put("a", bytes(1 << 20))]):
            self.result(self.client.transaction(*operations))
        self.result(self.client.transaction(Put("a", ""), Put("b", "")))
        sent = [each for each in requests if each.command is commands.Transaction]
        self.assertEqual([each.arguments["timeout_ms"] for each in sent], [501, 1500, 1525, 2002])


class MemoryTests(SynchronousTestCase):
    def test_refused_across_partitions(self):
        cluster = MemoryCluster()
        cluster.found()
        kv, result = cluster.client(), cluster.network.result_of
        one, two = cluster.key_of(1), cluster.key_of(2)
        held = result(kv.lock(cluster.key_of(3)).take())
        for call in (
            kv.transaction(Put(one, ""), Put(two, "")),
            kv.update_many([one, two], lambda _: {one: ""}),
            kv.put(one, "", held=held),
        ):
            self.assertIn("in memory", str(self.assertRaises(DifferentTags, result, call)))
        self.assertEqual(result(kv.get_many([one, two])), {one: None, two: None})


class UpdateManyTests(Case):
    def test_changes(self):
        """Keys are as they were passed, values may be large, and TTLs stay unless one is given."""
        kv, large = self.client, bytes(100_000)
        self.result(kv.put("large", large, ttl_seconds=60))

        def change(records):
            return {"large": records.pop("large").value + b"!", "alice": None, "new": "é"}

        self.assertEqual(
            self.result(kv.update_many(iter(["large", "alice", "bob", b"new", "bob"]), change)),
            {"large": large + b"!", "alice": None, "bob": b"0", b"new": "é".encode()},
        )
        self.assertEqual([self.get("alice"), self.get("large")], [None, large + b"!"])
        self.assertTrue(59 < self.result(kv.get("large")).ttl_seconds <= 60)
        self.result(kv.update_many(["large", "bob"], lambda _: {"large": ""}, ttl_seconds=5))
        self.assertTrue(4 < self.result(kv.get("large")).ttl_seconds <= 5)
        self.assertIsNone(self.result(kv.get("bob")).ttl_seconds)
        self.assertEqual(self.result(kv.update_many([], dict)), {})

    def test_bad_results(self):
        for result, kind, why in (
            (None, TypeError, "must return a dict"),
            ({"alice": "1", "bob": 2}, TypeError, "bytes or str, not int"),
            ({"alice": "1", "eve": "2"}, ValueError, "'eve': add it to the keys"),
            ({"alice": "1", b"alice": "2"}, ValueError, "twice"),
        ):
            updating = self.client.update_many(["alice", "bob"], lambda _, result=result: result)
            self.assertIn(why, str(self.failure(kind, updating)))
        self.assertEqual(self.get("alice"), b"100")

    def test_old_records_do_not_count(self):
        """Neither changes of other keys, nor no changes, nor an exception."""
        for conclude in (lambda: {"alice": "wrong"}, dict, lambda: 1 / 0):
            seen = []

            def function(records, conclude=conclude, seen=seen):
                seen.append(int(records["bob"].value))
                if len(seen) > 1:
                    return {}
                ended = Elsewhere()  # as on a thread, which waits for its increment
                incremented = self.client.increment("bob")
                incremented.addCallback(lambda _: (conclude(),)).chainDeferred(ended)
                return ended

            self.result(self.client.update_many(["alice", "bob"], function))
            self.assertEqual((seen, self.get("alice")), ([seen[0], seen[0] + 1], b"100"))

    def test_exception(self):
        self.failure(KeyError, self.client.update_many(["alice", "carol"], transfer))

    def test_others_are_always_faster(self):
        def function(records):
            self.client.increment("bob")
            return transfer(records)

        clock = self.cluster.network.clock
        began = clock.now
        self.failure(ConditionsFailed, self.client.update_many(["alice", "bob"], function))
        self.assertTrue(4.5 < clock.now - began <= 5)
        self.assertEqual(self.get("alice"), b"100")

    def test_cancel(self):
        updating = self.client.update_many(["alice", "bob"], self.fail)
        updating.cancel()
        self.failure(CancelledError, updating)

    def test_queue_of_one_client(self):
        """Its calls do not conflict, and more of them than turns end in time."""
        calls, kv = [], self.client.with_timeout(0.5)

        def counted(records):
            calls.append(records)
            return transfer(records)

        self.result(gatherResults([kv.update_many(["alice", "bob"], counted) for _ in range(100)]))
        self.assertEqual([len(calls), int(self.get("bob"))], [100, 100])
        self.assertEqual(kv._kv.updates._batches, {})

    def test_close_with_a_long_queue(self):
        updating = [self.client.update_many(["alice", "bob"], transfer) for _ in range(1000)]
        self.client.close()
        outcomes = self.result(DeferredList(updating, consumeErrors=True))
        self.assertEqual({failure.type for _, failure in outcomes}, {Unavailable})

    def transfer_at_once(self, clients):
        """With disks that take 6 ms for a sync, three times as long as usual."""
        for disk in self.cluster.disks.values():
            disk.quality = replace(disk.quality, sync_seconds=0.006)
        self.result(gatherResults([kv.update_many(["alice", "bob"], transfer) for kv in clients]))
        self.assertEqual([self.get("alice"), self.get("bob")], [b"50", b"50"])

    def test_fifty_from_one_client(self):
        self.transfer_at_once([self.cluster.client(random=Random(1).random)] * 50)

    def test_fifty_clients(self):
        self.transfer_at_once([self.cluster.client(random=Random(at).random) for at in range(50)])


class FenceTests(Case):
    """The lock is in another partition than "bob", and sorts before it."""

    def take(self, **options):
        self.lock = next(
            key
            for key in (f"a-lock-{at}" for at in range(99))
            if partition_of(key.encode(), 4) != partition_of(b"bob", 4)
        )
        return self.result(self.client.lock(self.lock, **options).take())

    def writes(self, held):
        kv = self.client
        return {
            "put": lambda: kv.put("bob", "1", held=held),
            "increment": lambda: kv.increment("bob", held=held).addCallback(lambda r: r.version),
            "update": lambda: kv.update("bob", lambda _: "3", held=held).addCallback(
                lambda r: r[1]
            ),
            "put_json": lambda: kv.put_json("bob", 4, held=held),
            "batch": lambda: kv.batch(Put("bob", "5"), held=held).addCallback(lambda r: r[0]),
            "compare_and_set": lambda: kv.compare_and_set(
                "bob", "6", self.result(kv.get("bob")).version, held=held
            ),
            "update_json": lambda: kv.update_json("bob", lambda n: n + 1, held=held),
            "touch": lambda: kv.touch("bob", 60, held=held),
            "transaction": lambda: kv.transaction(Increment("bob"), Get("alice"), held=held),
            "update_many": lambda: kv.update_many(["alice", "bob"], transfer, held=held),
            "delete": lambda: kv.delete("bob", held=held),
            "add": lambda: kv.add("bob", "0", held=held),
            "write": lambda: held.write(Delete("bob")),
        }

    def test_results(self):
        """They are those without ``held=``, with the real new version."""
        for name, write in self.writes(self.take()).items():
            before = self.result(self.client.get("bob"))
            result, after = self.result(write()), self.result(self.client.get("bob"))
            self.assertNotEqual(after, before, name)
            if type(result) is int and name != "update_json":
                self.assertEqual(result, after.version, name)

    def test_lost(self):
        """The client does not know it yet. It counts more than a condition of the write."""
        before = self.result(self.client.get_many(["alice", "bob"]))
        for name in self.writes(None):
            held = self.take()
            self.result(self.client.delete(self.lock))
            self.failure(LockLost, self.writes(held)[name]())
            self.assertRaises(LockLost, held.check)
        self.assertEqual(self.result(self.client.get_many(["alice", "bob"])), before)

    def test_failed_condition(self):
        held = self.take()
        self.assertIsNone(self.result(self.client.add("bob", "", held=held)))
        self.failure(ConditionsFailed, self.client.batch(when=[Condition("bob", 0)], held=held))
        self.failure(DifferentTags, self.client.batch(Get("alice"), Get("bob"), held=held))
        held.check()

    def test_own_tag_is_a_batch(self):
        held, requests = self.take(), self.answered_requests()
        self.result(self.client.put(f"{{{self.lock}}}state", "", held=held))
        self.assertEqual([each.command for each in requests], [commands.Batch])

    def test_renewal_between_writes(self):
        """Fenced writes keep the lock's key locked all the time. Renewals get their turn."""
        held, clock = self.take(ttl_seconds=2), self.cluster.network.clock
        end = clock.now + 5

        async def write(key):
            while clock.now < end:
                await self.client.increment(key, held=held)

        writing = [Deferred.fromCoroutine(write(f"n{at}")) for at in range(12)]
        self.result(gatherResults(writing, consumeErrors=True))
        held.check()


class LockedKeyTests(Case):
    """A transaction is committed, but "bob" stays locked until `unlock`."""

    def setUp(self):
        super().setUp()
        self.waiting = self.client.wait("bob", self.result(self.client.get("bob")).version)
        self.mirror = self.result(self.client.mirror("bob"))
        self.addCleanup(self.mirror.close)

        async def lost(*_):
            raise Unavailable("the step is lost")

        self.unlock = self.patch(Participants, "resolve", lost).restore
        self.result(self.client.transaction(Increment("alice", -1), Increment("bob")))

    def calls(self, kv):
        return {
            "get": lambda: kv.get("bob"),
            "touch": lambda: kv.touch("bob", 60),
            "get_many": lambda: kv.get_many(["alice", "bob"]),
            "put_many": lambda: kv.put_many({"carol": "", "bob": "1"}),
            "scan": lambda: Deferred.fromCoroutine(anext(kv.scan("bob"))),
            "wait": lambda: kv.wait("bob", 0),
            "transaction": lambda: kv.transaction(Get("bob")),
            "participant": lambda: kv.transaction(Get("alice"), Get("bob")),
            "update_many": lambda: kv.update_many(["alice", "bob"], lambda _: {}),
        }

    def test_until_the_deadline(self):
        """Each call ends with `KeyLocked`, and the client stays with the leaders."""
        self.waiting.cancel()
        self.failure(CancelledError, self.waiting)
        leaders, wrong = self.client._kv.runner.leaders, []
        self.patch(leaders, "_replace", lambda *_: wrong.append((seconds, name, "shunned")))
        for seconds in (0.2, 0.7, 2, 5):
            for name, call in self.calls(self.client.with_timeout(seconds)).items():
                if seconds < 0.3 and name in ("scan", "participant"):
                    continue  # it ends before the locked partition has answered once
                if name == "wait":
                    waiting = self.client.wait("bob", 0, timeout_seconds=seconds)
                    error = self.failure(TimeoutError, waiting).__cause__
                else:
                    error = self.failure(Exception, call())
                if isinstance(error, ManyFailed):
                    self.assertEqual(len(error.results), 1)
                    error = error.errors["bob"]
                if not isinstance(error, KeyLocked) or error.home != partition_of(b"alice", 4):
                    wrong.append((seconds, name, error))
        self.assertEqual(wrong, [])

    def test_unlocked_in_time(self):
        calls = [call() for call in self.calls(self.client).values()]
        self.cluster.run(1.5)
        self.assertFalse(self.waiting.called)
        self.assertEqual(self.mirror["bob"], b"0")
        self.unlock()
        self.result(gatherResults(calls, consumeErrors=True))
        self.assertEqual(self.result(self.waiting).value, b"1")
        self.cluster.run(1.0)
        self.assertEqual((self.mirror["bob"], self.mirror.is_in_sync), (b"1", True))
