"""A voter that returns gets what it has missed from the log, if that is cheaper than a copy."""

from itertools import count

from twisted.internet.defer import ensureDeferred, gatherResults

from kvtwist.core.address import Address
from kvtwist.core.cluster.groups import META
from kvtwist.core.status.status import status_object
from kvtwist.node.controller.gossip import MapGossip
from kvtwist.node.replication.log import compaction
from kvtwist.wire.survey import Survey
from tests.cluster import PORT, ip_of
from tests.durable import DurableCase, SteadyDisk
from tests.inside import partitions_of
from tests.web.test_node import HTTP_PORT, get

KIB, MIB = 1 << 10, 1 << 20
VALUE_BYTES = 16 * KIB
KEYS = [b"key-%d" % number for number in range(512)]
"""They take 8 MiB, which is about 2 MiB in each partition."""
LOG_BYTES_MAX = 32 * KIB


class EachTests(DurableCase):
    size = 3
    capacity_bytes = 1 << 30

    def setUp(self):
        self.patch(compaction, "LOG_BYTES_MAX", LOG_BYTES_MAX)
        self.patch(compaction, "HELD_LOG_FACTOR", 2)
        super().setUp()
        self.numbers, self.wanted = count(), {}
        self.write(8 * MIB)
        self.cluster.run(3)

    def write(self, size_bytes):
        for _ in range(size_bytes // VALUE_BYTES // 16):
            numbers = [next(self.numbers) for _ in range(16)]
            some = {KEYS[at % len(KEYS)]: (b"%8d" % at).ljust(VALUE_BYTES) for at in numbers}
            self.result(self.client.put_many(some))
            self.wanted |= some
        self.cluster.run(1)

    def miss(self, size_bytes, number=3):
        self.cluster.crash(number)
        self.write(size_bytes // 2)
        self.cluster.run(5)
        self.write(size_bytes // 2)

    def start(self, number):
        self.cluster.start_node(number, http=Address(ip_of(number), HTTP_PORT))

    def data_replicas(self, number):
        return [each for id, each in self.replicas(number).all().items() if id != META]

    def logs_bytes(self, number):
        return sum(each._compaction._log_bytes for each in self.data_replicas(number))

    def assert_short_logs(self, *numbers):
        for number in numbers:
            self.assertLess(self.logs_bytes(number), 2 * self.partitions * LOG_BYTES_MAX)
            held = partitions_of(self.cluster.nodes[number])._host._held_logs
            self.assertEqual((held.urgent_bytes, held.replay_bytes), (0, 0))

    def copies_until_it_is_back(self, number=3):
        """How many partitions it has got as a snapshot. It must then have all data."""
        if number not in self.cluster.nodes:
            self.start(number)
        self.cluster.run(10)
        held = self.replicas(number).partitions.values()
        found = {key: record[0] for each in held for key, record in each.state.records}
        self.assertTrue(found == self.wanted)
        return sum(each.state.data_version > 1 for each in held)

    def test_it_replays_and_the_logs_shrink_again(self):
        self.miss(4 * MIB)
        self.assertEqual(self.copies_until_it_is_back(), 0)
        self.assert_short_logs(1, 2, 3)

    def test_each_node_may_be_the_absent_one(self):
        """So it has also led."""
        for number in (1, 2, 3):
            self.miss(2 * MIB, number)
            self.assertEqual(self.copies_until_it_is_back(number), 0)

    def test_after_a_change_of_the_leader(self):
        self.result(self.client.change_map("set", "leaders", "node:node-1"))
        self.cluster.run(5)
        self.miss(4 * MIB)
        self.cluster.crash(1)
        self.assertEqual(self.copies_until_it_is_back(), 0)

    def test_after_restarts_of_both_others(self):
        self.miss(2 * MIB)
        for number in (1, 2):
            self.cluster.crash(number)
            self.start(number)
            self.cluster.run(5)
            self.write(MIB)
        self.assertEqual(self.copies_until_it_is_back(), 0)

    def test_a_copy_is_made_if_that_is_cheaper(self):
        self.miss(12 * MIB)
        self.cluster.run(2)
        self.assert_short_logs(1, 2)
        self.assertEqual(self.copies_until_it_is_back(), self.partitions)

    def test_deletes_make_a_copy_cheaper(self):
        self.miss(4 * MIB)
        self.result(self.client.delete_many(KEYS[128:]))
        self.cluster.run(2)
        self.assert_short_logs(1, 2)

    def test_small_partitions_keep_nothing(self):
        self.patch(compaction, "REPLAY_DATA_BYTES_MIN", 4 * MIB)
        self.miss(2 * MIB)
        self.assert_short_logs(1, 2)

    def test_followers_keep_little_while_all_are_there(self):
        self.write(4 * MIB)
        self.cluster.run(2)
        self.assert_short_logs(1, 2, 3)

    def test_the_logs_of_a_node_share_a_limit(self):
        """Only as many are given up as that needs."""
        self.patch(compaction, "CATCH_UP_LOGS_BYTES_MAX", 3 * MIB)
        self.miss(4 * MIB)
        for number in (1, 2):
            self.assertLess(self.logs_bytes(number), 3.3 * MIB)
            self.assertEqual(self.logs_bytes(number) > MIB, self.groups == "each")

    def test_a_low_disk_keeps_nothing(self):
        self.miss(4 * MIB)
        self.assertGreater(self.logs_bytes(1), 4 * MIB)
        self.cluster.disks[1].foreign_bytes = self.capacity_bytes - 200 * MIB
        self.cluster.run(3)
        self.assert_short_logs(1)

    def test_a_copy_gets_the_room(self):
        """The log is held for the lost disk too, whose voter never returns."""
        self.patch(compaction, "CATCH_UP_LOGS_BYTES_MAX", 5 * MIB)
        self.result(self.client.change_map("set", "rate", str(MIB)))
        self.miss(4 * MIB)
        self.cluster.disks[3] = SteadyDisk()
        self.cluster.start_node(3, founders=(), join=(Address(ip_of(1), PORT),), replace=True)
        self.cluster.run(3)
        self.write(4 * MIB)
        self.assertLess(max(map(self.logs_bytes, (1, 2))), 5.3 * MIB)
        self.cluster.run(20)
        self.copies_until_it_is_back()
        versions = {each.state.data_version for each in self.replicas(3).partitions.values()}
        self.assertEqual(versions, {2})
        self.assert_short_logs(1, 2, 3)

    def test_members_that_tell_nothing(self):
        """The leader's own knowledge suffices."""
        arguments = MapGossip._arguments
        self.patch(MapGossip, "_arguments", lambda *all: arguments(*all) | {"matches": None})
        self.result(self.client.change_map("set", "leaders", "node:node-1"))
        self.cluster.run(5)
        self.miss(4 * MIB)
        self.assertEqual(self.copies_until_it_is_back(), 0)

    def test_it_leads_only_after_the_replay_and_delays_no_write(self):
        """It stores the entries at once, but needs seconds to apply them."""
        self.result(self.client.change_map("set", "leaders", "node:node-3"))
        self.cluster.run(5)
        self.cluster.crash(3)
        for key in KEYS[:200]:
            self.result(self.client.delete(key))
        missed = {each.group: each.raft.commit_index for each in self.data_replicas(1)}
        self.start(3)
        self.cluster.go_cold(3)
        self.cluster.disks[3].record_seconds = 0.03
        clock, took = self.cluster.network.clock, []
        while not (led := [each for each in self.data_replicas(3) if each.leads]):
            began = clock.now
            self.put("small", "")
            took.append(clock.now - began)
            self.cluster.run(0.2)
            if sum(each.key_count for each in self.data_replicas(3)) <= len(KEYS) - 199:
                self.cluster.disks[3].record_seconds = 0
            self.assertLess(len(took), 400)
        self.assertGreater(len(took), 10)
        self.assertLess(max(took[:-1]), 0.05)
        self.assertTrue(all(each.applied_index >= missed[each.group] for each in led))

    def begin_a_slow_replay(self):
        """Node-3 then has the whole log, and needs ten seconds to apply it."""
        self.result(self.client.change_map("set", "leaders", "node:node-1"))
        self.cluster.run(5)
        self.cluster.crash(3)
        for key in KEYS[:400]:
            self.result(self.client.delete(key))
        self.start(3)
        self.cluster.go_cold(3)
        self.cluster.disks[3].record_seconds = 0.03
        self.cluster.run(2)
        self.assertTrue(any(each.is_pacing for each in self.data_replicas(3)))

    def test_commits_do_not_wait_for_the_replay_beside_a_stalled_disk(self):
        self.begin_a_slow_replay()
        self.cluster.disks[2].slow_seconds = 100
        for timeout_seconds in (0.5, 0.05):
            self.result(
                self.client.with_timeout(timeout_seconds).put_many(dict.fromkeys("abcdefgh", ""))
            )

    def test_nor_while_it_has_only_committed_entries(self):
        """Then only the leader can know that commits wait."""
        self.result(self.client.change_map("set", "leaders", "node:node-1"))
        self.cluster.run(5)
        for at in range(2):  # so that the replay is cheaper than a copy
            self.result(self.client.put_many({b"{a}%d-%d" % (at, n): bytes(MIB) for n in range(8)}))
        keys = [b"{a}%d" % number for number in range(500)]
        self.result(self.client.put_many(dict.fromkeys(keys, "")))
        self.cluster.run(3)
        self.cluster.crash(3)
        for key in keys:
            self.result(self.client.put(key, bytes(24 * KIB)))
        self.start(3)
        self.cluster.go_cold(3)
        self.cluster.disks[3].record_seconds = 0.03
        self.cluster.run(1.5)
        (log,) = [each.raft.log for each in self.data_replicas(3) if each.is_pacing]
        self.assertEqual(log.commit_index, log.last_index)
        self.cluster.disks[2].slow_seconds = 100
        self.result(self.client.with_timeout(1).put("{a}", ""))

    def test_slow_disks_do_not_end_the_pacing(self):
        self.result(self.client.change_map("set", "leaders", "node:node-1"))
        self.cluster.run(5)
        for disk in self.cluster.disks.values():
            disk.slow_seconds = 0.3
        for _ in range(20):
            self.put("small", "")
        self.cluster.crash(3)
        for at in range(0, 400, 50):
            self.result(gatherResults([self.client.delete(key) for key in KEYS[at : at + 50]]))
        self.start(3)
        self.cluster.go_cold(3)
        self.cluster.disks[3].record_seconds = 0.1
        self.cluster.run(4)
        pacing = [each for each in self.data_replicas(3) if each.is_pacing]
        self.assertTrue(pacing)
        for _ in range(3):
            self.result(self.client.put_many(dict.fromkeys("abcdefgh", "")))
        self.assertTrue(all(each.is_pacing for each in pacing))

    def test_a_slow_link_is_no_news_while_nobody_replays(self):
        self.result(self.client.change_map("set", "leaders", "node:node-1"))
        self.cluster.run(5)
        self.miss(MIB)
        self.cluster.network.delay_seconds = lambda *_: 0.15
        host, waiting = partitions_of(self.cluster.nodes[1])._host, set()
        host.after_tick = lambda _: waiting.update(host.groups_waiting_for_replay())
        for _ in range(5):
            self.put("small", "")
        self.assertEqual(waiting, set())

    def test_status_tells_a_replay_from_a_disk_that_hangs(self):
        def problems():
            survey = Survey(self.client.ask)
            self.result(ensureDeferred(survey.ask_everything(self.cluster.addresses)))
            return str(status_object(survey)["short"])

        self.begin_a_slow_replay()
        self.cluster.run(0.5)
        self.assertIn("is replaying", problems())
        self.assertNotIn("hangs", problems())
        self.cluster.disks[3].record_seconds = 0
        self.cluster.run(10)
        self.cluster.disks[3].slow_seconds = 1000
        for number in range(400):  # more than may be in flight, so that it misses some
            self.put(f"small-{number}", "")
        self.cluster.run(5)
        self.assertIn("hangs", problems())
        self.assertNotIn("is replaying", problems())

    def test_nor_beside_a_dead_node(self):
        self.begin_a_slow_replay()
        self.cluster.crash(2)
        self.result(self.client.with_timeout(0.5).put_many(dict.fromkeys("abcdefgh", "")))
        self.assertTrue(any(each.is_replaying for each in self.data_replicas(3)))

    def test_followers_begin_to_hold_under_steady_writes(self):
        """What the leader tells is then always older than their short logs."""

        def write_steadily(seconds):
            for _ in range(10 * seconds):
                some = {b"new-%d" % next(self.numbers): bytes(4 * KIB) for _ in range(16)}
                self.result(self.client.put_many(some))
                self.wanted |= some
                self.cluster.run(0.1)

        self.result(self.client.change_map("set", "leaders", "node:node-1"))
        self.cluster.run(5)
        self.patch(compaction, "REPLAY_DATA_BYTES_MIN", 100 * MIB)
        write_steadily(3)
        self.patch(compaction, "REPLAY_DATA_BYTES_MIN", MIB)
        write_steadily(4)
        self.cluster.crash(3)
        write_steadily(2)
        self.cluster.crash(1)
        self.assertEqual(self.copies_until_it_is_back(), 0)

    def test_a_node_that_was_frozen_is_not_ready_during_its_replay(self):
        self.cluster.crash(3)
        self.start(3)
        self.cluster.run(5)
        self.assertEqual(get(self.cluster, 3, "/health/ready?caught-up")[0], 200)
        host = self.cluster.network.host(ip_of(3))
        host.freeze()
        self.cluster.run(3)
        for key in KEYS[:300]:  # more messages than may be in flight
            self.result(self.client.touch(key, ttl_seconds=1000))
        self.write(6 * MIB)
        self.cluster.network.bytes_per_second = MIB
        host.thaw()
        self.cluster.run(3)
        status, why = get(self.cluster, 3, "/health/ready?caught-up")
        self.assertEqual(status, 503)
        self.assertIn("replays", why)
        self.assertEqual(self.copies_until_it_is_back(), 0)
        self.assertEqual(get(self.cluster, 3, "/health/ready?caught-up")[0], 200)


class OneTests(EachTests):
    groups = "one"
