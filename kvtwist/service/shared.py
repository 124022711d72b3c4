"""What every kind of node consists of. `durable`, `memory` and `gateway` add the rest."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Protocol

from twisted.logger import Logger

from kvtwist.core.address import Address
from kvtwist.core.cluster.topology import Member
from kvtwist.daemon.process import open_files_max
from kvtwist.errors import HelloRefused
from kvtwist.node.config import NodeConfig
from kvtwist.node.events import NodeEvents
from kvtwist.node.membership.arrival import Arrival
from kvtwist.node.membership.bootstrap import OnFatalError
from kvtwist.node.membership.cluster import Cluster
from kvtwist.node.membership.handshakes import Handshakes
from kvtwist.node.membership.peers import Peers
from kvtwist.node.partitions.interface import Partitions
from kvtwist.node.port.admission import Admission
from kvtwist.node.port.security_notice import security_notice
from kvtwist.node.requests.router import Router
from kvtwist.wire.clock import elapsed_clock
from kvtwist.wire.connection.timeouts import Timeouts
from kvtwist.wire.handshake import Handshake, features
from kvtwist.wire.rate_limited_log import RateLimitedLog
from kvtwist.wire.tls import Tls
from kvtwist.wire.write_batch import WriteBatch

_log = Logger(namespace="kvtwist.node")


@dataclass(frozen=True, slots=True, kw_only=True)
class Environment:
    """What a `kvtwist.service.Node` was given, and keeps for as long as it exists.

    :ivar identity: for a node that has none on a disk.
    """

    reactor: Any
    config: NodeConfig
    identity: str
    random: Callable[[], float]
    wall_seconds: Callable[[], float]
    tls: Tls | None
    on_fatal_error: OnFatalError

    def member(self, identity: str = "") -> Member:
        return Member(self.config.name, identity or self.identity, self.config.advertised_address)

    def security_notice(self) -> str:
        return security_notice(self.config, self.tls, self.wall_seconds())


class Starter(Protocol):
    """Gets a node its cluster."""

    def start(self) -> None: ...

    def stop(self) -> None: ...


class Shared:
    """The clock, events and handshakes of one run of a node. Its methods make the other parts that
    every kind has."""

    def __init__(self, environment: Environment, cluster: Cluster) -> None:
        reactor, config = environment.reactor, environment.config
        self.environment = environment
        self.cluster = cluster
        self.seconds = elapsed_clock(reactor)
        self.timeouts = Timeouts(reactor, self.seconds)
        self.write_batch = WriteBatch()
        self.events = NodeEvents(reactor, config.name, self.seconds)
        self.port_log = RateLimitedLog(_log, self.seconds)
        self.arrival = Arrival(cluster, config, self.events)
        self.handshakes = Handshakes(
            cluster,
            int(environment.wall_seconds() * 1000),
            features(config.limits.per_connection().boxes),
            config.cluster_version_max,
        )
        self._started_at = self.seconds()

    def uptime_ms(self) -> int:
        return int((self.seconds() - self._started_at) * 1000)

    def peers(
        self,
        make_handshake: Callable[[], Handshake],
        check_peer: Callable[[Address, Handshake], HelloRefused | None],
    ) -> Peers:
        return Peers(
            self.environment.reactor,
            self.cluster.others,
            make_handshake,
            self.environment.random,
            self.timeouts,
            self.environment.config.limits.per_connection(),
            self.write_batch,
            check_peer,
            self.environment.tls,
        )

    def admission(self, peers: Peers) -> Admission:
        wanted, files_max = self.environment.config.limits, open_files_max()
        limits = wanted.for_files_max(files_max)
        if limits != wanted:
            _log.info(
                "connections_max={connections} here: this process may open {files} files",
                connections=limits.connections_max,
                files=files_max,
            )
        return Admission(limits, lambda: len(peers.control()))

    def router(
        self, partitions: Partitions, peers: Peers, is_alive: Callable[[str], bool] = lambda _: True
    ) -> Router:
        """:param is_alive: without Raft's heartbeats, only a failed request shows that a member is
        gone."""
        return Router(
            self.environment.reactor,
            self.cluster,
            partitions,
            peers,
            self.environment.config.limits,
            self.timeouts,
            self.environment.random,
            is_alive,
        )
