"""Disks that run low: growth is refused, and all that frees space goes on."""

from twisted.internet.defer import Deferred, DeferredList
from twisted.internet.task import deferLater

from kvtwist.cli.cluster.survey import survey_of
from kvtwist.client import Delete, Get, Increment, Put
from kvtwist.errors import DiskFull, ManyFailed
from kvtwist.node.limits import Limits
from kvtwist.node.transactions.recovery import Recovery
from tests.durable import DurableCluster
from tests.inside import partitions_of
from tests.node.requests.test_backup_server import BackupCase

MIB = 1 << 20
CAPACITY, RESERVE = 16 * MIB, 4 * MIB
VALUE = "v" * 100_000


class FreeSpaceCase(BackupCase):
    size = 3
    partitions = 8
    limits = Limits()
    capacity_bytes = CAPACITY

    def setUp(self):
        super().setUp()
        self.cluster = DurableCluster(self.size, self.partitions)
        self.cluster.limits = self.limits
        self.found()
        self.keys = [
            self.cluster.key_of(number) if self.groups == "each" else f"key-{number}"
            for number in self.cluster.nodes
        ]
        for key in self.keys:
            self.put(key, "1")

    def leave_free(self, free_bytes, *numbers):
        """Another program takes the rest of these disks, or gives it back."""
        for number in numbers:
            used_bytes = partitions_of(self.cluster.nodes[number])._store._engine.size_bytes()
            self.cluster.disks[number].foreign_bytes = CAPACITY - free_bytes - used_bytes
        self.cluster.run(2.0)

    def space(self, number):
        return partitions_of(self.cluster.nodes[number])._store.space

    def assert_refused(self, deferred):
        error = self.assertRaises(DiskFull, self.result, deferred)
        self.assertEqual(error.setting, "free_bytes_min")
        return str(error)

    def survey(self):
        survey = survey_of(self.client)
        self.result(Deferred.fromCoroutine(survey.ask_everything(self.cluster.addresses)))
        return survey

    def status(self):
        survey = self.survey()
        verdicts = survey.verdicts(range(self.partitions))
        return survey.summary(verdicts), survey.notes(verdicts), survey.lacks_free_space(verdicts)

    def fill(self):
        """Write until that is refused. Returns the keys."""
        for count in range(1000):
            try:
                self.put(f"fill-{count}", VALUE)
            except DiskFull:
                return [f"fill-{number}" for number in range(count)]
        raise AssertionError("no write was refused")


class AllLowTests(FreeSpaceCase):
    def test_growth_is_refused(self):
        self.leave_free(RESERVE - MIB, 1, 2, 3)
        one, two, _ = self.keys
        said = self.assert_refused(self.client.put(one, "2"))
        self.assertRegex(
            said, "disk space on node-1, node-2 and node-3 .* delete .*--free-bytes-min"
        )
        self.assert_refused(self.client.increment(one))
        self.assert_refused(self.client.batch(Delete(one), Put(one, "2")))
        for deleted, written in ((one, two), (two, one)):
            self.assert_refused(self.client.transaction(Delete(deleted), Increment(written)))
        failed = self.assertRaises(
            ManyFailed, self.result, self.client.put_many({one: "", two: ""})
        )
        self.assertEqual([type(each) for each in failed.errors.values()], [DiskFull] * 2)
        self.assertEqual([self.get(key) for key in self.keys], [b"1"] * 3)

    def test_all_else_works(self):
        one, two, three = self.keys
        lock = self.client.lock("lock", ttl_seconds=2)
        held = self.result(lock.take())
        self.leave_free(RESERVE - MIB, 1, 2, 3)
        self.cluster.run(3.0)
        held.check()
        self.result(self.client.transaction(Delete(one), Delete(two), Get(three), held=held))
        self.result(lock.give_back())
        self.result(self.cluster.client().touch(three, 1))
        self.result(self.begin_backup())
        self.cluster.run(3.0)
        self.assertEqual([partitions_of(each)._host.key_count for each in self.nodes()], [0] * 3)

    def test_the_map_changes(self):
        """New members are a way to free space."""
        self.leave_free(RESERVE - MIB, 1, 2, 3)
        epoch = self.result(self.client.topology()).epoch
        self.result(self.client.change_map("pause"))
        self.cluster.run(1.0)
        self.assertEqual({each.cluster.founded().epoch for each in self.nodes()}, {epoch + 1})

    def nodes(self):
        return self.cluster.nodes.values()

    def test_a_committed_transaction_ends(self):
        resolve = Recovery._resolve

        async def late(*arguments):
            await deferLater(self.reactor, 2.5, lambda: None)
            await resolve(*arguments)

        self.patch(Recovery, "_resolve", late)
        self.result(self.client.transaction(*[Put(key, "2") for key in self.keys]))
        self.leave_free(RESERVE - MIB, 1, 2, 3)
        self.assertEqual([self.get(key) for key in self.keys], [b"2"] * 3)

    def test_fill_restart_delete_and_write(self):
        keys = self.fill()
        self.assertGreater(len(keys), 60)
        self.cluster.run(2.0)  # the logs are cut
        self.leave_free(RESERVE - MIB, 1, 2, 3)
        for number in (1, 2, 3):
            self.cluster.crash(number)
            self.restart(number)
        self.assert_refused(self.client.put("k", "v"))
        self.result(self.client.delete_many(keys))
        self.cluster.run(2.0)
        self.put("k", VALUE)

    def test_old_entries_are_dropped(self):
        for key in self.keys:
            self.put(key, VALUE * 3)
        self.result(self.client.delete_many(self.keys))
        self.leave_free(RESERVE - MIB, 1, 2, 3)
        self.cluster.run(1.0)
        self.assertEqual(
            [self.space(each).free_bytes > RESERVE - MIB // 4 for each in (1, 2, 3)], [True] * 3
        )

    def test_a_burst_does_not_use_up_the_reserve(self):
        self.leave_free(RESERVE + MIB // 4, 1, 2, 3)
        clients = [self.cluster.client() for _ in range(32)]
        puts = [client.put(f"k{at}", VALUE * 2) for at, client in enumerate(clients)]
        results = self.result(DeferredList(puts, consumeErrors=True))
        self.assertEqual(
            {type(getattr(each, "value", each)) for _, each in results}, {int, DiskFull}
        )
        self.cluster.run(0.3)
        self.assertGreater(min(self.space(each).free_bytes for each in (1, 2, 3)), RESERVE // 4)

    def test_a_value_that_does_not_fit(self):
        said = self.assert_refused(self.client.put("k", bytes(6 * MIB)))
        self.assertIn("for a write of 6,291,", said)
        self.put("k", VALUE)


class SomeLowTests(FreeSpaceCase):
    def test_a_minority(self):
        self.leave_free(RESERVE - MIB, 1)
        for key in self.keys:
            self.put(key, "2")
        summary, notes, lacks_free_space = self.status()
        self.assertEqual((summary.level, lacks_free_space), ("warn", False))
        self.assertIn("but node-1 is low on disk space", summary.text)
        self.assertRegex("\n".join(notes), r"node-1 has \d MiB .* reserve of 4 MiB")

    def test_events(self):
        events = []
        partitions_of(self.cluster.nodes[1])._host._events.listen(events.append)
        for free_bytes in (RESERVE - MIB, MIB, 2 * RESERVE):
            self.leave_free(free_bytes, 1)
        told = [each.fields["is_low"] for each in events if each.kind == "disk_space"]
        self.assertEqual(told, [True, False])

    def test_a_majority_without_the_leader(self):
        self.leave_free(RESERVE - MIB, 2, 3)
        self.assertIn(
            "on node-2 and node-3 ", self.assert_refused(self.client.put(self.keys[0], ""))
        )
        summary, _, lacks_free_space = self.status()
        self.assertEqual((summary.level, lacks_free_space), ("bad", True))
        self.assertIn("8 of 8 partitions cannot store new values", summary.text)
        self.leave_free(2 * RESERVE, 2, 3)
        self.put(self.keys[0], "2")
        self.assertEqual(self.status()[0].text, "Everything works.")

    def test_the_quorum_needs_the_low_disk(self):
        """Although it is exhausted, its node stores deletes then."""
        self.cluster.crash(3)
        self.leave_free(RESERVE // 8, 2)
        for key in self.keys:
            self.assert_refused(self.client.put(key, "2"))
            self.assertTrue(self.result(self.client.delete(key)))

    def test_replication_to_a_small_disk_pauses_and_resumes(self):
        self.cluster.disks[1].capacity_bytes = self.cluster.disks[2].capacity_bytes = 100 * CAPACITY
        self.leave_free(RESERVE + MIB, 3)
        keys = [f"k{number}" for number in range(100)]
        for key in keys:
            self.put(key, VALUE)
            self.cluster.run(0.05)
            self.assertGreater(self.space(3).free_bytes, 0)
        self.assertFalse(any(each.leads for each in self.replicas(3).all().values()))
        self.result(self.client.delete_many(keys))
        self.cluster.run(10.0)
        self.assertEqual(self.status()[0].text, "Everything works.")

    def exhaust_node_3(self):
        """It has no free space for a snapshot of the partitions of `keys`."""
        for key in self.keys:
            self.put(key, VALUE * 6)
        self.cluster.run(1.0)
        self.leave_free(RESERVE // 8, 3)
        self.leave_free(RESERVE // 8, 3)  # its logs were cut

    def test_a_few_deletes_reach_an_exhausted_disk(self):
        self.exhaust_node_3()
        for key in self.keys:
            self.put(key, "2")
        self.result(self.client.delete_many(self.keys))
        self.cluster.run(4.0)
        self.assertEqual(partitions_of(self.cluster.nodes[3])._host.key_count, 0)

    def test_an_exhausted_disk_that_missed_no_value_stays_in_the_quorum(self):
        self.exhaust_node_3()
        for key in self.keys:
            self.result(self.client.touch(key, 1000))
        self.cluster.run(2.0)
        self.cluster.crash(2)
        self.assertEqual([self.result(self.client.delete(key)) for key in self.keys], [True] * 3)

    def test_an_exhausted_disk_catches_up_for_the_quorum(self):
        del self.keys[1:]  # the snapshot has the same size in both layouts
        self.exhaust_node_3()
        self.put(self.keys[0], VALUE * 7)
        self.leave_free(RESERVE * 3 // 4 - 1000, 3)
        self.assertIn("node-3 lacks entries", self.status()[0].text)
        self.cluster.crash(2)
        self.assertTrue(self.result(self.client.delete(self.keys[0])))

    def test_status_blames_the_space(self):
        self.exhaust_node_3()
        self.put(self.keys[0], VALUE * 7)
        self.cluster.run(4.0)
        self.assertIn("but node-3 lacks entries, and is low on disk space.", self.status()[0].text)
        self.cluster.crash(2)
        self.client.delete(self.keys[0]).addErrback(lambda _: None)
        self.cluster.run(8.0)
        problems = {each.problem for each in self.survey().verdicts(range(self.partitions))}
        stuck = "its commit index is stuck: node-3 lacks entries, and is low on disk space"
        self.assertEqual(problems, {"", stuck} if self.groups == "each" else {stuck})

    def test_the_log_is_kept_for_a_low_disk_that_restarts(self):
        before = self.log_starts(1)
        self.leave_free(RESERVE - MIB, 3)
        self.cluster.crash(3)
        self.cluster.run(1.0)
        self.put(self.keys[0], "2")
        self.cluster.run(2.0)
        self.assertEqual(self.log_starts(1), before)

    def log_starts(self, number):
        return [each.raft.log.compacted_index for each in self.replicas(number).all().values()]


class SharedAllLowTests(AllLowTests):
    groups = "one"


class SharedSomeLowTests(SomeLowTests):
    groups = "one"


class OptionTests(FreeSpaceCase):
    size = 1
    limits = Limits(free_bytes_min=2 * RESERVE)

    def test_another_reserve(self):
        self.leave_free(2 * RESERVE - MIB, 1)
        self.assert_refused(self.client.put("k", "v"))
