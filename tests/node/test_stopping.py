"""A node stops within a limited time, whatever the other nodes do (T11)."""

from __future__ import annotations

from pathlib import Path

from twisted.internet.defer import Deferred
from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.address import Address
from kvtwist.errors import ConfigurationError
from kvtwist.service import Node, NodeConfig
from kvtwist.storage.opening import open_storage
from kvtwist.wire.connection.connection import Connection
from tests.cluster import MemoryCluster


class StoppingTests(SynchronousTestCase):
    """`Node.stopService`."""

    def test_a_connection_that_never_ends(self) -> None:
        """A node stops also if one of its connections does not close."""
        cluster = MemoryCluster(1)
        cluster.found()
        client = cluster.client()
        cluster.network.result_of(client.put("k", "v"))
        self.patch(Connection, "close", lambda connection: None)
        self.patch(Connection, "abort", lambda connection: None)
        stopping = cluster.nodes[1].server.drain()
        cluster.network.result_of(Deferred.fromCoroutine(stopping), 10.0)

    def test_a_start_that_is_refused(self) -> None:
        """A node that refuses its configuration closes its data directory. So the same program can
        start it with another one."""
        directory = Path(self.mktemp())
        here, other = Address("127.0.0.1", 8001), Address("10.0.0.2", 8001)
        config = NodeConfig("node-1", here, founders=(other,), data_dir=directory, insecure=True)
        error = self.assertRaises(
            ConfigurationError, Node(MemoryReactorClock(), config).startService
        )
        self.assertIn("only programs on its own machine", str(error))
        open_storage(None, directory, "node-1", "0" * 32).directory.close()
