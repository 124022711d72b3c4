"""Keys disappear at their time: not earlier, and for linearizable reads not later."""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import Any
from unittest import mock

from hypothesis import example, given
from hypothesis import strategies as st
from twisted.internet.defer import gatherResults
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client import Delete, Increment, Put, Touch
from kvtwist.core.cluster.groups import FIRST_GENERATION, group_of
from kvtwist.core.raft import Entry, EntryKind
from kvtwist.core.state.commands import NO_SESSION, SinglePut
from kvtwist.errors import DiskFull, ManyFailed, TooLarge
from kvtwist.node.limits import Limits
from kvtwist.node.partitions.memory import RECORD_BYTES
from kvtwist.node.replication.log.proposals import LogTimestamps
from kvtwist.node.replication.serving.group_log import GroupLog
from tests.cluster import MemoryCluster
from tests.durable import DurableCase
from tests.inside import partitions_of
from tests.wire.properties import examples


def timestamps_of(raft: mock.Mock, seconds: Callable[[], float]) -> LogTimestamps:
    """Those of a partition that has the log of *raft* to itself."""
    raft.log.first_index, raft.log.last_index = 1, raft.last_index
    log = GroupLog(group_of(0), 1, raft, mock.Mock(), 1, lambda: None, lambda _: None, seconds)

    def has_unapplied() -> bool:
        log.applied_index, raft.log.last_index = raft.applied_index, raft.last_index
        return log.has_unapplied(0)

    return LogTimestamps(raft, seconds, has_unapplied, lambda: raft.applied_index)


class LogTimestampsTests(SynchronousTestCase):
    """How a replica that does not lead counts log time."""

    def setUp(self) -> None:
        self.raft = mock.Mock(term=1, leader=2, applied_index=7, last_index=7)
        self.raft.log.entries.return_value = ()
        self.now = 1000.0
        self.timestamps = timestamps_of(self.raft, lambda: self.now)

    def wait(self, seconds: int, log_time_ms: int) -> None:
        for _ in range(seconds):
            self.now += 1
            self.timestamps.tick(log_time_ms)

    def test_time_without_writes(self) -> None:
        """It counts, but not without a leader, and not while the process was frozen."""
        self.timestamps.tick(5000)
        self.wait(10, log_time_ms=5000)
        self.raft.leader = 0
        self.wait(30, log_time_ms=5000)
        self.raft.leader = 2
        self.now += 600
        self.timestamps.tick(5000)
        self.raft.term = 2
        self.assertEqual(self.timestamps.stamp_ms(5000), 5000 + 11_000 + 1)

    def test_begins_again_with_each_entry(self) -> None:
        """Only the time since the last entry counts, also if it was applied after the last tick."""
        self.wait(10, log_time_ms=5000)
        self.wait(3, log_time_ms=7000)
        self.assertEqual(self.timestamps.stamp_ms(7000), 7000 + 2000 + 1)
        self.raft.term = 2
        self.assertEqual(self.timestamps.stamp_ms(8000), 8000 + 1)

    def test_entries_that_are_not_applied(self) -> None:
        """Only their stamps say how much time the earlier leader has counted. It may have restarted
        in the quiet time, and know only a part of it."""
        self.timestamps.tick(5000)
        self.wait(60, log_time_ms=5000)
        self.raft.term = 2
        self.raft.log.entries.return_value = [Entry(8, 1, EntryKind.DATA, b"")]
        self.assertEqual(self.timestamps.stamp_ms(5000), 5000 + 1)
        self.assertEqual(self.timestamps.stamp_ms(9000), 9000 + 1)


class LogTimeTests(SynchronousTestCase):
    """Three replicas, of which each can become the leader."""

    @given(
        st.lists(
            st.one_of(
                st.tuples(st.just("pass"), st.sampled_from([1, 49, 50, 400, 3000])),
                st.tuples(st.sampled_from(["write", "apply", "elect"]), st.integers(0, 2)),
            ),
            max_size=60,
        )
    )
    @example(  # the second write does not move log time, because its leader has applied nothing
        [
            *(("write", 0), ("apply", 2), ("elect", 0), ("pass", 1), ("pass", 400)),
            *(("write", 0), ("apply", 2), ("elect", 2), ("write", 0)),
        ]
    )
    @examples(300)
    def test_never_too_fast(self, steps: list[tuple[str, int]]) -> None:
        """Whoever leads, log time passes no faster than real time. Otherwise a lock would be free
        while its holder still counts on it. Each new term may add one millisecond."""
        now, leader = 1000.0, 0
        entry = Entry(1, 1, EntryKind.DATA, b"")
        rafts = [mock.Mock(term=1, leader=1, applied_index=0, last_index=0) for _ in range(3)]
        for raft in rafts:
            raft.log.entries = lambda first, last: [entry] * (last - first + 1)
        replicas = [timestamps_of(raft, lambda: now) for raft in rafts]
        log: list[int] = []  # the log time after each entry
        least_ms = inf  # how far log time is ahead of the clock, after the entry with the least

        def log_time_ms(number: int) -> int:
            applied_index = rafts[number].applied_index
            return log[applied_index - 1] if applied_index else 0

        for what, argument in steps:
            if what == "pass":
                now += argument / 1000
                for number, replica in enumerate(replicas):
                    replica.tick(log_time_ms(number))
            elif what == "apply":
                raft = rafts[argument]
                raft.applied_index = min(raft.applied_index + 1, len(log))
            elif what == "elect":
                leader = argument
                for raft in rafts:
                    raft.term, raft.leader = raft.term + 1, leader + 1
            else:
                stamp_ms = replicas[leader].stamp_ms(log_time_ms(leader))
                log.append(max([stamp_ms, *log[-1:]]))
                for raft in rafts:
                    raft.last_index = len(log)
                real_ms = now * 1000 + rafts[0].term
                self.assertLessEqual(log[-1] - real_ms, least_ms + 1)
                least_ms = min(least_ms, log[-1] - real_ms)


class ReplicatedTests(DurableCase):
    """Three nodes with disks, and one partition."""

    size = 3
    partitions = 1

    def leader(self) -> int:
        """The number of the node that leads the partition."""
        (number,) = (
            number
            for number in self.cluster.nodes
            if self.replicas(number).all()[group_of(0)].leads
        )
        return number

    def applied_index(self) -> int:
        return self.replicas(self.leader()).all()[group_of(0)].applied_index

    def write(self, ttl_seconds: float) -> None:
        self.result(self.client.put("key", "value", ttl_seconds=ttl_seconds))

    def test_a_quiet_partition(self) -> None:
        """The time without any write counts, also when the leader fails."""
        self.write(ttl_seconds=50)
        self.cluster.run(40)
        self.cluster.crash(self.leader())
        self.cluster.run(9)
        self.assertEqual(self.get("key"), b"value", "a key never disappears early")
        self.cluster.run(4)
        self.assertIsNone(self.get("key"))

    def test_a_write_that_does_not_move_log_time(self):
        """The quiet time before it does not count against its TTL."""
        self.put("other", "")
        self.cluster.run(5)
        put = SinglePut(0, FIRST_GENERATION, NO_SESSION, 0, 0, b"key", b"value", 4000)
        self.result(self.replicas(self.leader()).partitions[0].propose(lambda _: put))
        self.cluster.run(0.15)
        self.cluster.crash(self.leader())
        self.cluster.run(2)
        self.assertEqual(self.get("key"), b"value")

    def test_an_expired_key_never_comes_back(self) -> None:
        """Once a read has not found a key, no later read finds it. The next leader's clock may be
        behind, so the clock alone must not decide."""
        self.write(ttl_seconds=0.5)
        self.cluster.run(0.51)
        replica = self.replicas(self.leader()).partitions[0]
        expires_at_ms = replica.next_expiry_ms()
        assert expires_at_ms is not None
        self.assertLess(replica.applied_ms, expires_at_ms, "log time has stood still")
        self.assertIsNone(self.get("key"))
        self.assertGreaterEqual(replica.applied_ms, expires_at_ms)

    def test_one_entry_for_many_reads(self) -> None:
        """Many reads of an expired key need one log entry, and reads of other keys need none."""
        self.write(ttl_seconds=0.5)
        self.put("other", "value")
        self.cluster.run(0.51)
        before = self.applied_index()
        self.get("other")
        self.assertEqual(self.applied_index(), before)
        records = self.result(gatherResults([self.client.get("key") for _ in range(50)]))
        self.assertEqual(records, [None] * 50)
        self.assertEqual(self.applied_index(), before + 1)

    def test_all_nodes_restart(self) -> None:
        """Log time gets to the disks every minute. So a restart of all nodes lets a key live a
        minute longer at most."""
        self.write(ttl_seconds=200)
        self.cluster.run(180)
        for number in (1, 2, 3):
            self.cluster.crash(number)
        for number in (1, 2, 3):
            self.cluster.start_node(number)
        self.cluster.run(15)
        self.assertEqual(self.get("key"), b"value", "a key never disappears early")
        self.cluster.run(70)
        self.assertIsNone(self.get("key"))


class CleanStopCase(DurableCase):
    """Keys in all partitions have lived for 12 of their 20 seconds, without any write since."""

    partitions = 8

    def setUp(self) -> None:
        super().setUp()
        self.keys = [f"key-{at}" for at in range(40)]
        self.result(self.client.put_many(dict.fromkeys(self.keys, "value"), ttl_seconds=20))
        self.cluster.run(12)

    def stop(self, *numbers: int) -> None:
        self.result(gatherResults([self.cluster.nodes[each].stopService() for each in numbers]))
        for number in numbers:
            self.cluster.crash(number)

    def assert_left(self, at_least_seconds: float, at_most_seconds: float) -> None:
        self.cluster.run(at_least_seconds)
        self.assertEqual({self.get(key) for key in self.keys}, {b"value"})
        self.cluster.run(at_most_seconds - at_least_seconds)
        self.assertEqual({self.get(key) for key in self.keys}, {None})


class CleanStopTests(CleanStopCase):
    size = 3

    def test_all_at_once(self) -> None:
        """The elapsed time counts after a restart of the whole cluster. The downtime does not."""
        self.stop(1, 2, 3)
        self.cluster.run(30)
        self.cluster.start()
        self.assert_left(6, 10)

    def test_one_after_the_other(self) -> None:
        """So does the time in which two nodes ran, also where the last one was the leader."""
        self.stop(1)
        self.cluster.run(4)
        self.stop(2)
        self.cluster.run(3)
        self.stop(3)
        self.cluster.start()
        self.assert_left(2, 6)

    def test_a_leader_returns(self) -> None:
        """A node that gets its partitions back counts the time in which it was away."""
        self.stop(1)
        self.cluster.run(3)
        self.cluster.start(1)
        self.assert_left(3.5, 5.5)


class CleanStopAloneTests(CleanStopCase):
    def test_the_only_node(self) -> None:
        """The only node of a cluster keeps the elapsed time, too."""
        self.stop(1)
        self.cluster.start()
        self.assert_left(6, 10)


class FullDiskTests(DurableCase):
    """One node whose disk is full."""

    def test_log_time_decides(self) -> None:
        """If nothing can be written, no read waits, and a key may live longer."""
        self.result(self.client.put("key", "value", ttl_seconds=30))
        disk = self.cluster.disks[1]
        disk.problem = DiskFull("the disk is full")
        self.client.put("key", "other").addErrback(lambda _: None)
        self.cluster.run(31)
        self.assertEqual(self.get("key"), b"value")
        disk.problem = None
        self.cluster.run(45)
        self.assertIsNone(self.get("key"))


class MemoryTests(SynchronousTestCase):
    """Clusters in memory have a limit for their data."""

    def setUp(self) -> None:
        self.cluster = MemoryCluster(1, limits=Limits(data_bytes_max=10 * (RECORD_BYTES + 100)))
        self.cluster.found()
        self.client = self.cluster.client()

    def result(self, deferred: Any) -> Any:
        return self.cluster.network.result_of(deferred)

    def fill(self, ttl_seconds: float | None = None) -> None:
        """Store more than the limit allows."""
        for number in range(11):
            self.result(self.client.put(f"{{k}}{number:02}", "x" * 95, ttl_seconds=ttl_seconds))
        self.cluster.run(0.1)

    def refusal(self, deferred: Any) -> TooLarge:
        with self.assertRaises(TooLarge) as raised:
            self.result(deferred)
        error = raised.exception
        assert isinstance(error, TooLarge)
        return error

    def test_full(self) -> None:
        """Over the limit, only deletes and touches are accepted. The error names the option."""
        self.fill()
        client = self.client
        error = self.refusal(client.put("a", "1"))
        self.assertEqual((error.setting, error.limit), ("data_bytes_max", 3560))
        self.assertIn("--data-bytes-max", str(error))
        self.refusal(client.increment("a"))
        self.refusal(client.add("a", "1"))
        self.refusal(client.batch(Delete("{k}00"), Put("{k}00", "")))
        self.refusal(client.batch(Increment("{k}00")))
        with self.assertRaises(ManyFailed):
            self.result(client.put_many({"a": "1", "b": "2"}))
        self.assertTrue(self.result(client.touch("{k}00", 100)))
        self.result(client.batch(Delete("{k}00"), Touch("{k}01", 10)))
        self.assertTrue(self.result(client.delete("{k}01")))
        self.cluster.run(0.1)
        self.result(client.put("a", "1"))

    def test_keys_that_expire_make_room(self) -> None:
        """Expired keys free their memory without any request."""
        self.fill(ttl_seconds=5)
        self.refusal(self.client.put("a", "1"))
        self.cluster.run(7)
        self.result(self.client.put("a", "1"))
        (partition,) = (
            each
            for each in partitions_of(self.cluster.nodes[1])._partitions.values()
            if each.machine.key_count
        )
        self.assertEqual(partition.machine.key_count, 1)

    def test_many_keys_expire_at_once(self) -> None:
        """A cache may lose many thousands of keys in a second. All of them are removed soon."""
        cluster = MemoryCluster(1, partitions=1)
        cluster.found()
        client = cluster.client()
        for first in range(0, 6000, 1000):
            keys = {f"key-{number}": "" for number in range(first, first + 1000)}
            cluster.network.result_of(client.put_many(keys, ttl_seconds=2))
        cluster.run(4)
        self.assertEqual(partitions_of(cluster.nodes[1]).key_count, 0)
