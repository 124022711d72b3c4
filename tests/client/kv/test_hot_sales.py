"""Transactions on hot keys share commits although each also writes a key of its own."""

from functools import partial
from itertools import count
from math import inf

from twisted.internet.defer import CancelledError, Deferred, ensureDeferred

from kvtwist.client import Delete, Get, Increment, Put
from kvtwist.client.connections.route import Route
from kvtwist.client.kv import transactions
from kvtwist.client.kv.single_attempt import SingleAttempt
from kvtwist.client.kv.transactions import Transaction
from kvtwist.errors import (
    DiskFull,
    KeyLocked,
    NoAnswer,
    NotANumber,
    TooLarge,
    Unavailable,
)
from kvtwist.node.transactions.attempt import Attempt
from kvtwist.node.transactions.participant import Participants
from kvtwist.testing.disk import DiskQuality
from tests.durable import DurableCase
from tests.gateway.test_hot_keys import HotKeyCase


class SaleCase(DurableCase):
    """:ivar a, b: the counters, which node-1 and node-2 lead. node-3 leads *c*.
    :ivar sent: the number of operations of each request.
    """

    size = 3
    partitions = 8

    def setUp(self):
        super().setUp()
        self.cluster.run(3)
        self.a, self.b, self.c = self.keys()
        self.result(self.client.transaction(Put(self.a, "0"), Put(self.b, "0")))
        self.numbers, self.sent, send = count(), [], Transaction._send

        def noted(transaction, arguments, *rest):
            self.sent.append(len(arguments["operations"]))
            return send(transaction, arguments, *rest)

        self.patch(Transaction, "_send", noted)

    def keys(self):
        return (self.cluster.key_of(number, name) for number, name in enumerate("abc", 1))

    def order(self, beside=None):
        return Put(f"order {next(self.numbers)}" + (f"{{{beside}}}" if beside else ""), "")

    def sell(self, own=None, seconds=5):
        """Fires with the number of the sale, or with the type of its error."""
        kv = self.client.with_timeout(seconds)
        call = kv.transaction(Increment(self.a), Increment(self.b), own or self.order())
        return call.addCallbacks(lambda results: results[0], lambda failure: failure.type)

    def assert_sold(self, calls, errors=None):
        """All calls but those at the indexes of *errors* are applied once. Resets the counters."""
        results, errors = dict(enumerate(map(self.result, calls))), errors or {}
        self.assertEqual({at: e for at, e in results.items() if isinstance(e, type)}, errors)
        sums = [each for at, each in results.items() if at not in errors]
        self.assertEqual(sorted(sums), [*range(1, len(sums) + 1)])
        self.cluster.run(0.2)
        self.assertEqual({self.get(self.a), self.get(self.b)}, {b"%d" % len(sums)})
        self.result(self.client.delete_many([self.a, self.b]))
        hot = self.client._kv.hot_transactions
        self.assertEqual((hot._pending, hot._queue_of, hot.queues.waiting()), ({}, {}, []))
        return sums

    def assert_commits(self, *commits):
        for callers, expected in zip((1, 8, 256), commits, strict=True):
            self.sent.clear()
            sums = self.assert_sold([self.sell() for _ in range(callers)])
            self.assertEqual((sums, len(self.sent)), (sorted(sums), expected))
        self.assertEqual(self.result(self.client.count("order")), 265)

    def rate(self, callers, calls=8):
        async def caller():
            for _ in range(calls):
                self.assertIsInstance(await self.sell(), int)

        began = self.cluster.network.clock.now
        for each in [ensureDeferred(caller()) for _ in range(callers)]:
            self.result(each)
        return callers * calls / (self.cluster.network.clock.now - began)


class SharingTests(SaleCase):
    def test_calls_share_in_their_order(self):
        self.assert_commits(1, 2, 4)

    def test_64_callers_get_eight_times_the_rate_of_one(self):
        self.assertGreater(self.rate(64), 8 * self.rate(1))

    def test_own_keys_that_recur_and_would_coordinate(self):
        self.assert_sold([self.sell(Increment(f"Customer {n // 2 % 9}")) for n in range(72)])
        self.assertEqual(self.sent, [3, 3, 210])
        self.assertEqual({self.get(f"Customer {n}") for n in range(9)}, {b"8"})

    def test_a_transaction_on_an_own_key_leaves_after_its_call(self):
        calls = [self.sell() for _ in range(4)]
        self.result(self.client.transaction(Delete("order 2"), Delete("other")))
        self.assertEqual(self.sent, [3, 9, 2])
        self.assert_sold(calls)

    def test_a_refused_call_fails_alone(self):
        self.put("text", "text")
        for own, error in ((Increment("text"), NotANumber), (Put("k" * 9000, ""), TooLarge)):
            self.sent.clear()
            self.assert_sold([self.sell(own if n == 4 else None) for n in range(8)], {4: error})
            self.assertEqual(self.sent, [3, 21, 12, 9, 6, 6, 3, 3])

    def test_the_others_keep_sharing_after_a_refusal(self):
        """Separately, most of them would run out of time."""
        self.put("text", "text")
        calls = [self.sell(Increment("text") if n == 4 else None, 1) for n in range(128)]
        self.assert_sold(calls, {4: NotANumber})

    def test_callers_retry_at_once_after_a_refusal_at_their_deadline(self):
        """The halves fail without being sent, while the refused commit still holds the queue."""

        def answered(request, answer, before=SingleAttempt.answered):
            patch.restore()
            waiting.extend(self.sell(seconds=deadline - clock.now) for _ in range(2))
            clock.now = deadline  # the client's event loop was blocked
            before(request, answer)

        def retry(result):
            return self.sell() if result is Unavailable else result

        self.put("text", "text")
        clock, waiting = self.cluster.network.clock, []
        deadline = clock.now + 2
        patch = self.patch(SingleAttempt, "answered", answered)
        calls = [self.sell(Increment("text") if n == 4 else None, 2) for n in range(8)]
        for each in calls:
            each.addCallback(retry)
        self.cluster.run(3)
        self.assertEqual(len(waiting), 2)
        self.assert_sold([*calls, *[each.addCallback(retry) for each in waiting]])

    def test_a_cancelled_call_fails_alone(self):
        calls = [self.sell() for _ in range(8)]
        calls[1].cancel()
        self.assert_sold(calls, {1: CancelledError})

    def test_a_call_that_is_cancelled_in_flight_stays_in_its_commit(self):
        calls = [self.sell() for _ in range(8)]
        self.cluster.run(0.001)
        calls[1].cancel()
        self.assertEqual([*map(self.result, calls)], [1, CancelledError, *range(3, 9)])

    def test_a_single_call_keeps_its_whole_timeout(self):
        for disk in self.cluster.disks.values():
            disk.quality = DiskQuality(sync_seconds=0.6)
        self.assert_sold([self.sell(), self.sell()])

    def leave_locked(self, *operations):
        async def lost(*_):
            raise Unavailable("the step is lost")

        def resolve(participants, number, *rest, before=Participants.resolve):
            return (lost if number == stuck else before)(participants, number, *rest)

        stuck = self.result(self.client.topology()).partition_of(self.c.encode())
        self.patch(Participants, "resolve", resolve)
        self.result(self.client.transaction(Increment(f"{{{self.a}}}"), *operations))

    def test_a_burst_with_a_short_timeout_beside_a_locked_own_key(self):
        self.leave_locked(Put(self.c, ""))
        own = [Put(self.c, "") if n == 1 else self.order(self.b) for n in range(40)]
        self.assert_sold([self.sell(each, 1) for each in own], {1: KeyLocked})

    def test_shared_locks_on_own_keys_fail_only_their_calls(self):
        own = [self.order(self.c) for _ in range(16)]
        self.leave_locked(*[Get(each.key) for each in own[8:]])
        self.assert_sold([*map(self.sell, own)], dict.fromkeys(range(8, 16), KeyLocked))

    def test_a_shared_lock_costs_no_other_call_its_key(self):
        key = "n"
        self.assertEqual(self.put(key, "7"), 1)
        self.leave_locked(Get(self.c))
        own = self.order(self.b), Increment(key), Put(self.c, "")
        self.assert_sold([*map(self.sell, own)], {2: KeyLocked})
        self.assertEqual(self.get(key), b"8")

    def test_a_call_that_is_cancelled_before_the_client_connects_is_left_out(self):
        self.client = self.cluster.client()
        calls = [self.sell() for _ in range(4)]
        self.cluster.run(0.0001)
        calls[2].cancel()
        self.assert_sold(calls, {2: CancelledError})

    def test_the_first_calls_of_a_client_share(self):
        self.client = self.cluster.client()
        self.assert_sold([self.sell() for _ in range(256)])
        self.assertEqual(len(self.sent), 4)

    def test_calls_keep_sharing_if_every_short_attempt_fails(self):
        def send(route, request, arguments, before=Route.send):
            if isinstance(request, SingleAttempt):
                request.failed(Unavailable("the cluster is busy"))
            else:
                before(route, request, arguments)

        self.patch(Route, "send", send)
        self.assert_sold([self.sell(seconds=1) for _ in range(128)])

    def test_slow_disks(self):
        for disk in self.cluster.disks.values():
            disk.quality = DiskQuality(sync_seconds=0.3)
        self.assert_sold([self.sell() for _ in range(40)])

    def test_the_coordinator_fails_over(self):
        calls = [self.sell() for _ in range(256)]
        self.cluster.run(0.002)
        self.cluster.crash(1)
        self.assert_sold(calls)

    def test_a_locked_own_key_fails_only_its_call(self):
        self.leave_locked(Put(self.c, ""))
        own = [Put(self.c, "") if n == 7 else self.order(self.b) for n in range(8)]
        self.assert_sold([*map(self.sell, own)], {7: KeyLocked})
        self.assertIn(21, self.sent)
        self.client = self.cluster.client()
        self.put(self.a, "0")
        own = [Put(self.c if n == 4 else f"{{{self.b}}}", "") for n in range(500)]
        self.assert_sold([*map(self.sell, own)], {4: KeyLocked})


class SharedLogTests(SaleCase):
    groups = "one"

    def keys(self):
        return "abc"

    def test_the_nodes_batch_the_calls(self):
        self.assert_commits(1, 8, 256)


class FullDiskTests(SaleCase):
    capacity_bytes = 1 << 30

    def test_a_put_fails_no_delete(self):
        for disk in self.cluster.disks.values():
            disk.foreign_bytes = self.capacity_bytes - (40 << 20)
        self.cluster.run(3)
        own = Delete("x"), Delete("y"), self.order(), Delete("z")
        calls = [self.client.transaction(Delete(self.a), Delete(self.b), each) for each in own]
        self.assertRaises(DiskFull, self.result, calls.pop(2))
        self.assertEqual([self.result(each)[0] for each in calls], [True, False, False])
        self.assertIn(9, self.sent)


class OutageTests(SaleCase):
    copies = 1

    def sell_with_dead(self, callers, dead, seconds=5):
        orders = [self.order(self.c if n in dead else self.b) for n in range(callers)]
        return [self.sell(each, seconds) for each in orders]

    def lose_answer(self, method):
        """The next attempt that would end with *method* gets no answer."""

        def lost(request, _):
            patch.restore()
            request.failed(NoAnswer("the answer is lost"))

        patch = self.patch(SingleAttempt, method, lost)

    def test_a_dead_partition_fails_only_its_own_calls(self):
        self.cluster.crash(3)
        for callers, dead, seconds in ((8, [3], 5), (8, [0, 1], 1), (256, [9, 99, 199], 2)):
            self.client = self.cluster.client()  # it suspects no partition
            self.put(self.a, "0")
            calls = self.sell_with_dead(callers, dead, seconds)
            self.assert_sold(calls, dict.fromkeys(dead, Unavailable))
        self.assertIn(255, self.sent)

    def test_a_suspect_partition_stays_out_until_it_is_back(self):
        self.cluster.crash(3)
        calls = self.sell_with_dead(8, [3], seconds=60)
        self.cluster.run(3)
        calls += self.sell_with_dead(8, [3], seconds=60)
        self.cluster.run(0.2)
        self.assertEqual([at for at, each in enumerate(calls) if not each.called], [3, 11])
        self.restart(3)
        self.assert_sold(calls)
        self.sent.clear()
        self.assert_sold(self.sell_with_dead(8, [3]))
        self.assertEqual(self.sent, [3, 21])

    def test_a_steady_load_through_an_outage(self):
        self.cluster.crash(3)
        calls = []
        for _ in range(75):
            calls += self.sell_with_dead(8, [1, 5])
            self.cluster.run(0.133)
        self.assert_sold(calls, dict.fromkeys(range(1, 600, 4), Unavailable))

    def test_a_short_deadline_ends_no_other_call(self):
        self.cluster.crash(2)
        calls = [self.sell(seconds=1 if n in (3, 4) else 20) for n in range(8)]
        self.cluster.run(2)
        self.restart(2)
        self.assert_sold(calls, {3: Unavailable, 4: Unavailable})

    def test_calls_that_wait_behind_a_call_with_a_dead_key(self):
        self.cluster.crash(3)
        calls = self.sell_with_dead(2, [1])
        self.cluster.run(0.001)
        calls += self.sell_with_dead(6, [])
        self.assertEqual(self.sent, [3, 3])
        self.assert_sold(calls, {1: Unavailable})

    def test_calls_without_a_timeout_pass_a_call_with_a_dead_key(self):
        self.cluster.crash(3)
        calls = self.sell_with_dead(2, [1], inf)
        self.cluster.run(0.001)
        calls += self.sell_with_dead(6, [], inf)
        self.cluster.run(5)
        calls[1].cancel()
        self.assertEqual([each.called for each in calls], [True] * 8)
        self.assert_sold(calls, {1: CancelledError})

    def test_a_call_that_is_cancelled_after_an_abort_is_not_retried(self):
        self.cluster.crash(3)
        calls = self.sell_with_dead(4, [2], seconds=60)
        self.cluster.run(3)
        calls[2].cancel()
        self.cluster.run(3)
        self.assertTrue(self.client._kv.runner.is_idle)
        self.restart(3)
        self.cluster.run(5)
        self.assert_sold(calls, {2: CancelledError})
        self.assertEqual(self.sent, [3, 9, 6, 3])

    def test_a_lost_answer_beside_a_dead_partition(self):
        self.cluster.crash(3)
        self.lose_answer("failed")
        self.assert_sold(self.sell_with_dead(8, [3]), {3: Unavailable})

    def test_a_commit_whose_answer_is_lost_is_applied_once(self):
        self.lose_answer("answered")
        self.assert_sold([self.sell() for _ in range(8)])
        self.assertEqual(self.sent, [3, 21])

    def test_an_aborted_attempt_cannot_commit_later(self):
        async def collect_votes(attempt, before=Attempt._collect_votes):
            await before(attempt)
            if len(attempt._request.arguments["operations"]) == 21 and not late.called:
                await late

        def send(route, request, arguments, before=Route.send):
            if isinstance(request, SingleAttempt) and arguments["operations"]:
                arguments = arguments | {"timeout_ms": 5000}  # the node outwaits the client
            before(route, request, arguments)

        late = Deferred()
        self.patch(Attempt, "_collect_votes", collect_votes)
        self.patch(Route, "send", send)
        calls = [self.sell() for _ in range(8)]
        self.cluster.run(1.8)
        late.callback(None)
        self.assert_sold(calls)
        self.assertEqual((self.sent[:2], sum(self.sent[2:])), ([3, 21], 21))

    def test_calls_are_separated_at_once_when_the_outage_is_known(self):
        self.get(self.c)
        self.cluster.crash(3)
        self.assert_sold(self.sell_with_dead(4, [2]), {2: Unavailable})
        self.cluster.run(8)
        calls = self.sell_with_dead(8, [3])
        self.cluster.run(0.2)
        self.assertEqual([at for at, each in enumerate(calls) if not each.called], [3])
        self.assert_sold(calls, {3: Unavailable})

    def test_a_burst_just_after_an_outage_shares(self):
        """The partition still counts as down. Separately, many calls would run out of time."""
        self.cluster.crash(3)
        self.assertIs(self.result(self.sell(self.order(self.c), 1)), Unavailable)
        self.restart(3)
        self.cluster.run(2)
        self.assertTrue(self.client._kv.runner.outages.reported())
        self.assert_sold([self.sell(self.order(self.c), 1) for _ in range(128)])

    def test_a_stalled_disk_fails_only_its_own_calls(self):
        self.cluster.disks[3].quality = DiskQuality(sync_seconds=60)
        self.assert_sold(self.sell_with_dead(8, [3]), {3: Unavailable})


class GatewayTests(HotKeyCase):
    def test_calls_with_own_keys_do_not_share(self):
        """A new client does not know yet that it talks to a gateway."""
        self.patch(transactions, "SingleAttempt", None)
        sell = partial(self.gateways.client(1).transaction, Increment("a"), Increment("b"))
        calls = [sell(Put(f"order {n}", "")) for n in range(8)]
        self.assertEqual(sorted(self.wait(each)[0] for each in calls), [*range(1, 9)])
