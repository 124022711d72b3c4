"""A mutant for each rule of atomic reads, with a schedule in which the checker finds it."""

from itertools import count

from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import deferLater

from kvtwist.client import Delete, Get, Put
from kvtwist.client.fanout.rounds import Round
from kvtwist.client.kv import atomic_reads
from kvtwist.client.sending.seen_revisions import SeenRevisions
from kvtwist.core.cluster.groups import group_of
from kvtwist.core.ring import partition_of
from kvtwist.node.atomic_reads import partitions
from kvtwist.node.atomic_reads.request import ObserveRequest
from kvtwist.node.partitions.expiry import Expiry
from kvtwist.node.replication.driving.replica import Replica
from kvtwist.node.replication.serving import reads
from kvtwist.node.replication.serving.reads import Reads
from kvtwist.node.transactions.participant import Participants
from kvtwist.wire.observations import Observation
from tests.client.kv.atomic_reads import AtomicReadCase
from tests.cluster import ip_of
from tests.serializability.history import History
from tests.serializability.search import violation


class MutantCase(AtomicReadCase):
    def assert_finds(self, schedule, *mutant):
        """:param schedule: takes keys of two nodes, and returns the read."""
        self.new_values = (b"%d" % number for number in count())
        self.assertIsNone(self.violation_of(schedule, b"sound"))
        self.patch(*mutant)
        self.assertIn("not strictly serializable", self.violation_of(schedule, b"mutant") or "")

    def violation_of(self, schedule, name):
        self.history, self.stopped = History(self.now), {}
        reading = schedule(*(b"{%s}%s" % (key, name) for key in (self.a, self.b)))
        self.let_all_pass()
        self.result(reading)
        return violation(self.history.transactions(), {})

    def begin_read(self, *keys):
        def answered(records):
            found = {key: each and each.value for key, each in zip(keys, records, strict=True)}
            self.history.answered(ticket, found, {})

        ticket = self.history.begin("reader", {}, {})
        return self.read(*keys).addCallback(answered)

    def write(self, *keys, delete=(), ttl_seconds=None):
        value = next(self.new_values)
        writes = dict.fromkeys(keys, value) | dict.fromkeys(delete)
        ticket = self.history.begin("writer", {}, writes)
        if ttl_seconds:
            self.history.may_expire(keys[0], value, self.now() + ttl_seconds)
        puts = [Put(key, value, ttl_seconds) for key in keys]
        self.result(self.client.transaction(*puts, *map(Delete, delete)))
        self.history.answered(ticket, {}, writes)

    def resolve_late(self):
        resolve = Participants.resolve

        async def late(*arguments):
            await deferLater(self.cluster.network.host(ip_of(1)), 0.2)
            await resolve(*arguments)

        self.patch(Participants, "resolve", late)


class MutantTests(MutantCase):
    def begin_read(self, *keys):
        """As the first read of a client, which takes two rounds."""
        self.client._kv.runner.seen_revisions = SeenRevisions()
        return super().begin_read(*keys)

    def write_between_two_keys(self, a, b):
        reading = self.begin_read(a, b)
        self.let_pass(a, b, a)
        self.write(a, b)
        return reading

    def test_single_round(self):
        self.assert_finds(self.write_between_two_keys, atomic_reads, "_confirms", lambda *_: True)

    def test_versions_not_compared(self):
        def schedule(a, b):
            self.write(a, b)
            return self.write_between_two_keys(a, b)

        self.assert_finds(schedule, Observation, "confirms", lambda new, old: new.mark == old.mark)

    def one_of_two_exists(self, a, b, ttl_seconds=None):
        """Both rounds find both absent."""
        self.write(b)
        reading = self.begin_read(a, b)
        self.let_pass(a)
        self.write(a, delete=[b], ttl_seconds=ttl_seconds)
        self.let_pass(b, b)
        self.write(b, delete=[] if ttl_seconds else [a])
        self.cluster.run(ttl_seconds or 0)
        return reading

    def test_absent_twice(self):
        self.assert_finds(self.one_of_two_exists, partitions, "_mark", lambda *_: 0)

    def test_expired_and_not_yet_removed(self):
        self.patch(Expiry, "tick", lambda *_: None)
        mark = partitions._mark
        self.assert_finds(
            lambda a, b: self.one_of_two_exists(a, b, 0.2),
            partitions,
            "_mark",
            lambda key, found, stored, history: mark(key, found, found and stored, history),
        )

    def test_intents_ignored(self):
        def schedule(a, b):
            self.write(a, b)
            return self.begin_read(a, b)

        self.resolve_late()
        self.assert_finds(schedule, reads, "_must_wait", lambda *_: False)

    def test_last_round_tentative(self):
        """Node-2 is cut off, and its clock stands still: it thinks that it leads."""

        def schedule(a, b):
            network, tick, stale = self.cluster.network, Replica.tick, self.replicas(2).all()
            self.cluster.run(5)
            reader = self.cluster.client()
            self.result(reader.get_many([a, b]))
            frozen = self.patch(
                Replica, "tick", lambda each, *rest: each in stale.values() or tick(each, *rest)
            )
            with network.cut(ip_of(2), ip_of(1)), network.cut(ip_of(2), ip_of(3)):
                self.write(b)
                self.client = reader
                reading = self.begin_read(a, b)
                self.let_pass(a, b, a, b)
            frozen.restore()
            return reading

        def tentative(*arguments):
            return Round(*arguments[:-1], {"is_tentative": True})

        self.assert_finds(schedule, atomic_reads, "Round", tentative)

    def test_tentative_round_passes_a_lock(self):
        """A transaction has found *b* alive, which expires before it has prepared *c*."""
        prepare, gates = Participants.prepare, {}

        async def late(participants, number, step, *rest):
            await gates.pop(step.part.unique_keys()[0], succeed(None))
            return await prepare(participants, number, step, *rest)

        def schedule(a, b):
            c = b"{%s}%s" % (self.c, a)
            self.write(b, ttl_seconds=0.1)
            gate = gates[c] = Deferred()
            ticket = self.history.begin("writer", {}, {c: b"x"})
            writing = self.client.transaction(Put(a, "x"), Get(b), Put(c, "x"))
            self.cluster.run(0.1)
            self.put(self.b, "advances log time")
            reading = self.begin_read(b, c)
            self.let_pass(b, c)
            self.let_pass(*self.stopped)
            gate.callback(None)
            self.history.answered(ticket, {b: self.result(writing)[1].value}, {c: b"x"})
            return reading

        self.patch(Participants, "prepare", late)
        self.assert_finds(
            schedule, partitions, "_moment", lambda replica, _: replica.log.applied_index
        )

    def test_one_round_passes_a_later_intent(self):
        def schedule(a, b):
            answer, group = Reads.answer, group_of(partition_of(b, self.partitions))

            def not_in_b(reads, *rest):
                return None if reads._rounds._group == group else answer(reads, *rest)

            slow_disk = self.patch(Reads, "answer", not_in_b)
            reading = self.begin_read(b, b + b"2")
            self.let_pass(b)
            self.write(a, b)
            self.write(b + b"2")
            slow_disk.restore()
            self.put(self.b, "wakes the replica")
            return reading

        self.resolve_late()
        self.assert_finds(
            schedule, partitions, "_moment", lambda replica, _: replica.log.applied_index
        )

    def test_one_round_of_two_states(self):
        def schedule(a, b):
            self.write(a, b)
            reading = self.begin_read(b, b + b"2")
            self.let_pass(b)
            slow_disk = self.patch(Reads, "answer", lambda *_: None)
            self.write(b, b + b"2")
            slow_disk.restore()
            self.put(self.b, "wakes the replica")
            return reading

        self.resolve_late()
        self.assert_finds(schedule, ObserveRequest, "is_atomic", lambda _: True)


class OneRoundMutantTests(MutantCase):
    def begin_one_round(self, a, b):
        """Returns a read that has found *a*, and has not asked for *b* yet."""
        self.learn_revisions(a, b)
        reading = self.begin_read(a, b)
        self.let_pass(a)
        return reading

    def test_each_record_counts_as_unchanged(self):
        def schedule(a, b):
            reading = self.begin_one_round(a, b)
            self.write(a, b)
            return reading

        self.assert_finds(schedule, SeenRevisions, "note", lambda *_: True)

    def test_revisions_of_a_later_read_count(self):
        def schedule(a, b):
            reading = self.begin_one_round(a, b)
            self.write(a, b)
            self.learn_revisions(a, b)
            return reading

        self.assert_finds(schedule, SeenRevisions, "snapshot", lambda seen: seen.by_partition)

    def test_a_deleted_key_counts_as_unchanged(self):
        def schedule(a, b):
            self.write(b)
            reading = self.begin_one_round(a, b)
            self.write(a, delete=[b])
            return reading

        self.assert_finds(schedule, partitions, "_mark", lambda *_: 0)

    def test_an_expired_key_counts_as_unchanged(self):
        def schedule(a, b):
            self.write(b, ttl_seconds=0.3)
            reading = self.begin_one_round(a, b)
            self.write(a)
            self.cluster.run(0.3)
            return reading

        self.patch(Expiry, "tick", lambda *_: None)
        self.assert_finds(schedule, partitions, "_touched", lambda *_: 0)
