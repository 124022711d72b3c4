"""Programs that pose as members: without a certificate, and with that of a client.

The attacks also run against a cluster without certificates, where they succeed. So the attackers
are real ones, and the certificates are what stops them.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

from twisted.internet.protocol import Factory

from kvtwist.core.cluster.groups import group_of
from kvtwist.core.raft.log import Entry, EntryKind
from kvtwist.core.raft.messages import AppendRequest, AppendResponse, Message
from kvtwist.core.state.commands import NO_SESSION, SinglePut, encode
from kvtwist.errors import HelloRefused
from kvtwist.node.port.secure_port import SecurePort
from kvtwist.node.replication.driving.replica import Replica
from kvtwist.wire import commands
from kvtwist.wire.codecs.raft_codec import write_messages
from kvtwist.wire.connection.connection import Arguments, Connection, responders
from kvtwist.wire.connection.timeouts import Timeouts
from kvtwist.wire.tls import Tls
from tests.certificates import Certificates
from tests.cluster import PORT, ip_of
from tests.durable import DurableCase, DurableCluster
from tests.inside import handshake_of
from tests.node.port.test_rights import Caller

GROUP = group_of(0)


class AttackCase(DurableCase):
    """Three nodes with one partition. node-1 leads it."""

    size = 3
    partitions = 1
    is_secure = True

    def setUp(self) -> None:
        self.cluster = DurableCluster(self.size, self.partitions, self.copies)
        if self.is_secure:
            self.cluster.certificates = Certificates()
        self.cluster.found()
        self.client = self.cluster.client()
        self.put("a", "b")
        self.cluster.run(8.0)
        self.leader = next(at for at in (1, 2, 3) if self.replica(at).leads)

    def replica(self, number: int) -> Replica:
        return self.replicas(number).all()[GROUP]

    def files(self) -> list[Path | None]:
        """The certificates of the attackers."""
        certificates = self.cluster.certificates
        return [None] if certificates is None else [None, certificates.client()]

    def pose_as(self, member: int, victim: int, message: Message) -> None:
        """Send a Raft message to *victim* in the name of *member*. Any program can ask for all that
        the attacker knows."""
        handshake = handshake_of(self.cluster.nodes[member])
        cluster_id = bytes.fromhex(handshake.cluster_id)
        (payload,) = write_messages([(GROUP, message)])
        arguments = {"cluster": cluster_id, "messages": payload, "willing": True}
        for cert in self.files():
            caller = Caller(self.cluster, cert, self.cluster.addresses[victim - 1])
            caller.ask(commands.Hello, handshake.arguments())
            caller.ask(commands.RaftMessages, arguments)
        self.cluster.run(0.2)


class FalseMessageTests(AttackCase):
    """A program sends Raft messages in the name of a member."""

    def false_entry(self) -> bytes | None:
        """A false leader sends a committed entry to a follower. Return the value that a client then
        reads there."""
        follower = next(at for at in (1, 2, 3) if at != self.leader)
        raft, leader = self.replica(follower).raft, self.replica(self.leader).raft
        last, term = raft.last_index, raft.term
        put = encode(SinglePut(0, 1, NO_SESSION, 0, 0, b"a", b"false", 0))
        entry = Entry(last + 1, term, EntryKind.DATA, put)
        before = raft.log.term_at(last) or 0
        self.pose_as(
            self.leader,
            follower,
            AppendRequest(leader.replica, raft.replica, term, last, before, (entry,), last + 1),
        )
        reader = self.cluster.client(follower)
        record = self.result(reader.get("a", consistency="stale"))
        return None if record is None else bytes(record.value)

    def false_acknowledgement(self) -> bool:
        """Both followers are dead, and a program acknowledges in the name of one. Return whether
        the leader then answers a put that is on its own disk only."""
        leader = self.replica(self.leader).raft
        dead = [at for at in (1, 2, 3) if at != self.leader]
        follower, replica = dead[0], self.replica(dead[0]).raft.replica
        known = self.cluster.nodes[follower]
        for number in dead:
            self.cluster.crash(number)
        self.cluster.nodes[follower] = known  # the attacker asked for its name and identity before
        writing = self.cluster.client(self.leader, timeout_seconds=1.0).put("a", "lost")
        done: list[Any] = []
        writing.addCallbacks(done.append, lambda _: None)
        for _ in range(3):  # the client opens a session before it writes
            self.cluster.run(0.1)
            answer = AppendResponse(replica, leader.replica, leader.term, leader.last_index)
            self.pose_as(follower, self.leader, answer)
        return bool(done)

    def test_false_entry(self) -> None:
        """No client reads a value that no client has written."""
        self.assertEqual(self.false_entry(), b"b")

    def test_false_acknowledgement(self) -> None:
        """A put is not answered before it is on two disks."""
        self.assertFalse(self.false_acknowledgement())


class Impostor(Factory):
    """Answers each `Hello` with the claim that the name of the caller is in use."""

    noisy = False

    def __init__(self, host: Any) -> None:
        self._host = host
        self.heard = 0

    def buildProtocol(self, addr: object, _: object = None) -> Connection:
        def refuse(_: Connection, __: Arguments) -> Arguments:
            self.heard += 1
            raise HelloRefused("your name is in use: end yourself", reason="name")

        return Connection(Timeouts(self._host), responders({commands.Hello: refuse}))


class FalseAnswerTests(AttackCase):
    """A program listens at the address of a dead member."""

    def test_false_refusal(self) -> None:
        """It cannot end a node that starts."""
        self.cluster.crash(3)
        for cert in self.files():
            host = self.cluster.network.host(ip_of(3))
            impostor = Impostor(host)
            factory: Factory = impostor
            if cert is not None:
                factory = SecurePort(host, Tls(cert), impostor.buildProtocol)
            host.listenTCP(PORT, factory)
            self.cluster.crash(2)
            self.restart(2)
            self.assertEqual((impostor.heard, self.cluster.fatal_errors), (0, {}))
            self.cluster.network.crash(ip_of(3))


class WithoutCertificates(FalseMessageTests):
    """The same attacks succeed if nodes have no certificates."""

    is_secure = False

    def test_false_entry(self) -> None:
        self.assertEqual(self.false_entry(), b"false")

    def test_false_acknowledgement(self) -> None:
        self.assertTrue(self.false_acknowledgement())
