"""Calls of a cache with ``IGNORE_EXCEPTIONS`` fail at once while their partitions are down."""

import contextlib  # trial gives the name `suppress` a meaning

from twisted.internet.defer import Deferred, fail, gatherResults

from kvtwist.core.cluster.groups import FIRST_PARTITION_GROUP
from kvtwist.core.rights import Kind, Principal
from kvtwist.core.ring import partition_of
from kvtwist.django import circuit_breaker
from kvtwist.django.circuit_breaker import OUTAGE_ERRORS, QUIET_SECONDS, guarded
from kvtwist.errors import ManyFailed, Overloaded, TooLarge, Unavailable
from tests.certificates import Certificates
from tests.cluster import CLIENT_IP, ip_of
from tests.durable import DurableCase, DurableCluster, SteadyDisk
from tests.node.replication.leadership import test_slow_reads

TIMEOUT = 3.0
KEYS = [b"c:%d" % number for number in range(20)]


class Case(DurableCase):
    size, partitions, capacity_bytes = 3, 8, 1 << 30

    def setUp(self):
        super().setUp()
        self.patch(circuit_breaker, "_outages", {})
        self.result(self.client.put_many(dict.fromkeys(KEYS, "old")))
        self.use(self.client)

    def use(self, client):
        self.kv, self.lines = client.with_timeout(TIMEOUT), []
        self.errors = []
        client._kv.links.log.error = lambda _, news: self.errors.append(news)
        client._kv.links.log.report = lambda subject, news: (
            subject == "the cache" and self.lines.append(news.partition(",")[0])
        )

    def call(self, keys, is_write, call):
        return Deferred.fromCoroutine(guarded(self.kv, b"c:", keys, is_write, call))

    def attempt(self, key, is_write):
        """Fires with whether it has succeeded."""
        calling = self.call(
            [key], is_write, lambda kv, _: kv.put(key, "") if is_write else kv.get(key)
        )
        return calling.addCallbacks(lambda _: True, lambda error: not error.trap(*OUTAGE_ERRORS))

    def page(self, kinds=(False, True)):
        """Return its seconds, and the keys whose reads and whose writes have succeeded."""
        clock, done = self.cluster.network.clock, {False: [], True: []}
        began = clock.now
        for key in KEYS:
            for is_write in kinds:
                if self.result(self.attempt(key, is_write)):
                    done[is_write].append(key)
        return clock.now - began, done[False], done[True]

    def assert_one_wait(self, reads=(), writes=(), kinds=(False, True)):
        for seconds_max in (TIMEOUT + 1, 0.5, 0.5):
            seconds, *done = self.page(kinds)
            self.assertLess(seconds, seconds_max)
            self.assertEqual(done, [[*reads], [*writes]])
            self.cluster.run(7)
        self.assertEqual(self.lines, ["has an outage"])

    def assert_recovers(self):
        self.cluster.run(5)
        self.assertEqual(self.page()[1:], (KEYS, KEYS))
        self.cluster.run(QUIET_SECONDS + TIMEOUT + 2)
        self.assertEqual(self.lines, ["has an outage", "works again"])
        self.assertEqual(circuit_breaker._outages, {})
        self.assertIsNone(self.result(self.client.get(b"c:\xfe0")))


class EachTests(Case):
    def test_nothing_is_probed_or_logged_without_an_outage(self):
        self.assertEqual(self.page()[1:], (KEYS, KEYS))
        self.failureResultOf(self.call(KEYS, True, lambda *_: fail(TooLarge())), TooLarge)
        self.assertEqual((self.lines, circuit_breaker._outages), ([], {}))

    def test_two_dead_nodes_twice(self):
        for kinds in ((False, True), (True, False)):
            self.cluster.crash(1)
            self.cluster.crash(2)
            self.assert_one_wait(kinds=kinds)
            self.cluster.start_node(1)
            self.cluster.start_node(2)
            self.assert_recovers()
            self.lines.clear()
        self.assertEqual(self.errors, [])

    def test_one_node_of_another_cluster_needs_no_operator(self):
        for number in (1, 2, 3):
            self.cluster.crash(number)
        self.cluster.disks[1] = SteadyDisk()
        self.cluster.start_node(1)
        self.page()
        self.cluster.run(10)
        self.assertEqual(self.errors, [])

    def test_another_cluster_is_logged_once(self):
        for number in (1, 2, 3):
            self.cluster.crash(number)
        self.page()
        self.cluster.run(10)
        self.assertEqual(self.errors, [])
        for number in (1, 2, 3):
            self.cluster.disks[number] = SteadyDisk()
            self.cluster.start_node(number)
        self.cluster.run(30)
        self.assertEqual(self.page()[1:], ([], []))
        (error,) = self.errors
        self.assertRegex(error, "needs an operator: .*cluster.*restart this process")

    def test_a_process_that_starts_beside_frozen_nodes(self):
        hosts = [self.cluster.network.host(ip_of(number)) for number in (1, 2, 3)]
        for host in hosts:
            host.freeze()
        self.use(self.cluster.client())
        self.assert_one_wait()
        for host in hosts:
            host.thaw()
        self.assert_recovers()

    def test_256_callers_of_one_key(self):
        self.cluster.crash(1)
        self.cluster.crash(2)
        calls = [self.attempt(KEYS[0], number % 2 == 0) for number in range(256)]
        self.assertFalse(any(self.result(gatherResults(calls))))
        self.assertLess(self.page()[0], 0.1)
        self.assertEqual(self.lines, ["has an outage"])

    def test_full_disks_leave_the_reads(self):
        for disk in self.cluster.disks.values():
            disk.foreign_bytes = self.capacity_bytes - (200 << 20)
        self.cluster.run(3)
        self.assert_one_wait(reads=KEYS)
        (error,) = self.errors
        self.assertRegex(error, "needs an operator: .*disk")
        for disk in self.cluster.disks.values():
            disk.foreign_bytes = 0
        self.assert_recovers()

    def test_partitions_that_admit_only_probes(self):
        """The first is held down alone."""

        def refuse(key):
            self.cluster.run(1)
            self.assertRaises(Overloaded, self.result, self.call([key], True, lambda *_: busy()))
            self.cluster.run(1)
            return self.page()[1:]

        def busy():
            return fail(Overloaded("busy"))

        others = [key for key in KEYS if partition_of(key, 8) != partition_of(KEYS[0], 8)]
        self.assertEqual(refuse(KEYS[0]), (KEYS, KEYS))
        self.assertEqual(refuse(KEYS[0]), (KEYS, others))
        self.assertEqual(refuse(others[0]), (KEYS, []))
        self.cluster.run(5)
        self.assert_recovers()

    def test_a_closed_client_stops_probing(self):
        self.cluster.crash(1)
        self.cluster.crash(2)
        self.page()
        self.result(self.client.close())
        self.cluster.run(1)
        self.assertEqual(circuit_breaker._outages, {})


class OneTests(EachTests):
    groups = "one"


class CertificateTests(Case):
    def setUp(self):
        self.patch(circuit_breaker, "_outages", {})
        self.cluster = DurableCluster(3, 2)
        self.cluster.certificates = Certificates()
        self.cluster.found()

    def test_a_refusal_by_either_end_is_logged_once(self):
        principal = Principal(Kind.CLIENT, "old", (), (b"",))
        trusted = self.cluster.certificates.ca.certificate_pem
        for also_trust in (b"", trusted):
            self.use(
                self.cluster.client(cert=Certificates().file(principal, also_trust=also_trust))
            )
            self.assertFalse(self.result(self.attempt(KEYS[0], False)))
            self.cluster.run(10)
            (error,) = self.errors
            self.assertRegex(error, "needs an operator: .*certificate")


class DeadPartitionTests(Case):
    def setUp(self):
        super().setUp()
        dead = partition_of(KEYS[3], self.partitions)
        self.alive = [key for key in KEYS if partition_of(key, self.partitions) != dead]
        for number in (1, 2, 3):
            self.patch(
                self.replicas(number).replica(FIRST_PARTITION_GROUP + dead), "step", lambda _: None
            )

    def test_the_others_stay_in_use(self):
        self.assert_one_wait(self.alive, self.alive)

    def test_on_a_slow_link(self):
        """Healthy partitions then miss the time for a probe, but are back when it ends."""
        self.cluster.network.delay_seconds = lambda *ends: 0.1 if CLIENT_IP in ends else 0.001
        self.assertFalse(self.result(self.attempt(KEYS[3], False)))
        self.cluster.run(2)
        self.assertEqual(self.page()[1:], (self.alive, self.alive))

    def test_a_call_for_many_keys(self):
        clock = self.cluster.network.clock
        for seconds_max in (TIMEOUT + 1, 0.1):
            began, reading = clock.now, self.call(KEYS, False, lambda kv, keys: kv.get_many(keys))
            failed = self.assertRaises(ManyFailed, self.result, reading)
            self.assertEqual({*failed.results}, {*self.alive})
            self.assertEqual({*failed.errors}, {*KEYS} - {*self.alive})
            self.assertIsInstance(failed.errors[KEYS[3]], Unavailable)
            self.assertLess(clock.now - began, seconds_max)


class OverloadTests(test_slow_reads.SlowReadsCase):
    def test_most_pages_do_not_wait(self):
        """Ten processes with eight threads each would need ten times the disk's rate."""
        self.patch(circuit_breaker, "_outages", {})
        clients, clock, pages, lines = (
            [self.connect(TIMEOUT) for _ in range(10)],
            self.clock,
            [],
            [],
        )
        self.slow_down(1, rate=30)
        settled, end = clock.now + 15, clock.now + 50

        async def load_pages(client):
            while (began := clock.now) < end:
                for key in self.random.sample(test_slow_reads.KEYS, 20):
                    with contextlib.suppress(*OUTAGE_ERRORS):
                        await guarded(client, b"c:", [key], False, lambda kv, one: kv.get(*one))
                pages.extend([clock.now - began] * (began > settled))
                await client._kv.links.pause(0.5)

        for client in clients:
            client._kv.links.log.report = lambda subject, _: lines.append(subject)
        loading = gatherResults([Deferred.fromCoroutine(load_pages(c)) for c in clients * 8])
        self.cluster.run(50)
        self.result(loading)
        pages.sort()
        self.assertLess(pages[len(pages) // 2], 0.1)
        self.assertLess(pages[len(pages) * 9 // 10], TIMEOUT)  # calls that succeed are slow too
        self.assertEqual(lines.count("the cache"), len(clients))
