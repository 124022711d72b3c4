"""Snapshots between nodes: each replica catches up, however much it has missed."""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import partial
from typing import Any

from twisted.internet.defer import CancelledError, Deferred, maybeDeferred
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.raft import AddLearner, Configuration, Entry, EntryKind, Remove, Role
from kvtwist.core.raft.messages import AppendRequest, Heartbeat, InstallSnapshot
from kvtwist.core.state.answers import SessionOpened, Written
from kvtwist.core.state.commands import OpenSession, Write, encode
from kvtwist.core.state.operations import Delete, Increment, Put
from kvtwist.errors import (
    DiskFull,
    KvtwistError,
    MalformedRequest,
    Refused,
    TooLarge,
    Unavailable,
)
from kvtwist.node.partitions import snapshot_reader
from kvtwist.node.partitions.deferreds import DeferredReader
from kvtwist.node.partitions.snapshot_reader import DURATION_SECONDS_MAX, PIECE_BYTES_MAX
from kvtwist.node.replication.driving import applier
from kvtwist.node.replication.driving.replica import Replica
from kvtwist.node.replication.log import compaction
from kvtwist.node.snapshots import receiver, sender
from kvtwist.node.snapshots.receiver import IDLE_SECONDS_MAX, INCOMING_MAX
from kvtwist.node.snapshots.sender import OUTGOING_MAX
from kvtwist.storage import records as stored_records
from kvtwist.storage.engine import Batch
from kvtwist.storage.group_snapshots import GroupWriter
from kvtwist.storage.layout import RECORD
from kvtwist.storage.snapshots import read_snapshot as snapshot_of
from kvtwist.storage.store import StoreCondition
from kvtwist.wire import commands
from kvtwist.wire.commands import OfferSnapshot
from tests.durable import forget, shorten_logs
from tests.node.replication.groups import GENERATION, FakeConnection, Group, generations
from tests.seeds import ARE_FIXED, seeds

ENTRIES_MAX = 20
GROUP = 2
SEEDS = seeds(4)


def _delete(key: bytes, stamp_ms: int) -> Write:
    return Write(stamp_ms, GENERATION, 0, 0, 0, (Delete(key),))


def _add_confirmed(replica: Replica, index: int, reader: DeferredReader) -> None:
    """As if a majority had confirmed this read at *index*."""
    reads = replica.partitions[0].reads
    reads.confirmed.append((index, [reader]))
    replica.log.rounds.active[reads] = None


class SnapshotCase(SynchronousTestCase):
    """A group with short logs, small batches and small pieces."""

    size = 3
    groups = 1

    def setUp(self) -> None:
        shorten_logs(self, ENTRIES_MAX)
        self.patch(receiver, "BATCH_BYTES", 600)
        self.patch(snapshot_reader, "_CHUNK_BYTES", 25)
        self.start_group()

    def start_group(self) -> None:
        """Create a new group."""
        self.group = Group(self.size, self.groups)

    def leave_behind(self, *numbers: int, entries: int = 60) -> None:
        """Kill followers, and write more than the log keeps."""
        self.group.put((b"before", b"1"))
        self.group.run(0.5)
        for number in numbers or (3,):
            self.group.crash(number)
        self.group.run(3.0)  # till they are not waited for
        self.write(entries)
        self.assertGreater(self.log_begin(), 10)

    def write(self, entries: int, at: int = 0, group: int = GROUP) -> None:
        pairs = [(b"key-%d" % each, b"%d" % each * 20) for each in range(at, at + entries)]
        for first in range(0, entries, 10):
            self.group.put(*pairs[first : first + 10], group=group)
            self.group.run(0.1)

    def log_begin(self, number: int | None = None) -> int:
        return self.group.replica(number or self.group.leader()).raft.log.compacted_index

    def views(self, number: int) -> int:
        """How many views of the stores are open."""
        engine: Any = self.group.nodes[number].directory.engine
        count: int = engine.views
        return count

    def assert_same(self, *numbers: int) -> None:
        """All replicas have the same state, no other data is left in the stores, and no view is
        open."""
        self.group.run(2.0)
        for group in self.group.groups:
            digests = {number: self.group.digest(number, group) for number in numbers}
            self.assertEqual(len(set(digests.values())), 1, digests)
            for number in numbers:
                generation = self.group.replica(number, group).data_versions[0]
                left = generations(self.group.nodes[number].directory.engine, group)
                self.assertLessEqual(left, {generation})
        for number in numbers:
            node = self.group.nodes[number]
            self.assertIsNone(node.failed)
            self.assertEqual(self.views(number), 0)
            self.assertEqual(
                (node.snapshot_sender.running_count, node.snapshot_receiver.open_count), (0, 0)
            )


class CatchUpTests(SnapshotCase):
    def test_a_follower_that_was_away(self) -> None:
        """It gets all data, answers linearizable reads, and counts for the majority."""
        self.leave_behind()
        self.group.start(3)
        warned: list[str] = []
        self.patch(self.group.nodes[1].snapshot_sender._rate_limited_log, "warn", warned.append)
        self.group.run(3.0)
        self.assertEqual(warned, [])
        self.assertEqual(self.group.get(3, b"key-59"), b"59" * 20)
        self.assertEqual(self.group.get(3, b"before"), b"1")
        self.assert_same(1, 2, 3)
        self.assertGreater(len(self.group.pieces()), 5)
        self.group.crash(2)
        self.group.put((b"after", b"2"))
        self.assertEqual(self.group.get(3, b"after"), b"2")
        self.group.crash(1)
        self.group.start(2)
        self.group.run(3.0)
        self.assertEqual(self.group.get(3, b"after"), b"2")

    def test_records_in_memory(self) -> None:
        """R13: a follower that was cut off still has old records in memory. The snapshot replaces
        them too, so when it leads, it returns the new ones."""
        keys = [b"changed", b"removed", b"written again"]
        self.group.put(*[(key, b"before") for key in keys])
        self.group.run(0.5)
        records = self.group.replica(3).partitions[0].state.records
        self.assertEqual(records.missing(keys), [])
        records.forget_fetched()
        self.group.cuts |= {(3, other) for other in (1, 2)} | {(other, 3) for other in (1, 2)}
        self.group.run(3.0)
        for key in keys[1:]:
            self.group.propose(partial(_delete, key))
        self.group.put((b"changed", b"after"), (b"written again", b"after"))
        self.write(60)
        self.group.cuts.clear()
        self.group.run(3.0)
        self.assertGreater(len(self.group.pieces(to=3)), 1)
        self.assertIsNot(self.group.replica(3).partitions[0].state.records, records)
        self.assertTrue(self.group.replica(self.group.leader()).hand_over(3))
        self.group.run(1.0)
        self.assertEqual(self.group.leader(), 3)
        self.assertEqual([self.group.get(3, key) for key in keys], [b"after", None, b"after"])
        self.group.put(*[(key, b"last") for key in keys])
        self.assert_same(1, 2, 3)

    def test_writes_go_on(self) -> None:
        """Clients write during the transfer. One snapshot is enough, because the log has the newer
        entries."""
        self.leave_behind()
        self.group.network.bytes_per_second = 5_000.0
        self.group.start(3)
        for round in range(12):
            self.write(20, at=1000 + 20 * round)
        self.group.run(2.0)
        self.assert_same(1, 2, 3)
        offers = [call for call in self.group.calls if call[2] is commands.OfferSnapshot]
        self.assertEqual(len(offers), 1)

    def test_the_rate(self) -> None:
        """A node sends snapshots no faster than the map allows."""
        self.leave_behind()
        for node in self.group.nodes.values():
            node.snapshot_sender.bytes_per_second = 1000
        self.group.start(3)
        self.group.run(2.0)
        self.assertLess(self.group.replica(3).applied_index, 10)
        self.group.run(8.0)
        self.assertEqual(self.group.get(3, b"key-59"), b"59" * 20)

    def test_a_retry_after_it(self) -> None:
        """C2, R13: a snapshot contains the sessions. So a write that is sent again to a leader with
        a restored state is not applied twice."""
        opened = self.group.propose(lambda stamp: OpenSession(stamp, GENERATION, 3_600_000))
        assert isinstance(opened, SessionOpened)

        def increment(stamp_ms: int) -> Write:
            return Write(stamp_ms, GENERATION, opened.session, 1, 1, (Increment(b"n", 5),))

        self.leave_behind()
        answer = self.group.propose(increment)
        self.write(60, at=100)
        self.group.start(3)
        self.group.run(3.0)
        self.group.crash(1)
        self.group.timeout_factors[2] = 1.0
        self.group.crash(2)
        self.group.start(2)
        self.group.run(3.0)
        self.assertEqual(self.group.leader(), 3)
        again = self.group.propose(increment)
        self.assertIsInstance(answer, Written)
        self.assertEqual(again, answer)
        self.assertEqual(self.group.get(3, b"n"), b"5")

    def test_a_restart_after_it(self) -> None:
        """The installed snapshot is durable: a crash right after it loses nothing."""
        self.leave_behind()
        self.group.start(3)
        self.group.run_until(lambda: self.log_begin(3) > 0)
        self.group.run_until(lambda: not self.group.replica(3).is_installing)
        generation = self.group.replica(3).data_versions[0]
        self.group.crash(3)
        sent = len(self.group.pieces())
        self.group.start(3)
        self.assertEqual(self.group.replica(3).data_versions[0], generation)
        self.group.run(3.0)
        self.assertEqual(len(self.group.pieces()), sent)
        self.assertEqual(self.group.get(3, b"key-59"), b"59" * 20)
        self.assert_same(1, 2, 3)

    def test_reads_wait_for_it(self) -> None:
        """A read that arrives while the snapshot replaces the state waits, and sees the new
        state."""
        self.leave_behind()
        disk = self.group.disks[3]
        disk.cold = 1.0
        self.group.start(3)
        self.group.run_until(lambda: self.group.replica(3)._snapshot_install.is_switching)
        early = DeferredReader(b"before")
        _add_confirmed(self.group.replica(3), 0, early)
        self.assertIsNone(self.group.replica(3).applier.apply())  # it loads only what is durable
        self.assertNoResult(early)
        read = self.group.replica(3).partitions[0].read(b"key-59")
        seen: list[Any] = []
        read.addBoth(seen.append)
        self.group.run(0.001)
        self.assertEqual(seen, [])
        self.group.run(2.0)
        self.assertEqual(bytes(seen[0][0]), b"59" * 20)


class CrashTests(SnapshotCase):
    """R13: a follower that crashes at any moment has the old state or the new one."""

    def test_at_each_commit(self) -> None:
        """The follower crashes after each commit, and loses any part of what was not synced."""
        for kept in (0, 1, 3, 1000):
            self.start_group()
            self.leave_behind()
            old, cut, installed = self.on_disk(), 0, 0
            while self.dies_after(cut := cut + 1, kept):
                new = self.on_disk()
                if new[:2] == old[:2]:
                    self.assertEqual(new, old)
                elif new[0] == old[0]:
                    self.assertLess((old[1], new[1]), (2, 3))  # what its own log has
                    old = new
                else:
                    self.assertEqual(new[1:], self.group.digest(self.group.leader()))
                    self.write(60)  # it is behind again
                    installed, old = installed + 1, new
            self.assertGreater(cut, 10)
            self.assertGreater(installed, 0)
            self.assert_same(1, 2, 3)
            self.assertEqual(self.group.get(3, b"key-59"), b"59" * 20)

    def dies_after(self, commits: int, kept: int) -> bool:
        """Start node 3, and kill it after *commits* commits. Returns whether it has made that
        many."""
        disk, clock = self.group.disks[3], self.group.network.clock
        node = self.group.start(3)
        begun, end = disk.counts["commits"], clock.now + 8.0
        self.group.run_until(lambda: disk.counts["commits"] - begun >= commits or clock.now > end)
        self.assertIsNone(node.failed)
        if clock.now > end:
            return False
        self.group.crash(3, kept)
        self.group.run(0.1)
        return True

    def on_disk(self) -> tuple[int, int, bytes]:
        """What node 3 has on its disk: data version, index and digest. Nothing else may be left."""
        node = self.group.start(3)
        generation = self.group.replica(3).data_versions[0]
        self.assertLessEqual(generations(node.directory.engine), {generation})
        found = generation, *self.group.digest(3)
        self.group.crash(3)
        return found

    def test_the_leader_dies_midway(self) -> None:
        """The next leader sends its own snapshot, and the data of the first one is removed."""
        self.leave_behind()
        self.group.start(3)
        self.group.run_until(lambda: len(self.group.pieces()) > 3)
        self.group.crash(1)
        self.group.run(5.0)
        self.assertEqual(self.group.leader(), 2)
        self.assertEqual(self.group.get(3, b"key-59"), b"59" * 20)
        self.group.start(1)
        self.assert_same(1, 2, 3)

    def test_it_is_deposed_midway(self) -> None:
        """When the leader is deposed, it closes its view, and keeps no more entries for the
        follower."""
        self.leave_behind()
        self.group.network.bytes_per_second = 2_000.0
        self.group.start(3)
        self.group.run_until(lambda: len(self.group.pieces()) > 3)
        self.assertEqual(self.views(1), 1)
        self.group.cuts |= {(1, 2), (2, 1), (1, 3), (3, 1)}
        self.group.run_until(
            lambda: self.group.replica(1).raft.role is not Role.LEADER, seconds=5.0
        )
        self.group.run(1.5)
        self.assertEqual(self.views(1), 0)
        self.group.cuts.clear()
        self.group.network.bytes_per_second = float("inf")
        self.group.run(40.0)
        self.assert_same(1, 2, 3)
        self.assertEqual(self.group.get(3, b"key-59"), b"59" * 20)

    def test_the_follower_dies_midway(self) -> None:
        """When the follower dies, the leader closes its view."""
        self.leave_behind()
        self.group.start(3)
        self.group.run_until(lambda: len(self.group.pieces()) > 3)
        self.group.crash(3)
        self.group.run(2.0)
        self.assertEqual(self.views(1), 0)
        self.assertEqual(self.group.nodes[1].snapshot_sender.running_count, 0)
        self.assertEqual(self.group.replica(1)._compaction._held, {})


class ManyTests(SnapshotCase):
    size = 5
    groups = 1

    def test_two_followers_at_once(self) -> None:
        """Each of two followers gets a snapshot of its own."""
        self.leave_behind(4, 5)
        self.group.start(4)
        self.group.start(5)
        self.group.run_until(lambda: self.group.nodes[1].snapshot_sender.running_count == 2)
        self.group.run(5.0)
        self.assert_same(1, 2, 3, 4, 5)
        self.assertEqual(self.group.get(4, b"key-59"), b"59" * 20)
        self.assertEqual(self.group.get(5, b"key-59"), b"59" * 20)


class ManyGroupsTests(SnapshotCase):
    groups = 6

    def test_only_a_few_at_a_time(self) -> None:
        """A node that lags in many groups gets a few snapshots at a time, until all groups are
        complete."""
        self.group.crash(3)
        self.group.run(3.0)
        for group in self.group.groups:
            self.write(60, group=group)
        out, coming = [0], [0]
        self.group.start(3)
        end = self.group.network.clock.now + 10.0

        def is_over() -> bool:
            out.append(self.group.nodes[1].snapshot_sender.running_count)
            coming.append(self.group.nodes[3].snapshot_receiver.open_count)
            return self.group.network.clock.now > end

        self.group.run_until(is_over)
        self.assertEqual((max(out), max(coming)), (OUTGOING_MAX, INCOMING_MAX))
        for group in self.group.groups:
            self.assertEqual(self.group.get(3, b"key-59", group), b"59" * 20)
        self.assert_same(1, 2, 3)


class LogTests(SnapshotCase):
    """R14: the log keeps entries for slow followers, but only for a limited time."""

    def test_entries_are_kept_for_active_followers(self) -> None:
        """A follower that misses some entries for a moment gets them from the log, and needs no
        snapshot."""
        self.patch(compaction, "LOG_BYTES_MAX", 1000)
        for number in range(40):
            self.group.cuts = {(1, 3)} if number % 10 < 3 else set()
            self.group.put((b"key-%d" % number, b"x" * 2000))
            self.group.run(0.1)
        self.group.run(5.0)
        self.group.put((b"last", b""))
        self.assertEqual(self.group.calls, [])
        self.assertEqual(self.group.get(3, b"key-39"), b"x" * 2000)
        self.assertLess(self.group.replica(1).raft.last_index - self.log_begin(1), 5)

    def test_entries_are_not_kept_for_ever(self) -> None:
        """A follower that never catches up does not fill the leader's memory."""
        slow: Any = self.group.nodes[3].store._writer
        slow.takes_seconds = lambda: 1000.0
        lengths = []
        for round in range(14):
            self.write(100, at=100 * round)
            lengths.append(self.group.replica(1).raft.last_index - self.log_begin(1))
        self.assertGreater(max(lengths), 5 * ENTRIES_MAX)
        self.assertLessEqual(max(lengths), compaction.HELD_LOG_FACTOR * ENTRIES_MAX + 100)
        self.assertGreater(self.log_begin(1), 500)

    def test_entries_are_not_kept_for_dead_followers(self) -> None:
        """A dead follower does not keep the log long."""
        self.leave_behind()
        self.assertLessEqual(self.group.replica(1).raft.last_index - self.log_begin(1), 30)

    def test_entries_are_kept_during_a_transfer(self) -> None:
        """The log keeps the entries after a snapshot during its transfer. Otherwise the follower
        would need another snapshot at once."""
        self.leave_behind()
        self.group.network.bytes_per_second = 2_000.0
        self.group.start(3)
        self.group.run_until(lambda: len(self.group.pieces()) > 1)
        index = self.group.replica(1).raft.progress()[3].pending_snapshot_index
        self.assertGreater(index, 0)
        self.write(100, at=1000)
        self.assertLessEqual(self.log_begin(1), index)
        self.group.network.bytes_per_second = float("inf")
        self.group.run(5.0)
        self.write(40, at=3000)
        self.assertGreater(self.log_begin(1), index + 50)
        self.assert_same(1, 2, 3)

    def copy_to_learner(self) -> int:
        """Write much while a learner gets its copy. Returns how many copies it has needed."""
        self.leave_behind()
        for change in (Remove(3), AddLearner(3)):
            self.assertTrue(self.group.replica(1).change_membership(change))
            self.group.run(0.5)
        self.group.network.bytes_per_second = 100.0
        self.group.start(3)
        self.group.run_until(lambda: len(self.group.pieces()) > 1)
        for at in range(10):
            self.write(ENTRIES_MAX * compaction.HELD_LOG_FACTOR // 5, at=1000 * at)
        self.group.network.bytes_per_second = float("inf")
        self.group.run(10.0)
        self.write(40, at=3000)
        self.assertLess(self.group.replica(1).raft.last_index - self.log_begin(1), 2 * ENTRIES_MAX)
        self.assert_same(1, 2, 3)
        return sum(command is OfferSnapshot for _, _, command, _ in self.group.calls)

    def test_a_learner_needs_one_copy(self) -> None:
        """For a learner the log keeps more entries than for other followers. Otherwise a large
        partition under load could never move."""
        self.assertEqual(self.copy_to_learner(), 1)

    def test_learners_share_a_limit(self) -> None:
        """Entries are not kept for learners if the logs of a node are too large already."""
        self.patch(compaction, "CATCH_UP_LOGS_BYTES_MAX", 1000)
        self.assertGreater(self.copy_to_learner(), 1)


class TransferTests(SnapshotCase):
    """Whatever a member sends, this node stores a limited amount of it, and its data stays
    correct."""

    size = 3

    def setUp(self) -> None:
        super().setUp()
        self.leave_behind()
        self.stream = self.stream_of(1)
        self.index = self.group.digest(1)[0]
        raft = self.group.replica(1).raft
        self.term = raft.term
        self.group.run(1.0)
        # Nobody but this test says anything to node 3.
        self.group.cuts |= {(1, 3), (2, 3), (3, 1), (3, 2)}
        self.node = self.group.start(3)
        self.before = set(self.node.directory.engine.scan(b"", b"\xff"))
        self.connection: Any = FakeConnection(1)

    def stream_of(self, number: int) -> list[bytes]:
        with self.group.nodes[number].directory.engine.view() as view:
            snapshot = snapshot_of(view, GROUP)
            assert snapshot is not None
            return list(snapshot.chunks(500))

    def ask(self, command: Any, connection: Any = None, **arguments: Any) -> Any:
        respond: Callable[..., Any] = self.node.snapshot_receiver.responders()[command]
        done: Deferred[Any] = maybeDeferred(
            respond, connection or self.connection, {"keyspace": None, **arguments}
        )
        return self.group.network.result_of(done)

    def offer(self, connection: Any = None, **changes: Any) -> int:
        said = {
            "group": GROUP,
            "sender": 1,
            "to": 3,
            "term": self.term,
            "index": self.index,
            "snapshot_term": self.term,
            "configuration": Configuration((1, 2, 3)).encode(),
        }
        transfer: int = self.ask(commands.OfferSnapshot, connection, **said | changes)["transfer"]
        return transfer

    def piece(
        self, transfer: int, number: int, piece: bytes, last: bool, connection: Any = None
    ) -> Any:
        return self.ask(
            commands.SnapshotPiece,
            connection,
            transfer=transfer,
            number=number,
            piece=piece,
            last=last,
        )

    def pour(self, transfer: int, pieces: list[bytes]) -> None:
        for number, piece in enumerate(pieces):
            self.piece(transfer, number, piece, number == len(pieces) - 1)

    def refused(self, kind: type[KvtwistError], ask: Callable[..., Any], *args: Any) -> str:
        error = self.assertRaises(kind, ask, *args)
        return str(error)

    def assert_untouched(self) -> None:
        """The state of the group is unchanged, and no other data is left."""
        self.group.run(0.1)
        self.assertEqual(self.node.snapshot_receiver.open_count, 0)
        log_begins_at_0 = {
            each for each in self.node.directory.engine.scan(b"", b"\xff") if each[0][:1] != b"h"
        }
        self.assertEqual(log_begins_at_0, {each for each in self.before if each[0][:1] != b"h"})

    def test_a_complete_snapshot(self) -> None:
        """A complete snapshot is installed. The other tests change details of this one."""
        self.pour(self.offer(), self.stream)
        self.group.run(0.1)
        self.assertEqual(self.group.digest(3)[0], self.index)
        self.assertEqual(self.log_begin(3), self.index)
        self.assertEqual(self.node.snapshot_receiver.open_count, 0)

    def test_invalid_data(self) -> None:
        """Invalid data is refused and removed."""
        whole = b"".join(self.stream)
        flipped = bytearray(whole)
        flipped[len(whole) // 2] ^= 1
        for pieces in (
            [b"nonsense" * 20],
            [*self.stream[:3], b"", b"\xff" * 500],
            self.stream[:-1],
            [*self.stream, b"more"],
            [bytes(flipped)],
            [whole[:-1] + bytes((whole[-1] ^ 1,))],
            [b""],
        ):
            why = self.refused(Refused, self.pour, self.offer(), pieces)
            self.assertIn("differs from its announcement", why)
            self.assert_untouched()

    def test_a_snapshot_of_another_moment(self) -> None:
        """A snapshot that ends at another entry than announced is refused. The log would begin at
        the wrong entry."""
        transfer = self.offer(index=self.index + 1)
        why = self.refused(Refused, self.pour, transfer, self.stream)
        self.assertIn("differs from its announcement", why)
        self.assert_untouched()

    def test_an_invalid_offer(self) -> None:
        """An invalid offer is refused before it reaches the Raft core."""
        for change in (
            {"configuration": b"x"},
            {"index": 0},
            {"snapshot_term": self.term + 1},
            {"snapshot_term": 0},
        ):
            self.refused(MalformedRequest, lambda change=change: self.offer(**change))
        self.refused(Refused, lambda: self.offer(sender=2))
        self.refused(Refused, lambda: self.offer(group=99))
        self.assert_untouched()

    def test_a_term_that_is_far_above(self) -> None:
        """An offer with the highest possible term is refused before any data arrives, because the
        group would have no later term for an election."""
        term = self.group.replica(3).raft.term
        self.assertEqual(self.offer(term=(1 << 63) - 1), 0)
        self.assertEqual(self.group.replica(3).raft.term, term)
        self.assert_untouched()

    def test_the_replica_has_stopped_meanwhile(self) -> None:
        """If the replica stops during the transfer, the data is removed at once, and not only at a
        restart."""
        transfer = self.offer()
        for number, piece in enumerate(self.stream[:-1]):
            self.piece(transfer, number, piece, False)

        def fail(*_: object) -> None:
            raise ValueError("a bug")

        self.patch(self.group.replica(3), "tick", fail)
        self.group.run(1.0)
        self.assertEqual(len(self.flushLoggedErrors(ValueError)), 1)
        self.assertEqual(generations(self.node.directory.engine), {2})
        self.piece(transfer, len(self.stream) - 1, self.stream[-1], True)
        self.assert_untouched()

    def test_in_order(self) -> None:
        """A piece is refused if it is repeated, too early, too large, or belongs to no transfer."""
        transfer = self.offer()
        self.refused(Refused, self.piece, transfer, 1, self.stream[1], False)
        self.piece(transfer, 0, self.stream[0], False)
        self.refused(Refused, self.piece, transfer, 0, self.stream[0], False)
        self.refused(TooLarge, self.piece, transfer, 1, b"x" * (PIECE_BYTES_MAX + 1), False)
        self.refused(Unavailable, self.piece, transfer + 1, 1, self.stream[1], False)
        self.refused(Unavailable, self.piece, transfer, 1, self.stream[1], False, FakeConnection(1))
        for number, piece in enumerate(self.stream[1:], start=1):
            self.piece(transfer, number, piece, piece == self.stream[-1])
        self.assertEqual(self.log_begin(3), self.index)

    def test_too_many_pieces_at_once(self) -> None:
        """Only so many pieces wait to be written, which limits the memory."""
        transfer, whole = self.offer(), b"".join(self.stream)
        respond: Any = self.node.snapshot_receiver.responders()[commands.SnapshotPiece]

        def send(at: int) -> Any:
            said = {"transfer": transfer, "number": at, "piece": whole[at : at + 1], "last": False}
            return respond(self.connection, said)

        count = receiver.PIECES_MAX + 1
        answers = [send(at) for at in range(count)]
        self.assertRaises(Refused, send, count)
        self.assertEqual([*map(self.group.network.result_of, answers)], [{}] * count)
        self.piece(transfer, count, whole[count:], True)
        self.assertEqual(self.log_begin(3), self.index)

    def test_an_idle_transfer_ends(self) -> None:
        """The data of an idle transfer is removed."""
        transfer = self.offer()
        self.piece(transfer, 0, self.stream[0], False)
        self.group.run(IDLE_SECONDS_MAX - 1)
        self.piece(transfer, 1, self.stream[1], False)
        self.group.run(IDLE_SECONDS_MAX - 1)
        self.assertEqual(self.node.snapshot_receiver.open_count, 1)
        self.group.run(2.0)
        self.refused(Unavailable, self.piece, transfer, 2, self.stream[2], False)
        self.assert_untouched()

    def test_a_slow_transfer_ends(self) -> None:
        """A transfer that is too slow ends."""
        transfer = self.offer()
        whole = b"".join(self.stream)
        for number in range(int(DURATION_SECONDS_MAX // 20)):
            self.piece(transfer, number, whole[number : number + 1], False)
            self.group.run(20.0)
        why = self.refused(Unavailable, self.piece, transfer, number + 1, b"", False)
        self.assertIn("900 s", why)
        self.assert_untouched()

    def test_it_goes_with_its_connection(self) -> None:
        """A transfer ends with its connection."""
        transfer = self.offer()
        self.piece(transfer, 0, self.stream[0], False)
        self.connection.lose()
        self.assert_untouched()

    def test_the_later_leader(self) -> None:
        """A group has one transfer. That of a later leader ends that of an earlier one, but not the
        other way round."""
        first = self.offer()
        self.piece(first, 0, self.stream[0], False)
        second = self.offer(term=self.term + 1)
        self.refused(Unavailable, self.piece, first, 1, self.stream[1], False)
        self.refused(Unavailable, self.offer)
        self.pour(second, self.stream)
        self.assertEqual(self.log_begin(3), self.index)

    def test_a_replica_that_does_not_lag(self) -> None:
        """R13: a replica that has all entries of a snapshot refuses it. The leader learns how far
        the replica is."""
        self.pour(self.offer(), self.stream)
        generation = self.group.replica(3).data_versions[0]
        said: list[Any] = []
        self.group.replica(3)._send = lambda group, message: said.append(message)
        self.assertEqual(self.offer(), 0)
        self.group.run(0.1)
        self.assertEqual([message.index for message in said], [self.index])
        self.group.replica(3).step(Heartbeat(2, 3, self.term + 1, 0))
        self.assertEqual(self.offer(index=self.index + 9), 0)
        self.group.run(0.1)
        self.assertEqual((said[-1].to, said[-1].term), (1, self.term + 1))
        self.assertEqual(self.group.replica(3).data_versions[0], generation)

    def append(self, last: int) -> None:
        """Give the replica committed entries from its leader, up to *last*."""
        raft = self.group.replica(3).raft
        at, term = raft.last_index, raft.log.last_term
        entries = tuple(
            Entry(
                index,
                self.term,
                EntryKind.DATA,
                encode(Write(0, GENERATION, 0, 0, 0, (Put(b"other-%d" % index, b"x"),))),
            )
            for index in range(at + 1, last + 1)
        )
        request = AppendRequest(1, 3, self.term, at, term, entries, last)
        self.group.replica(3).step(request)

    def test_a_replica_that_has_caught_up(self) -> None:
        """R13: if the replica has caught up during the transfer, the snapshot is removed, and the
        replica keeps its state."""
        transfer = self.offer()
        for number, piece in enumerate(self.stream[:-1]):
            self.piece(transfer, number, piece, False)
        self.append(self.index)
        self.group.run(0.5)
        self.piece(transfer, len(self.stream) - 1, self.stream[-1], True)
        self.group.run(0.1)
        engine = self.node.directory.engine
        self.assertEqual(generations(engine), {1})
        self.assertEqual(self.group.digest(3)[0], self.index)
        self.assertEqual(self.group.replica(3).key_count, self.index - 1)
        self.assertFalse(self.group.replica(3).is_installing)

    def test_the_connection_is_lost_before_the_answer(self) -> None:
        """A snapshot that the core refuses is removed, also if the connection is lost before the
        answer."""
        transfer = self.offer()
        for number, piece in enumerate(self.stream[:-1]):
            self.piece(transfer, number, piece, False)
        self.append(self.index)
        self.group.run(0.5)
        replica = self.group.replica(3)
        respond: Any = self.node.snapshot_receiver.responders()[commands.SnapshotPiece]
        said = {"number": len(self.stream) - 1, "piece": self.stream[-1], "last": True}
        done = respond(self.connection, {"keyspace": None, "transfer": transfer, **said})
        ended: list[Any] = []
        done.addBoth(ended.append)
        install = replica.install

        def install_and_hang_up(message: InstallSnapshot, incoming: GroupWriter) -> Deferred[bool]:
            self.node.host.callLater(0, done.cancel)
            return install(message, incoming)

        self.patch(replica, "install", install_and_hang_up)
        self.group.run(0.5)
        self.assertIsInstance(ended[0].value, CancelledError)
        self.assertEqual(generations(self.node.directory.engine), {1})

    def test_the_next_one_right_after(self) -> None:
        """The data of a refused snapshot is removed before the next one is written. Both use the
        same keys, so the next one would have gaps otherwise."""
        transfer = self.offer()
        for number, piece in enumerate(self.stream[:-1]):
            self.piece(transfer, number, piece, False)
        self.append(self.index)
        self.group.run(0.5)
        self.write(40, at=200)
        self.group.run(0.5)
        self.index, stream = self.group.digest(1)[0], self.stream_of(1)
        ended = self.begin_piece(transfer)
        self.group.run_until(lambda: bool(ended))
        self.pour(self.offer(), stream)
        self.assertEqual(self.group.digest(3), self.group.digest(1))
        self.assertEqual(generations(self.node.directory.engine), {2})

    def test_entries_that_are_being_applied(self) -> None:
        """Entries that wait for the disk when the snapshot arrives are not applied to the new
        state, which contains them."""
        self.patch(applier, "COMMANDS_PER_FETCH", 1)  # so that the disk is busy for long
        self.patch(stored_records, "UNREAD_MAX", 2)  # two puts go ahead, and the others wait
        transfer = self.offer()
        for number, piece in enumerate(self.stream[:-1]):
            self.piece(transfer, number, piece, False)
        self.go_cold()
        reader: Any = self.node.store._reader
        reader.takes_seconds = lambda: 0.5
        ended = self.begin_piece(transfer)
        self.append(self.index - 1)
        replica = self.group.replica(3)
        self.group.run_until(lambda: replica._snapshot_install.is_switching)
        self.assertLess(replica.applied_index, self.index - 1)
        self.assertTrue(replica.partitions[0].state.records.unread)
        self.assertIn(GROUP, {each.group for each in self.node.replicas._fetching})
        self.append(self.index + 3)
        self.group.run(5.0)
        self.assertEqual(ended, [{}])
        self.assertEqual(replica.applied_index, self.index + 3)
        keys = [key for key, _ in replica.partitions[0].state.records.items()]
        self.assertEqual(sum(key.endswith(b"other-%d" % (self.index + 1)) for key in keys), 1)
        self.assertEqual(sum(b"other" in key for key in keys), 3)
        self.assertEqual(replica.key_count, len(keys))

    def go_cold(self) -> None:
        """Empty the caches, so that the node reads each record from its disk."""
        self.group.disks[3].cold = 1.0
        forget(self.group.replica(3).partitions[0].state.records)

    def begin_last(self, transfer: int) -> list[Any]:
        """Send all pieces, and wait for all but the last one. Returns the pending answer to
        that."""
        for number, piece in enumerate(self.stream[:-1]):
            self.piece(transfer, number, piece, False)
        return self.begin_piece(transfer)

    def begin_piece(self, transfer: int) -> list[Any]:
        """Send the last piece, and return the pending answer."""
        respond: Any = self.node.snapshot_receiver.responders()[commands.SnapshotPiece]
        said = {"number": len(self.stream) - 1, "piece": self.stream[-1], "last": True}
        ended: list[Any] = []
        respond(self.connection, {"keyspace": None, "transfer": transfer, **said}).addBoth(
            ended.append
        )
        return ended

    def test_a_read_under_which_the_state_is_exchanged(self) -> None:
        """A read waits for a record on the disk while the snapshot replaces the state. It must not
        report a missing key."""
        self.append(3)
        self.group.run(0.1)
        replica, reader = self.group.replica(3), DeferredReader(b"before")
        self.go_cold()
        slow: Any = self.node.store._reader
        transfer = self.offer()
        for number, piece in enumerate(self.stream[:-1]):
            self.piece(transfer, number, piece, False)
        slow.takes_seconds = lambda: 0.5
        ended = self.begin_piece(transfer)
        self.group.run(0.6)
        _add_confirmed(replica, 3, reader)
        replica._on_change(replica)
        self.group.run(0.2)
        self.assertIn(GROUP, {each.group for each in self.node.replicas._fetching})
        self.assertEqual(replica.data_versions[0], 1)
        self.group.run_until(lambda: bool(ended))
        record = self.group.network.result_of(reader)
        self.assertEqual(bytes(record[0]), b"1")

    def test_its_connection_is_lost_while_it_is_filled(self) -> None:
        """If the connection is lost while a piece is being decoded, its records are not written
        after the rest was removed."""
        slow: Any = self.node.store._reader
        slow.takes_seconds = lambda: 0.1
        transfer = self.offer()
        respond: Any = self.node.snapshot_receiver.responders()[commands.SnapshotPiece]
        said = {"number": 0, "piece": b"".join(self.stream[:-1]), "last": False}
        ended: list[Any] = []
        respond(self.connection, {"keyspace": None, "transfer": transfer, **said}).addBoth(
            ended.append
        )
        self.group.run(0.05)
        self.connection.lose()
        self.group.run(1.0)
        self.assertIsInstance(ended[0].value, Unavailable)
        self.assert_untouched()

    def test_a_second_snapshot_during_the_installation(self) -> None:
        """A second snapshot is refused while the first one is being installed, because it would use
        the same data version."""
        ended = self.begin_last(self.offer())
        self.group.run_until(lambda: self.group.replica(3).is_installing)
        self.refused(Unavailable, lambda: self.offer(index=self.index + 5))
        self.group.run(1.0)
        self.assertEqual(ended, [{}])
        self.assertEqual(self.group.digest(3), self.group.digest(1))
        self.assertGreater(self.offer(index=self.index + 5), 0)

    def test_watermarks_never_go_back(self) -> None:
        """S7: the watermark does not go back while a snapshot replaces the log."""
        for last in (5, 6):
            self.append(last)
            self.group.run(1.5)
        marks = self.node.directory.watermarks.known
        self.assertGreaterEqual(marks[GROUP].committed, 5)
        self.pour(self.offer(term=self.term + 1), self.stream)
        self.assertEqual(marks[GROUP].term, self.term + 1)
        self.assertGreaterEqual(marks[GROUP].committed, 5)

    def test_its_connection_is_lost_at_the_last_moment(self) -> None:
        """If the connection is lost after the snapshot was given to the replica, its data is not
        removed."""
        self.begin_last(self.offer())
        self.group.run_until(lambda: self.group.replica(3).is_installing)
        self.connection.lose()
        self.group.run(1.0)
        self.assertEqual(self.log_begin(3), self.index)
        self.assertEqual(generations(self.node.directory.engine), {2})
        self.assertEqual(self.group.digest(3)[0], self.index)

    def test_unsaved_changes_are_discarded(self) -> None:
        """Unsaved changes of the old state, and the old start of the log, are not written over the
        new ones."""
        self.append(5)
        self.group.run(0.1)
        replica = self.group.replica(3)
        install, base = replica.install, replica.raft.describe(0)

        def install_and_change(message: InstallSnapshot, incoming: GroupWriter) -> Deferred[bool]:
            replica.applier.unsaved_bytes, replica._persistence._log_start = 1, base
            self.node.replicas._unsaved[GROUP] = replica
            return install(message, incoming)

        self.patch(replica, "install", install_and_change)
        self.pour(self.offer(), self.stream)
        self.group.run(1.0)
        self.assertEqual(replica.applied_index, self.index)
        self.assertEqual(self.group.digest(3), self.group.digest(1))
        self.group.crash(3)
        self.node = self.group.start(3)
        self.assertEqual(self.log_begin(3), self.index)

    def test_a_message_without_data(self) -> None:
        """An `InstallSnapshot` message without data is dropped, because there is nothing to
        install."""
        raft = self.group.replica(3).raft
        snapshot = self.group.replica(1).raft.describe(self.index)
        self.group.replica(3).step(InstallSnapshot(1, 3, self.term, snapshot))
        self.group.run(0.1)
        self.assertEqual(raft.log.compacted_index, 0)
        self.assert_untouched()

    def test_a_full_disk(self) -> None:
        """A full disk refuses the snapshot. When there is room again, its data is removed, and the
        next transfer succeeds."""
        transfer = self.offer()
        for number, piece in enumerate(self.stream[:5]):
            self.piece(transfer, number, piece, False)
        disk = self.group.disks[3]
        disk.problem = DiskFull("the disk is full")
        pour = self.stream[5] + self.stream[6]
        self.assertRaises(KvtwistError, self.piece, transfer, 5, pour, False)
        self.assertEqual(self.node.snapshot_receiver.open_count, 0)
        self.refused(DiskFull, self.offer)
        disk.problem = None
        self.group.run(3.0)
        self.assertEqual(generations(self.node.directory.engine), set())
        self.pour(self.offer(), self.stream)
        self.assertEqual(self.log_begin(3), self.index)

    def test_full_in_between(self) -> None:
        """If the disk becomes full during a transfer, the transfer fails. Some of its data may be
        lost when the store is opened again."""
        transfer = self.offer()
        for number, piece in enumerate(self.stream[:5]):
            self.piece(transfer, number, piece, False)
        disk = self.group.disks[3]
        disk.problem = DiskFull("the disk is full")
        written = self.node.store.write(Batch())
        written.addErrback(lambda failure: failure.trap(KvtwistError))
        self.group.run(0.1)
        self.assertEqual(self.node.snapshot_receiver.open_count, 0)
        disk.problem = None
        self.group.run(3.0)
        self.refused(Unavailable, self.piece, transfer, 5, self.stream[5], False)
        self.pour(self.offer(), self.stream)
        self.assertEqual(self.group.digest(3)[0], self.index)

    def test_full_at_the_last_moment(self) -> None:
        """If the disk becomes full during the installation, the store shows later whether the new
        state counts. Its data must not be removed before that."""
        disk, engine = self.group.disks[3], self.node.directory.engine
        ended = self.begin_last(self.offer())
        self.group.run_until(lambda: self.group.replica(3)._snapshot_install.is_switching)
        commit = engine.commit

        def commit_and_fail(batch: Any, *, sync: bool) -> None:
            commit(batch, sync=sync)
            disk.problem = DiskFull("the disk is full, but for this one")
            raise disk.problem

        self.patch(engine, "commit", commit_and_fail)
        self.group.run(2.0)
        self.assertEqual(ended, [])
        self.patch(engine, "commit", commit)
        disk.problem = None
        self.group.run(3.0)
        self.assertIsInstance(ended[0].value, Unavailable)
        self.assertIsNone(self.node.failed)
        self.assertEqual(generations(engine), {2})
        self.group.cuts.clear()
        self.group.run(3.0)
        self.assert_same(1, 2, 3)
        self.assertEqual(self.group.get(3, b"key-59"), b"59" * 20)

    def test_stopped(self) -> None:
        """A node that stops does not wait for a transfer."""
        self.offer()
        self.node.snapshot_receiver.stop()
        self.assertEqual(self.node.snapshot_receiver.open_count, 0)


class ViewTests(SnapshotCase):
    """S5: each view of the store is closed in the end, because it keeps disk space in use."""

    def setUp(self) -> None:
        super().setUp()
        self.leave_behind()
        self.group.network.bytes_per_second = 2_000.0

    def send(self) -> None:
        self.group.start(3)
        self.group.run_until(lambda: len(self.group.pieces()) > 3)
        self.assertEqual(self.views(1), 1)

    def test_the_follower_is_silent(self) -> None:
        """The view is closed when the follower does not answer for half a minute."""
        self.send()
        self.group.cuts |= {(1, 3)}
        self.group.run(sender.IDLE_SECONDS_MAX - 2)
        self.assertEqual(self.views(1), 1)
        self.group.run(3.0)
        self.assertEqual(self.views(1), 0)

    def test_a_large_partition(self) -> None:
        """A transfer may take long if its bytes arrive fast enough."""
        self.patch(snapshot_reader, "DURATION_SECONDS_MAX", 4.0)
        self.patch(snapshot_reader, "BYTES_PER_SECOND_MIN", 300)
        self.group.network.bytes_per_second = 400.0
        self.group.start(3)
        self.group.run(60.0)
        self.assert_same(1, 2, 3)
        offers = [command for *_, command, _ in self.group.calls if command is OfferSnapshot]
        self.assertEqual(len(offers), 1)

    def test_it_takes_too_long(self) -> None:
        """The view of a slow transfer is closed after a quarter of an hour."""
        self.patch(snapshot_reader, "DURATION_SECONDS_MAX", 10.0)
        self.send()
        (departure,) = self.group.nodes[1].snapshot_sender._running.values()
        outgoing = departure.reader
        assert outgoing is not None
        self.group.network.bytes_per_second = 200.0
        self.group.run(3.0)
        self.assertIs(departure.reader, outgoing)
        self.group.run(8.0)
        self.assertIsNone(departure.reader)
        self.assertIsNone(outgoing._chunks)

    def test_a_full_disk(self) -> None:
        """Views are closed when the disk is full. Later the transfer starts again."""
        self.send()
        disk = self.group.disks[1]
        disk.problem = DiskFull("the disk is full")
        answer = (
            self.group.replica(1)
            .partitions[0]
            .propose(lambda stamp: Write(stamp, GENERATION, 0, 0, 0, (Increment(b"n", 1),)))
        )
        answer.addErrback(lambda failure: failure.trap(KvtwistError))
        store = self.group.nodes[1].store
        self.group.run_until(lambda: store.condition is StoreCondition.FULL)
        self.group.run(0.01)
        self.assertIs(self.group.replica(1).raft.role, Role.LEADER)
        self.assertEqual(self.views(1), 0)
        disk.problem = None
        self.group.network.bytes_per_second = float("inf")
        self.group.run(40.0)
        self.assert_same(1, 2, 3)

    def test_a_stop(self) -> None:
        """A node stops in order while it sends a snapshot."""
        self.send()
        self.group.nodes[1].snapshot_sender.stop()
        self.group.run(0.1)
        self.assertEqual(self.views(1), 0)

    def test_damage(self) -> None:
        """S3: a snapshot with a damaged record is not sent."""
        engine = self.group.nodes[1].directory.engine
        (*_, (key, frame)) = engine.scan(RECORD, bytes((RECORD[0] + 1,)))
        said: list[str] = []
        self.patch(self.group.nodes[1].snapshot_sender._rate_limited_log, "warn", said.append)
        engine._content.put(key, frame[:-1] + b"!")  # type: ignore[attr-defined]
        self.group.network.bytes_per_second = float("inf")
        self.group.start(3)
        self.group.run(3.0)
        self.assertIn("wrong checksum", said[0])
        self.assertEqual(self.views(1), 0)
        self.assertEqual(self.log_begin(3), 0)
        self.assertLessEqual(generations(self.group.nodes[3].directory.engine), {1})

    def test_not_needed_any_more(self) -> None:
        """The view is closed when the core does not need the snapshot any more."""
        self.send()
        (departure,) = self.group.nodes[1].snapshot_sender._running.values()
        self.group.replica(1).raft.progress()[3].probe()
        self.group.run(1.1)
        self.assertTrue(departure.has_ended)
        self.assertLessEqual(self.views(1), 1)
        self.group.network.bytes_per_second = float("inf")
        self.group.run(5.0)
        self.assert_same(1, 2, 3)


class RefusalTests(SnapshotCase):
    def test_a_busy_follower(self) -> None:
        """A follower that refuses because it is busy is asked again, at most once a second, until
        it accepts."""
        self.leave_behind()
        self.patch(receiver, "INCOMING_MAX", 0)
        self.group.start(3)
        self.group.run(5.0)
        offers = [call for call in self.group.calls if call[2] is commands.OfferSnapshot]
        self.assertIn(len(offers), (2, 3, 4, 5, 6))
        self.patch(receiver, "INCOMING_MAX", 1)
        self.group.run(5.0)
        self.assert_same(1, 2, 3)


class RandomTests(SnapshotCase):
    """Random crashes, cuts, slow networks and full disks, with very short logs."""

    groups = 2

    def test_some_seeds(self) -> None:
        """In the end all replicas have the same data, with every answered write."""
        snapshots = writes = 0
        for seed in SEEDS:
            try:
                offers, acknowledged = self.run_seed(seed)
            except BaseException:
                print(f"seed {seed}")
                raise
            snapshots, writes = snapshots + offers, writes + acknowledged
        self.assertGreater(min(snapshots, writes), 0)
        if ARE_FIXED:
            self.assertGreater(snapshots, 2 * len(SEEDS))
            self.assertGreater(writes, 150 * len(SEEDS))

    def run_seed(self, seed: int) -> tuple[int, int]:
        """Run one simulation. Returns the number of offered snapshots, and of answered writes."""
        rng = random.Random(seed)
        self.start_group()
        acknowledged: dict[int, set[bytes]] = {group: set() for group in self.group.groups}
        for step in range(40):
            self.act(rng)
            for number in list(self.group.nodes):
                for group in self.group.groups:
                    self.try_to_write(
                        b"%d-%d-%d" % (step, number, group), number, group, acknowledged
                    )
            self.group.run(rng.choice((0.05, 0.5, 1.0, 3.0)))
        self.group.cuts.clear()
        self.group.network.bytes_per_second = float("inf")
        for number, disk in self.group.disks.items():
            disk.problem = None
            if number not in self.group.nodes:
                self.group.start(number)
        self.group.run(50.0)
        self.assert_same(*self.group.nodes)
        for group, keys in acknowledged.items():
            for number in self.group.nodes:
                records = self.group.replica(number, group).partitions[0].state.records
                found = {key for key, _ in records.items()}
                self.assertLessEqual(keys, found)
        offers = sum(call[2] is commands.OfferSnapshot for call in self.group.calls)
        return offers, sum(map(len, acknowledged.values()))

    def act(self, rng: random.Random) -> None:
        """Do one random thing."""
        group, number = self.group, rng.randint(1, 3)
        what = rng.random()
        if number not in group.nodes:
            group.disks[number].problem = None  # else it does not start
            group.start(number)
        elif what < 0.35:
            group.crash(number, kept=rng.choice((0, 1, 3, 1000)))
        elif what < 0.5:
            group.cuts ^= {(number, rng.randint(1, 3))}
        elif what < 0.6:
            group.network.bytes_per_second = rng.choice((2e3, 2e4, float("inf")))
        elif what < 0.7:
            disk = group.disks[number]
            disk.problem = None if disk.problem else DiskFull("the disk is full")
        else:
            group.cuts.clear()

    def try_to_write(
        self, key: bytes, number: int, group: int, acknowledged: dict[int, set[bytes]]
    ) -> None:
        """Write, if this node leads, as far as it knows."""
        replica = self.group.nodes[number].replicas.all().get(group)
        if replica is None or not replica.leads:
            return
        for count in range(12):
            each = b"%s-%d" % (key, count)
            done = replica.partitions[0].propose(partial(put, each))
            done.addCallback(partial(note, acknowledged[group], each))
            done.addErrback(lambda failure: failure.trap(KvtwistError))


def put(key: bytes, stamp_ms: int) -> Write:
    return Write(stamp_ms, GENERATION, 0, 0, 0, (Put(key, b"x" * 30),))


def note(keys: set[bytes], key: bytes, answer: Any) -> None:
    assert isinstance(answer, Written)
    keys.add(key)
