"""Nodes with disks: no write that was answered is lost, whatever happens to the nodes."""

from __future__ import annotations

from functools import partial
from typing import Any
from unittest import mock

from twisted.internet.defer import Deferred, gatherResults
from twisted.logger import LogLevel, capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.cluster.groups import group_of
from kvtwist.core.ring import partition_of
from kvtwist.errors import (
    DiskFull,
    KvtwistError,
    NotDone,
    OutcomeUnknown,
    StoreDamaged,
    StoreFailed,
    Unavailable,
    VersionMismatch,
)
from kvtwist.node.replication.driving.multiraft import SAVE_TICKS, UNSAVED_BYTES_MAX
from kvtwist.node.replication.log.compaction import LOG_BYTES_MAX, LOG_ENTRIES_MAX
from kvtwist.node.ticks import TICK_SECONDS
from kvtwist.storage.engine import Batch
from kvtwist.storage.layout import (
    ENTRY,
    RECORD,
    data_prefix,
    data_range,
    entry_key,
)
from kvtwist.storage.states import load_header
from tests.durable import PARTITIONS, DurableCase, DurableCluster, SteadyDisk
from tests.inside import partitions_of
from tests.node.monitoring.test_timeline_log import logged


class OperationTests(DurableCase):
    """Commands work as they do in memory."""

    def test_each_command(self) -> None:
        """Each command gives the same results as in a cluster in memory."""
        version = self.put("k", "1")
        self.assertEqual(self.get("k"), b"1")
        swapped = self.result(self.client.compare_and_set("k", "2", version))
        self.assertGreater(swapped, version)
        seen = self.failureResultOf(self.ended(self.client.compare_and_set("k", "3", version)))
        self.assertIsInstance(seen.value, VersionMismatch)
        self.assertEqual((seen.value.version, seen.value.value), (swapped, b"2"))
        self.assertTrue(self.result(self.client.delete("k")))
        self.assertFalse(self.result(self.client.delete("k")))
        self.assertIsNone(self.get("k"))
        again = self.result(self.client.compare_and_set("k", "new", 0))
        self.assertGreater(again, swapped)

    def ended(self, deferred: Deferred[Any]) -> Deferred[Any]:
        self.cluster.run(3.0)
        return deferred

    def test_many_keys(self) -> None:
        """A request with many keys works across all partitions."""
        wanted = {f"key-{number}": f"value-{number}" for number in range(50)}
        versions = self.result(self.client.put_many(wanted))
        self.assertEqual(set(versions), set(wanted))
        found = self.result(self.client.get_many([*wanted, "absent"]))
        self.assertEqual(
            {key: record and record.value.decode() for key, record in found.items()},
            {**wanted, "absent": None},
        )

    def test_large_values(self) -> None:
        """A large value can be written and read."""
        large = "x" * (3 << 20)
        self.put("k", large)
        self.assertEqual(self.get("k"), large.encode())
        self.cluster.crash(1)
        self.restart()
        self.assertEqual(self.get("k"), large.encode())

    def test_what_is_not_in_memory(self) -> None:
        """Records that are not in memory are read from the disk."""
        self.cluster.go_cold(1)
        for number in range(10):
            self.put(f"key-{number}", "1")
            version = self.result(self.client.get(f"key-{number}")).version
            self.result(self.client.compare_and_set(f"key-{number}", "2", version))
        self.assertEqual(self.get("key-3"), b"2")


class RestartTests(DurableCase):
    def test_a_killed_node_has_everything(self) -> None:
        """After `kill -9` each answered write is there, however much unsynced data is lost."""
        for kept in (0, 1, 2, 1000):
            for number in range(20):
                self.put(f"key-{number}", f"{kept}")
                if number == 9:  # so half of the keys are in the saved state, and half in the log
                    self.cluster.run(SAVE_TICKS * TICK_SECONDS)
            self.cluster.crash(1, kept)
            self.restart()
            for number in range(20):
                self.assertEqual(self.get(f"key-{number}"), b"%d" % kept)

    def test_killed_under_load(self) -> None:
        """After a kill under load each answered write is there. An unanswered one is there as a
        whole, or not at all."""
        answered: dict[str, str] = {}
        for life in range(10):
            puts = {f"key-{number}": f"{life}-{number}" for number in range(30)}
            for key, value in puts.items():
                done: Deferred[Any] = self.client.put(key, value)
                done.addCallback(partial(_note, answered, key, value))
                done.addErrback(lambda failure: failure.trap(KvtwistError))
            self.cluster.run(0.002 + 0.0007 * life)
            before = dict(answered)
            self.cluster.crash(1, kept=life % 3)
            self.restart()
            self.client = self.cluster.client()
            for key, value in before.items():
                found = self.get(key)
                self.assertIn(found, (value.encode(), puts[key].encode()))
        self.assertGreater(len(answered), 10)

    def test_what_a_crash_left_of_a_snapshot(self) -> None:
        """The data of an incomplete snapshot is removed after a crash."""
        self.put("k", "v")
        disk, group = self.cluster.disks[1], group_of(0)
        orphan = Batch()
        orphan.put(data_prefix(RECORD, group, 9) + b"left", b"behind")
        self.cluster.crash(1)
        disk.synced.commit(orphan, sync=True)
        self.restart()
        self.assertEqual(list(disk.synced.scan(*data_range(RECORD, group, 9))), [])
        self.assertEqual(self.get("k"), b"v")

    def test_versions_go_on(self) -> None:
        """No version from before a restart is used again for another value."""
        before = self.put("k", "1")
        self.cluster.crash(1)
        self.restart()
        self.assertGreater(self.put("k", "2"), before)

    def test_stopped_in_order(self) -> None:
        """Each answered write is there after an orderly stop, which closes the store."""
        self.put("k", "v")
        self.result(self.cluster.nodes[1].stopService())
        self.restart()
        self.assertEqual(self.get("k"), b"v")

    def test_nothing_is_answered_before_its_sync(self) -> None:
        """R1: a write is answered only after it is synced."""
        self.put("warm", "up")
        disk = self.cluster.disks[1]
        self.put("k", "opens the session")
        disk.stalled_until = self.cluster.network.clock.now + 0.1  # an answer is much faster
        self.put("k", "never before")
        entries = disk.synced.scan(ENTRY, bytes((ENTRY[0] + 1,)))
        self.assertTrue(any(b"never before" in frame for _, frame in entries))

    def test_a_log_does_not_grow_for_ever(self) -> None:
        """The number of entries in a log is limited, on disk and in memory."""
        disk = self.cluster.disks[1]
        for _ in range(3 * PARTITIONS * LOG_ENTRIES_MAX // 500):
            wanted = {f"key-{number}": "v" for number in range(500)}
            self.result(gatherResults([self.client.put(*each) for each in wanted.items()]))
        self.cluster.run(1.0)
        self.result(self.client.put_many(wanted))  # what removes entries is synced with others
        for partition in range(PARTITIONS):
            group = group_of(partition)
            kept = list(disk.synced.scan(entry_key(group, 0), entry_key(group, 1 << 40)))
            self.assertLessEqual(len(kept), LOG_ENTRIES_MAX + 1)
            raft = self.replicas().replica(group).raft
            self.assertGreater(raft.log.compacted_index, LOG_ENTRIES_MAX // 2)
            self.assertLessEqual(raft.last_index - raft.log.compacted_index, LOG_ENTRIES_MAX + 1)
        self.cluster.crash(1)
        self.restart()
        self.assertEqual(self.get("key-7"), b"v")

    def test_a_log_of_large_values(self) -> None:
        """The number of bytes in a log is limited too."""
        for number in range(20):
            self.put("k", f"{number}" * (LOG_BYTES_MAX // 4))
        self.cluster.run(1.0)
        log = next(
            replica.raft.log
            for replica in (self.replicas().replica(group_of(at)) for at in range(PARTITIONS))
            if replica.raft.last_index > 10
        )
        self.assertLess(log.last_index - log.compacted_index, 8)


class SavingTests(DurableCase):
    """The changes of applied entries are saved late, because the log has them already."""

    partitions = 1

    def saved_index(self) -> int:
        """The last entry whose changes are in the stored state."""
        header = load_header(group_of(0), self.cluster.disks[1].synced)
        assert header is not None
        return header.applied_index

    def test_the_state_is_saved_with_the_next_batch(self) -> None:
        """Writes need one commit each, and no second one for the state."""
        store = partitions_of(self.cluster.nodes[1])._store
        before = store.commits
        start = self.cluster.network.clock.now
        for number in range(200):
            self.put("k", f"{number}")
        ticks = (self.cluster.network.clock.now - start) / TICK_SECONDS
        self.assertLessEqual(store.commits - before, 200 + ticks + 1)
        applied = self.replicas().replica(group_of(0)).applied_index
        self.assertGreaterEqual(self.saved_index(), applied - SAVE_TICKS * 200 / ticks - 1)

    def test_the_state_is_saved_when_no_write_follows(self) -> None:
        """The state is saved soon, also when no other write follows."""
        self.put("k", "v")
        self.assertLess(self.saved_index(), self.replicas().replica(group_of(0)).applied_index)
        self.cluster.run((SAVE_TICKS + 1) * TICK_SECONDS)
        commits = partitions_of(self.cluster.nodes[1])._store.commits
        disk = self.cluster.disks[1]
        disk.crash(kept=len(disk.unsynced))
        self.assertEqual(self.saved_index(), self.replicas().replica(group_of(0)).applied_index)
        self.assertEqual(self.get("k"), b"v")
        self.cluster.run(20 * TICK_SECONDS)
        after = partitions_of(self.cluster.nodes[1])._store.commits
        self.assertEqual(after, commits, "and once is enough")

    def saves(self, value: str) -> int:
        """How often the state is saved while a key is written at each of 20 ticks."""
        indexes = set()
        for _ in range(20):
            self.client.put("k", value)
            self.cluster.run(TICK_SECONDS)
            indexes.add(self.saved_index())
        return len(indexes)

    def test_small_changes_share_a_save(self) -> None:
        self.assertLessEqual(self.saves("v"), 20 // 8 + 2)

    def test_large_changes_do_not_wait(self) -> None:
        """They would reach the disk in bursts, and delay the syncs of the log."""
        self.assertGreaterEqual(self.saves("v" * UNSAVED_BYTES_MAX), 18)

    def test_killed_before_it_is_saved(self) -> None:
        """R1: after a crash before the state is saved, each answered write comes back from
        the log."""
        for number in range(20):
            self.put("k", f"{number}")
            self.cluster.crash(1)
            self.restart()
            self.assertEqual(self.get("k"), b"%d" % number)


class DiskTests(DurableCase):
    """S1, S2, S8: a node whose disk fails or is full."""

    def outcome(self, deferred: Deferred[Any]) -> BaseException:
        ended: list[Any] = []
        deferred.addBoth(ended.append)
        self.cluster.run(10.0)
        error: BaseException = ended[0].value
        return error

    def test_after_a_failed_sync_the_node_ends(self) -> None:
        """S1: after a failed sync the node logs one clear line and stops. No write in the batch is
        reported as done."""
        self.put("k", "1")
        self.cluster.run(1.0)
        self.cluster.disks[1].problem = StoreFailed("fdatasync: Input/output error")
        error = self.outcome(self.client.put("k", "2"))
        self.assertIsInstance(error, OutcomeUnknown)
        why = self.cluster.fatal_errors["node-1"]
        self.assertIn("Input/output error", str(why))

    def break_replica(self, key: bytes) -> int:
        """Make the replica of *key*'s partition fail when its state is saved. Returns its group."""
        group = group_of(partition_of(key, PARTITIONS))

        def broken(_: Batch) -> None:
            raise ValueError("a count below 0")

        self.patch(self.replicas().replica(group).applier, "collect_changes", broken)
        return group

    def test_changes_that_cannot_be_taken_stop_one_partition(self) -> None:
        """If the state of a replica cannot be saved, only this replica stops. Requests for its
        partition get the reason."""
        other = next(key for key in "abcdefgh" if partition_of(key.encode(), PARTITIONS) != 0)
        key = next(key for key in "abcdefgh" if partition_of(key.encode(), PARTITIONS) == 0)
        self.put(key, "v")
        self.cluster.run(1.0)
        group = self.break_replica(key.encode())
        self.put(key, "w")
        self.cluster.run(1.0)
        self.assertEqual(list(self.replicas().stopped()), [group])
        self.assertEqual(len(self.flushLoggedErrors(ValueError)), 1)
        self.put(other, "v")
        error = self.outcome(self.client.put(key, "x"))
        self.assertIsInstance(error, Unavailable)
        self.assertIn("the replica has stopped: ValueError('a count below 0')", str(error))
        self.restart_node()
        self.assertEqual(self.get(key), b"w")
        self.assertEqual(self.cluster.fatal_errors, {})

    def test_a_store_that_fails_under_a_replica_ends_the_node(self) -> None:
        """S1: if the store fails while a replica uses it, the whole node stops."""
        self.put("k", "1")
        replica = self.replicas().replica(group_of(partition_of(b"k", PARTITIONS)))

        def failing() -> None:
            raise StoreFailed("Input/output error")

        self.patch(replica.applier, "apply", failing)
        self.assertIsInstance(self.outcome(self.client.put("k", "2")), OutcomeUnknown)
        self.assertIn("Input/output error", str(self.cluster.fatal_errors["node-1"]))

    def restart_node(self) -> None:
        """Stop the node in order, and start it again."""
        self.result(self.cluster.nodes[1].stopService())
        self.restart()
        self.client = self.cluster.client()

    def test_a_stopped_replica_is_not_made_again(self) -> None:
        """After a full disk, all replicas but the stopped one are loaded again. One of its writes
        may still be under way."""
        self.put("k", "1")
        group = self.break_replica(b"k")
        self.put("k", "2")
        self.cluster.run(1.0)
        self.flushLoggedErrors(ValueError)
        disk = self.cluster.disks[1]
        disk.problem = DiskFull("the disk is full")
        other = next(key for key in "abcdefgh" if group_of(partition_of(key.encode(), 4)) != group)
        self.outcome(self.client.put(other, "1"))
        disk.problem = None
        self.cluster.run(5.0)
        self.put(other, "2")
        self.assertEqual(list(self.replicas().stopped()), [group])
        self.assertNotIn(group, self.replicas().all())

    def test_a_full_disk(self) -> None:
        """S2: when the disk is full, reads work, and writes get a definite error. When it has room
        again, the node serves all data without a restart."""
        self.put("k", "1")
        self.put("other", "1")
        self.cluster.run(1.0)
        disk = self.cluster.disks[1]
        disk.problem = DiskFull("the disk is full")
        self.assertIsInstance(self.outcome(self.client.put("other", "2")), OutcomeUnknown)
        refused = self.outcome(self.client.put("k", "2"))
        self.assertIsInstance(refused, NotDone)
        self.assertIn("full", str(refused))
        self.assertEqual(self.get("k"), b"1")
        disk.problem = None
        self.cluster.run(5.0)
        self.assertEqual(self.get("k"), b"1")
        self.put("k", "3")
        self.assertEqual(self.get("k"), b"3")
        self.assertEqual(self.cluster.fatal_errors, {})

    def test_the_log_of_a_full_disk(self) -> None:
        """The log has one line when the disk is full, and one when there is room again."""
        disk = self.cluster.disks[1]
        with logged(LogLevel.error, LogLevel.info) as lines:
            disk.problem = DiskFull("the disk is full: no space left")
            self.outcome(self.client.put("k", "1"))
            self.cluster.run(5.0)
            disk.problem = None
            self.cluster.run(5.0)
        full, again = (line for line in lines if "write" in line)
        self.assertTrue(full.startswith("node-1 cannot write: the disk is full: no space left."))
        self.assertTrue(full.endswith("Make room, and it continues by itself."))
        self.assertTrue(again.startswith("node-1 can write again after "))

    def test_a_reloaded_replica_has_new_read_numbers(self) -> None:
        """R5: a replica that is loaded again without a restart numbers its reads differently.
        Otherwise an old answer would confirm a new read."""
        group = group_of(partition_of(b"k", PARTITIONS))
        before = self.replicas().replica(group).raft._state.read_number
        disk = self.cluster.disks[1]
        disk.problem = DiskFull("the disk is full")
        self.outcome(self.client.put("k", "1"))
        disk.problem = None
        self.cluster.run(5.0)
        self.assertGreater(
            self.replicas().replica(group).raft._state.read_number >> 32, before >> 32
        )

    def test_a_read_under_which_the_store_is_opened_again(self) -> None:
        """S8: a read that is under way when the store is opened again does not stop the node."""
        self.put("k", "1")
        self.cluster.run(1.0)
        disk = self.cluster.disks[1]
        self.cluster.go_cold(1)
        disk.problem = DiskFull("the disk is full")
        self.outcome(self.client.put("other", "2"))
        engine: Any = partitions_of(self.cluster.nodes[1])._store._engine
        broken = self.patch(engine, "get", mock.Mock(side_effect=RuntimeError("closed")))
        self.outcome(self.client.get("k"))
        self.assertEqual(self.cluster.fatal_errors, {})
        broken.restore()
        disk.problem = None
        self.cluster.run(5.0)
        self.assertEqual(self.get("k"), b"1")
        self.patch(engine, "get", mock.Mock(side_effect=RuntimeError("broken")))
        self.outcome(self.client.get("k"))
        self.assertIn("broken", str(self.cluster.fatal_errors["node-1"]))

    def test_an_old_copy_of_the_store(self) -> None:
        """S7: a node with an old copy of its store does not start."""
        self.put("k", "1")
        self.cluster.run(3.0)
        self.put("k", "2")
        self.cluster.run(3.0)
        self.put("k", "3")
        disk = self.cluster.disks[1]
        self.cluster.crash(1)
        group = group_of(partition_of(b"k", PARTITIONS))
        entries = list(disk.synced.scan(entry_key(group, 0), entry_key(group, 1 << 40)))
        for key, _ in entries[-2:]:
            disk.synced._content.remove(key)
        error = self.assertRaises(StoreDamaged, self.cluster.start_node, 1)
        self.assertIn("is an old copy", str(error))


class SeveralNodesTests(DurableCase):
    size = 3
    partitions = 16

    def test_forwarding_and_restarts(self) -> None:
        """Each node has the data of its partitions only. All data is there after all nodes were
        killed."""
        wanted = {f"key-{number}": f"{number}" for number in range(30)}
        for key, value in wanted.items():
            self.result(self.cluster.client(1).put(key, value))
        for number in (1, 2, 3):
            self.cluster.crash(number)
        for number in (3, 1, 2):
            self.cluster.start_node(number)
        self.cluster.run(3.0)
        self.client = self.cluster.client(2)
        for key, value in wanted.items():
            self.assertEqual(self.get(key), value.encode())

    def test_back_without_the_others(self) -> None:
        """A single node of three answers no reads or writes, and says why. Two nodes do."""
        key = self.cluster.key_of(2)
        self.put(key, "v")
        for number in (1, 2, 3):
            self.cluster.crash(number)
        self.restart(2)
        self.client = self.cluster.client(2)
        error = self.assertRaises(Unavailable, self.get, key)
        self.assertIn("no majority of", str(error))
        self.restart(3)
        self.assertEqual(self.get(key), b"v")

    def test_a_node_with_an_empty_disk_is_refused(self) -> None:
        """R11: a member that returns with an empty disk is refused, because it has forgotten its
        votes."""
        self.cluster.crash(2)
        self.cluster.disks[2] = SteadyDisk()
        self.cluster.start_node(2)
        self.cluster.run(3.0)
        said = str(self.cluster.fatal_errors["node-2"])
        self.assertIn("another data directory", said)
        self.assertIn("node-2.kvtwist", said)

    def test_a_memory_node_is_refused(self) -> None:
        """A cluster on disk refuses a node in memory, which would forget its votes."""
        self.cluster.crash(2)
        self.cluster.start_node(2, memory=True)
        self.cluster.run(3.0)
        self.assertIn("without --memory", str(self.cluster.fatal_errors["node-2"]))


class OldDataTests(SynchronousTestCase):
    """A user tries one node first, and then three nodes in the same directory."""

    def test_a_lone_node_is_started_again_with_peers(self) -> None:
        """The first node stays alone, and logs one line with its old directory. The others stop,
        and say why and what to do."""
        cluster = DurableCluster(3, 4)
        cluster.start_node(1, founders=())
        cluster.run(1.0)
        cluster.crash(1)
        with capturedLogs() as events:
            cluster.start()
            cluster.run(3.0)
        lines = [formatEvent(event) for event in events]
        (line,) = [line for line in lines if "--data-dir" in line]
        self.assertIn("node-1 has the data of cluster", line)
        self.assertIn("knows no member at 10.0.0.2:8001,10.0.0.3:8001 (--peers)", line)
        self.assertEqual({*cluster.fatal_errors}, {"node-2", "node-3"})
        for error in cluster.fatal_errors.values():
            self.assertIn("to add it, start it with --join=10.0.0.1:8001", str(error))


def _note(answered: dict[str, str], key: str, value: str, _: object) -> None:
    answered[key] = value
