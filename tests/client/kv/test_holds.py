"""Atomic reads under writers that never pause, and writers under readers that never release."""

from itertools import count

from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import LoopingCall, deferLater

from kvtwist.client import Increment, Put
from kvtwist.node.atomic_reads import holds
from kvtwist.node.replication.serving.lock_queue import QueueEntry
from kvtwist.wire.commands import ObserveKeys
from tests.client.kv.atomic_reads import AtomicReadCase
from tests.cluster import CLIENT_IP


class HoldCase(AtomicReadCase):
    def held(self):
        replicas = [
            each for number in (1, 2, 3) for each in self.replicas(number).partitions.values()
        ]
        return [key for each in replicas for key in each.lock_queue.held]

    def read_under(self, writers, write, reads=2):
        """Returns the values of each read."""
        client, found = self.cluster.client(), []

        async def keep_writing(number):
            await deferLater(self.cluster.network.host(CLIENT_IP), number * 0.0007)
            while len(found) < reads:
                await write(client, number)

        self.result(write(client, 0))
        writing = gatherResults([Deferred.fromCoroutine(keep_writing(n)) for n in range(writers)])
        self.cluster.run(0.02)
        while len(found) < reads:
            found.append(self.values(self.read(self.a, self.b, self.c)))
        self.result(writing)
        return found

    def plain(self, client, number):
        return client.increment((self.a, self.b)[number % 2])

    def transfer(self, client, number):
        return client.transaction(Increment(self.a, -1), Increment(self.b))


class ReaderTests(HoldCase):
    def test_plain_writers(self):
        """The first hold is enough, and ends with the read."""
        for _ in range(2):  # new writers, because a hold puts them in step and so leaves gaps
            self.read_under(8, self.plain, reads=1)
        self.assertEqual(sum("hold" in each for each in self.sent), 2 * 3)
        self.assertEqual(self.held(), [])

    def test_transactions(self):
        for a, b, _ in self.read_under(8, self.transfer):
            self.assertEqual(int(a) + int(b), 0)

    def test_a_hold_proves_nothing(self):
        """It has run out before the other key is read."""
        a, b, self.stopped = self.a, self.b, {}
        reading = self.read(a, b)
        for _ in range(5):
            self.let_pass(a)
            self.result(self.transfer(self.client, 0))
            self.let_pass(b)
        self.assertIn("release", self.sent[9])
        self.let_all_pass()
        self.assertEqual(self.values(reading), [b"-5", b"5"])


class WriterTests(HoldCase):
    def setUp(self):
        super().setUp()
        self.numbers = count(1)

    def hold(self, *keys, node=1):
        arguments = {"keys": keys, "wanted": 0, "hold": next(self.numbers), "waited_ms": 10**9}
        return self.client.ask(self.cluster.addresses[node - 1], ObserveKeys, arguments)

    def test_a_frozen_reader(self):
        self.result(self.hold(self.a))
        self.assertEqual((self.get(self.a), self.held()), (None, [self.a]))
        self.cluster.run(holds.HOLD_SECONDS_MAX)
        self.assertEqual(self.held(), [])

    def test_overlapping_holds_that_claim_to_be_old(self):
        a, b, beside = self.a, self.b, b"{%s}" % self.a
        for key, node in (a, 1), (beside, 1), (b, 2):
            loop = LoopingCall(self.hold, key, node=node)
            loop.clock = self.cluster.network.host(CLIENT_IP)
            loop.start(0.2)
            self.cluster.run(0.13)
        self.put(a, "1")
        self.result(self.client.batch(Put(a, "2"), Put(beside, "2")))
        self.result(self.transfer(self.client, 0))

    def test_an_older_queue_entry_ends_it(self):
        self.result(self.hold(self.a))
        [queue] = [
            each.lock_queue for each in self.replicas().partitions.values() if each.lock_queue.held
        ]
        turns = []
        queue.add(QueueEntry({self.a: True}, 0, (0, 0), turns.append), 1)
        self.assertEqual((turns, self.held()), ([None], []))

    def test_memory(self):
        self.patch(holds, "BYTES_MAX", holds.KEY_BYTES + 100)
        for _ in range(2):
            self.result(self.hold(self.a))
            self.result(self.hold(b"{%s}" % self.a))
            self.assertEqual(self.held(), [self.a])
            self.cluster.run(holds.HOLD_SECONDS_MAX)
