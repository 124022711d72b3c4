"""The leader removes expired records and sessions."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client.sending import runner
from kvtwist.core.state.answers import Advanced, Expired
from kvtwist.core.state.commands import NO_SESSION, Advance, Command, Expire, Write
from kvtwist.core.state.machine import StateMachine
from kvtwist.core.state.operations import Put
from kvtwist.core.state.partition_state import PartitionState
from kvtwist.errors import DiskFull, KvtwistError, NotLeader, OutcomeUnknown
from kvtwist.node.partitions.callbacks import WriteCallback
from kvtwist.node.partitions.expiry import EXPIRY_TICKS, Expiry
from tests.durable import DurableCase


class FakeGroup:
    """A replica that may be the leader."""

    def __init__(self) -> None:
        self.leads = True
        self.due_ms: int | None = 1000
        self.log_time_ms = self.applied_ms = 5000
        self.refused: KvtwistError | None = None
        self.submitted: list[Command] = []
        self.writers: list[WriteCallback] = []

    def next_expiry_ms(self) -> int | None:
        return self.due_ms

    def stamp_ms(self) -> int:
        return self.log_time_ms

    def submit_write(self, command: Command, writer: WriteCallback) -> KvtwistError | None:
        if self.refused is None:
            self.submitted.append(command)
            self.writers.append(writer)
        return self.refused


class ExpiryTests(SynchronousTestCase):
    """When an entry is proposed."""

    def setUp(self) -> None:
        self.group = FakeGroup()
        self.expiry = Expiry(self.group)

    def tick(self) -> int:
        """Let `EXPIRY_TICKS` pass. Returns how many entries were proposed."""
        before = len(self.group.submitted)
        for number in range(1, EXPIRY_TICKS + 1):
            self.expiry.tick(number)
        return len(self.group.submitted) - before

    def test_expired_records_are_removed(self) -> None:
        """An entry is proposed when something has expired."""
        self.assertEqual(self.tick(), 1)
        self.assertEqual(self.group.submitted, [Expire(stamp_ms=5000, until_ms=5000, limit=64)])

    def test_nothing_has_expired(self) -> None:
        """No entry is proposed when nothing has expired, so the group can become quiescent."""
        for due_ms in (None, 5001):
            self.group.due_ms = due_ms
            self.assertEqual(self.tick(), 0)

    def test_log_time_on_disk(self) -> None:
        """While there are no writes, the leader writes the log time every minute, but only if
        something will expire."""
        for self.group.due_ms, expected in ((None, 0), (999_999, 1)):
            self.group.log_time_ms = 65_000
            self.assertEqual(self.tick(), expected)
        self.assertEqual(self.group.submitted, [Advance(65_000)])
        self.group.writers[0].applied(Advanced(65_000))
        self.group.applied_ms, self.group.log_time_ms = 65_000, 124_999
        self.assertEqual(self.tick(), 0)

    def test_not_the_leader(self) -> None:
        """Only the leader proposes entries."""
        self.group.leads = False
        self.assertEqual(self.tick(), 0)

    def test_one_entry_at_a_time(self) -> None:
        """No second entry is proposed before the first one is applied."""
        self.assertEqual([self.tick(), self.tick()], [1, 0])
        self.group.writers[0].applied(Expired(1, 0, is_more=False))
        self.group.due_ms = 6000
        self.assertEqual(self.tick(), 0)
        self.group.log_time_ms = 6000
        self.assertEqual(self.tick(), 1)

    def next_round(self, is_more: bool) -> int:
        """Apply all waiting entries, and return how many the next tick proposes."""
        before = len(self.group.submitted)
        while self.group.writers:
            self.group.writers.pop().applied(Expired(0, 64, is_more=is_more))
        self.expiry.tick(1)
        return len(self.group.submitted) - before

    def test_more_than_one_entry_removes(self) -> None:
        """If one entry was not enough, each tick removes 1,024 small keys, or fewer large ones."""
        self.tick()
        for mean_bytes, entries in ((200, 16), (200, 16), (16 << 10, 4), (1 << 20, 1)):
            self.group.machine = StateMachine(PartitionState(1))
            put = Put(b"k", bytes(mean_bytes - 1))
            self.group.machine.apply_command(1, Write(0, 1, NO_SESSION, 0, 0, (put,)))
            self.assertEqual(self.next_round(is_more=True), entries)
        self.assertEqual(self.next_round(is_more=False), 0)

    def test_lost(self) -> None:
        """After a lost proposal the replica proposes again."""
        self.tick()
        self.group.writers[0].lost(OutcomeUnknown())
        self.assertEqual(self.tick(), 1)

    def test_refused(self) -> None:
        """After a refused proposal the replica proposes again."""
        for self.group.refused in (NotLeader(), DiskFull()):
            self.assertEqual(self.tick(), 0)
        self.group.refused = None
        self.assertEqual(self.tick(), 1)


class SessionTests(DurableCase):
    """Idle sessions on three nodes."""

    size = 3

    def sessions(self) -> dict[int, int]:
        """The number of sessions on each node."""
        return {
            number: sum(
                partition.machine.session_count
                for replica in self.replicas(number).all().values()
                for partition in replica.partitions
            )
            for number in self.cluster.nodes
        }

    def test_idle(self) -> None:
        """Idle sessions are removed from all replicas."""
        self.patch(runner, "IDLE_MS", 3000)
        for number in range(8):
            self.put(f"key-{number}", "x")
        self.cluster.run(0.5)
        self.assertEqual(self.sessions(), dict.fromkeys((1, 2, 3), 4))
        for _ in range(5):
            self.cluster.run(1.0)
            self.put("key-0", "x")
        self.cluster.run(0.5)
        self.assertEqual(self.sessions(), dict.fromkeys((1, 2, 3), 1))
        self.cluster.run(5.0)
        self.assertEqual(self.sessions(), dict.fromkeys((1, 2, 3), 0))
        self.put("key-0", "y")
        self.assertEqual(self.get("key-0"), b"y")

    def test_another_leader(self) -> None:
        """The next leader removes sessions that were opened under the previous one."""
        self.patch(runner, "IDLE_MS", 3000)
        for number in range(8):
            self.put(f"key-{number}", "x")
        self.cluster.crash(1)
        self.cluster.run(10.0)
        self.assertEqual(self.sessions(), {2: 0, 3: 0})

    def test_a_full_disk(self) -> None:
        """S2: nothing is proposed while the disk is full."""
        self.patch(runner, "IDLE_MS", 1000)
        self.put("key-0", "x")
        for disk in self.cluster.disks.values():
            disk.problem = DiskFull("the disk is full")
        self.cluster.run(5.0)
        self.assertEqual(self.cluster.fatal_errors, {})
        for disk in self.cluster.disks.values():
            disk.problem = None
        self.cluster.run(10.0)
        self.assertEqual(self.sessions(), dict.fromkeys((1, 2, 3), 0))
        self.put("key-0", "y")
