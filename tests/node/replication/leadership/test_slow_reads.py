"""Disks that read fewer records than the clients ask for."""

from collections import Counter
from itertools import count
from random import Random

from twisted.internet.defer import ensureDeferred
from twisted.logger import LogLevel

from kvtwist.client import Client, Get
from kvtwist.core.ring import partition_of
from kvtwist.core.status.status import status_object
from kvtwist.errors import KvtwistError
from kvtwist.wire import commands
from kvtwist.wire.survey import Survey
from tests.durable import DurableCase
from tests.inside import partitions_of
from tests.node.monitoring.test_timeline_log import logged

KEYS = [b"key-%04d" % number for number in range(2000)]
RATE = 300
"""The records that a slow disk reads in a second."""


class SlowReadsCase(DurableCase):
    partitions = 16

    def setUp(self):
        super().setUp()
        self.random, self.clock, self.ips = Random(0), self.cluster.network.clock, count(1)
        for first in range(0, len(KEYS), 500):
            self.result(self.client.put_many(dict.fromkeys(KEYS[first : first + 500], "v")))
        self.cluster.run(4)

    def slow_down(self, *numbers, rate=RATE):
        for number in self.cluster.nodes:
            self.cluster.go_cold(number)
        for number in numbers:
            self.cluster.disks[number].record_seconds = 1 / rate

    def connect(self, timeout_seconds):
        host = self.cluster.network.host(f"10.1.0.{next(self.ips)}")
        peers, random = map(str, self.cluster.addresses), self.random.random
        client = Client(host, peers, insecure=True, timeout_seconds=timeout_seconds, random=random)
        self.result(client.topology())
        return client

    def offer(self, clients, per_second, seconds, call=Client.get):
        """Returns the outcomes, which fill up as the calls end."""
        outcomes = Counter()

        def begin(client):
            done = call(client, self.random.choice(KEYS))
            done.addCallbacks(lambda _: "done", lambda error: error.trap(KvtwistError) and "failed")
            done.addCallback(lambda outcome: outcomes.update([outcome]))

        for _ in range(int(per_second * seconds)):
            self.clock.after(self.random.uniform(0, seconds), begin, self.random.choice(clients))
        self.cluster.run(seconds)
        return outcomes

    def status(self):
        survey = Survey(self.client.ask)
        self.result(ensureDeferred(survey.ask_everything(self.cluster.addresses)))
        return status_object(survey)


class OneNodeTests(SlowReadsCase):
    def assert_keeps_its_rate(self, times):
        web = [self.connect(1.0) for _ in range(20)]
        self.slow_down(1)
        self.offer(web, times * RATE, 3)
        during = self.offer(web, times * RATE, 4)
        self.offer(web, 0.6 * RATE, 1)
        after = self.offer(web, 0.6 * RATE, 2)
        self.cluster.run(1.2)
        self.assertGreater(during["done"], 0.8 * RATE * 4)
        self.assertEqual(after, {"done": 1.2 * RATE})

    def test_a_little_too_much(self):
        self.assert_keeps_its_rate(1.3)

    def test_far_too_much(self):
        self.assert_keeps_its_rate(4)

    def test_nothing_is_refused_below_its_rate(self):
        web = [self.connect(1.0) for _ in range(20)]
        self.slow_down(1)
        outcomes = self.offer(web, 0.8 * RATE, 5)
        self.cluster.run(1.2)
        self.assertEqual(outcomes, {"done": 4 * RATE})
        self.assertEqual(self.status()["summary"]["level"], "good")

    def test_reports_name_the_disk(self):
        web = [self.connect(1.0) for _ in range(20)]
        self.slow_down(1)
        with logged(LogLevel.warn) as lines:
            self.offer(web, 2 * RATE, 3)
        events = self.cluster.nodes[1].events.after(0)
        self.assertEqual({e.fields["limit"] for e in events if e.kind == "refused"}, {"disk"})
        for text in (str(self.status()), "".join(each for each in lines if "this node" in each)):
            self.assertIn("because disk reads cannot keep up", text)
            self.assertNotIn("CPU", text)

    def test_nothing_is_read_for_callers_that_have_left(self):
        """Each request has all its reads in the node at once, and its time ends after 0.2 s."""
        self.slow_down(1, rate=100)
        self.result(self.client.get_many(KEYS[:20]))
        disk, (address,) = self.cluster.disks[1], self.cluster.addresses

        def gets():
            for key in KEYS[:500]:
                yield self.client.ask(address, commands.Get, {"key": key, "timeout_ms": 200})

        hasty = self.client.with_timeout(0.2)
        for calls in (
            gets,
            lambda: [hasty.get_many(KEYS[:500])],
            lambda: [hasty.transaction(*map(Get, KEYS[:500]))],
        ):
            self.cluster.run(6)
            before = disk.records_read
            for call in calls():
                call.addErrback(lambda failure: failure.trap(KvtwistError))
            self.cluster.run(6)
            self.assertIn(disk.records_read - before, range(10, 150))


class BackupTests(SlowReadsCase):
    partitions = 1

    def test_a_cold_get_waits_for_one_step_of_a_piece(self):
        """The piece takes two seconds."""
        self.result(self.client.put_many(dict.fromkeys(KEYS, bytes(250))))
        self.slow_down(1, rate=1000)
        partitions = partitions_of(self.cluster.nodes[1])
        reader = self.result(partitions.open_reader(0, True))
        reading, began = reader.read(), self.clock.now
        reader.close()
        self.result(self.client.get(KEYS[0]))
        self.assertLess(self.clock.now - began, 0.15)
        piece, is_last = self.result(reading)
        self.assertEqual((len(piece), is_last), (512 << 10, False))
        self.cluster.run(0.1)
        self.assertEqual(partitions._store._engine.views, 0)


class ThreeNodesTests(SlowReadsCase):
    size = 3

    def leader(self):
        return next(n for n in self.cluster.nodes if self.replicas(n).partitions[0].leads)

    def handovers(self):
        events = (each for node in self.cluster.nodes.values() for each in node.events.after(0))
        return sum(each.kind == "hand_over" and each.fields["partition"] == 0 for each in events)

    def get_or_put(self, client, key):
        return client.put(key, "new") if self.random.random() < 0.2 else client.get(key)

    def test_one_slow_disk_fails_no_call(self):
        """The node also falls behind as a follower, and that holds up no request."""
        clients, slow = [self.connect(5.0) for _ in range(20)], self.leader()
        self.slow_down(slow % 3 + 1, rate=20)  # an earlier slow read elsewhere must not hide it
        self.result(self.client.delete(KEYS[0]))
        self.cluster.run(1)
        self.cluster.disks[slow % 3 + 1].record_seconds = 0
        self.slow_down(slow, rate=40)
        outcomes = self.offer(clients, RATE, 10, self.get_or_put)
        self.assertIn(f"the disk of node-{slow} reads only 4", str(self.status()))
        self.cluster.run(5.2)
        self.assertEqual(outcomes, {"done": 10 * RATE})
        self.assertNotEqual(self.leader(), slow)
        self.cluster.disks[slow].record_seconds = 0
        self.cluster.run(20)
        self.assertEqual(self.leader(), slow)

    def test_a_read_that_hangs_is_no_recovery(self):
        clients, slow = [self.connect(5.0) for _ in range(5)], self.leader()
        speeds = partitions_of(self.cluster.nodes[slow])._host.disk_speeds
        self.slow_down(slow, rate=10)
        self.offer(clients, 100, 6, self.get_or_put)
        self.assertTrue(speeds.slow_record_us)
        while speeds._store.read_load.is_saturated:  # it has handed over
            self.cluster.run(0.05)
        self.cluster.disks[slow].record_seconds = 1000
        self.offer(clients, 10, 30, self.get_or_put)
        self.assertTrue(speeds.slow_record_us)

    def test_a_read_that_hung_does_not_hide_the_next_one(self):
        client = self.connect(5.0)
        for _ in range(2):
            self.slow_down(slow := self.leader())
            disk = self.cluster.disks[slow]
            disk.record_seconds = 20
            self.result(client.get(next(key for key in KEYS if not partition_of(key, 16))))
            self.assertNotEqual(self.leader(), slow)
            disk.record_seconds = 0
            self.result(self.client.change_map("set", "leaders", f"node:node-{self.leader()}"))
            self.cluster.run(40)

    def test_one_late_read_is_no_slow_disk(self):
        leader = self.leader()
        self.slow_down(leader, rate=1)
        self.result(self.client.get(next(key for key in KEYS if not partition_of(key, 16))))
        self.cluster.run(2)
        self.assertEqual((self.leader(), self.status()["summary"]["level"]), (leader, "good"))

    def test_equal_disks_do_not_pass_the_leadership_around(self):
        clients, before = [self.connect(1.0) for _ in range(5)], self.handovers()
        self.slow_down(1, 2, 3, rate=30)
        self.offer(clients, 120, 40)
        self.assertLessEqual(self.handovers() - before, 2)
        hosts = [partitions_of(each)._host for each in self.cluster.nodes.values()]
        self.assertEqual([each.disk_speeds.slow_members for each in hosts], [set()] * 3)

    def test_a_bystander_keeps_its_locks_on_very_slow_disks(self):
        clients, lost = [self.connect(5.0) for _ in range(20)], []
        locks = [self.client.lock(f"lock-{n}", on_lost=lambda: lost.append(1)) for n in range(4)]
        self.held = [self.result(each.take()) for each in locks]
        self.slow_down(1, 2, 3, rate=20)
        self.offer(clients, 120, 25, self.get_or_put)
        self.offer(clients, 5, 5)
        after = self.offer(clients, 5, 4, self.get_or_put)
        self.cluster.run(5.2)
        self.assertEqual((lost, after), ([], {"done": 20}))


class SharedLogTests(ThreeNodesTests):
    groups = "one"


class SwitchTests(SlowReadsCase):
    """The reads of node-1 have saturated its disk, and it has handed over."""

    size, groups = 3, "each"

    def setUp(self):
        super().setUp()
        self.clients = [self.connect(5.0) for _ in range(20)]
        self.host = partitions_of(self.cluster.nodes[1])._host
        self.slow_down(1, rate=40)
        self.offer(self.clients, RATE, 4)
        self.cluster.run(6)

    def read_there(self, per_second, seconds):
        def read(client, key):
            arguments = {"key": key, "consistency": commands.STALE}
            return client.ask(self.cluster.addresses[0], commands.Get, arguments)

        self.offer(self.clients, per_second, seconds, read)
        self.assertTrue(self.host.disk_speeds.slow_record_us)

    def seals_beside(self, rate):
        """Ask for a shared log while the reads go on, and return whether a switch has begun."""
        self.cluster.disks[1].record_seconds = 1 / rate
        self.read_there(20, 3)
        self.client.change_map("set", "groups", "one")
        self.read_there(20, 8)
        return any(each.kind == "layout" for each in self.cluster.nodes[2].events.after(0))

    def test_a_disk_that_keeps_up_delays_no_switch(self):
        self.assertTrue(self.seals_beside(rate=200))
        self.assertTrue(self.host.topology.is_shared)

    def test_a_saturated_disk_delays_it(self):
        self.assertFalse(self.seals_beside(rate=15))

    def test_a_read_that_has_hung_delays_it_until_the_disk_is_fast(self):
        self.cluster.disks[1].record_seconds = 2
        self.read_there(1, 1)
        self.cluster.run(2.5)
        self.assertFalse(self.seals_beside(rate=200))
        self.cluster.run(20)
        self.assertTrue(self.host.topology.is_shared)

    def test_status_names_the_real_obstacle(self):
        self.result(self.client.change_map("pause"))
        self.assertFalse(self.seals_beside(rate=200))
        self.assertRegex(str(self.status()), "the switch waits until .* is not paused")
