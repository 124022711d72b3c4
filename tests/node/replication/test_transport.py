"""Messages between nodes: which ones are accepted, how they are sent, and which nodes are
silent."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from random import Random
from typing import Any, cast

from twisted.internet.task import Clock
from twisted.logger import capturedLogs, formatEvent
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.address import Address
from kvtwist.core.cluster.groups import group_of
from kvtwist.core.cluster.topology import BootstrapRecord, ClusterSettings, Member
from kvtwist.core.raft import Entry, EntryKind, Message
from kvtwist.core.raft.messages import AppendRequest, AppendResponse, Heartbeat
from kvtwist.core.swim.members import SILENT_TICKS
from kvtwist.errors import MalformedRequest
from kvtwist.node.events import NodeEvents
from kvtwist.node.membership.liveness import NodeLiveness
from kvtwist.node.replication.messaging.bulk_link import BULK_TICKS, HUGE_BYTES, LARGE_BYTES
from kvtwist.node.replication.messaging.transport import (
    HOSTS_MAX,
    LARGE_BOX_CONNECTIONS_MAX,
    RaftTransport,
)
from kvtwist.wire.codecs.raft_codec import read_messages, write_messages
from kvtwist.wire.connection.connection import Connection
from kvtwist.wire.connection.limits import MEMBER_BOXES
from kvtwist.wire.handshake import Handshake
from tests.node.replication.groups import lone_rollback_detector

NAMES = ("node-1", "node-2", "node-3", "node-4")
MEMBERS = tuple(
    Member(name, f"{at:032x}", Address("10.0.0.1", 8000 + at)) for at, name in enumerate(NAMES)
)
TOPOLOGY = BootstrapRecord(
    MEMBERS, ClusterSettings(partitions=16, replicas=3, durable=True)
).topology()
GROUPS = TOPOLOGY.groups
CLUSTER = bytes.fromhex(TOPOLOGY.cluster_id)


class FakeLink:
    """A link to a member. It keeps what is sent."""

    def __init__(self, member: Member) -> None:
        self.connection: FakeConnection | None = FakeConnection(member.name, member.identity)
        self.told: list[dict[str, Any]] = []
        self.is_first_attempt = False

    def send_one_way(self, command: object, arguments: dict[str, Any]) -> bool:
        self.told.append(arguments)
        return True

    @property
    def items(self) -> list[tuple[int, Message]]:
        return [item for each in self.told for item in read_messages(each["messages"])]


class FakePeers:
    def __init__(self) -> None:
        self.controls = {each.address: FakeLink(each) for each in MEMBERS}
        self.bulks = {each.address: FakeLink(each) for each in MEMBERS}

    def on_change(self, notify: Callable[[Any], None]) -> None:
        self.changed = notify

    def control_to(self, address: Address) -> FakeLink:
        return self.controls[address]

    def bulk(self, address: Address) -> FakeLink:
        return self.bulks[address]


class FakeConnection:
    sends_large_one_way = False

    def __init__(self, name: str, identity: str, greets: bool = True) -> None:
        self.handshake = Handshake(name=name, identity=identity) if greets else None
        self.boxes: object = None
        self.lost: Callable[[object], None] = lambda _: None

    def set_box_limits(self, limits: object) -> None:
        self.boxes = limits

    def has_one_way_room(self, size_bytes: int) -> bool:
        return True

    def skip_run_queue(self) -> None: ...

    def when_lost(self, notify: Callable[[object], None]) -> None:
        self.lost = notify


class TransportCase(SynchronousTestCase):
    """The transport of node-1."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.peers = FakePeers()
        self.events = NodeEvents(Clock(), "node-1", lambda: 0.0)
        identity = TOPOLOGY.member("node-1").identity
        self.liveness = NodeLiveness(
            "node-1", identity, 1, self.events, lambda: 0.0, Random(1).random
        )
        self.transport = RaftTransport(
            "node-1",
            cast(Any, self.peers),
            self.events,
            self.liveness,
            lone_rollback_detector(0),
            self.clock.seconds,
        )
        self.came: list[tuple[int, Message]] = []
        self.silent: list[str] = []
        self.liveness.start(self.silent.append)
        self.transport.start(
            TOPOLOGY,
            lambda group, message: self.came.append((group, message)),
            lambda name: None,
            lambda name: None,
        )
        mine = [each for each in GROUPS.values() if each.replica_of("node-1") and each.id > 1]
        self.group = next(each for each in mine if each.replica_of("node-2"))
        self.me, self.other = self.at("node-1"), self.at("node-2")

    def at(self, name: str) -> int:
        replica = self.group.replica_of(name)
        assert replica is not None
        return replica

    def control(self, name: str = "node-2") -> FakeLink:
        return self.peers.controls[TOPOLOGY.member(name).address]

    def bulk(self, name: str = "node-2") -> FakeLink:
        return self.peers.bulks[TOPOLOGY.member(name).address]

    def add_connection(
        self,
        name: str = "node-2",
        identity: str | None = None,
        host: str = "10.0.0.2",
        greets: bool = True,
    ) -> Connection:
        known = identity or TOPOLOGY.member(name).identity
        connection = cast(Connection, FakeConnection(name, known, greets))
        self.transport.add_connection(connection, host)
        return connection

    def receive(
        self, connection: Connection, *items: tuple[int, Message], cluster: bytes = CLUSTER
    ) -> None:
        (payload,) = write_messages(items) or (b"",)
        self.transport.receive(
            connection, {"cluster": cluster, "messages": payload, "willing": True}
        )

    def heartbeat(self, sender: int | None = None, to: int | None = None) -> Heartbeat:
        return Heartbeat(sender or self.other, to or self.me, 1, 0)


class SenderTests(TransportCase):
    """R11: a message counts only if it comes from the member that has the sending replica."""

    def test_messages_of_a_member(self) -> None:
        """Messages of a member from its own replicas are accepted."""
        self.receive(self.add_connection(), (self.group.id, self.heartbeat()))
        self.assertEqual(self.came, [(self.group.id, self.heartbeat())])
        self.assertEqual(self.transport.dropped_message_count, 0)

    def test_messages_of_unknown_nodes(self) -> None:
        """All messages are dropped from a client, an unknown name, a member's name with another
        identity, and a connection without `Hello`."""
        for connection in (
            self.add_connection("", "0" * 32),
            self.add_connection("node-9", "0" * 32),
            self.add_connection("node-2", "f" * 32),
            self.add_connection("node-2", greets=False),
            self.add_connection("node-1"),
        ):
            self.receive(connection, (self.group.id, self.heartbeat()))
        self.assertEqual((self.came, self.transport.dropped_message_count), ([], 5))

    def test_what_is_said_later_changes_nothing(self) -> None:
        """A second `Hello` does not change which member a connection belongs to."""
        connection = self.add_connection()
        third = next(name for name in NAMES[2:] if self.group.replica_of(name))
        connection.handshake = Handshake(name=third, identity=TOPOLOGY.member(third).identity)
        self.transport.add_connection(connection, "10.0.0.2")
        self.receive(connection, (self.group.id, self.heartbeat(self.at(third))))
        self.assertEqual(self.came, [])
        self.receive(connection, (self.group.id, self.heartbeat()))
        self.assertEqual(len(self.came), 1)

    def test_messages_for_other_replicas(self) -> None:
        """Messages are dropped that come from or go to another node's replica, or belong to an
        unknown group. The other messages in the same box are accepted."""
        third = next(each for each in (1, 2, 3) if each not in (self.me, self.other))
        apart = next(
            each for each in GROUPS.values() if each.id > 1 and not each.replica_of("node-2")
        )
        self.receive(
            self.add_connection(),
            (self.group.id, self.heartbeat(sender=third)),
            (self.group.id, self.heartbeat(sender=9)),
            (self.group.id, self.heartbeat(to=third)),
            (apart.id, Heartbeat(1, 2, 1, 0)),
            (group_of(99), self.heartbeat()),
            (self.group.id, self.heartbeat()),
        )
        self.assertEqual(self.came, [(self.group.id, self.heartbeat())])
        self.assertEqual(self.transport.dropped_message_count, 5)

    def test_another_cluster(self) -> None:
        """Messages of another cluster are refused, although its groups have the same ids."""
        with self.assertRaises(MalformedRequest):
            self.receive(
                self.add_connection(), (self.group.id, self.heartbeat()), cluster=b"\0" * 16
            )
        self.assertEqual(self.came, [])

    def test_the_log_names_the_ip_address_of_each_member(self) -> None:
        """The log has each IP address of a member once. Very many addresses do not fill the log."""
        with capturedLogs() as events:
            self.add_connection("node-2", "f" * 32, host="10.0.0.9")
            self.add_connection(host="10.0.0.2")
            self.add_connection(host="10.0.0.2")
            self.add_connection(host="10.0.0.66")
        lines = [*map(formatEvent, events)]
        self.assertEqual(lines, ["node-2 connects from 10.0.0.2", "node-2 connects from 10.0.0.66"])
        with capturedLogs() as events:
            for number in range(100):
                self.add_connection(host=f"10.0.1.{number}")
        self.assertEqual(len(events), HOSTS_MAX - 2)


class LargeBoxTests(TransportCase):
    """An entry that a leader has accepted must get through, whatever the limits of this node
    are."""

    def boxes(self, *connections: Connection) -> list[bool]:
        return [cast(Any, each).boxes == MEMBER_BOXES for each in connections]

    def test_members_may_send_large_boxes(self) -> None:
        """Only members may send large boxes."""
        member, unknown_node, client = (
            self.add_connection(),
            self.add_connection("node-2", "f" * 32),
            self.add_connection("", "0" * 32),
        )
        self.assertEqual(self.boxes(member, unknown_node, client), [True, False, False])
        self.assertTrue(self.transport.accepts_large_boxes(member))
        self.assertFalse(self.transport.accepts_large_boxes(unknown_node))

    def test_only_on_a_few_connections(self) -> None:
        """Only the latest few connections of a member accept large boxes. Any program can learn a
        member's name and identity, and could fill the memory otherwise."""
        all_of = [self.add_connection() for _ in range(LARGE_BOX_CONNECTIONS_MAX + 2)]
        self.assertEqual(self.boxes(*all_of), [False] * 2 + [True] * LARGE_BOX_CONNECTIONS_MAX)
        cast(Any, all_of[-1]).lost(None)
        self.assertEqual(self.boxes(*all_of)[:3], [False, True, True])
        self.assertFalse(self.transport.accepts_large_boxes(all_of[-1]))


def append(group: int, to: int, sender: int, size_bytes: int, index: int = 1) -> Message:
    entry = Entry(index, 1, EntryKind.DATA, bytes(size_bytes))
    return AppendRequest(sender, to, 1, index - 1, 0, (entry,), 0)


class SendingTests(TransportCase):
    def append(self, size_bytes: int, index: int = 1) -> None:
        message = append(self.group.id, self.other, self.me, size_bytes, index)
        self.transport.send(self.group.id, message)

    def sizes(self, link: FakeLink) -> list[int]:
        return [
            sum(len(entry.data) for entry in message.entries)
            for _, message in link.items
            if isinstance(message, AppendRequest)
        ]

    def test_one_box_for_a_turn(self) -> None:
        """The messages of all groups for one node are sent in one box."""
        for group in GROUPS.values():
            me, other = group.replica_of("node-1"), group.replica_of("node-2")
            if me and other:
                self.transport.send(group.id, Heartbeat(me, other, 1, 0))
        self.assertEqual(self.control().told, [])
        self.transport.flush()
        self.assertEqual(len(self.control().told), 1)
        self.assertGreater(len(self.control().items), 5)
        self.transport.flush()
        self.assertEqual(len(self.control().told), 1)

    def test_large_appends_do_not_delay_heartbeats(self) -> None:
        """Large entries use the bulk link."""
        self.append(LARGE_BYTES + 1)
        self.transport.send(self.group.id, Heartbeat(self.me, self.other, 1, 0))
        self.transport.flush()
        self.assertEqual(self.sizes(self.bulk()), [LARGE_BYTES + 1])
        self.assertEqual(self.sizes(self.control()), [])
        self.assertEqual(len(self.control().items), 1)

    def test_nothing_overtakes_a_large_append(self) -> None:
        """Small entries after a large one use the bulk link too, so that they arrive in order."""
        self.append(LARGE_BYTES + 1)
        for index in (2, 3, 4):
            for _ in range(BULK_TICKS - 1):
                self.transport.tick()
            if index == 3:
                self.answer(1)
            self.append(index, index)
            self.transport.flush()
        self.assertEqual(self.sizes(self.bulk()), [LARGE_BYTES + 1, 2, 3])
        self.assertEqual(self.sizes(self.control()), [4])

    def answer(self, index: int, rejected: bool = False) -> None:
        response = AppendResponse(self.other, self.me, 1, index, rejected)
        [payload] = write_messages([(self.group.id, response)])
        arguments = {"cluster": CLUSTER, "messages": payload, "willing": True}
        self.transport.receive(self.add_connection(), arguments)

    def test_a_large_append_is_repeated_only_after_a_rejection(self) -> None:
        for number in range(3):
            if number == 2:
                self.answer(1, rejected=True)
            self.append(LARGE_BYTES + 1)
            self.transport.flush()
        self.assertEqual(self.sizes(self.bulk()), [LARGE_BYTES + 1, 0, LARGE_BYTES + 1])
        self.assertEqual(
            self.bulk().items[1][1], AppendRequest(self.me, self.other, 1, 1, 1, (), 0)
        )

    def test_one_huge_append_for_each_tick(self) -> None:
        for to in {each.id for each in self.group.replicas} - {self.me}:
            self.transport.send(self.group.id, append(self.group.id, to, self.me, HUGE_BYTES))
        for count in range(3):
            self.transport.flush()
            self.assertEqual(sum(len(each.told) for each in self.peers.bulks.values()), count)
            self.transport.tick()

    def test_repetitions_do_not_pile_up(self) -> None:
        connection = self.bulk().connection
        connection.has_one_way_room = lambda _: False
        for index in (1, 2) * 50:
            self.append(LARGE_BYTES + index, index)
            self.transport.flush()
        del connection.has_one_way_room
        connection.on_drained()
        self.assertEqual(self.sizes(self.bulk()), [LARGE_BYTES + 1, LARGE_BYTES + 2])

    def test_what_cannot_be_sent_is_not_kept(self) -> None:
        """A message for a node without a connection is dropped."""
        self.control().connection = None
        self.append(10)
        self.transport.flush()
        self.control().connection = FakeConnection("node-2", "")
        self.transport.flush()
        self.assertEqual(self.control().told, [])

    def test_an_unknown_replica(self) -> None:
        """A message for an unknown replica is dropped."""
        self.transport.send(self.group.id, Heartbeat(self.me, 9, 1, 0))
        self.transport.flush()
        for each in NAMES:
            self.assertEqual(self.control(each).told, [])


class SilenceTests(TransportCase):
    def ticks(self, count: int) -> None:
        for _ in range(count):
            self.clock.advance(0.05)
            self.transport.tick()

    def hear(self, *names: str, willing: bool | None = True) -> None:
        for name in names:
            self.transport.receive(
                self.add_connection(name), {"cluster": CLUSTER, "messages": b"", "willing": willing}
            )

    def test_node_heartbeats(self) -> None:
        """A node whose groups are all quiescent sends five node heartbeats a second."""
        self.ticks(20)
        self.assertEqual([each["messages"] for each in self.control().told], [b""] * 5)

    def test_heartbeats_of_a_busy_node(self) -> None:
        """A node that misses ticks sends its node heartbeats as often as other nodes."""
        for _ in range(5):
            self.clock.advance(0.2)
            self.transport.tick()
        self.assertEqual(len(self.control().told), 5)

    def test_node_heartbeats_leave_together(self) -> None:
        """A node heartbeat of one member makes this node send its own early, once, to all
        members."""
        self.ticks(1)
        self.hear("node-3")
        self.assertEqual(self.control().told, [])
        self.ticks(1)
        self.hear("node-3", "node-3", "node-4")
        self.assertEqual(len(self.control().told), 1)
        self.ticks(3)
        self.assertEqual(len(self.control().told), 1)

    def test_no_node_heartbeats_without_ticks(self) -> None:
        """A node whose ticks have ended does not go on to send node heartbeats with the others."""
        self.clock.advance(1.0)
        self.hear("node-3")
        self.assertEqual(self.control().told, [])

    def test_node_heartbeat_on_a_new_connection(self) -> None:
        """A member gets a node heartbeat as soon as it is connected."""
        self.peers.changed(self.control())
        self.assertEqual([each["messages"] for each in self.control().told], [b""])

    def test_a_silent_node(self) -> None:
        """A node is reported as silent once, after an election timeout. If it returns and becomes
        silent again, it is reported again."""
        self.hear("node-2", "node-3", "node-4")
        self.ticks(SILENT_TICKS - 1)
        self.hear("node-3", "node-4")
        self.assertEqual(self.silent, [])
        self.ticks(1)
        self.assertEqual(self.silent, ["node-2"])
        self.ticks(SILENT_TICKS - 2)
        self.assertEqual(self.silent, ["node-2"])
        self.assertEqual(self.liveness.alive_ticks("node-2"), 0)
        self.hear("node-2", "node-3", "node-4")
        self.ticks(SILENT_TICKS - 1)
        self.hear("node-3", "node-4")
        self.ticks(1)
        self.assertEqual(self.silent, ["node-2", "node-2"])

    def test_a_new_member(self) -> None:
        """The times of a member begin when it comes. Otherwise others would get its replicas before
        it has connected."""
        self.ticks(1000)
        replacement = replace(TOPOLOGY.member("node-2"), identity="f" * 32)
        members = tuple(
            replacement if each.name == replacement.name else each for each in TOPOLOGY.members
        )
        self.transport.follow(replace(TOPOLOGY, members=members))
        self.ticks(1)
        self.assertTrue(self.liveness.is_alive("node-2"))
        self.ticks(SILENT_TICKS)
        self.assertEqual(self.liveness.silent_ticks("node-2"), SILENT_TICKS + 1)

    def test_a_refused_connection(self) -> None:
        """A node is silent at once when its connection is lost and a new one is refused. It is not
        silent when the new connection succeeds."""
        link = self.control()
        self.hear("node-2")
        connection = link.connection
        for now in (None, connection, None):
            link.connection = now
            self.peers.changed(link)
        self.assertEqual(self.silent, [])
        self.peers.changed(link)
        self.assertEqual(self.silent, ["node-2"])
        self.peers.changed(link)
        self.assertEqual(self.silent, ["node-2"])

    def test_alive_ticks(self) -> None:
        """The time since the last silence counts, and only for a node that can lead."""
        self.hear("node-2")
        self.ticks(5)
        self.assertEqual(self.liveness.alive_ticks("node-2"), 5)
        self.hear("node-2", willing=None)
        self.assertEqual(self.liveness.alive_ticks("node-2"), 5)
        self.hear("node-2", willing=False)
        self.assertEqual(self.liveness.alive_ticks("node-2"), 0)
        self.hear("node-2", willing=None)
        self.assertEqual(self.liveness.alive_ticks("node-2"), 0)
        self.hear("node-2")
        self.assertEqual(self.liveness.alive_ticks("node-2"), 5)
        self.ticks(SILENT_TICKS)
        self.hear("node-2")
        self.ticks(3)
        self.assertEqual(self.liveness.alive_ticks("node-2"), 3)
        self.assertEqual(self.liveness.alive_ticks("nobody"), 0)

    def test_frozen_itself(self) -> None:
        """W7: a node that was frozen for a minute does not report the others as silent."""
        self.hear("node-2", "node-3", "node-4")
        self.ticks(SILENT_TICKS - 2)
        self.ticks(1)  # a minute later, by the clock
        self.assertEqual(self.silent, [])
