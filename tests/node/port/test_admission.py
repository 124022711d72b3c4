"""T5: members can always connect, also when idle connections take all other places."""

from __future__ import annotations

from typing import Any

from twisted.internet.protocol import ClientFactory, Protocol
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.errors import ConfigurationError, Unavailable
from kvtwist.node.limits import FILES_MIN, Limits
from tests.cluster import PORT, MemoryCluster, ip_of
from tests.node.port.test_limits import warnings

CONNECTIONS_MAX = 40
UNKNOWN_ADDRESSES = [f"10.0.2.{number}" for number in range(9)]


class IdleConnection(Protocol):
    """A connection that sends nothing."""


class PlacesTests(SynchronousTestCase):
    """A cluster of three nodes, and a program that opens as many connections to node-1 as it
    can."""

    def setUp(self) -> None:
        limits = Limits(connections_max=CONNECTIONS_MAX, connections_per_address_max=20)
        self.cluster = MemoryCluster(3, limits)
        self.cluster.found()

    def fill(self, *addresses: str) -> None:
        """Connect to node-1 from each of *addresses*, more often than it has places."""
        factory: Any = ClientFactory.forProtocol(IdleConnection)
        factory.noisy = False
        for address in addresses:
            for _ in range(2 * CONNECTIONS_MAX):
                self.cluster.network.host(address).connectTCP(ip_of(1), PORT, factory)
            self.cluster.run(0.1)
            open_connections = len(self.cluster.nodes[1].server._admission.addresses)
            self.assertLessEqual(open_connections, CONNECTIONS_MAX)
        self.assertGreater(open_connections, CONNECTIONS_MAX // 2)

    def assert_comes_back(self, number: int, *addresses: str) -> None:
        """A member that restarts reaches node-1, although *addresses* have taken all places."""
        self.cluster.crash(number)
        self.cluster.run(1.0)
        self.fill(*addresses)
        self.cluster.start(number)
        self.cluster.run(2.0)
        self.assertEqual(self.cluster.nodes[number].peers.unreachable(), [])

    def test_members_find_a_place(self) -> None:
        """Idle connections from many addresses do not keep a member out."""
        for number in (2, 3, 2):
            self.assert_comes_back(number, *UNKNOWN_ADDRESSES)

    def test_members_find_a_place_from_a_busy_address(self) -> None:
        """Idle connections from the address of a member do not keep it out."""
        for number in (2, 3, 2):
            self.assert_comes_back(number, ip_of(number))

    def test_a_client_is_told_why(self) -> None:
        """A refused client learns which setting is the reason."""
        self.fill(*UNKNOWN_ADDRESSES)
        client = self.cluster.client(1, timeout_seconds=1.0)
        with warnings() as lines:
            error = self.assertRaises(Unavailable, self.cluster.network.result_of, client.get("k"))
        self.assertIn(f"connections_max={CONNECTIONS_MAX}", str(error))
        self.assertIn(f"connections_max={CONNECTIONS_MAX}", lines[0])


class FilesTests(SynchronousTestCase):
    """Each connection is an open file, and a store that cannot open a file stops the node."""

    def test_half_of_all_files(self) -> None:
        """A node leaves half of the files that it may open to its store and its links."""
        limits = Limits(connections_max=4096)
        for files_max, connections_max in ((1024, 512), (8191, 4095), (1 << 20, 4096), (-1, 4096)):
            self.assertEqual(limits.for_files_max(files_max).connections_max, connections_max)
        self.assertEqual(Limits(connections_max=9).for_files_max(1024), Limits(connections_max=9))

    def test_too_few_files(self) -> None:
        """A node that may open too few files does not start, and says what to do."""
        Limits().for_files_max(FILES_MIN)
        error = self.assertRaises(ConfigurationError, Limits().for_files_max, FILES_MIN - 1)
        self.assertIn("ulimit -n", str(error))
