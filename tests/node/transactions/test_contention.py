"""The work that transactions cost when they compete, or when a link or a partition is down."""

from collections import Counter

from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import deferLater
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client import Get, Increment, Put
from kvtwist.core.state.steps import Commit, Forget, Prepare, Resolve
from kvtwist.errors import KeyLocked, KvtwistError, Unavailable
from kvtwist.node.replication.serving.lock_queue import LockQueue
from kvtwist.node.replication.serving.partition import Partition
from kvtwist.node.transactions import participant
from kvtwist.node.transactions.gate import PLACES, Gate, Ticket
from kvtwist.node.transactions.hybrid_clock import Ages
from kvtwist.node.transactions.participant import Participants
from kvtwist.testing import SimulatedCluster


class Case(SynchronousTestCase):
    size = 3

    def setUp(self):
        self.cluster = SimulatedCluster(self.size, groups="each")
        self.addCleanup(self.cluster.close)
        self.cluster.advance(3)
        self.kv, self.entries, submit = self.cluster.client(), Counter(), Partition.submit_write

        def counted(replica, command, callback):
            self.entries[type(command)] += 1
            return submit(replica, command, callback)

        self.patch(Partition, "submit_write", counted)

    def all_of(self, calls, **limit):
        return self.cluster.run(gatherResults([*calls], consumeErrors=True), **limit)

    def keys_of(self, name, count):
        return [key for key in map(str, range(99)) if self.cluster.leader(key).name == name][:count]


class ContentionTests(Case):
    def test_three_entries(self):
        for _ in range(10):
            self.cluster.run(self.kv.transaction(Put("a", ""), Put("b", "")))
        self.cluster.advance(1)
        counts = [self.entries[kind] for kind in (Prepare, Commit, Resolve, Forget)]
        self.assertEqual(counts, [10, 10, 10, 1])

    def test_nobody_waits_for_the_tick_that_sends_a_resolve(self):
        def write():
            self.cluster.advance(0.017)
            self.cluster.run(self.kv.transaction(Put("a", ""), Put("b", "")))

        for _ in range(4):
            write()
            version = self.cluster.run(self.kv.get("b"), seconds_max=0.015).version
            waiting = self.kv.wait("b", version)
            write()
            self.cluster.run(waiting, seconds_max=0.015)
        watch = self.kv.watch("b")
        for _ in range(4):
            change = Deferred.fromCoroutine(anext(watch))
            self.cluster.advance(0.1)
            write()
            self.cluster.run(change, seconds_max=0.025)

    def test_a_hot_key_away_from_home(self):
        """All get their turn, whatever their home, and no entry is refused."""
        turns = Counter()

        async def order(kv, key):
            while turns.total() < 128:
                await kv.transaction(Put(key, ""), Put("stock", ""))
                turns[key] += 1

        home_of = self.cluster.run(self.kv.topology()).partition_of
        keys = [key for key in (b"%d" % n for n in range(32)) if home_of(key) != home_of(b"stock")]
        self.all_of(Deferred.fromCoroutine(order(self.cluster.client(), key)) for key in keys)
        self.assertLessEqual(max(turns.values()) - min(turns.values()), 1)
        self.assertEqual(self.entries[Prepare], turns.total())

    def test_fenced_puts_share_the_lock(self):
        held = self.cluster.run(self.kv.lock("lock").take())
        self.all_of((self.kv.put(str(n), "", held=held) for n in range(500)), seconds_max=0.5)
        self.assertEqual(self.entries[Commit], 500)

    def test_slow_sharers_starve_no_write(self):
        """They overlap, and each holds the key for longer than one wait of the write."""
        resolve, reactor, ended = Participants.resolve, self.kv._kv.reactor, []

        async def slowly(*arguments):
            await deferLater(reactor, 0.4)
            await resolve(*arguments)

        async def share():
            while not ended:
                await self.kv.transaction(Put("a", ""), Get("b"))
                await deferLater(reactor, 0.05)

        self.patch(Participants, "resolve", slowly)
        sharing = Deferred.fromCoroutine(share())
        self.cluster.advance(1)
        ended.append(self.cluster.run(self.cluster.client().put("b", "")))
        self.cluster.run(sharing)

    def test_waiters_leave_room_on_the_links(self):
        self.patch(participant, "PREPARES_MAX", 2)
        waiting, add = [], LockQueue.add
        self.patch(LockQueue, "add", lambda q, *a: add(q, *a) or waiting.append(len(q._waiting)))
        self.all_of(self.kv.transaction(Put("a", ""), Put("b", "")) for _ in range(6))
        self.assertLessEqual(max(waiting), 2)

    def test_a_cut_link(self):
        """It is cut while transactions are at each of their steps."""
        pairs = [*zip(self.keys_of("node-1", 10), self.keys_of("node-2", 10), strict=True)]
        calls = []
        for keys in pairs:
            calls.append(self.kv.transaction(*map(Increment, keys)))
            self.cluster.advance(0.002)
        self.cluster.cut("node-1", "node-2")
        self.assertEqual(self.all_of(calls), [(1, 1)] * 10)
        for count in (2, 3):
            again = self.all_of(self.kv.transaction(*map(Increment, keys)) for keys in pairs)
            self.assertEqual(again, [(count, count)] * 10)
            self.cluster.advance(8)


class HotCountersTests(Case):
    def test_256_clients(self):
        """More than can commit in time. One of them writes under a short lock."""
        clients, ended = [self.cluster.client(timeout_seconds=2) for _ in range(256)], Counter()
        self.all_of(kv.put("a", "0") for kv in clients)
        lost, seconds = [], self.cluster.reactor.seconds
        lock = self.kv.lock("zz", ttl_seconds=1.5, on_lost=lambda: lost.append(1))
        held, end = self.cluster.run(lock.take()), seconds() + 2

        async def order(kv, number, held=None):
            while seconds() < end:
                try:
                    await kv.transaction(Put(f"o{number}", ""), *map(Increment, "ab"), held=held)
                    ended["done"] += 1
                except KvtwistError as error:
                    ended[type(error)] += 1

        self.entries.clear()
        work = [order(kv, number) for number, kv in enumerate(clients)]
        self.all_of(map(Deferred.fromCoroutine, [*work, order(self.kv, "", held)]))
        self.assertEqual((lost, {*ended}), ([], {"done", KeyLocked}))
        self.assertLessEqual(self.entries.total(), 6 * ended["done"])
        self.assertEqual(int(self.cluster.run(self.kv.get("b")).value), ended["done"])

    def test_different_keys_do_not_wait(self):
        """As 64 workers that finish their jobs with one counter, which is the home."""
        passed, enter = [], Gate.enter
        self.patch(Gate, "enter", lambda *a: passed.append(enter(*a)) or passed[-1])
        self.all_of(self.kv.transaction(Increment("a"), Put(f"{{b}}{n}", "")) for n in range(64))
        self.assertEqual(passed, [True] * 64)


class GateTests(SynchronousTestCase):
    def test_opposite_orders_and_ages(self):
        """Each one leaves within its admission, which must not recurse."""
        gate, order = Gate(), []

        def ticket(keys, age):
            made = Ticket(keys, age, lambda: order.append(age) or gate.leave(made, 0.1))
            return made

        holders = [ticket([b"a", b"b"], 0) for _ in range(PLACES)]
        self.assertTrue(all(map(gate.enter, holders)))
        waiters = [ticket([b"a", b"b"][:: (-1) ** age], age) for age in range(2000, 0, -1)]
        self.assertFalse(any(map(gate.enter, waiters)))
        gate.leave(waiters[0], None)
        for each in holders:
            gate.leave(each, 0.1)
        self.assertEqual(order, [*range(1, 2000)])
        self.assertFalse(any(vars(gate).values()))


class OutageTests(Case):
    size = 5

    def test_a_home_without_its_quorum_leaves_no_lock(self):
        """Its leader does not know yet."""
        table = self.cluster.run(self.kv.topology())
        rows = {
            key: table.replicas[table.partition_of(key)] for key in (b"%d" % n for n in range(99))
        }
        dead = {each.name for each in rows[b"0"][1:]}
        other = next(
            key
            for key, row in rows.items()
            if row[0].name not in dead and not dead < {each.name for each in row}
        )
        self.cluster.run(self.kv.transaction(Increment("0"), Put(other, "old")))
        self.cluster.advance(1)
        for node in self.cluster.nodes:
            if node.name in dead:
                node.freeze()
        call = self.kv.transaction(Increment("0"), Put(other, "new"))
        self.assertRaises(KvtwistError, self.cluster.run, call)
        self.assertEqual(self.cluster.run(self.kv.get(other)).value, b"old")

    def test_no_healthy_key_is_locked_for_a_lost_partition(self):
        table, dead = self.cluster.run(self.kv.topology()), self.cluster.nodes[:2]
        healthy, lost = {}, {}
        for key in (b"%d" % n for n in range(99)):
            number = table.partition_of(key)
            is_lost = {each.name for each in dead} < {each.name for each in table.replicas[number]}
            (lost if is_lost else healthy)[number] = key
        for node in dead:
            node.kill()
        self.cluster.advance(3)
        home, other, *_ = healthy.values()
        call = self.kv.transaction(Increment(home), Put(other, ""), Put(lost[min(lost)], ""))
        error = self.assertRaises(Unavailable, self.cluster.run, call)
        self.assertIn(f"partition {min(lost)} of the transaction", str(error))
        self.assertLessEqual(self.entries[Prepare], 1)


class AgesTests(SynchronousTestCase):
    def test_a_clock_that_is_behind_catches_up(self):
        now = [0.0]
        early = Ages(lambda: now[0])
        now[0] = 100.0
        late, first = Ages(lambda: now[0]), early.new()
        late.observe(first)
        now[0] += 0.001
        self.assertGreater(late.new(), first)

    def test_a_retry_keeps_its_age(self):
        ages = Ages(lambda: 0.0)
        first = ages.of("write", 3)
        ages.remember("write", first)
        self.assertGreater(ages.of("other", 3), first)
        self.assertEqual(ages.of("write", 3), first)
