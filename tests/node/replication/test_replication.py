"""Clusters with several replicas of each partition. Answered writes are never lost, and requests go
on, when nodes are killed, frozen or cut off."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import Any

from twisted.internet.defer import Deferred, fail
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client import Client
from kvtwist.core.cluster.groups import META, group_of
from kvtwist.core.raft import Entry, EntryKind, Message, Role
from kvtwist.core.raft.message_check import TERMS_AHEAD_MAX
from kvtwist.core.raft.messages import AppendRequest, Heartbeat, HigherTerm, TimeoutNow
from kvtwist.core.state.commands import NO_SESSION, SinglePut
from kvtwist.core.state.fields import UnknownKind
from kvtwist.errors import (
    DiskFull,
    KvtwistError,
    NotDone,
    NotLeader,
    OutcomeUnknown,
    StoreDamaged,
    TooLarge,
    Unavailable,
)
from kvtwist.node.limits import Limits
from kvtwist.node.replication.driving.batches import BatchReceipt
from kvtwist.node.replication.driving.replica import Replica
from kvtwist.node.replication.log import proposals
from kvtwist.node.replication.raft_partitions import RaftPartitions
from kvtwist.node.replication.serving.partition import Partition
from kvtwist.service import Node
from kvtwist.storage.engine import Batch
from kvtwist.testing.network import Host
from tests.cluster import CLIENT_IP, ip_of
from tests.durable import DurableCase, DurableCluster, replicas_of
from tests.inside import partitions_of

PARTITIONS = 8
ELECTION_SECONDS = 2.0
"""In which a majority has a leader again, at the latest."""
STEADY_SECONDS = 8.0
"""In which every owner leads again, and all is quiet."""


class ReplicationCase(DurableCase):
    size = 3
    partitions = PARTITIONS

    def setUp(self) -> None:
        super().setUp()
        self.cluster.run(STEADY_SECONDS)

    # -- what a user does -------------------------------------------------------------------------

    def fill(self, count: int = 40) -> dict[str, bytes]:
        wanted = {f"key-{number}": b"%d" % number for number in range(count)}
        self.result(self.client.put_many(wanted))
        return wanted

    def assert_has(self, wanted: dict[str, bytes]) -> None:
        for key, value in wanted.items():
            self.assertEqual(self.get(key), value)

    def client_without(self, number: int) -> Client:
        """A client that knows all nodes but *number*."""
        others = [each for each in range(1, self.size + 1) if each != number]
        client = self.cluster.client(*others)
        self.enterContext(self.cluster.network.cut(CLIENT_IP, ip_of(number)))
        return client

    # -- what is done to nodes --------------------------------------------------------------------

    def send_entry(self, leader: int, number: int, key: str, data: bytes) -> None:
        """Send a node an entry with *data*, as if *leader* had committed it in a later term."""
        replica, sender = self.replica(number, key), self.replica(leader, key).raft.replica
        raft, log = replica.raft, replica.raft.log
        last, term = raft.last_index, raft.term + 1
        entries = (Entry(last + 1, term, EntryKind.DATA, data),)
        message = AppendRequest(
            sender, raft.replica, term, last, log.last_term, entries, commit=last + 1
        )
        self.replicas(number).step(replica.group, message)

    def host(self, number: int) -> Host:
        return self.cluster.network.host(ip_of(number))

    def partitions_of(self, number: int) -> RaftPartitions:
        partitions = partitions_of(self.cluster.nodes[number])
        assert isinstance(partitions, RaftPartitions)
        return partitions

    def partition_of(self, key: str) -> int:
        topology = next(iter(self.cluster.nodes.values())).cluster.founded()
        return topology.partition_of(key.encode())

    def replica(self, number: int, key: str) -> Replica:
        return self.partitions_of(number).replicas.replica(group_of(self.partition_of(key)))

    def leader_of(self, key: str) -> int:
        """The node that leads *key*'s partition in the highest term."""
        all_of = [
            (replica.raft.term, number)
            for number in self.cluster.nodes
            if (replica := self.held(number, key)) is not None and replica.leads
        ]
        return max(all_of)[1]

    def held(self, number: int, key: str) -> Replica | None:
        return self.partitions_of(number).replicas.all().get(group_of(self.partition_of(key)))

    def read_at(self, number: int, key: str) -> Deferred[Any]:
        """Read from this node's replica only."""
        try:
            return self.leading_replica(number, key).read(key.encode())
        except KvtwistError:
            return fail(Failure())

    def written_at(self, number: int, key: str, value: bytes) -> Deferred[Any]:
        """Propose a write to this node's replica only."""
        return self.leading_replica(number, key).propose(
            lambda stamp_ms: SinglePut(stamp_ms, 1, NO_SESSION, 0, 0, key.encode(), value, 0)
        )

    def leading_replica(self, number: int, key: str) -> Partition:
        """The node's replica, which must be the leader.

        :raises NotLeader: when it is not.
        """
        return self.partitions_of(number).leading_replica(self.partition_of(key))

    @contextmanager
    def cuts(self, *pairs: tuple[int, int]) -> Iterator[None]:
        with ExitStack() as stack:
            for one, other in pairs:
                stack.enter_context(self.cluster.network.cut(ip_of(one), ip_of(other)))
            yield

    def terms(self) -> dict[tuple[int, int], int]:
        return {
            (number, group): replica.raft.term
            for number in self.cluster.nodes
            for group, replica in self.partitions_of(number).replicas.all().items()
        }


class KilledTests(ReplicationCase):
    def test_a_leader(self) -> None:
        """After `kill -9` of the leader no write is lost, and requests are answered in time."""
        wanted = self.fill()
        key = "key-1"
        self.cluster.crash(self.leader_of(key))
        self.cluster.run(ELECTION_SECONDS)
        self.assert_has(wanted)
        self.put(key, "new")
        self.assertEqual(self.get(key), b"new")

    def test_one_after_the_other(self) -> None:
        """Each node is killed and restarted in turn. A restarted node gets what it has missed."""
        wanted = self.fill()
        for number in (1, 2, 3, 1):
            self.cluster.crash(number)
            self.cluster.run(ELECTION_SECONDS)
            self.put("key-1", f"{number}")
            wanted["key-1"] = b"%d" % number
            self.cluster.start_node(number)
            self.cluster.run(STEADY_SECONDS)
            self.client = self.cluster.client()
            self.assert_has(wanted)

    def test_all_at_once(self) -> None:
        """After a power cut of all nodes, each answered write is there."""
        wanted = self.fill()
        self.put("last", "one")
        for number in (1, 2, 3):
            self.cluster.crash(number)
        self.cluster.start()
        self.cluster.run(STEADY_SECONDS)
        self.client = self.cluster.client()
        self.assert_has(wanted | {"last": b"one"})

    def test_a_majority_is_needed(self) -> None:
        """A single node of three answers no writes, because its data may be old."""
        self.put("k", "1")
        for number in [each for each in (1, 2, 3) if each != self.leader_of("k")]:
            self.cluster.crash(number)
        error = self.assertRaises(KvtwistError, self.put, "k", "2")
        self.assertIsInstance(error, (OutcomeUnknown, NotDone))
        self.assertRaises(KvtwistError, self.get, "k")


class FrozenTests(ReplicationCase):
    def test_reads_at_a_thawed_leader_are_never_stale(self) -> None:
        """R5: a leader is frozen, and another one is elected and accepts a write. The first one
        must not answer waiting reads from its old data."""
        self.put("k", "old")
        frozen = self.leader_of("k")
        self.host(frozen).freeze()
        answers: list[Any] = []

        def ask() -> None:
            self.read_at(frozen, "k").addBoth(answers.append)

        self.host(frozen).callLater(0, ask)
        self.cluster.run(ELECTION_SECONDS)
        self.client = self.client_without(frozen)
        self.put("k", "new")
        self.assertNotEqual(self.leader_of("k"), frozen)
        self.host(frozen).callLater(0, ask)
        self.cluster.run(1.0)
        self.assertEqual(answers, [])
        self.host(frozen).thaw()
        ask()
        self.cluster.run(3.0)
        self.assertEqual(len(answers), 3)
        for answer in answers:
            if not isinstance(answer, Failure):
                self.assertEqual(answer["value"], b"new")
        self.assertIsInstance(answers[0], Failure)

    def test_a_leader(self) -> None:
        """When the leader is frozen, another node leads. When it goes on, it follows first, and
        then leads again what it owns."""
        wanted = self.fill()
        owner = self.leader_of("key-1")
        self.host(owner).freeze()
        self.cluster.run(ELECTION_SECONDS)
        self.client = self.client_without(owner)
        self.put("key-1", "new")
        self.assertNotEqual(self.leader_of("key-1"), owner)
        self.host(owner).thaw()
        self.cluster.run(2 * STEADY_SECONDS)
        self.assertEqual(self.leader_of("key-1"), owner)
        self.assert_has(wanted | {"key-1": b"new"})

    def test_how_long_writes_wait(self) -> None:
        """The node that led most partitions is frozen. Writes to all of them go on within 0.9
        seconds: the two others do not split the votes."""
        self.fill()
        clock = self.cluster.network.clock
        self.host(1).freeze()
        writes = [self.client.put(f"key-{number}", "new") for number in range(40)]
        frozen = clock.now
        for write in writes:
            self.result(write)
        self.assertLess(clock.now - frozen, 0.9)

    def test_a_silent_node_gets_no_requests(self) -> None:
        """A write is not forwarded to a frozen node. It waits for the next leader, and is done."""
        self.put("k", "old")
        frozen = self.leader_of("k")
        self.client = self.client_without(frozen)
        self.get("k")
        self.host(frozen).freeze()
        self.cluster.run(0.6)
        self.put("k", "new")
        self.assertEqual(self.get("k"), b"new")

    def test_for_a_moment(self) -> None:
        """A node that is frozen for less than an election timeout keeps its leaderships."""
        self.fill()
        before = self.terms()
        self.host(1).freeze()
        self.cluster.run(0.3)
        self.host(1).thaw()
        self.cluster.run(3.0)
        self.assertEqual(self.terms(), before)

    def test_a_frozen_node_reports_no_silence(self) -> None:
        """W7: a node that was frozen itself does not report the others as silent."""
        silent: list[str] = []
        liveness: Any = self.partitions_of(3)._host._liveness
        before, liveness._on_silent = liveness._on_silent, silent.append
        self.host(3).freeze()
        self.cluster.run(20.0)
        self.host(3).thaw()
        self.cluster.run(3.0)
        self.assertEqual(silent, [])
        liveness._on_silent = before


class CutTests(ReplicationCase):
    """R9: a majority whose nodes reach each other serves requests, whatever else is cut."""

    def both(self, key: str) -> None:
        self.cluster.run(ELECTION_SECONDS)
        self.put(key, "new")
        self.assertEqual(self.get(key), b"new")

    def test_a_leader_cut_off(self) -> None:
        """A leader that is cut off steps down. The two others elect a new one."""
        self.put("k", "1")
        leader = self.leader_of("k")
        others = [each for each in (1, 2, 3) if each != leader]
        with self.cuts(*((leader, other) for other in others)):
            self.client = self.client_without(leader)
            self.both("k")
            self.assertFalse(self.replica(leader, "k").leads)
        self.cluster.run(STEADY_SECONDS)
        self.assertEqual(self.get("k"), b"new")

    def test_one_link_of_three(self) -> None:
        """The leader and one follower cannot reach each other, and the third node reaches both. One
        leader stays, and terms do not rise."""
        self.put("k", "1")
        leader = self.leader_of("k")
        other = next(each for each in (1, 2, 3) if each != leader)
        with self.cuts((leader, other)):
            self.both("k")
            self.cluster.run(10.0)
            before = self.replica(leader, "k").raft.term
            self.cluster.run(20.0)
            self.assertLessEqual(self.replica(leader, "k").raft.term, before)
            self.both("k")

    def test_a_deposed_leader_does_not_leave_its_callers_waiting(self) -> None:
        """Writes at a deposed leader end long before their deadline. Their outcome is unknown,
        since a majority may still get the entry."""
        self.put("k", "1")
        leader = self.leader_of("k")
        with self.cuts(*((leader, each) for each in (1, 2, 3) if each != leader)):
            ended: list[Any] = []
            self.written_at(leader, "k", b"lost").addBoth(ended.append)
            self.read_at(leader, "k").addBoth(ended.append)
            self.cluster.run(2.5)
            self.assertEqual(len(ended), 2)
            outcomes = {type(each.value) for each in ended}
            self.assertIn(OutcomeUnknown, outcomes)
        self.cluster.run(STEADY_SECONDS)
        self.assertIn(self.get("k"), (b"1", b"lost"))
        self.put("k", "2")
        self.assertEqual(self.get("k"), b"2")


class FiveTests(CutTests):
    """R9 with five nodes, and each partition on three of them."""

    size = 5

    def row(self, key: str) -> list[int]:
        topology = self.cluster.nodes[1].cluster.founded()
        row = topology.placement.replicas[self.partition_of(key)]
        return [int(name.removeprefix("node-")) for name in row]

    def test_a_leader_cut_off(self) -> None:
        """The leader is cut off from all other nodes."""
        self.put("k", "1")
        leader = self.leader_of("k")
        others = [each for each in range(1, 6) if each != leader]
        with self.cuts(*((leader, other) for other in others)):
            self.client = self.client_without(leader)
            self.both("k")
        self.cluster.run(STEADY_SECONDS)
        self.assertEqual(self.get("k"), b"new")

    def test_one_link_of_three(self) -> None:
        """The two followers of a leader reach each other only through it."""
        self.put("k", "1")
        leader = self.leader_of("k")
        one, other = [each for each in self.row("k") if each != leader]
        with self.cuts((one, other)):
            self.both("k")
            before = self.replica(leader, "k").raft.term
            self.cluster.run(20.0)
            self.assertEqual(self.replica(leader, "k").raft.term, before)

    def test_a_deposed_leader_does_not_leave_its_callers_waiting(self) -> None:
        """Each node reaches only its two neighbours in a ring. Partitions whose nodes are next to
        each other have a majority, and serve requests."""
        ring = [(1, 3), (1, 4), (2, 4), (2, 5), (3, 5)]
        near = {frozenset((at, at % 5 + 1)) for at in range(1, 6)}
        keys = [f"key-{at}" for at in range(60)]
        served = [
            key
            for key in keys
            if sum(pair <= set(self.row(key)) for pair in near) == 2  # in a row
        ]
        self.assertGreater(len(served), 5)
        with self.cuts(*ring):
            self.cluster.run(2 * ELECTION_SECONDS)
            for key in served[:6]:
                self.assertEqual(sum(self.has_quorum(number, key) for number in self.row(key)), 1)
        self.cluster.run(STEADY_SECONDS)
        for key in served[:6]:
            self.put(key, "after")
            self.assertEqual(self.get(key), b"after")

    def has_quorum(self, number: int, key: str) -> bool:
        """Whether that node leads, and a majority can confirm it."""
        replica = self.replica(number, key)
        if not replica.leads:
            return False
        outcome: list[Any] = []
        replica.partitions[0].read(b"x").addBoth(outcome.append)
        self.cluster.run(0.5)
        return outcome == [None]


class QuiescentTests(ReplicationCase):
    """R18: quiescent groups send no messages, and still notice when their leader is gone."""

    def setUp(self) -> None:
        super().setUp()
        self.put("k", "1")
        self.cluster.run(5.0)
        for number in (1, 2, 3):
            self.assertTrue(self.replica(number, "k").raft.is_quiescent, number)

    def test_the_leaders_node_is_killed(self) -> None:
        """The partition gets a new leader, although no request arrives."""
        leader = self.leader_of("k")
        self.cluster.crash(leader)
        self.cluster.run(ELECTION_SECONDS)
        self.assertNotEqual(self.leader_of("k"), leader)
        self.assertEqual(self.get("k"), b"1")

    def test_the_leaders_node_is_frozen(self) -> None:
        """The partition gets a new leader, although no connection is lost."""
        leader = self.leader_of("k")
        self.host(leader).freeze()
        self.cluster.run(ELECTION_SECONDS)
        self.assertNotEqual(self.leader_of("k"), leader)

    def test_a_leader_is_gone_and_its_node_is_alive(self) -> None:
        """A group has lost its leader, because that node has loaded its replicas again. The
        node heartbeats of the node do not count as the leader's, and the group elects a new one."""
        leader = self.leader_of("k")
        replicas = self.partitions_of(leader).replicas
        replicas.restart([*replicas.all()])
        self.assertFalse(self.replica(leader, "k").leads)
        self.cluster.run(ELECTION_SECONDS)
        self.assertIs(self.replica(self.leader_of("k"), "k").raft.role, Role.LEADER)
        self.put("k", "2")
        self.assertEqual(self.get("k"), b"2")

    def test_quiescent_groups_send_nothing(self) -> None:
        """256 quiescent groups cause no Raft messages."""
        sent: list[object] = []
        for number in (1, 2, 3):
            self.patch(
                self.partitions_of(number).replicas.replica(group_of(0)),
                "_send",
                lambda group, message: sent.append(message),
            )
        self.cluster.run(5.0)
        self.assertEqual(sent, [])


class OrderlyTests(ReplicationCase):
    def test_rolling_restart(self) -> None:
        """T11: nodes that are restarted one after the other hand over their leaderships first. A
        client with default settings sees no error, and no write is lost."""
        outcomes: list[Any] = []
        last: dict[str, str] = {}
        for number in (1, 2, 3):
            stopping = self.cluster.nodes[number].stopService()
            self.write(outcomes, last, f"{number}-stop", until=stopping)
            self.cluster.network.crash(ip_of(number))
            self.write(outcomes, last, f"{number}-away")
            self.cluster.start_node(number)
            for step in range(8):
                self.write(outcomes, last, f"{number}-back-{step}")
        self.assertGreater(len(outcomes), 100)
        errors = [each.value for each in outcomes if isinstance(each, Failure)]
        self.assertEqual(errors, [])
        self.assert_has({key: value.encode() for key, value in last.items()})

    def write(
        self,
        outcomes: list[Any],
        last: dict[str, str],
        what: str,
        until: Deferred[None] | None = None,
    ) -> None:
        """Write for a second; longer, until *until* has fired."""
        for step in range(60):
            if step >= 10 and (until is None or until.called):
                return
            key = f"key-{step % 10}"
            value = f"{what}-{step}"
            last[key] = value
            self.client.put(key, value).addBoth(outcomes.append)
            self.cluster.run(0.1)

    def test_a_full_disk_hands_over(self) -> None:
        """S2: a leader with a full disk hands over, so writes go on."""
        self.put("k", "1")
        full = self.leader_of("k")
        disk = self.cluster.disks[full]
        disk.problem = DiskFull("the disk is full")
        outcome: list[Any] = []
        self.client.put("k", "2").addBoth(outcome.append)
        self.cluster.run(6.0)
        self.assertEqual(len(outcome), 1)
        self.assertNotEqual(self.leader_of("k"), full)
        self.put("k", "3")
        self.assertEqual(self.get("k"), b"3")
        self.cluster.run(20.0)
        self.assertNotEqual(self.leader_of("k"), full)
        disk.problem = None
        self.cluster.run(3 * STEADY_SECONDS)
        self.assertEqual(self.leader_of("k"), full)
        self.assertEqual(self.get("k"), b"3")
        self.assertEqual(self.cluster.fatal_errors, {})

    def test_a_full_disk_hands_over_later(self) -> None:
        """At first no follower is ready to take over. The leader has no write that waits for its
        disk, so Raft does not make it step down."""
        self.put("k", "1")
        full = self.leader_of("k")
        not_ready = self.patch(Replica, "hand_over", lambda *_: False)
        self.cluster.disks[full].problem = DiskFull("the disk is full")
        self.put(next(key for key in "abcdefghij" if self.leader_of(key) != full), "2")
        self.cluster.run(6.0)
        not_ready.restore()
        self.cluster.run(2.0)
        self.assertNotEqual(self.leader_of("k"), full)
        self.put("k", "3")

    def test_the_owner_leads_again(self) -> None:
        """An owner that returns leads its partitions again. Each partition has one leader."""
        self.cluster.crash(2)
        self.cluster.run(ELECTION_SECONDS)
        self.cluster.start_node(2)
        self.cluster.run(2 * STEADY_SECONDS)
        topology = self.cluster.nodes[1].cluster.founded()
        for partition in range(PARTITIONS):
            leads = [
                f"node-{number}"
                for number in (1, 2, 3)
                if self.partitions_of(number).leads(partition)
            ]
            self.assertEqual(leads, [topology.owner(partition).name])

    def test_a_follower_proposes_nothing(self) -> None:
        """`NOT_LEADER` means that nothing was done."""
        self.put("k", "1")
        other = next(each for each in (1, 2, 3) if each != self.leader_of("k"))
        before = self.replica(other, "k").raft.last_index
        error = self.assertRaises(NotLeader, self.written_at, other, "k", b"2")
        self.assertEqual(error.leader, f"node-{self.leader_of('k')}")
        self.assertEqual(self.replica(other, "k").raft.last_index, before)


class InvalidMessageTests(ReplicationCase):
    """Invalid messages from one member stop no node."""

    def test_an_invalid_message(self) -> None:
        """An invalid message is dropped, and the other messages in the same box are not."""
        self.put("k", "1")
        leader = self.leader_of("k")
        here, other = [each for each in (1, 2, 3) if each != leader]
        replica, replicas = self.replica(here, "k"), self.partitions_of(here).replicas
        sender = self.replica(other, "k").raft.replica
        me, term = replica.raft.replica, replica.raft.term
        replicas.step(replica.group, Heartbeat(sender, me, term, 0))
        replicas.step(replica.group, AppendRequest(sender, me, term + 1, 1, 99, (), 0))
        self.assertEqual(replicas.invalid_message_count, 2)
        self.assertEqual(replica.raft.term, term)
        self.cluster.run(3.0)
        self.assertEqual(self.leader_of("k"), leader)
        self.put("k", "2")
        self.assertEqual(self.get("k"), b"2")
        self.assertEqual(self.cluster.fatal_errors, {})

    def test_an_entry_that_cannot_be_decoded(self) -> None:
        """A replica refuses an entry that it cannot decode, before the entry is in the log. So it
        stops no node and no partition."""
        wanted = self.fill()
        leader = self.leader_of("key-1")
        for number in [each for each in (1, 2, 3) if each != leader]:
            last = self.replica(number, "key-1").raft.last_index
            for data in (b"\xff\xff", b"\1\1", b""):
                self.send_entry(leader, number, "key-1", data)
            self.assertEqual(self.replica(number, "key-1").raft.last_index, last)
            self.assertEqual(self.replicas(number).invalid_message_count, 3)
        self.put("key-1", "new")
        self.cluster.run(1.0)
        self.assertEqual(self.cluster.fatal_errors, {})
        self.assert_has(wanted | {"key-1": b"new"})

    def test_the_highest_term(self) -> None:
        """After a message with the highest possible term, and after a restart, a partition still
        elects a leader."""
        self.put("k", "1")
        for number in (1, 2, 3):
            replica = self.replica(number, "k")
            sender = next(each for each in (1, 2, 3) if each != replica.raft.replica)
            message = HigherTerm(sender, replica.raft.replica, (1 << 63) - 1)
            self.partitions_of(number).replicas.step(replica.group, message)
        self.cluster.run(ELECTION_SECONDS)
        self.put("k", "2")
        for number in (1, 2, 3):
            self.cluster.crash(number)
        self.cluster.start()
        self.cluster.run(STEADY_SECONDS)
        self.client = self.cluster.client()
        self.assertEqual(self.get("k"), b"2")
        self.put("k", "3")

    def raise_term(self, number: int, steps: int) -> None:
        """Send a node *steps* messages, each with the highest term that it accepts."""
        replica = self.replica(number, "k")
        raft = replica.raft
        sender = next(each for each in (1, 2, 3) if each != raft.replica)
        for _ in range(steps):
            message = HigherTerm(sender, raft.replica, raft.term + TERMS_AHEAD_MAX)
            self.replicas(number).step(replica.group, message)

    def test_terms_that_are_far_apart(self) -> None:
        """Replicas whose terms were moved far apart by forged messages agree on a leader again."""
        self.put("k", "1")
        for number in (1, 2, 3):
            self.raise_term(number, 2 * number)
        self.cluster.run(4 * ELECTION_SECONDS)
        self.put("k", "2")
        self.assertEqual(self.get("k"), b"2")

    def test_a_node_that_missed_a_million_terms(self) -> None:
        """A node that was away while the term rose by a million takes part again."""
        self.put("k", "1")
        self.cluster.crash(3)
        self.raise_term(1, 2)
        self.raise_term(2, 2)
        self.cluster.run(ELECTION_SECONDS)
        self.put("k", "2")
        self.cluster.start_node(3)
        self.cluster.run(STEADY_SECONDS)
        applied = {self.replica(number, "k").applied_index for number in (1, 2, 3)}
        self.assertEqual(len(applied), 1)

    def test_an_entry_that_is_too_long(self) -> None:
        """An entry that is too long for a message is refused. Otherwise it would be sent again and
        again, and no later entry would be committed."""
        self.patch(proposals, "ENTRY_BYTES_MAX", 10_000)
        self.put("k", "1")
        error = self.assertRaises(TooLarge, self.put, "k", "v" * 10_000)
        self.assertEqual((error.setting, error.limit), ("box_bytes_max", 10_000))
        self.put("k", "v" * 9_000)
        self.assertEqual(self.get("k"), b"v" * 9_000)


def applied_at(node: Node, partition: int) -> int:
    """The last entry that a node has applied in a partition."""
    return replicas_of(node).replica(group_of(partition)).applied_index


class StoppedTests(ReplicationCase):
    """A replica that fails stops alone. Its node and all partitions go on."""

    def setUp(self) -> None:
        super().setUp()
        self.wanted = self.fill()
        self.cluster.run(STEADY_SECONDS)  # all groups are quiescent

    def stop_replica(self, number: int, key: str, method: str = "tick") -> Replica:
        """Make a node's replica of *key*'s partition fail at its next step."""
        replica = self.replica(number, key)

        def fail(*_: object) -> None:
            raise AssertionError("half done")

        self.patch(replica, method, fail)
        return replica

    def assert_stopped(self, number: int, replica: Replica) -> None:
        """Only this replica has stopped, and no node has failed."""
        self.assertEqual(self.cluster.fatal_errors, {})
        replicas = self.partitions_of(number).replicas
        self.assertEqual(replicas.stopped(), {replica.group: replica})
        self.assertEqual(len(replicas.all()), PARTITIONS)  # and the meta group's
        self.assertEqual(len(self.flushLoggedErrors(AssertionError)), 1)

    def test_a_follower(self) -> None:
        """A follower that fails stays stopped until its node is restarted."""
        leader = self.leader_of("key-1")
        here = next(each for each in (1, 2, 3) if each != leader)
        replica = self.stop_replica(here, "key-1", "step")
        self.put("key-1", "new")
        self.cluster.run(1.0)
        self.assert_stopped(here, replica)
        self.assertEqual(self.leader_of("key-1"), leader)
        self.assert_has(self.wanted | {"key-1": b"new"})
        self.cluster.crash(here)
        self.cluster.start_node(here)
        self.cluster.run(STEADY_SECONDS)
        self.client = self.cluster.client(here)
        self.assert_has(self.wanted | {"key-1": b"new"})
        self.assertEqual(self.replicas(here).stopped(), {})

    def test_the_leader_of_a_quiescent_group(self) -> None:
        """When the leader of a quiescent group fails, the followers elect a new one, although the
        node of the old one is alive."""
        leader = self.leader_of("key-1")
        self.assertTrue(self.replica(leader, "key-1").raft.is_quiescent)
        replica = self.stop_replica(leader, "key-1")
        self.cluster.run(ELECTION_SECONDS)
        self.assert_stopped(leader, replica)
        self.assertNotEqual(self.leader_of("key-1"), leader)
        self.cluster.run(3 * STEADY_SECONDS)  # nor is it ever asked to lead again
        self.client = self.cluster.client(leader)  # which brings all requests to the others
        self.put("key-1", "new")
        self.assert_has(self.wanted | {"key-1": b"new"})

    def test_the_first_request_for_an_election_is_lost(self) -> None:
        """The stopped leader's node asks again, so the partition still gets a new leader."""
        leader = self.leader_of("key-1")
        replica = self.replica(leader, "key-1")
        send, sent = replica._send, []

        def send_all_but_the_first(group: int, message: Message) -> None:
            sent.append(message)
            if len(sent) > 1:
                send(group, message)

        self.patch(replica, "_send", send_all_but_the_first)
        self.stop_replica(leader, "key-1")
        self.cluster.run(ELECTION_SECONDS)
        self.assert_stopped(leader, replica)
        self.assertNotEqual(self.leader_of("key-1"), leader)
        self.assertEqual({type(each) for each in sent}, {TimeoutNow})
        self.assertEqual(len({each.to for each in sent}), len(sent))

    def test_waiting_requests_fail_at_once(self) -> None:
        """Requests that wait for the stopped replica end at once: writes with an unknown outcome,
        reads as not done."""
        leader = self.leader_of("key-1")
        ended: list[Any] = []
        with self.cuts(*((leader, each) for each in (1, 2, 3) if each != leader)):
            self.written_at(leader, "key-1", b"new").addBoth(ended.append)
            self.read_at(leader, "key-1").addBoth(ended.append)
            self.cluster.run(0.1)
            self.assertEqual(ended, [])
            replica = self.stop_replica(leader, "key-1")
            self.cluster.run(0.1)
            self.assertEqual([type(each.value) for each in ended], [OutcomeUnknown, Unavailable])
            for each in ended:
                self.assertIn("the replica has stopped", str(each.value))
        self.assert_stopped(leader, replica)

    def test_the_meta_group(self) -> None:
        """When the replica of the meta group fails, partitions and node go on."""
        replicas = self.replicas(2)
        meta = replicas.replica(META)

        def fail(*_: object) -> None:
            raise AssertionError("half done")

        self.patch(meta, "tick", fail)
        self.cluster.run(0.2)
        self.assert_stopped(2, meta)
        self.client = self.cluster.client(2)
        self.put("key-1", "new")
        self.assert_has(self.wanted | {"key-1": b"new"})

    def test_nothing_half_done_is_written(self) -> None:
        """What a failed replica has put into a batch is not written. The writes of other replicas
        are."""
        leader = self.leader_of("key-1")
        here = next(each for each in (1, 2, 3) if each != leader)
        replica = self.replica(here, "key-1")
        take = replica.collect_writes

        def fail(batch: Batch) -> BatchReceipt | None:
            take(batch)
            batch.put(b"half", b"done")
            raise AssertionError("half done")

        self.patch(replica, "collect_writes", fail)
        self.client.put_many(dict.fromkeys(self.wanted, "new"))
        self.cluster.run(2.0)
        self.assert_stopped(here, replica)
        self.assertIsNone(self.partitions_of(here)._store._engine.get(b"half"))
        self.assert_has(dict.fromkeys(self.wanted, b"new"))

    def test_an_unreadable_entry_that_is_on_the_disk_already(self) -> None:
        """A node starts although one of its logs has an entry that cannot be decoded. The replica
        stops again, and gets a new replica without this entry."""
        self.patch(Replica, "_append", lambda self, request: self.raft.step(request))  # unread
        leader = self.leader_of("key-1")
        here = next(each for each in (1, 2, 3) if each != leader)
        group = self.replica(here, "key-1").group
        self.send_entry(leader, here, "key-1", b"\xff\xff")
        self.cluster.run(0.1)
        self.cluster.crash(here)
        self.cluster.start_node(here)
        self.cluster.run(1.0)
        self.assertEqual(list(self.replicas(here).stopped()), [group])
        self.assertEqual(len(self.flushLoggedErrors(UnknownKind)), 2)
        self.put("key-1", "new")
        self.cluster.run(2 * STEADY_SECONDS)
        self.assertEqual(self.replicas(here).stopped(), {})
        self.assertEqual(self.replica(here, "key-1").raft.replica, 4)
        self.client = self.cluster.client(here)
        self.assert_has(self.wanted | {"key-1": b"new"})
        self.assertEqual(self.cluster.fatal_errors, {})

    def test_a_damaged_record(self) -> None:
        """S3: a damaged record is never returned. The other replicas have it too, and serve it."""
        leader = self.leader_of("key-1")
        self.cluster.go_cold(leader)
        engine = self.partitions_of(leader)._store._engine
        self.patch(engine, "get_many", self.damaged)
        self.assertEqual(self.get("key-1"), self.wanted["key-1"])
        self.assertEqual(len(self.replicas(leader).stopped()), 1)
        self.assertEqual(self.cluster.fatal_errors, {})
        self.flushLoggedErrors(StoreDamaged)

    def damaged(self, keys: Sequence[bytes]) -> list[bytes | None]:
        raise StoreDamaged("a checksum is wrong")


class LimitTests(SynchronousTestCase):
    """Each node has its own limits, but all must accept the same log."""

    def cluster(self, *limits: Limits) -> DurableCluster:
        cluster = DurableCluster(len(limits), 4)
        for number, each in enumerate(limits, start=1):
            cluster.start_node(number, limits=each)
        cluster.run(STEADY_SECONDS)
        return cluster

    def test_small_limits(self) -> None:
        """Nodes with low limits for values still send a follower all entries that it has missed."""
        small = Limits(value_bytes_max=1 << 10)
        cluster = self.cluster(small, small, small)
        cluster.crash(2)
        cluster.run(ELECTION_SECONDS)
        client = cluster.client(1, 3)
        for _ in range(4):
            wanted = {f"{{t}}{number}": bytes(1000) for number in range(120)}
            cluster.network.result_of(client.put_many(wanted))
        cluster.start_node(2, limits=small)
        cluster.run(STEADY_SECONDS)
        applied = {
            number: applied_at(node, node.cluster.founded().partition_of(b"{t}"))
            for number, node in cluster.nodes.items()
        }
        self.assertEqual(len(set(applied.values())), 1, applied)

    def test_a_follower_with_lower_limits(self) -> None:
        """A follower accepts entries over its own limit for values. Otherwise the group would stop
        when the third node is gone."""
        less = Limits(value_bytes_max=1 << 10, held_bytes_max=1 << 19)
        cluster = self.cluster(Limits(), less, Limits())
        key = cluster.key_of(1)
        client = cluster.client(1, 3)
        cluster.crash(3)
        cluster.run(ELECTION_SECONDS)
        value = bytes(3 << 20)
        cluster.network.result_of(client.put(key, value))
        partition = cluster.nodes[1].cluster.founded().partition_of(key.encode())
        cluster.run(1.0)
        self.assertEqual(
            applied_at(cluster.nodes[2], partition), applied_at(cluster.nodes[1], partition)
        )
