"""Gateways in front of one engine, in the simulated network."""

from __future__ import annotations

from collections.abc import Coroutine
from random import Random
from typing import Any

from twisted.internet.defer import Deferred

from kvtwist.client import Client
from kvtwist.core.address import Address
from kvtwist.errors import KvtwistError
from kvtwist.service import Node, NodeConfig
from tests.cluster import CLIENT_IP, PORT, ip_of
from tests.gateway.engines.dictionary import DictionaryEngine
from tests.simulated import Network


class Gateways:
    """gate-1, gate-2, and so on.

    :ivar fatal_errors: what they have reported.
    """

    def __init__(self, count: int) -> None:
        self.network = Network()
        self.engine = DictionaryEngine(lambda: self.network.clock.now)
        self.fatal_errors: list[KvtwistError] = []
        self.nodes = {number: self.start(number) for number in range(1, count + 1)}

    def start(self, number: int, **options: Any) -> Node:
        address = Address(ip_of(number), PORT)
        node = Node(
            self.network.host(address.host),
            NodeConfig(f"gate-{number}", address, engine="etcd://unused", insecure=True, **options),
            on_fatal_error=self.fatal_errors.append,
            random=Random(number).random,
            wall_seconds=lambda: self.network.clock.now,
            open_engine=lambda *_: self.engine,
        )
        node.privilegedStartService()
        node.startService()
        return node

    def client(self, *numbers: int, **options: Any) -> Client:
        """A client that knows the addresses of these gateways."""
        peers = [f"{ip_of(number)}:{PORT}" for number in numbers]
        return Client(
            self.network.host(CLIENT_IP), peers, random=lambda: 0.5, insecure=True, **options
        )

    def run(self, work: Coroutine[Any, Any, Any]) -> Any:
        """Let time pass until *work* is done."""
        return self.network.result_of(Deferred.fromCoroutine(work))
