"""A shared log is no less available than a log for each partition: the same tests run in both."""

from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import LoopingCall
from twisted.logger import LogLevel

from kvtwist.client import Put
from kvtwist.core.cluster.groups import SHARED
from kvtwist.core.controller import layout
from kvtwist.errors import Unavailable
from kvtwist.node.limits import Limits
from kvtwist.node.replication.log import compaction, large_writes
from kvtwist.node.transactions.coordinator import Coordinator
from kvtwist.storage.layout import RECORD
from tests.durable import DurableCluster, salvaged_values
from tests.inside import partitions_of
from tests.node.controller.test_layouts import KEYS, PARTITIONS, A, B, LayoutCase
from tests.node.monitoring.test_timeline_log import logged

MIB = 1 << 20
VALUE = bytes(MIB // 4)


class AvailabilityCase(LayoutCase):
    """node-1 leads all partitions."""

    def setUp(self):
        super().setUp()
        self.patch(compaction, "LOG_BYTES_MAX", 1 << 16)
        self.set("leaders", "node:node-1")
        self.until(lambda: all(each.leads for each in self.replicas().partitions.values()))

    def set(self, name, value):
        self.result(self.client.change_map("set", name, value))

    def fill(self, size_bytes):
        """Write to the first partition, which is in the group `SHARED` in both layouts."""
        for at in range(size_bytes // len(VALUE)):
            self.put(f"{{{A}}}{at}", VALUE)
        self.run_for(1)

    def engine(self, number):
        return partitions_of(self.cluster.nodes[number])._store._engine

    def events(self, kind):
        found = (each for node in self.cluster.nodes.values() for each in node.events.after(0))
        return [each.fields for each in found if each.kind == kind]

    def notes(self):
        return "\n".join(self.status()["notes"])

    def until_complete(self, seconds):
        self.until(lambda: self.status()["complete"] == PARTITIONS, seconds, 0.5)

    def write_steadily(self, pause_seconds):
        """Returns the list that gets the seconds of each put."""
        took = []

        def put():
            began = self.host.seconds()
            done = self.client.put(B, "1")
            return done.addBoth(lambda _: took.append(self.host.seconds() - began))

        writing = LoopingCall(put)
        writing.clock = self.host
        writing.start(pause_seconds)
        return took


class CopyTests(AvailabilityCase):
    """node-3 is down, and will need a copy that takes 12 s."""

    def setUp(self):
        super().setUp()
        self.set("rate", str(MIB))
        self.cluster.crash(3)
        self.run_for(3)
        self.fill(12 * MIB)

    def damage(self, number):
        engine = self.engine(number)
        records = engine.scan(RECORD, bytes((RECORD[0] + 1,)))
        key, frame = next(each for each in records if len(each[1]) > len(VALUE))
        engine._content.put(key, frame[:-1] + b"!")

    def test_status_and_log_name_the_copy(self):
        self.restart(3)
        self.run_for(1)
        self.assertRegex(self.notes(), r"from node-1 to node-3 is at 2\d% of about 13 MB")
        with logged(LogLevel.warn) as lines:
            self.cluster.crash(2)
            self.run_for(4)
        self.assertEqual(sum("wait for the snapshot for node-3" in each for each in lines), 2)
        status = self.status()
        self.assertIn("node-3 needs a snapshot", status["summary"]["more"])
        self.assertIn(0, status["unavailable"][0]["partitions"])
        writing = self.cluster.client(1, timeout_seconds=10).put(A, "1")
        self.run_for(3)
        self.assertNotIn("disk hangs", str(self.status()))
        self.outcome(writing)

    def test_a_slow_moment_of_the_sender(self):
        self.restart(3)
        self.write_steadily(0.2)
        self.cluster.disks[1].slow_seconds = 0.2
        self.run_for(4)
        self.assertIn("the syncs of node-1", self.notes())
        self.cluster.disks[1].slow_seconds = 0
        self.until_complete(8)

    def test_a_very_slow_sender_hands_over(self):
        self.restart(3)
        self.write_steadily(0.2)
        self.cluster.disks[1].slow_seconds = 0.6
        self.until(lambda: self.replicas(2).replica(SHARED).leads, 7, 0.1)

    def test_a_preferred_leader_waits(self):
        self.restart(3)
        self.run_for(3)
        self.set("leaders", "node:node-2")
        self.until_complete(9)
        self.until(lambda: self.replicas(2).replica(SHARED).leads, 3, 0.1)

    def test_a_damaged_sender_hands_over(self):
        self.damage(1)
        self.restart(3)
        self.until_complete(15)
        self.assertIn("unreadable", [each["cause"] for each in self.events("hand_over")])

    def test_status_names_a_failing_copy(self):
        self.damage(1)
        self.damage(2)
        self.restart(3)
        self.until(lambda: 0 in self.status()["cannot_catch_up"].get("node-3", ()), 20, 0.5)
        self.assertRegex(self.notes(), "to node-3 keeps failing: .*wrong checksum")
        self.assertNotIn("on its way", str(self.status()))
        self.put(A, "1")

    def longest_logs_bytes(self):
        """Of the leader, while 8 MiB are written to all partitions. Its limit is 2 MiB."""
        self.patch(compaction, "CATCH_UP_LOGS_BYTES_MAX", 2 * MIB)
        sizes = []
        for key in KEYS * 16:
            self.put(key, bytes(MIB // 8))
            self.run_for(0.06)
            sizes.append(
                sum(each._compaction._log_bytes for each in self.replicas().all().values())
            )
        return max(sizes)

    def test_memory_during_a_copy(self):
        self.restart(3)
        self.assertApproximates(self.longest_logs_bytes(), 2 * MIB, MIB // 2)

    def test_memory_while_a_follower_lags(self):
        self.set("rate", str(100 * MIB))
        self.restart(3)
        self.until_complete(5)
        self.cluster.disks[3].slow_seconds = 100
        self.assertApproximates(self.longest_logs_bytes(), 2 * MIB, MIB // 2)


class SharedCopyTests(CopyTests):
    groups = "auto"


class FullDiskTests(AvailabilityCase):
    """node-3 has 14 MiB of data and a reserve of 16 MiB, and has missed writes for lack of room."""

    capacity_bytes = 64 * MIB

    def setUp(self):
        super().setUp()
        self.fill(14 * MIB)
        self.leave_free(4 * MIB)
        self.put(A, "missed")
        self.run_for(3)
        self.row = self.map.groups[SHARED]

    def leave_free(self, free_bytes):
        used_bytes = self.engine(3).size_bytes()
        self.cluster.disks[3].foreign_bytes = self.capacity_bytes - free_bytes - used_bytes
        self.run_for(1)

    def assert_recovers(self):
        self.until_complete(30)
        self.assertEqual(salvaged_values(self.cluster.disks[3])[A.encode()], b"missed")
        self.assert_sound()

    def test_room_for_one_copy(self):
        took = self.write_steadily(0.5)
        self.leave_free(13 * MIB)
        self.assert_recovers()
        self.assertLess(max(took), 0.5)

    def test_deletes_make_the_room(self):
        self.result(self.client.delete_many([f"{{{A}}}{at}" for at in range(40)]))
        self.assert_recovers()

    def test_status_says_how_much_it_needs(self):
        """The replica stays while its data would not make enough room, and if both copies fit."""
        self.run_for(15)
        self.assertRegex(self.notes(), "space on node-3 for a snapshot: it needs 2[23] MiB more")
        host = partitions_of(self.cluster.nodes[3])._host
        self.assertIn(SHARED, host.groups_in_copy())
        self.leave_free(27 * MIB)
        self.assert_recovers()
        self.assertEqual((self.map.groups[SHARED], [*host.groups_in_copy()]), (self.row, []))

    def test_the_data_stays_while_another_member_is_down(self):
        self.leave_free(13 * MIB)
        self.cluster.crash(2)
        self.run_for(20)
        self.assertEqual(self.map.groups[SHARED], self.row)
        self.restart(2)
        self.assert_recovers()

    def test_a_member_fails_when_the_replacement_begins(self):
        self.leave_free(13 * MIB)
        self.until(lambda: self.map.groups[SHARED].leaving, step=0.1)
        self.cluster.crash(2)
        self.run_for(10)
        self.assertGreater(self.replicas(3).replica(SHARED).data_bytes, 14 * MIB)
        self.power_cut()
        self.restart(2)
        self.assert_recovers()


class SharedFullDiskTests(FullDiskTests):
    groups = "auto"


class SlowFollowerTests(AvailabilityCase):
    def assert_grows(self, pause_seconds):
        took = self.write_steadily(pause_seconds)
        self.run_for(4)
        self.join(4)
        self.until(lambda: not self.map.is_shared and self.map.has_replicas("node-4"), 30, 0.2)
        self.run_for(3)
        self.assertLess(max(took), 1.0)
        self.assertTrue(all(each["has_switched"] for each in self.events("layout")))

    def test_under_load(self):
        self.cluster.disks[3].slow_seconds = 0.8
        self.assert_grows(0.2)

    def test_with_rare_writes(self):
        self.cluster.disks[3].slow_seconds = 0.8
        self.assert_grows(3)

    def test_a_disk_that_could_just_report(self):
        self.cluster.disks[3].slow_seconds = 0.4
        self.assert_grows(0.5)

    def test_a_follower_that_gets_no_entries(self):
        """Its disk is fast, so only its leader knows."""
        self.patch(self.replicas(3).replica(SHARED), "_append", lambda _: None)
        self.assert_grows(0.2)


class SharedSlowFollowerTests(SlowFollowerTests):
    groups = "auto"

    def test_a_holder_that_never_reports(self):
        self.hold_reports(3)
        self.join(4)
        self.until(lambda: not self.map.is_shared, 45, 0.2)

    def test_two_slow_members_do_not_take_turns(self):
        """The new member's disk is not measured until it has a replica."""
        self.cluster.disks[3].slow_seconds = 0.4
        self.write_steadily(1)
        self.run_for(3)
        self.join(4)
        self.cluster.disks[4].slow_seconds = 0.4
        self.run_for(15)
        generation = self.map.groups[SHARED].generation
        self.run_for(25)
        self.assertEqual(self.map.groups[SHARED].generation, generation)
        self.assertRegex(self.notes(), "the switch waits, because node-[34] has a slow disk")


class SlowLinkTests(AvailabilityCase):
    def test_large_values_lose_no_lock(self):
        lock = self.result(self.client.lock(f"{{{B}}}lock").take())
        self.run_for(0.5)
        self.cluster.network.bytes_per_second = 6_000_000
        value = bytes(15 * MIB)
        clients = [self.cluster.client(timeout_seconds=60) for _ in range(3)]
        puts = [each.put(f"{{{A}}}{at}", value) for at, each in enumerate(clients)]
        self.until(lambda: lock.check() or all(each.called for each in puts), 15, 0.1)
        self.outcome(gatherResults(puts))

    def test_four_writers_lose_no_short_lock(self):
        """Each value takes 1.4 s, so a renewal must not wait for two of them in a row."""
        locks = []
        for key in KEYS[1:]:
            locks.append(self.result(self.client.lock(f"{{{key}}}lock", ttl_seconds=3).take()))
            self.run_for(1 / 3)
        self.cluster.network.bytes_per_second = 6 * MIB
        value = bytes(17 * MIB // 2)
        clients = [self.cluster.client(timeout_seconds=60) for _ in range(4)]
        puts = [each.put(f"{{{A}}}{at}", value) for at, each in enumerate(clients)]
        self.until(lambda: any(e.check() for e in locks) or all(e.called for e in puts), 25, 0.1)
        self.outcome(gatherResults(puts))


class SharedSlowLinkTests(SlowLinkTests):
    groups = "one"


class LargeWritesTests(AvailabilityCase):
    """The log has room for two large values, and the link carries eight in a second."""

    groups = "one"

    def setUp(self):
        super().setUp()
        self.limit_log(len(VALUE) * 3 // 2)
        self.clients = [self.cluster.client() for _ in range(8)]
        for each in self.clients:
            self.result(each.put_many(dict.fromkeys(KEYS, "0")))
        self.cluster.network.bytes_per_second = 2 * MIB
        self.waiting = self.replicas().replica(SHARED).log.large_writes.waiting

    def limit_log(self, size_bytes):
        self.patch(large_writes, "WAIT_ABOVE_BYTES", size_bytes)
        self.patch(large_writes, "ROUND_BYTES", size_bytes)

    def test_a_distant_leader_commits_many_in_a_round_trip(self):
        """The log never has room. One write for each round trip would take 3 s (seed 261231015)."""
        self.limit_log(8 * MIB)
        self.patch(large_writes, "WAIT_ABOVE_BYTES", 0)
        self.patch(large_writes, "LARGE_BYTES", 0)
        for disk in self.cluster.disks.values():
            disk.slow_seconds = 0.15
        client = self.clients[0].with_timeout(1.5)
        self.outcome(gatherResults([client.put(f"key-{at}", "") for at in range(20)]))

    def test_no_writer_starves(self):
        order = []

        async def write(at, client):
            while len(order) < 32:
                await client.put(f"large-{at}", VALUE)
                order.append(at)

        writers = [Deferred.fromCoroutine(write(*each)) for each in enumerate(self.clients)]
        self.until(lambda: all(each.called for each in writers), step=0.1)
        self.outcome(gatherResults(writers))
        self.assertGreaterEqual(min(map(order.count, range(8))), 4)

    def test_smaller_writes_starve_no_large_one(self):
        """They keep the log long. Neither the large writes nor a later one to their key fail."""
        log = self.replicas().replica(SHARED).log

        async def write(at, client):
            while True:
                await client.put(f"small-{at}", bytes(60_000))

        self.limit_log(150_000)
        for at in range(14):
            Deferred.fromCoroutine(write(at, self.clients[1 + at % 7]))
        self.run_for(1)
        self.assertGreater(log.raft.uncommitted_bytes, large_writes.WAIT_ABOVE_BYTES)
        client = self.clients[0]
        puts = [client.put(f"large-{at}", bytes(70_000)) for at in range(6)]
        self.until(lambda: any(b"large-0" in keys for keys, *_ in self.waiting), step=0.002)
        self.outcome(gatherResults([*puts, client.put("large-0", "later")]))
        self.assertEqual(self.outcome(client.get("large-0")).value, b"later")

    def test_a_flood_of_large_writes_keeps_the_log_short(self):
        raft, puts, sizes = self.replicas().replica(SHARED).raft, self.crowd(), []
        self.until(lambda: sizes.append(raft.uncommitted_bytes) or puts.called, step=0.002)
        self.outcome(puts)
        self.assertLess(max(sizes), large_writes.WAIT_ABOVE_BYTES + len(VALUE))

    def crowd(self):
        puts = [each.put(f"large-{at}", VALUE) for at, each in enumerate(self.clients[1:])]
        self.until(lambda: len(self.waiting) > 3)
        return gatherResults(puts)

    def test_writes_to_one_key_keep_their_order(self):
        puts, [key] = self.crowd(), self.waiting[-1][0]
        self.outcome(gatherResults([puts, self.clients[0].put(key, "later")]))
        self.assertEqual(self.outcome(self.client.get(key)).value, b"later")

    def test_a_batch_keeps_the_order_of_its_written_keys(self):
        puts, client = self.crowd(), self.clients[0]
        first = client.transaction(Put("{t}a", VALUE), Put("{t}b", "first"))
        self.outcome(gatherResults([first, client.put("{t}b", "second"), puts]))
        self.assertEqual(self.outcome(self.client.get("{t}b")).value, b"second")

    def test_the_wait_shortens_no_ttl(self):
        puts = self.crowd()
        both = Put(A, VALUE, ttl_seconds=30), Put(B, "", ttl_seconds=30)
        self.outcome(gatherResults([puts, self.clients[0].transaction(*both)]))
        b, a = (self.outcome(self.client.get(key)).ttl_seconds for key in (B, A))
        self.assertLess(abs(a - b), 0.05)

    def test_a_waiting_transaction_is_open(self):
        """A backup waits for open transactions, so that it has all of their writes or none."""
        seen, take_over = [], Coordinator.take_over
        self.patch(Coordinator, "take_over", lambda *given: seen.append(given) or take_over(*given))
        puts = self.crowd()
        done = self.clients[0].transaction(Put(A, VALUE), Put(B, VALUE))
        self.until(lambda: seen)
        coordinator, request = seen[0]
        home = self.replicas().partitions[request.partition]
        self.assertIn(request.key, self.waiting[-1][0])
        self.until(lambda: not coordinator.count_open(home))
        self.assertIsNone(request.incoming)
        self.outcome(gatherResults([puts, done]))

    def test_refused_writes_do_not_return_in_the_same_turn(self):
        """They would pass through the queue for ever, as long as the log is sealed."""
        puts, clock = self.crowd(), self.cluster.network.clock
        log, times = self.replicas().replica(SHARED).log, []

        def refusal(_):
            times.append(clock.now)
            return Unavailable("not now") if len(times) < 40 else None

        log._refusal = refusal
        self.outcome(puts)
        self.assertLess(times.count(times[0]), 20)

    def test_they_go_to_the_next_leader(self):
        puts = self.crowd()
        self.replicas().replica(SHARED).ask_for_election(
            self.replicas(2).replica(SHARED).raft.replica
        )
        self.outcome(puts)
        self.assertFalse(self.waiting)

    def test_too_many_are_refused_and_sent_again(self):
        self.patch(large_writes, "WAITING_BYTES_MAX", 4 * len(VALUE))
        puts = self.crowd()
        self.assertEqual(len(self.waiting), 4)
        self.outcome(puts)


class LimitTests(AvailabilityCase):
    groups = "auto"

    def found(self):
        self.cluster.limits = Limits(shared_log_bytes_max=MIB)
        super().found()

    def restart_with_limit(self, number, size_bytes):
        self.cluster.crash(number)
        self.cluster.start_node(number, limits=Limits(shared_log_bytes_max=size_bytes))
        self.run_for(4)

    def test_the_highest_limit_ends_a_shared_log(self):
        self.restart_with_limit(2, 4 * MIB)
        self.fill(2 * MIB)
        self.run_for(5)
        self.assertTrue(self.map.is_shared)
        self.assertNotIn("too much", self.notes())
        self.fill(5 * MIB)
        self.until_shared(False, 5)

    def test_the_lowest_limit_begins_one(self):
        self.patch(layout, "SHARE_AFTER_SECONDS", 1)
        self.fill(2 * MIB)
        self.until_shared(False, 5)
        for number in (1, 2, 3):
            self.assertFalse(self.map.is_shared)
            self.restart_with_limit(number, 6 * MIB)
        self.until_shared(True, 15)
        self.fill(7 * MIB)
        self.until_shared(False, 5)
        self.assertIn("minutes under 3 MiB", str(self.status()))

    def test_status_says_why_it_cannot_spread(self):
        self.cluster.crash(3)
        self.fill(2 * MIB)
        self.assertIn(
            "2 MiB are too much for one Raft log: the switch waits, because node-3 cannot",
            self.notes(),
        )
        self.restart(3)
        self.until_shared(False)

    def test_a_restart_right_after_the_bootstrap(self):
        self.cluster = DurableCluster(3, PARTITIONS)
        self.run_for = self.cluster.run
        for number in (1, 2, 3):
            self.cluster.start_node(number, groups="auto")
        self.until(lambda: all(self.maps()))
        self.assertEqual(self.map.layout, "")
        for number in (1, 2, 3):
            self.cluster.crash(number)
            self.cluster.start_node(number, groups="auto")
        self.until_shared()

    def test_an_upgraded_cluster_ignores_the_option(self):
        self.cluster = DurableCluster(3, PARTITIONS)
        self.run_for = self.cluster.run
        for number in (1, 2, 3):
            self.cluster.start_node(number, cluster_version_max=1)
        self.run_for(3)
        self.result(self.cluster.client().change_map("set", "rate", str(MIB)))
        self.run_for(1)
        for number in (1, 2, 3):
            self.cluster.crash(number)
            self.cluster.start_node(number, groups="auto")
        self.until(lambda: self.map.cluster_version > 1, step=0.5)
        self.assertEqual(self.map.layout, "")
