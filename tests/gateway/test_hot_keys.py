"""Writes that wait for one key, through gateways to a distant engine. In virtual time."""

from __future__ import annotations

from random import Random

from twisted.internet.defer import Deferred, DeferredList, gatherResults
from twisted.internet.task import deferLater
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client import Increment, Put
from kvtwist.errors import KvtwistError, TooLarge, VersionMismatch
from kvtwist.gateway.engines import DATA, TURN_RECORD, LeaseEnded
from kvtwist.gateway.engines.grouping import GroupedEngine, never
from kvtwist.gateway.turn_records import TURN_MS, TurnRecords
from tests.cluster import CLIENT_IP
from tests.gateway.gateways import Gateways

ONE_WAY_SECONDS = 0.004


class Distant:
    """An engine that takes longer for more keys, as a real one.

    :ivar sent: when each transaction with data has left a gateway.
    :ivar thawed: if set, requests wait for this time.
    """

    def __init__(self, engine, host):
        self._engine, self._host, self._random = engine, host, Random(0)
        self.sent, self.thawed, self.ended_lease, self.spare_count = [], 0.0, None, 0

    def __getattr__(self, name):
        return getattr(self._engine, name)

    async def read(self, keys, is_stale=False):
        return await self._slowly(len(keys), self._engine.read, keys, is_stale)

    async def advance(self, count):
        self.spare_count += count
        return await self._slowly(count, self._engine.advance, count)

    async def write(self, transaction):
        data = [new for key, new in transaction.changes.items() if key.startswith(DATA)]
        self.sent += [self._host.seconds()] * bool(data)
        if any(new and new.data.startswith(b"refused") for new in data):
            raise TooLarge("not this one")
        if any(new and new.lease == self.ended_lease for new in transaction.changes.values()):
            raise LeaseEnded("its entries are not swept yet")
        return await self._slowly(len(transaction.changes), self._engine.write, transaction)

    async def _slowly(self, count, method, *arguments):
        seconds = ONE_WAY_SECONDS * (0.8 + 0.4 * self._random.random() + count / 20)
        await deferLater(self._host, max(seconds, self.thawed - self._host.seconds()))
        result = await method(*arguments)
        await deferLater(self._host, ONE_WAY_SECONDS)
        return result


class HotKeyCase(SynchronousTestCase):
    def setUp(self):
        self.gateways = gateways = Gateways(0)
        self.host, self.dictionary = gateways.network.host(CLIENT_IP), gateways.engine
        self.engine = gateways.engine = Distant(self.dictionary, self.host)
        for number in (1, 2):
            gateways.start(number)
        self.clients = [gateways.client(number) for number in (1, 2)]
        for client in self.clients:
            self.wait(client.put("hot", "0"))

    def wait(self, deferred):
        return self.gateways.network.result_of(deferred)

    def rate(self, tasks, call, seconds=0.5):
        """Calls a second, of so many tasks at each gateway. None may fail, or take a second."""
        began, calls, latencies = self.host.seconds(), [], []

        async def task(client):
            while (start := self.host.seconds()) < began + seconds:
                calls.append(await call(client))
                latencies.append(self.host.seconds() - start)

        clients = [c for c, count in zip(self.clients, tasks, strict=True) for _ in range(count)]
        self.wait(gatherResults([Deferred.fromCoroutine(task(each)) for each in clients]))
        self.assertLess(max(latencies), 1)
        self.results = calls
        return len(calls) / (self.host.seconds() - began)


class RateTests(HotKeyCase):
    def test_counter(self):
        one = self.rate((1, 0), lambda client: client.increment("hot"))
        counted = self.results
        for tasks, least in (((8, 0), 2), ((64, 0), 8), ((32, 32), 4)):
            rate = self.rate(tasks, lambda client: client.increment("hot"))
            self.assertGreater(rate, least * one, tasks)
            counted += self.results
        counted.sort(key=lambda each: each.version)
        self.assertEqual([each.number for each in counted], [*range(1, len(counted) + 1)])
        self.assertEqual(len({each.version for each in counted}), len(counted))

    def test_one_client_starves_no_crowd(self):
        """Its short rounds would win every race."""
        for call in (lambda c: c.increment("hot"), lambda c: c.put("hot", "0")):
            one = self.rate((1, 0), call)
            self.assertGreater(self.rate((1, 256), call, seconds=1.5), 2 * one)

    def test_transactions_with_a_shared_counter(self):
        names = iter(range(10**6))

        def call(client):
            return client.transaction(Put(f"job:{next(names)}", ""), Increment("hot"))

        one = self.rate((1, 0), call)
        self.assertGreater(self.rate((64, 0), call), 4 * one)

    def test_many_warm_keys(self):
        """Puts have no conditions, so gateways need not take turns."""
        random = Random(0)
        cold, warm = (
            self.rate((64, 64), lambda c, n=count: c.put(f"{random.randrange(n)}", ""))
            for count in (10**6, 64)
        )
        self.assertGreater(warm, 0.7 * cold)

    def test_eight_puts(self):
        one, eight = (self.rate((n, 0), lambda client: client.put("hot", "")) for n in (1, 8))
        self.assertGreater(eight, 1.5 * one)

    def test_large_values(self):
        one, many = (self.rate((n, 0), lambda c: c.put("hot", bytes(140_000))) for n in (1, 32))
        self.assertGreater(many, one)

    def test_deletions_waste_no_revisions(self):
        async def call(client):
            await client.put("hot", "")
            await client.delete("hot")

        self.rate((32, 0), call)
        self.assertLess(self.engine.spare_count, 1.25 * len(self.results))

    def test_a_session_that_has_half_ended(self):
        """PostgreSQL refuses its writes before it deletes its entries."""
        stale = self.gateways.client(1)
        self.wait(stale.increment("hot"))
        self.engine.ended_lease = self.dictionary._lease_count
        one = self.rate((1, 0), lambda client: client.increment("hot"))
        failing = stale.increment("hot")
        self.assertGreater(self.rate((16, 0), lambda client: client.increment("hot")), one)
        self.assertRaises(KvtwistError, self.wait, failing)

    def test_other_keys_do_not_wait(self):
        crowd = [client.increment("hot") for client in self.clients * 100]
        other, began = self.gateways.client(1), self.host.seconds()
        self.wait(other.put("cold", ""))
        self.assertLess(self.host.seconds() - began, 0.06)
        self.assertFalse(all(each.called for each in crowd))
        self.wait(gatherResults(crowd))


class OutcomeTests(HotKeyCase):
    def outcomes(self, calls):
        results = self.wait(DeferredList(calls, consumeErrors=True))
        return [result if is_done else result.value for is_done, result in results]

    def test_an_overwritten_version_is_never_current(self):
        client = self.clients[0]
        *overwritten, last = sorted(self.outcomes([client.put("hot", f"{n}") for n in range(9)]))
        self.assertEqual(len(self.engine.sent), 2 + 2)
        for version in overwritten:
            with self.assertRaises(VersionMismatch):
                self.wait(client.compare_and_set("hot", "", version))
        self.wait(client.compare_and_set("hot", "", last))

    def test_retries_get_the_same_versions(self):
        client = self.clients[0]
        counting = [client.increment("hot") for _ in range(20)]
        self.dictionary.answers_lost = 2
        counted = sorted(self.outcomes(counting), key=lambda each: each.version)
        self.assertEqual([each.number for each in counted], [*range(1, 21)])
        self.assertEqual(len({each.version for each in counted}), 20)
        self.assertEqual(self.wait(client.get("hot"))[:2], (b"20", counted[-1].version))

    def test_one_winner(self):
        version = self.wait(self.clients[0].get("hot")).version
        tries = [client.compare_and_set("hot", "mine", version) for client in self.clients * 50]
        outcomes = self.outcomes(tries)
        (won,) = (each for each in outcomes if isinstance(each, int))
        lost = {(each.version, each.value) for each in outcomes if each != won}
        self.assertEqual(lost, {(won, b"mine")})

    def test_a_refused_write_fails_alone(self):
        client = self.clients[0]
        calls = [
            client.transaction(Put(f"job:{n}", "refused" if n == 7 else ""), Increment("hot"))
            for n in range(20)
        ]
        failed = [at for at, each in enumerate(self.outcomes(calls)) if isinstance(each, TooLarge)]
        self.assertEqual((failed, self.wait(client.get("hot")).value), ([7], b"19"))

    def test_a_deletion_is_seen(self):
        client = self.clients[0]
        watch = client.watch("hot")
        first = Deferred.fromCoroutine(anext(watch))
        self.gateways.network.run(0.5)
        self.outcomes([client.put("hot", "a"), client.delete("hot"), client.put("hot", "b")])
        later = [self.gateways.run(anext(watch)) for _ in range(2)]
        kinds = [each.kind for each in (self.successResultOf(first), *later)]
        self.assertEqual(kinds, ["put", "deleted", "put"])

    def test_no_attempt_after_the_deadline(self):
        """On one key or on many. Only what was sent before can still take effect."""
        client = self.gateways.client(1, timeout_seconds=1)
        self.wait(client.put("warm", ""))
        self.engine.thawed, count = self.host.seconds() + 2.5, len(self.engine.sent)
        calls = [client.put(f"cold:{number}", "") for number in range(50)]
        calls += [client.increment("hot") for _ in range(50)]
        calls += [client.put_many({f"many:{number}": "" for number in range(20)})]
        for outcome in self.outcomes(calls):
            self.assertIsInstance(outcome, KvtwistError)
        self.gateways.network.run(5)
        self.assertEqual(len(self.engine.sent), count + 1)
        self.assertEqual(self.wait(client.get("hot")).value, b"0")


class UpdateTests(HotKeyCase):
    def versions(self, count):
        """Of concurrent updates, after the one that the key had before."""
        client = self.clients[0]
        calls = [client.get("hot"), *(client.update("hot", lambda _: "1") for _ in range(count))]
        self.engine.sent.clear()
        return [each.version for each in self.wait(gatherResults(calls))]

    def test_a_shared_commit_has_a_version_for_each_call(self):
        versions = self.versions(100)
        self.assertEqual((versions, len(self.engine.sent)), (sorted({*versions}), 2))

    def test_too_few_reserved_versions(self):
        self.engine.advance = lambda _: self.dictionary.advance(0)
        before, *versions, last = self.versions(8)
        self.assertTrue(all(before < each < last for each in versions), versions)

    def test_calls_that_return_values_reserve_no_version_each(self):
        client = self.clients[0]
        ttls = [None, 30, 60, *[None] * 20]
        calls = [client.update_json("hot", lambda n: n + 1, ttl_seconds=each) for each in ttls]
        self.assertEqual(self.wait(gatherResults(calls)), [*range(1, 24)])
        value, _, ttl_seconds = self.wait(client.get("hot"))
        self.assertEqual((value, round(ttl_seconds), self.engine.spare_count), (b"23", 60, 1))


class TurnRecordTests(HotKeyCase):
    def write_turn_record(self, ahead_ms):
        def now_ms():
            return int(self.gateways.network.clock.now * 1000) + ahead_ms

        contender = TurnRecords(self.host, GroupedEngine(self.dictionary), now_ms, 0.999)
        self.gateways.run(contender.write([b"hot"], never))

    def longest(self, key):
        seconds = []
        for _ in range(8):
            began = self.host.seconds()
            self.wait(self.clients[0].increment(key))
            seconds.append(self.host.seconds() - began)
        return max(seconds)

    def test_a_gateway_dies_in_its_turn(self):
        self.write_turn_record(0)
        self.assertLess(self.longest("cold"), 0.05)
        self.assertTrue(0.5 < self.longest("hot") < TURN_MS / 1000 + 0.05)
        self.assertLess(self.longest("hot"), 0.05)

    def test_its_clock_is_far_ahead(self):
        self.write_turn_record(3_600_000)
        self.assertLess(self.longest("hot"), 0.05)

    def test_a_commit_ends_it(self):
        self.rate((1, 64), lambda client: client.increment("hot"))
        self.assertNotIn(TURN_RECORD, self.dictionary.all_keys())
