"""Sends Raft messages between this node's replicas and those of other nodes.

All messages of one turn for the same node go into one box, from all groups. That makes many groups
cheap.

Five times a second, this node sends an empty box to each member as a node heartbeat. So a node that
sends nothing is stopped, frozen or cut off, whatever its groups are doing. Quiescent groups rely on
that: when the node of their leader is silent, they elect another leader.

A node that gets a node heartbeat sends its own at once, if half of its interval is over. So all
members soon send at the same moment, and an idle node wakes up once for all of them.

A message is accepted only from the member that has the sending replica (R11). All others are
dropped. Messages may get lost: a message that cannot be sent now is not kept. Only large appends
wait for room on a connection (`kvtwist.node.replication.messaging.bulk_link`).

After its start, a node accepts no Raft message until it has tried to reach each member once. Any of
them may know that its directory is an old copy (`kvtwist.node.membership.rollback_detector`).

`kvtwist.node.membership.liveness` learns from here which members send messages, and whose ports are
closed.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from twisted.logger import Logger

from kvtwist.core.cluster.groups import Group
from kvtwist.core.cluster.topology import Member, Topology
from kvtwist.core.raft import Message
from kvtwist.core.raft.log import total_bytes
from kvtwist.core.raft.messages import AppendRequest, AppendResponse
from kvtwist.errors import MalformedRequest, Unavailable
from kvtwist.node.events import NodeEvents
from kvtwist.node.membership.connections import MemberConnections
from kvtwist.node.membership.liveness import NodeLiveness
from kvtwist.node.membership.peers import Peers, leads_to
from kvtwist.node.membership.rollback_detector import RollbackDetector
from kvtwist.node.replication.messaging.bulk_link import HUGE_BYTES, BulkLinkQueue, is_large
from kvtwist.node.replication.messaging.heartbeat_grace import Grace
from kvtwist.wire.codecs.raft_codec import read_messages, write_messages
from kvtwist.wire.commands import RaftMessages
from kvtwist.wire.connection.connection import Arguments, Connection
from kvtwist.wire.connection.limits import MEMBER_BOXES
from kvtwist.wire.link.link import Link

NODE_HEARTBEAT_SECONDS: Final = 0.195
"""The interval between node heartbeats. It is in seconds, because a busy node misses ticks. It is a
little less than four ticks, because ticks are not exact. With a longer interval, one late heartbeat
comes closer to an election timeout."""
NEWS_TICKS: Final = 20
"""So often does a node pass on the sync histories that have changed."""
LARGE_BOX_CONNECTIONS_MAX: Final = 4
"""So many connections of one member accept large boxes: its two links, and earlier connections that
are not closed yet."""
HOSTS_MAX: Final = 16
"""So many IP addresses of one member are logged. A member has one or two. More of them are an
attack, which must not fill the log."""

_log = Logger(namespace="kvtwist.node")


@dataclass(slots=True, eq=False)
class _Peer:
    """Another node.

    :ivar failed_dials: how often the link to it has failed since it was last connected.
    :ivar connections: the connections that it has opened, the latest one last.
    :ivar hosts: the IP addresses of these connections.
    """

    member: Member
    control: Link
    bulk: Link
    small: list[tuple[int, Message]] = field(default_factory=list)
    bulk_queue: BulkLinkQueue = field(default_factory=BulkLinkQueue)
    failed_dials: int = 0
    node_heartbeat_tick: int = 0
    connections: list[Connection] = field(default_factory=list)
    hosts: set[str] = field(default_factory=set)


class RaftTransport:
    """The Raft messages of one node.

    :param name: of this node.
    :param seconds: a monotonic clock.

    :ivar can_lead: whether this node can lead. It cannot when its disk is full, or when
        it is stopping.
    :ivar usable_bytes: of this node's disk, for its node heartbeats
        (`kvtwist.node.replication.free_space`).
    :ivar cleanup_bytes: the same for cleanups.
    :ivar on_free_space: called with the name and both amounts of free space of a member, at each of
        its node heartbeats.
    :ivar on_excused: called at each tick with the name of a member that counts as heard
        (`kvtwist.node.replication.messaging.heartbeat_grace`).
    :ivar has_unsent: whether messages wait for `flush`.
    :ivar has_tried_all: whether this node has tried to reach each member since its start.
    :ivar dropped_message_count: messages for a replica that is not here, or from one that the
        sender does not have.
    """

    def __init__(
        self,
        name: str,
        peers: Peers,
        events: NodeEvents,
        liveness: NodeLiveness,
        rollback_detector: RollbackDetector,
        seconds: Callable[[], float],
    ) -> None:
        self._seconds = seconds
        self._name = name
        self._events = events
        self._liveness = liveness
        self._rollback_detector = rollback_detector
        self.has_tried_all = False
        self._peers_of_node = peers
        self._peers: dict[str, _Peer] = {}
        self._groups: Mapping[int, Group] = {}
        self._cluster_id = b""
        self.connections = MemberConnections()
        self.connections.announce_busy = self._note_busy
        self._tick = 0
        self._node_heartbeats_at, self._node_heartbeats_tick = seconds(), 0
        self._on_message: Callable[[int, Message], None] = lambda group, message: None
        self._on_return: Callable[[str], None] = lambda name: None
        self._on_cannot_lead: Callable[[str], None] = lambda name: None
        self.can_lead = True
        self.usable_bytes: int | None = None
        self.cleanup_bytes = 0
        self.on_free_space: Callable[[str, int | None, int | None], None] = lambda *_: None
        self.on_excused: Callable[[str], None] = lambda name: None
        self._grace = Grace()
        self.has_unsent = False
        self.dropped_message_count = 0

    def start(
        self,
        topology: Topology,
        on_message: Callable[[int, Message], None],
        on_return: Callable[[str], None],
        on_cannot_lead: Callable[[str], None],
    ) -> None:
        """The cluster is founded: start to send and accept messages.

        :param on_message: called with group and message.
        :param on_return: called with the name of a node that may have missed messages. It has a new
            connection, or its disk has free space again and it has loaded its replicas again.
        :param on_cannot_lead: called with the name of a node that can no longer lead.
        """
        self._cluster_id = bytes.fromhex(topology.cluster_id)
        self._on_message, self._on_return = on_message, on_return
        self._on_cannot_lead = on_cannot_lead
        self.follow(topology)
        self._note_attempts()
        self._peers_of_node.on_change(self._link_changed)

    def follow(self, topology: Topology) -> None:
        """Make the peers of this transport match the members and addresses in *topology*.

        1. Remove each peer that is no member any more, or has another data directory.
        2. Add the new members, and switch to the new links of members that have moved.
        3. Allow large boxes from exactly the members that now have replicas.
        """
        self._groups = topology.groups
        self._liveness.follow(topology)
        self.connections.holders = {
            each.member for row in topology.groups.values() for each in row.replicas
        }
        identities = {member.name: member.identity for member in topology.members}
        for known in [*self._peers.values()]:
            # Votes belong to a data directory, so the same name with a new identity is a new peer.
            if identities.get(known.member.name) != known.member.identity:
                self._remove(known)
        for member in topology.members:
            if member.name == self._name:
                continue
            control = self._peers_of_node.control_to(member.address)
            bulk = self._peers_of_node.bulk(member.address)
            peer = self._peers.get(member.name)
            if peer is None:
                self._peers[member.name] = _Peer(member, control, bulk)
            # The member has another address. Failed dials to the old one say nothing about it.
            elif peer.control is not control:
                peer.member, peer.control, peer.bulk = member, control, bulk
                peer.failed_dials = 0
                # This link is up already, so `_link_changed` will not report that the member is
                # reachable again, and may have missed entries.
                if leads_to(control, member.name):
                    self._on_return(member.name)
        for peer in self._peers.values():
            self._allow_large_boxes(peer)

    def has_link_to(self, name: str) -> bool:
        """Whether the control link to that member is up."""
        peer = self._peers.get(name)
        return peer is not None and leads_to(peer.control, name)

    def round_trips(self, name: str) -> list[float]:
        """The seconds that the last pings to another member took."""
        peer = self._peers.get(name)
        if peer is None or (peer.control.connection and not leads_to(peer.control, name)):
            return []
        return [*peer.control.round_trips]

    def ping_seconds(self, name: str) -> float:
        """How long pings to another member take now, on the slower of its two links."""
        peer = self._peers.get(name)
        return 0.0 if peer is None else max(peer.control.ping_seconds, peer.bulk.ping_seconds)

    def bulk_link(self, name: str) -> Link:
        """:raises KeyError: when *name* is no other member."""
        return self._peers[name].bulk

    def drop_unsent(self, ping_seconds_max: float) -> bool:
        """If a ping takes longer, open all connections again, which empties the kernel's buffers.
        Return whether it did."""
        if not any(self.ping_seconds(name) > ping_seconds_max for name in self._peers):
            return False
        for peer in [*self._peers.values()]:
            for link in (peer.control, peer.bulk):
                link.disconnect("the link of this node is congested")
        return True

    @property
    def is_busy(self) -> bool:
        """Whether this node is overloaded, or copies a huge value: see `Grace`."""
        return self._grace.is_busy

    def _remove(self, peer: _Peer) -> None:
        """It is no member any more, or has another data directory now."""
        del self._peers[peer.member.name]
        peer.bulk_queue.clear()
        for connection in peer.connections:
            del self.connections.names[connection]
            self.connections.with_raft.discard(connection)
            connection.set_box_limits(None)
        peer.connections.clear()

    # -- sending --------------------------------------------------------------------------------

    def send(self, group: int, message: Message) -> None:
        """Send *message* with the next `flush`."""
        peer = self._peers.get(self._groups[group].member_of(message.to) or "")
        if peer is None:
            return
        self.has_unsent = True
        streams = peer.bulk_queue.streams
        if isinstance(message, AppendRequest) and (
            is_large(message) or (streams and (group, message.to) in streams)
        ):
            peer.bulk_queue.add(group, message)
            if total_bytes(message.entries) > HUGE_BYTES:
                self._note_busy()
        else:
            peer.small.append((group, message))

    def flush(self) -> None:
        """Send all messages that are waiting."""
        self.has_unsent = False
        for peer in self._peers.values():
            if peer.small:
                small, peer.small = peer.small, []
                self._send(peer, peer.control, small)
            if peer.bulk_queue.streams:
                self._send_bulk(peer)

    def _send_bulk(self, peer: _Peer) -> None:
        """Send what the bulk link has room for, and go on when that has left."""
        connection = peer.bulk.connection
        if connection is None or not leads_to(peer.bulk, peer.member.name):
            peer.bulk_queue.clear()
            return
        connection.on_drained = partial(self._send_bulk, peer)
        while items := peer.bulk_queue.take(
            connection.has_one_way_room, connection.sends_large_one_way
        ):
            self._send(peer, peer.bulk, items)

    def _send(
        self, peer: _Peer, link: Link, items: list[tuple[int, Message]], news: bytes = b""
    ) -> None:
        """Send *items* to *peer* over *link*. Without items, send a node heartbeat.

        Nothing is sent unless the link leads to that member. Each box says whether this node can
        lead, and has its sync history, or *news* of sync histories. Only a heartbeat also reports
        the free space on the disk, and whether the node is busy. A box that finds no room is
        dropped, because Raft repeats what is lost.
        """
        # The link is down, or another member answers at that address.
        if not leads_to(link, peer.member.name):
            return
        for payload in write_messages(items) if items else (b"",):
            arguments = {
                "cluster": self._cluster_id,
                "messages": payload,
                # Until it has tried all members, this node ignores Raft messages, so it cannot
                # lead.
                "willing": self.can_lead and self.has_tried_all,
                "lineages": news or self._rollback_detector.own or None,
                "room": None if items else self.usable_bytes,
            }
            # The free space for cleanups matters only once ordinary writes have none.
            if not items and self.usable_bytes == 0:
                arguments["cleanup_room"] = self.cleanup_bytes
            # The members then excuse late heartbeats, instead of starting elections (`Grace`).
            if not items and self._grace.is_busy:
                arguments["busy"] = True
            if not link.send_one_way(RaftMessages, arguments):
                self._events.dropped("over tell_bytes_unsent_max")

    # -- receiving ------------------------------------------------------------------------------

    def receive(self, connection: Connection, arguments: Arguments) -> Arguments:
        """The responder of `RaftMessages`.

        A node ignores messages until its cluster is founded, because another founder may be a
        moment ahead. It also ignores messages of a node that its map does not list. That node may
        be a new member, and this map may be old. Raft sends the messages again.

        :raises MalformedRequest: when the messages cannot be decoded, or belong to another cluster.
        """
        if not self._cluster_id:
            return {}
        if arguments["cluster"] != self._cluster_id:
            raise MalformedRequest("these messages belong to another cluster")
        name = self.member_at(connection)
        if name is None:
            self.dropped_message_count += 1
            self._events.dropped("Raft messages of a node that is no member")
            return {}
        self.connections.with_raft.add(connection)
        if not self._accepts(connection, arguments.get("lineages")):
            return {}
        peer = self._peers[name]
        self._message_received(peer, arguments["willing"])
        if not arguments["messages"]:
            self._node_heartbeat_received(peer, arguments)
        elif self.has_tried_all:  # otherwise the sender repeats them when this node can lead
            self._deliver(peer, name, arguments["messages"])
        return {}

    def _node_heartbeat_received(self, peer: _Peer, arguments: Arguments) -> None:
        peer.node_heartbeat_tick = self._grace.now
        if arguments.get("busy"):
            self._grace.note_busy_member()
        self.on_free_space(peer.member.name, arguments.get("room"), arguments.get("cleanup_room"))
        # Send ours at the same moment, so that idle nodes wake up once. A smaller part of the
        # interval would cause extra heartbeats; with a larger part, fewer would coincide.
        self._send_due_node_heartbeats(NODE_HEARTBEAT_SECONDS / 2)

    def _deliver(self, peer: _Peer, name: str, payload: bytes) -> None:
        if len(payload) > HUGE_BYTES:
            self._note_busy()
        groups, me, streams = self._groups, self._name, peer.bulk_queue.streams
        for id, message in read_messages(payload):
            group = groups.get(id)
            if (
                group is not None
                and group.member_of(message.sender) == name
                and group.member_of(message.to) == me
            ):
                if streams and isinstance(message, AppendResponse):
                    peer.bulk_queue.answered(id, message)
                self._on_message(id, message)
            else:
                self.dropped_message_count += 1  # as a replica moves, this is normal
        if self.has_unsent:  # answers to heartbeats need no turn
            self.flush()

    def _accepts(self, connection: Connection, sync_histories: bytes | None = None) -> bool:
        assert connection.handshake is not None
        is_accepted = self._rollback_detector.accepts(connection.handshake, sync_histories)
        if self._rollback_detector.has_urgent_news:
            self._send_news()  # before anything that relies on it
        return is_accepted

    def _send_news(self) -> None:
        if news := self._rollback_detector.take_news():
            for peer in self._peers.values():
                self._send(peer, peer.control, [], news)

    # -- members and their connections ----------------------------------------------------------

    def _name_of(self, connection: Connection) -> str:
        """The name of the member at the other end.

        :raises MalformedRequest: when the other end is not a member.
        """
        name = self.member_at(connection)
        if name is None:
            raise MalformedRequest("only members of the cluster may send Raft messages")
        return name

    def add_connection(self, connection: Connection, host: str) -> None:
        """A program at the IP address *host* has sent `Hello`: remember which member it is, if any.

        The member must have the identity of its data directory, because that holds its votes (R11).
        Later messages cannot change who it is.
        """
        greeting = connection.handshake
        peer = self._peers.get(greeting.name) if greeting is not None else None
        if peer is None or greeting is None or peer.member.identity != greeting.identity:
            return
        if connection not in self.connections.names:
            self.connections.names[connection] = peer.member.name
            peer.connections.append(connection)
            self._log_host(peer, host)
            self._allow_large_boxes(peer)
            connection.skip_run_queue()
            connection.when_lost(lambda _: self._connection_lost(peer, connection))

    def _log_host(self, peer: _Peer, host: str) -> None:
        """Log each IP address that a member connects from, once.

        An operator can then notice another program that uses the member's name and identity.
        """
        if host not in peer.hosts and len(peer.hosts) < HOSTS_MAX:
            peer.hosts.add(host)
            _log.info("{name} connects from {host}", name=peer.member.name, host=host)

    def member_at(self, connection: Connection) -> str | None:
        """The name of the member at the other end; ``None`` if it is not a member."""
        return self.connections.names.get(connection)

    def accepts_large_boxes(self, connection: Connection) -> bool:
        """Whether *connection* accepts boxes of any size that a member may send."""
        name = self.connections.names.get(connection)
        return (
            name is not None
            and name in self.connections.holders
            and connection in self._peers[name].connections[-LARGE_BOX_CONNECTIONS_MAX:]
        )

    def _allow_large_boxes(self, peer: _Peer) -> None:
        """Accept large boxes from a member, but only on its latest connections, because they need
        memory.

        Each node has its own limits. But an entry that a leader has accepted must reach all
        replicas.
        """
        for connection in peer.connections:
            connection.set_box_limits(
                MEMBER_BOXES if self.accepts_large_boxes(connection) else None
            )

    def _connection_lost(self, peer: _Peer, connection: Connection) -> None:
        if connection not in peer.connections:
            return  # the member was removed in the meantime
        del self.connections.names[connection]
        self.connections.with_raft.discard(connection)
        peer.connections.remove(connection)
        self._allow_large_boxes(peer)

    # -- snapshots ------------------------------------------------------------------------------

    def check_sender(self, connection: Connection, id: int, sender: int, to: int) -> None:
        """Check that the other end has replica *sender* of group *id*, and this node has replica
        *to*.

        :raises MalformedRequest: when that is not so.
        :raises Unavailable: when this node accepts no Raft message from there now.
        """
        name, group = self._name_of(connection), self._groups.get(id)
        if not (self.has_tried_all and self._accepts(connection)):
            raise Unavailable(f"{self._name} accepts no snapshot from {name} now")
        if group is None or (group.member_of(sender), group.member_of(to)) != (name, self._name):
            raise MalformedRequest(f"{name} may not send as replica {sender} of group {id} to {to}")

    def bulk_to(self, id: int, replica: int) -> Link:
        """The bulk link to the node that has *replica* of group *id*.

        :raises Unavailable: when no other node has it.
        """
        group = self._groups.get(id)
        peer = self._peers.get((group.member_of(replica) if group else None) or "")
        if peer is None:
            raise Unavailable(f"no other member has replica {replica} of group {id}")
        return peer.bulk

    # -- signs of life --------------------------------------------------------------------------

    def tick(self) -> None:
        """Send node heartbeats, and notice members that have become silent."""
        self._tick += 1
        self._grace.tick(self._seconds())
        self._note_attempts()
        self._send_due_node_heartbeats(NODE_HEARTBEAT_SECONDS)
        if self._tick % NEWS_TICKS == 0:
            self._send_news()
        if busy := [peer for peer in self._peers.values() if peer.bulk_queue.streams]:
            self._tick_bulk_queues(busy)
        for name, peer in self._peers.items():
            is_excused = self._grace.excuses(peer.node_heartbeat_tick)
            if is_excused and self._liveness.is_alive(name) and self.has_link_to(name):
                self._liveness.heard(name, None)
                self.on_excused(name)
        self._liveness.tick()

    def _note_busy(self) -> None:
        was_busy = self._grace.is_busy
        self._grace.note_busy()
        if not was_busy:
            self.send_node_heartbeats()

    def _tick_bulk_queues(self, peers: list[_Peer]) -> None:
        """One of them may send a huge append. They take turns."""
        first, may_send_huge = self._tick % len(peers), True
        for peer in peers[first:] + peers[:first]:
            peer.bulk_queue.tick()
            peer.bulk_queue.may_send_huge = may_send_huge
            self._send_bulk(peer)
            may_send_huge, peer.bulk_queue.may_send_huge = peer.bulk_queue.may_send_huge, False

    def _send_due_node_heartbeats(self, after_seconds: float) -> None:
        """Send a node heartbeat to each member, if *after_seconds* have passed since the last ones.

        There must have been a tick since then. A node without ticks cannot lead, so it must be
        silent.
        """
        now = self._seconds()
        if (
            now - self._node_heartbeats_at >= after_seconds
            and self._tick > self._node_heartbeats_tick
        ):
            self._node_heartbeats_at, self._node_heartbeats_tick = now, self._tick
            self.send_node_heartbeats()

    def send_node_heartbeats(self) -> None:
        """Send a node heartbeat to each member now."""
        for peer in self._peers.values():
            self._send(peer, peer.control, [])

    def _message_received(self, peer: _Peer, can_lead: bool | None) -> None:
        name = peer.member.name
        if can_lead is False and self._liveness.can_lead(name):
            self._on_cannot_lead(name)
        if self._liveness.heard(name, can_lead):
            self._on_return(name)

    def _note_attempts(self) -> None:
        if not self.has_tried_all:
            self.has_tried_all = not any(
                peer.control.is_first_attempt for peer in self._peers.values()
            )

    def _link_changed(self, link: Link) -> None:
        """Report a node as silent when its connection is lost and the first new attempt fails too.

        Then no program listens there, and waiting for missing node heartbeats would only cost time.
        """
        had_tried_all = self.has_tried_all
        self._note_attempts()
        if self.has_tried_all and not had_tried_all:
            self.send_node_heartbeats()
        for peer in [each for each in self._peers.values() if each.control is link]:
            if leads_to(link, peer.member.name):
                peer.failed_dials = 0
                self._send(peer, link, [])  # the member need not wait for the next node heartbeat
                self._on_return(peer.member.name)
            elif link.connection is None:
                peer.failed_dials += 1
                # The first is the loss of the connection, which a live member can cause too.
                # Waiting for a third would delay the election by another dial.
                if peer.failed_dials == 2:
                    self._liveness.refused(peer.member.name)
