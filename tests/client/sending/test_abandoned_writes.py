"""A write that has timed out or was cancelled never undoes a later write of its client."""

from functools import partial
from itertools import count, product
from random import Random

from twisted.internet.defer import CancelledError, gatherResults
from twisted.internet.error import ConnectionLost
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client import Client, Delete, Increment, Put
from kvtwist.client.sending import abandoned_writes
from kvtwist.errors import ManyFailed, OutcomeUnknown, Unavailable
from kvtwist.testing import SimulatedCluster
from tests.cluster import CLIENT_IP, ip_of
from tests.durable import DurableCase
from tests.gateway.gateways import Gateways
from tests.simulation.memory_snapshots import copy_process
from tests.simulation.relay import StalledRelay

EARLIER = {
    "put": lambda kv, key: kv.put(key, "1"),
    "delete": lambda kv, key: kv.delete(key),
    "increment": lambda kv, key: kv.increment(key),
    "touch": lambda kv, key: kv.touch(key, 0.01),
    "batch": lambda kv, key: kv.batch(Put(key, "1")),
    "put_many": lambda kv, key: kv.put_many({key: "1", f"{{{key}}}2": "1"}),
    "delete_many": lambda kv, key: kv.delete_many([key]),
    "transaction": lambda kv, key: kv.transaction(*(Put(each, "1") for each in (*"abc", key))),
}
LATER = {
    "put": (lambda kv, key: kv.put(key, "7"), b"7"),
    "put_many": (lambda kv, key: kv.put_many({key: "7", "other": ""}), b"7"),
    "delete": (lambda kv, key: kv.delete(key), None),
    "transaction": (lambda kv, key: kv.transaction(Put("z", ""), Delete(key)), None),
}


class Scenarios:
    def begin(self, network, client):
        self.network, self.kv, self.host = network, client, network.host(CLIENT_IP)
        self.result = network.result_of
        self.open_sessions()

    def open_sessions(self, *keys):
        self.result(self.kv.put_many(dict.fromkeys([*"abcdefghijkl", *keys], "0")))
        self.network.run(0.01)

    def value(self, key):
        record = self.result(self.kv.get(key))
        return record and bytes(record.value)

    def reconnect(self):
        for end in [*self.host.transports]:
            end.close(ConnectionLost())

    def cancel(self, call):
        self.network.run(0.01)
        call.cancel()
        self.failureResultOf(call, CancelledError)

    def time_out(self, call):
        self.assertRaises((OutcomeUnknown, ManyFailed), self.result, call)

    def abandon(self, write):
        relay = StalledRelay(self.host)
        self.cancel(write())
        self.reconnect()
        return relay

    def deliver(self, relay):
        relay.deliver()
        self.network.run(0.2)

    def count_requests(self, name):
        sent = []
        self.network.overhear = lambda end, data: sent.extend(
            [1] * data.count(name) * (end.host is self.host)
        )
        return sent

    def test_each_kind_of_write(self):
        undone = []
        for earlier, later, end in product(EARLIER, LATER, (self.cancel, self.time_out)):
            key, (write, expected) = f"{earlier}, {end.__name__}, {later}", LATER[later]
            self.open_sessions(key)
            relay = StalledRelay(self.host)
            end(EARLIER[earlier](self.kv.with_timeout(0.1), key))
            self.reconnect()
            self.result(write(self.kv, key))
            self.deliver(relay)
            undone += [key] * (self.value(key) != expected)
        self.assertEqual(undone, [])

    def hold_one(self, write):
        """Only this request is late, as in a frozen node that was to forward it."""
        relay, call = StalledRelay(self.host), write()
        self.network.run(0.01)
        relay.bypass()
        return relay, call

    def test_without_a_reconnection(self):
        relay, call = self.hold_one(lambda: self.kv.put("a", "old"))
        self.cancel(call)
        self.result(self.kv.delete("a"))
        self.deliver(relay)
        self.assertIsNone(self.value("a"))

    def test_an_older_write_is_still_unanswered(self):
        _, older = self.hold_one(lambda: self.kv.increment("{a}n"))
        relay, call = self.hold_one(lambda: self.kv.put("a", "old"))
        self.cancel(call)
        self.result(self.kv.delete("a"))
        self.deliver(relay)
        self.assertIsNone(self.value("a"))
        self.assertEqual(self.result(older).number, 1)

    def test_a_renewal_with_another_ttl(self):
        version = self.result(self.kv.put("a", "kept"))
        self.reconnect()
        self.result(self.kv.touch("a", 60, version=version))  # in a session for renewals
        self.network.run(0.01)
        relay = self.abandon(lambda: self.kv.touch("a", 0.01, version=version))
        self.result(self.kv.touch("a", 60, version=version))
        self.deliver(relay)
        self.assertEqual(self.value("a"), b"kept")

    def test_later_writes_keep_their_order(self):
        for callers in (1, 8, 256):
            self.open_sessions()
            relay = StalledRelay(self.host)
            for call in [self.kv.put("a", "1000") for _ in range(callers)][::-1]:
                call.addErrback(lambda failure: failure.trap(CancelledError)).cancel()
            self.network.run(0.01)
            self.reconnect()
            self.network.run(1)
            calls = [self.kv.increment("a") for _ in range(callers)]
            numbers = [self.result(each).number for each in calls]
            self.deliver(relay)
            self.assertEqual(numbers, [*range(1, callers + 1)])
            self.assertEqual(self.value("a"), b"%d" % callers)

    def test_a_repeated_bulk_call(self):
        keys = [f"key-{number}" for number in range(600)]
        relay = self.abandon(lambda: self.kv.put_many(dict.fromkeys(keys, "old")))
        sent = self.count_requests(b"PutMany")
        self.result(self.kv.put_many(dict.fromkeys(keys, "new")))
        self.assertLess(len(sent), 60)
        self.deliver(relay)
        found = self.result(self.kv.get_many(keys))
        self.assertEqual({bytes(each.value) for each in found.values()}, {b"new"})

    def test_a_large_transaction_that_was_applied(self):
        puts = [Put(f"{{a}}{number}", "old") for number in range(200)]
        self.deliver(self.abandon(lambda: self.kv.transaction(*puts)))
        self.assertTrue(self.result(self.kv.delete("{a}1")))

    def test_a_write_of_another_key_aborts_it(self):
        relay = self.abandon(lambda: self.kv.put("a", "old"))
        self.result(self.kv.put("{a}other", ""))
        self.deliver(relay)
        self.assertEqual(self.value("a"), b"0")
        sent = self.count_requests(b"Batch")
        self.result(self.kv.put("a", ""))
        self.assertEqual(sent, [])


class GatewayTests(Scenarios, SynchronousTestCase):
    def setUp(self):
        gateways = Gateways(2)
        self.begin(gateways.network, gateways.client(1, 2))

    def test_one_timeout_causes_no_series_of_them(self):
        self.network.delay_seconds = lambda *_: 0.15
        self.cancel(self.kv.put("a", ""))
        self.assertRaises(Unavailable, self.result, self.kv.with_timeout(0.4).put("a", ""))
        self.result(self.kv.with_timeout(0.4).put("a", ""))
        self.cancel(self.kv.put("a", ""))
        self.network.run(0.5)
        self.result(self.kv.put("a", "").addTimeout(0.4, self.host))


class SharedLogTests(Scenarios, DurableCase):
    size, partitions, groups = 3, 2, "one"

    def setUp(self):
        super().setUp()
        self.begin(self.cluster.network, self.client)


class OwnLogsTests(SharedLogTests):
    groups = "each"

    def test_the_relay_delivers_a_write_that_none_follows(self):
        self.deliver(self.abandon(lambda: self.kv.put("a", "late")))
        self.assertEqual(self.value("a"), b"late")

    def test_a_cancelled_call_of_a_shared_commit(self):
        counters = [*map(Increment, "abcdef")]
        for others, (name, (write, expected)) in product((0, 2), LATER.items()):
            keys = [f"{name} {others} {at}" for at in range(1 + others)]
            self.open_sessions()
            self.kv.transaction(*counters)
            self.network.run(1e-5)
            relay = StalledRelay(self.host)
            call, *rest = (self.kv.transaction(*counters, Put(key, "old")) for key in keys)
            self.network.run(0.1)
            relay.bypass()
            self.cancel(call)
            self.result(write(self.kv, keys[0]))
            self.deliver(relay)
            self.result(gatherResults(rest))
            self.assertEqual(self.value(keys[0]), expected)

    def test_a_cancelled_update_of_a_missing_key(self):
        relays = []
        call = self.kv.update("new", lambda _: relays.append(StalledRelay(self.host)) or "old")
        self.network.run(0.1)
        relays[0].bypass()
        call.addErrback(lambda _: self.kv.delete("new")).cancel()
        self.result(call)
        self.deliver(relays[0])
        self.assertIsNone(self.value("new"))

    def test_an_update_deletes_a_key_that_is_still_missing(self):
        relay = self.abandon(lambda: self.kv.put("new", "old"))
        self.assertIsNone(self.result(self.kv.update("new", lambda _: Delete("new"))))
        self.deliver(relay)
        self.assertIsNone(self.value("new"))

    def test_a_fenced_commit_is_not_sent_again_with_a_cancelled_update(self):
        held, relays = self.result(self.kv.lock("lock", ttl_seconds=60).take()), []

        def append(letter, record):
            relays[:] = relays or [StalledRelay(self.host)]
            return (record.value if record else b"") + letter

        self.kv.update("new", lambda _: Delete("new"))  # the next ones queue behind it
        first, second = (
            self.kv.update("new", partial(append, each), held=held) for each in (b"a", b"b")
        )
        self.network.run(0.05)
        relays[0].bypass()
        self.result(held._renewal.set_value(b"overtakes the commit"))
        self.cancel(first)
        self.deliver(relays[0])
        self.assertEqual(self.successResultOf(second).value, b"b")

    def test_a_mark_needs_no_abort(self):
        self.cancel(self.hold_one(lambda: self.kv.put("a", "old"))[1])
        sent = self.count_requests(b"Batch")
        self.result(self.kv.put("a", "new"))
        self.reconnect()
        self.result(self.kv.put("a", "newer"))
        self.assertEqual(sent, [])

    def test_one_abort_ends_many_writes(self):
        values = {f"{{a}}{number}": "" for number in range(100)}
        self.abandon(lambda: self.kv.put_many(values))
        sent = self.count_requests(b"Batch")
        self.result(self.kv.put_many(values))
        self.assertEqual(len(sent), 1)

    def test_copies_of_the_process_lose_nothing(self):
        host, peers = self.network.host("10.9.0.1"), [*map(str, self.cluster.addresses)]
        self.host, self.kv = host, Client(host, peers, insecure=True, random=Random(0).random)
        self.open_sessions()
        relay, call = self.hold_one(lambda: self.kv.put("a", "1000"))
        self.cancel(call)
        copies = [copy_process(host, self.kv, f"10.9.1.{at}", is_told=True)[1] for at in (1, 2, 3)]
        numbers = [self.result(each.increment("a")).number for each in copies]
        self.deliver(relay)
        numbers.append(self.result(self.kv.increment("a")).number)
        self.assertEqual(numbers, [1, 2, 3, 4])


class DeadCoordinatorTests(DurableCase):
    """Only the partition that coordinates a transaction can abort it."""

    size, copies, partitions = 3, 1, 16

    def setUp(self):
        super().setUp()
        dead, self.key = f"a{{{self.cluster.key_of(1)}}}", self.cluster.key_of(2)
        self.result(self.client.transaction(Put(dead, ""), Put(self.key, "")))
        self.put(dead, "")
        self.cluster.run(1)
        self.frozen = self.cluster.network.host(ip_of(1))
        self.frozen.freeze()
        call = self.client.transaction(Put(dead, "old"), Put(self.key, "old"))
        self.assertRaises(OutcomeUnknown, self.result, call)

    def test_only_writes_of_its_keys_wait(self):
        waiting = [self.client.put(self.key, "lost") for _ in range(1100)]
        many = self.client.put_many({self.key: "lost", f"{{{self.key}}}1": ""})
        self.put(f"{{{self.key}}}2", "")
        self.assertNoResult(waiting[0])
        for each in waiting:
            error = self.assertRaises(Unavailable, self.result, each)
            self.assertIn("an earlier write of its key has an unknown outcome", str(error))
        self.assertEqual([*self.assertRaises(ManyFailed, self.result, many).errors], [self.key])
        writing = self.client.put(self.key, "new")
        self.frozen.thaw()
        self.result(writing)
        self.cluster.run(3)
        self.assertEqual(self.get(self.key), b"new")

    def test_its_key_fails_no_other_call_of_a_shared_commit(self):
        counters = [Increment(f"n{{{self.cluster.key_of(each)}}}") for each in (2, 3)]
        keys = [f"{{{self.key}}}1", self.key, f"{{{self.key}}}2"]
        first, blocked, last = (self.client.transaction(*counters, Put(key, "")) for key in keys)
        self.result(gatherResults([first, last]))
        self.assertRaises(Unavailable, self.result, blocked)

    def test_cancelling_and_closing_end_the_wait(self):
        writes = (
            lambda: self.client.put(self.key, ""),
            lambda: self.client.delete_many([self.key]),
        )
        calls = [write() for write in writes * 2]
        self.cluster.run(0.5)
        for each in calls[:2]:
            each.cancel()
            self.failureResultOf(each, CancelledError)
        self.result(self.client.close())
        self.cluster.run(0.1)
        for each in calls[2:]:
            self.assertIn("closed", str(self.failureResultOf(each).value))
        self.assertEqual(self.cluster.network.host(CLIENT_IP).getDelayedCalls(), [])


class LimitTests(DurableCase):
    partitions = 1

    def test_a_client_that_cancels_every_write_remembers_few(self):
        self.put("a", "")
        numbers, sizes = count(), []
        for _ in range(30):
            self.cluster.run(0.1)
            call = self.client.put_many({f"{next(numbers)}": "" for _ in range(300)})
            self.cluster.run(
                0.001 if self.client._kv.runner.sessions.by_partition[0].session else 1
            )
            call.addErrback(lambda failure: failure.trap(CancelledError)).cancel()
            sizes.append(len(self.client._kv.runner.abandoned._by_key))
        self.assertTrue(2000 < max(sizes) < 2400, sizes)

    def test_a_write_that_waits_for_a_seq_moves_to_the_next_session(self):
        self.put("a", "")
        self.cluster.run(0.1)
        self.patch(abandoned_writes, "ABANDONED_MAX", 1)
        call, session = self.client.put("a", ""), self.client._kv.runner.sessions.by_partition[0]
        session.session.reserve_seqs(1023)
        waiting = self.client.put("b", "")
        call.addErrback(lambda failure: failure.trap(CancelledError)).cancel()
        self.assertIsNone(session.session)
        self.result(waiting)


class CutTests(SynchronousTestCase):
    def test_a_deleted_login_stays_deleted(self):
        for seed in range(3):
            with SimulatedCluster(nodes=3, seed=seed, groups="each") as cluster:
                client = cluster.client()
                cluster.run(client.put("login", "first"))
                cluster.cut("client")
                self.assertRaises(OutcomeUnknown, cluster.run, client.put("login", "old"))
                cluster.mend()
                cluster.run(client.delete("login"))
                cluster.advance(5)
                self.assertIsNone(cluster.run(client.get("login")), seed)
