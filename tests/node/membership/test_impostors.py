"""A program that answers at the address of a member, but is not that member."""

from __future__ import annotations

from collections import Counter
from typing import Any

from twisted.internet.protocol import Factory
from twisted.protocols import amp
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.address import Address
from kvtwist.core.cluster.bootstrap import BootstrapRules
from kvtwist.core.cluster.topology import Member
from kvtwist.errors import KvtwistError, Unavailable
from kvtwist.wire.commands import GetBootstrapState, Hello, Ping, Put, RaftMessages
from kvtwist.wire.connection.connection import Arguments, Connection, responders
from kvtwist.wire.connection.timeouts import Timeouts
from kvtwist.wire.handshake import Handshake
from kvtwist.wire.values import write_view
from tests.cluster import PORT, MemoryCluster, ip_of
from tests.durable import DurableCase
from tests.simulated import Network

ADDRESS = Address(ip_of(2), PORT)


class Impostor(Factory):
    """Listens at the address of node-2.

    :param greeting: the `Hello` that it answers with.
    :ivar bootstrap: its part in the bootstrap, if it has one.
    :ivar asked: the commands that it has received, and how often.
    """

    noisy = False

    def __init__(self, network: Network, greeting: Handshake) -> None:
        self.asked: Counter[type[amp.Command]] = Counter()
        self.bootstrap: BootstrapRules | None = None
        self._greeting = greeting
        self._host = network.host(ADDRESS.host)
        self._host.listenTCP(ADDRESS.port, self)

    def buildProtocol(self, addr: object) -> Connection:
        answers = {
            Hello: self._greeting.arguments,
            Ping: dict,
            RaftMessages: dict,
            GetBootstrapState: self._found,
            Put: lambda: {"version": 1},
        }

        def answer_to(command: type[amp.Command]) -> Any:
            def answer(_: Connection, __: Arguments) -> Arguments:
                self.asked[command] += 1
                return answers[command]()

            return answer

        table = responders({command: answer_to(command) for command in answers})
        return Connection(Timeouts(self._host), table)

    def _found(self) -> Arguments:
        if self.bootstrap is None:
            raise Unavailable("not here")
        return write_view(self.bootstrap.view())


class DurableTests(DurableCase):
    """Members with disks: each has a permanent identity."""

    size = 3

    def commands_received(self, greeting: Handshake) -> set[type[amp.Command]]:
        """The commands that an impostor receives in the place of node-2, while clients write."""
        self.cluster.crash(2)
        impostor = Impostor(self.cluster.network, greeting)
        for number in range(20):
            self.put(f"key-{number}", "secret")
        self.cluster.run(5.0)
        return {*impostor.asked}

    def test_a_program_without_a_name_receives_no_raft_message(self) -> None:
        """It gets no Raft messages, because they contain all values that clients write."""
        self.assertEqual(self.commands_received(Handshake()), {Hello})

    def test_another_data_directory_receives_no_raft_message(self) -> None:
        """R11: a node with the name of a member and another data directory gets no Raft
        messages."""
        named = Handshake(name="node-2", identity="e" * 32, address=str(ADDRESS))
        self.assertEqual(self.commands_received(named), {Hello})
        (problem,) = self.cluster.nodes[1].peers.unreachable()
        self.assertIn("is not node-2", problem)

    def test_the_member_itself_is_let_in_again(self) -> None:
        """When the real member is back at its address, it is accepted at once."""
        self.commands_received(Handshake())
        self.cluster.network.crash(ADDRESS.host)
        self.restart(2)
        for number in (1, 3):
            self.assertEqual(self.cluster.nodes[number].peers.unreachable(), [])


class MemoryTests(SynchronousTestCase):
    """Members in memory: each has a new identity at each start."""

    def test_a_connection_from_before_the_bootstrap(self) -> None:
        """A connection that had no name in its `Hello` does not become a member's later."""
        cluster = MemoryCluster(size=2)
        impostor = Impostor(cluster.network, Handshake())
        me = Member("node-2", "e" * 32, ADDRESS)
        impostor.bootstrap = BootstrapRules(me, cluster.addresses, cluster.settings)
        node = cluster.start_node(1)
        impostor.bootstrap.receive_view(cluster.addresses[0], node.cluster.view())
        cluster.run(1.0)
        self.assertIsNotNone(node.cluster.topology)
        writing = cluster.client(1, timeout_seconds=1.0).put(cluster.key_of(2), "secret")
        self.assertRaises(KvtwistError, cluster.network.result_of, writing)
        self.assertEqual(impostor.asked[Put], 0)
