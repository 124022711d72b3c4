"""What requests see while a transaction is stuck, and how it ends."""

from __future__ import annotations

from twisted.internet.defer import Deferred, gatherResults
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client import Delete, Get, Increment, Put
from kvtwist.core.ring import partition_of
from kvtwist.core.state.commands import Advance
from kvtwist.core.state.steps import Commit, Forget, Prepare, Resolve
from kvtwist.errors import NotLeader, OutcomeUnknown, Unavailable
from kvtwist.node.partitions.deferreds import DeferredReader
from kvtwist.node.replication.serving.reads import _must_wait
from kvtwist.node.transactions.leaderships import Leadership
from kvtwist.node.transactions.messenger import Messenger
from kvtwist.node.transactions.participant import Participants
from kvtwist.testing import SimulatedCluster
from tests.inside import partitions_of

HOME, OTHER = (partition_of(key, 16) for key in (b"a", b"b"))


class TransactionCase(SynchronousTestCase):
    def setUp(self):
        self.cluster = SimulatedCluster(groups="each")
        self.addCleanup(self.cluster.close)
        self.finish, self.client = self.cluster.run, self.cluster.client()
        self.finish(self.client.transaction(Put("a", "10"), Put("b", "0")))
        self.cluster.advance(3)
        self.held, self.kinds = [], ()
        propose = Participants.propose

        def holding(participants, number, step):
            if not isinstance(step, self.kinds):
                return propose(participants, number, step)
            self.held.append(Deferred())
            return self.held[-1].addCallback(lambda _: propose(participants, number, step))

        self.patch(Participants, "propose", holding)

    def release(self):
        self.kinds, held, self.held = (), self.held, []
        for each in held:
            each.callback(None)

    def transfer(self, client=None):
        return (client or self.client).transaction(Increment("a", -1), Increment("b"))

    def values(self):
        return [each.value for each in self.finish(self.client.get_many(["a", "b"])).values()]

    def assert_nothing_is_open(self):
        self.cluster.advance(3)
        for machine in self.cluster._machines.values():
            for replica in (
                partitions_of(machine.node).replicas.partitions.values() if machine.is_up else ()
            ):
                self.assertEqual(
                    (replica.transactions.intents, replica.transactions.coordinated), ({}, {})
                )


class ReverseScanTests(TransactionCase):
    def test_locked_keys(self):
        """It gets as far as the highest of them, and then sees what the transaction wrote."""
        self.finish(self.client.put_many({f"{{b}}{at}": "old" for at in (1, 2, 3, 4, 6)}))
        self.kinds, found = Resolve, []
        writes = Put("{b}2", "new"), Delete("{b}4"), Put("{b}5", "new")
        self.finish(self.client.transaction(Put("a", ""), *writes))

        async def scan():
            async for item in self.client.scan("{b}", reverse=True):
                found.append(item.key[3:] + item.value)

        scanning = Deferred.fromCoroutine(scan())
        self.cluster.advance(1)
        self.assertEqual(found, [b"6old"])
        self.release()
        self.finish(scanning)
        self.assertEqual(found, [b"6old", b"5new", b"3old", b"2new", b"1old"])


class LockedKeyTests(TransactionCase):
    """The client has its answer, and ``b`` is still locked."""

    def setUp(self):
        super().setUp()
        self.kinds = Resolve
        self.assertEqual(self.finish(self.transfer()), (9, 1))

    def test_requests_wait(self):
        async def scan():
            return [(item.key, item.value) async for item in self.client.scan()]

        waiting = [
            self.client.get("b").addCallback(lambda record: record.value),
            self.client.get_many(["b"]).addCallback(lambda records: records["b"].value),
            self.client.transaction(Get("b")).addCallback(lambda records: records[0].value),
            Deferred.fromCoroutine(scan()),
        ]
        self.cluster.advance(1)
        for each in waiting:
            self.assertNoResult(each)
        self.release()
        found = self.finish(gatherResults(waiting))
        self.assertEqual(found, [b"1", b"1", b"1", [(b"a", b"9"), (b"b", b"1")]])

    def test_a_write_goes_on_as_soon_as_the_key_is_free(self):
        adding = self.client.increment("b")
        self.cluster.advance(0.1)
        self.assertNoResult(adding)
        self.release()
        self.cluster.advance(0.05)
        self.assertEqual(self.successResultOf(adding).number, 2)

    def test_at_the_deadline_nothing_is_done(self):
        for seconds in (0.2, 0.45, 1, 3):
            client = self.cluster.client(timeout_seconds=seconds)
            for request in (client.put("b", "7"), client.get("b")):
                error = self.assertRaises(Unavailable, self.finish, request)
                self.assertIn(f"'b' is locked by a transaction that partition {HOME}", str(error))
        self.release()
        self.assertEqual(self.values(), [b"9", b"1"])

    def test_others_do_not_wait(self):
        """Neither stale reads, nor other keys of the partition, nor scans of them."""

        async def scan():
            return [item.key async for item in self.client.scan(prefix="{b}")]

        self.assertEqual(self.finish(self.client.get("b", consistency="stale")).value, b"0")
        self.finish(self.client.put("{b}:x", "1"))
        self.assertEqual(self.finish(scan()), [b"{b}:x"])

    def test_a_barrier_is_no_read_of_the_empty_key(self):
        self.finish(self.client.transaction(Put("", "1"), Put("zz", "1")))
        self.kinds = Commit
        stuck = self.client.transaction(Put("", "2"), Increment("c"))
        self.cluster.advance(0.1)
        node = self.cluster._machines[self.cluster.leader("").name].node
        replica = partitions_of(node).replicas.partition(partition_of(b"", 16))
        self.assertIn(b"", replica.transactions.locks)
        self.finish(replica.when_saved(), seconds_max=0.1)
        self.release()
        self.finish(stuck)


class RecoveryTests(TransactionCase):
    def test_all_nodes_die_before_each_entry(self):
        """The client sends it again, and it is carried out once."""
        client = self.cluster.client(timeout_seconds=30)
        for count, kind in enumerate((Prepare, Commit, Resolve, Forget), 1):
            self.kinds = kind
            transfer = self.transfer(client)
            self.cluster.advance(0.45)
            self.assertTrue(self.held)
            self.kinds, self.held = (), []
            for node in self.cluster.nodes:
                node.cut_power()
            for node in self.cluster.nodes:
                node.start()
            self.assertEqual(self.finish(transfer), (10 - count, count))
            self.assert_nothing_is_open()
            self.assertEqual(self.values(), [b"%d" % (10 - count), b"%d" % count])

    def test_the_coordinator_and_its_client_die(self):
        self.kinds, client = Commit, self.cluster.client()
        transfer = self.transfer(client)
        self.cluster.advance(0.2)
        self.kinds = ()
        client.close()
        self.cluster.leader("a").kill()
        self.assertRaises(OutcomeUnknown, self.finish, transfer)
        self.assert_nothing_is_open()
        self.assertEqual(self.values(), [b"10", b"0"])

    def test_a_prepare_after_the_abort(self):
        """The caller is told that nothing was done. The late intent finds no record at its home."""
        self.assertNotEqual(self.cluster.leader("a").name, self.cluster.leader("b").name)
        self.kinds = Prepare
        transfer = self.transfer(self.cluster.client(timeout_seconds=1))
        error = self.assertRaises(Unavailable, self.finish, transfer)
        self.assertIn(f"partition {OTHER} of the transaction", str(error))
        self.cluster.advance(2)
        self.release()
        self.assert_nothing_is_open()
        self.assertEqual(self.values(), [b"10", b"0"])


class ProbeTests(TransactionCase):
    """The partition of ``b`` is doubtful, and answers probes after their transactions end."""

    def setUp(self):
        super().setUp()
        self.asking, self.asked, self.messenger = 0, 0, None
        is_doubtful, read, open_in = Messenger.is_doubtful, Participants._read, Participants.open_in

        def doubtful_at_first(messenger, number):
            if self.messenger is None:
                self.messenger = messenger
                messenger._failed.add(OTHER)
            return is_doubtful(messenger, number)

        async def late(*arguments):
            self.held.append(Deferred())
            await self.held[-1]
            return await read(*arguments)

        async def counted(*arguments):
            self.asking, self.asked = self.asking + 1, self.asked + 1
            try:
                return await open_in(*arguments)
            finally:
                self.asking -= 1

        self.patch(Messenger, "is_doubtful", doubtful_at_first)
        self.patch(Participants, "_read", late)
        self.patch(Participants, "open_in", counted)

    def test_one_probe_outlasts_the_transactions(self):
        client = self.cluster.client(timeout_seconds=0.3)
        for count in (1, 8):  # the first probe gets no answer
            self.cluster.advance(2)
            self.held, self.asked, keys = [], 0, ("a", "b", "zz")
            own = ((*keys, f"{{a}}{n}") for n in range(count))  # or they would share a commit
            for each in [client.transaction(*map(Increment, some)) for some in own]:
                self.assertRaises(Unavailable, self.finish, each)
            self.cluster.advance(0.3)
            self.assertGreaterEqual(self.asked, count)
            self.assertEqual(self.asking, 1)
        self.held[0].callback(None)
        self.cluster.advance(0.1)
        self.assertFalse(self.messenger.is_doubtful(OTHER))


class LeadershipTests(TransactionCase):
    def leadership(self):
        node = self.cluster._machines[self.cluster.leader("a").name].node
        return Leadership(partitions_of(node).replicas.partition(HOME))

    def test_no_id_before_an_entry_has_the_term(self):
        led = self.leadership()
        led.term += 1
        self.assertRaises(NotLeader, led.new_index)

    def test_a_decision_with_an_unknown_outcome_is_open_until_applied(self):
        led = self.leadership()
        applied = led.replica.propose(Advance)
        led.lose_track_of(7)
        self.assertEqual(led.open(), [7])
        self.finish(applied)
        self.assertEqual(led.open(), [])


class ContentionTests(TransactionCase):
    def test_opposite_orders(self):
        """Each has a key that the other needs. One gives way at once, not when a wait is over."""
        prepare = Participants.prepare

        async def late(*arguments):
            self.held.append(Deferred())
            await self.held[-1]
            return await prepare(*arguments)

        delay = self.patch(Participants, "prepare", late)
        pairs = (("{a}1", "{b}9"), ("0{b}", "{b}9", "{a}1"))
        both = gatherResults([self.client.transaction(*map(Increment, keys)) for keys in pairs])
        self.cluster.advance(0.05)
        self.assertEqual(len(self.held), 2)
        delay.restore()
        self.release()
        self.finish(both, seconds_max=0.2)
        after = self.client.transaction(*map(Increment, pairs[1]))
        self.assertEqual(self.finish(after), (2, 3, 3))

    def test_waiters_for_a_stuck_key_lock_nothing_else(self):
        self.kinds = Commit
        stuck = self.transfer()
        self.cluster.advance(0.05)
        waiting = self.client.transaction(Increment("b"), Put("zz", ""))
        self.cluster.advance(0.05)
        self.finish(self.client.put("zz", ""), seconds_max=0.05)
        self.release()
        self.assertEqual(self.finish(gatherResults([stuck, waiting])), [(9, 1), (2, None)])

    def test_a_read_ignores_a_younger_lock(self):
        """So a busy key starves no reader."""
        self.kinds = Resolve
        self.finish(self.transfer())
        node = self.cluster._machines[self.cluster.leader("b").name].node
        replica = partitions_of(node).replicas.partition(OTHER)
        (intent,) = replica.transactions.intents.values()
        self.assertEqual(replica.state.records.missing([b"b"]), [])
        waits = [
            _must_wait(DeferredReader(b"b"), index, replica.state)
            for index in (intent.vote - 1, intent.vote)
        ]
        self.assertEqual(waits, [False, True])
