"""The fixture for white-box tests: nodes with any configuration, on a network without chance.

`tests.durable` adds disks. `kvtwist.testing.SimulatedCluster` is for programs that use kvtwist.
"""

from __future__ import annotations

from random import Random
from typing import Any

from kvtwist.client import Client
from kvtwist.core.address import Address
from kvtwist.core.cluster.topology import ClusterSettings
from kvtwist.errors import KvtwistError
from kvtwist.node.limits import Limits
from kvtwist.service import Node, NodeConfig
from tests.certificates import Certificates
from tests.simulated import Network

PORT = 8001
CLIENT_IP = "10.0.1.1"


def ip_of(number: int) -> str:
    """The address of the host of node-*number*."""
    return f"10.0.0.{number}"


class MemoryCluster:
    """Nodes node-1, node-2, and so on, each on its own host.

    :ivar fatal_errors: by the name of the node that has reported it.
    :ivar wall_errors: by the number of a node, how many seconds its wall clock is ahead.
    :ivar certificates: the nodes use TLS if this is set before they start.
    """

    def __init__(self, size: int = 3, limits: Limits | None = None, partitions: int = 16) -> None:
        self.network = Network()
        self.size = size
        self.limits = limits or Limits()
        self.settings = ClusterSettings(partitions=partitions)
        self.nodes: dict[int, Node] = {}
        self.fatal_errors: dict[str, KvtwistError] = {}
        self.failed_addresses: list[Address] = []
        self.open_storage: Any = None
        self.certificates: Certificates | None = None
        self.wall_errors: dict[int, float] = {}
        self._start_count = 0

    @property
    def addresses(self) -> tuple[Address, ...]:
        return tuple(Address(ip_of(number), PORT) for number in range(1, self.size + 1))

    def start(self, *numbers: int) -> None:
        """Start these nodes; all of them by default."""
        for number in numbers or range(1, self.size + 1):
            self.start_node(number)

    def start_node(self, number: int, **changes: Any) -> Node:
        """Start a node. *changes* replace parts of its configuration."""
        config: dict[str, Any] = {
            "name": f"node-{number}",
            "listen": Address(ip_of(number), PORT),
            "founders": self.addresses,
            "partitions": self.settings.partitions,
            "replicas": self.settings.replicas,
            "memory": not self.settings.durable,
            "groups": "each",  # ``None`` gives the default
            "limits": self.limits,
            "cert": self.certificates and self.certificates.node(f"node-{number}"),
            "insecure": self.certificates is None,
        } | changes
        self._start_count += 1
        node = Node(
            self.network.host(config["listen"].host),
            NodeConfig(**config),
            on_fatal_error=lambda error: self._gave_up(config, error),
            identity=f"{self._start_count:032x}",
            random=Random(
                self._start_count
            ).random,  # nodes with equal timeouts never elect a leader
            wall_seconds=lambda: self.network.clock.now + self.wall_errors.get(number, 0),
            open_storage=self.open_storage,
        )
        node.privilegedStartService()
        node.startService()
        self.nodes[number] = node
        return node

    def _gave_up(self, config: dict[str, Any], error: KvtwistError) -> None:
        self.fatal_errors[config["name"]] = error
        self.failed_addresses.append(config["listen"])

    def run(self, seconds: float) -> None:
        self.network.run(seconds)

    def found(self) -> None:
        """Start all nodes and let them found the cluster."""
        self.start()
        self.run(2.0)
        assert all(node.cluster.topology for node in self.nodes.values())

    def crash(self, number: int) -> None:
        """Kill a node."""
        self.network.crash(ip_of(number))
        del self.nodes[number]

    def client(self, *numbers: int, **options: Any) -> Client:
        """A client that knows the addresses of these nodes; of all nodes by default."""
        peers = [f"{ip_of(number)}:{PORT}" for number in numbers or range(1, self.size + 1)]
        options.setdefault("random", lambda: 0.5)
        if not {"cert", "insecure"} & {*options}:
            certificates = self.certificates
            options |= {"cert": certificates.client()} if certificates else {"insecure": True}
        return Client(self.network.host(CLIENT_IP), peers, **options)

    def key_of(self, number: int, prefix: str = "key") -> str:
        """A key that node-*number* owns."""
        topology = next(iter(self.nodes.values())).cluster.founded()
        return next(
            key
            for key in (f"{prefix}-{at}" for at in range(10_000))
            if topology.owner(topology.partition_of(key.encode())).name == f"node-{number}"
        )
