"""Creates all objects of a node, and starts and stops them in the right order.

`Node` is an ordinary Twisted service. ``twistd kvnode`` runs one. Any other Twisted program can run
one too::

    node = Node(reactor, NodeConfig(name="node-1", listen=parse_address(":8001")))
    node.setServiceParent(application)

This node keeps its data on disk, in ``node-1.kvtwist``.
"""

from __future__ import annotations

import hashlib
import random
import secrets
import time
from collections.abc import Callable, Iterable
from dataclasses import asdict, dataclass, field
from functools import partial, wraps
from pathlib import Path
from typing import TYPE_CHECKING, Any

from twisted.application.service import Service
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IListeningPort
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.task import deferLater
from twisted.logger import Logger

from kvtwist import __version__
from kvtwist.core import deprecated
from kvtwist.core.address import LOOPBACK, Address, parse_address, parse_addresses
from kvtwist.core.cluster.bootstrap import BootstrapRules
from kvtwist.core.cluster.topology import (
    PARTITIONS_DEFAULT,
    REPLICAS_DEFAULT,
    ClusterSettings,
    Member,
    Topology,
    check_name,
)
from kvtwist.core.controller.members import FIXED_IN_MEMORY
from kvtwist.core.rights import ANY_CALLER, Principal
from kvtwist.core.ring import TOKENS_PER_MEMBER_DEFAULT
from kvtwist.core.state.changes import NodeHistory
from kvtwist.core.status.status import status_object
from kvtwist.errors import ConfigurationError, KvtwistError, Unavailable
from kvtwist.node.events import NodeEvents
from kvtwist.node.external.partitions import ExternalPartitions
from kvtwist.node.external.records import ExternalRecords
from kvtwist.node.external.start import GatewayStart
from kvtwist.node.limits import Limits
from kvtwist.node.membership.bootstrap import Bootstrap, OnFatalError
from kvtwist.node.membership.cluster import Cluster
from kvtwist.node.membership.join import Join, Rejoin
from kvtwist.node.membership.liveness import NodeLiveness
from kvtwist.node.membership.peers import Peers
from kvtwist.node.membership.reachability import Reachability
from kvtwist.node.membership.witness import Witness
from kvtwist.node.monitoring.metrics import NodeMetrics
from kvtwist.node.monitoring.process import open_files_max
from kvtwist.node.monitoring.story_log import StoryLog
from kvtwist.node.partitions.interface import Partitions
from kvtwist.node.partitions.memory import MemoryPartitions
from kvtwist.node.port.secure_port import Accept, SecurePort
from kvtwist.node.port.server import Server
from kvtwist.node.replication.raft_partitions import RaftPartitions
from kvtwist.node.replication.transport import RaftTransport
from kvtwist.node.requests.router import Router
from kvtwist.storage.directory import DataDirectory, RolledBack
from kvtwist.storage.external import OpenEngine, check_url, open_engine
from kvtwist.storage.external.grouping import GroupedEngine
from kvtwist.storage.opening import OpenStorage, Storage, open_storage
from kvtwist.wire.clock import elapsed_clock
from kvtwist.wire.connection.connection import Connection
from kvtwist.wire.connection.timeouts import Timeouts
from kvtwist.wire.connection.write_batch import WriteBatch
from kvtwist.wire.handshake import features
from kvtwist.wire.listening import listen
from kvtwist.wire.survey import Survey
from kvtwist.wire.tls import Tls, check_node_certificate

if TYPE_CHECKING:
    from kvtwist.web.server import HttpPort

FIRST_REVISION_BITS = 52
"""The first version in a partition in memory is a random number of so many bits. So versions from
before a restart match nothing. They stay exact in JSON, whose numbers have 53 bits."""

WARNING_DAYS = 30
"""So many days before its certificate ends, a node says so."""

_log = Logger(namespace="kvtwist.node")


def _accepting_settings(config_class: type[NodeConfig]) -> type[NodeConfig]:
    """Keep the form from before 0.1.0: ``NodeConfig(name, listen, advertise, founders, settings,
    limits, data_dir)``. No call of today's form has a `ClusterSettings` among its arguments."""
    initialize: Callable[..., None] = config_class.__init__

    @wraps(initialize)
    def accept(self: NodeConfig, *arguments: Any, **keywords: Any) -> None:
        if 4 < len(arguments) <= 7 and isinstance(arguments[4], ClusterSettings):
            keywords.update(zip(("settings", "limits", "data_dir"), arguments[4:], strict=False))
            arguments = arguments[:4]
        meant: dict[str, Any] = {}
        if (settings := keywords.pop("settings", None)) is not None:
            deprecated.warn("NodeConfig(settings=)", "partitions=, replicas= and memory=")
            if not settings.durable:
                keywords.pop("data_dir", None)  # that form ignored it
            meant = asdict(settings)
            meant["memory"] = not meant.pop("durable")
        initialize(self, *arguments, **keywords, **meant)

    config_class.__init__ = accept  # type: ignore[method-assign]
    return config_class


@_accepting_settings
@dataclass(frozen=True, slots=True)
class NodeConfig:
    """The settings of a node.

    :ivar name: its ``--id``.
    :ivar listen: the address on which it listens.
    :ivar advertise: the address that other nodes and clients connect to. Default: *listen*.
    :ivar founders: the addresses of all nodes that found the cluster, including this one. Default:
        only this one.
    :ivar join: addresses of members of a cluster. The node joins that cluster at its first start.
    :ivar replace: whether it then takes the place of a member that has the same name, and whose
        disk is lost.
    :ivar zone: nodes in the same zone can fail together. Default: the node keeps the zone that it
        has, or is alone in its own.
    :ivar partitions: the number of partitions of the ring, a power of two.
    :ivar replicas: the number of replicas of each partition.
    :ivar memory: whether to keep data in memory only. *memory*, *partitions* and *replicas* cannot
        change after the founding. They must be the same on every node.
    :ivar data_dir: the directory for the data. Default: ``NAME.kvtwist`` in the current directory.
        ``None`` with *memory*.
    :ivar engine: the URL of an external engine. It has the data, and the node is a gateway.
    :ivar cert: the file with the certificate of this node. Then each caller needs one, too.
    :ivar insecure: whether to serve other machines without a certificate. Then every program that
        reaches the node can read, change and delete all data.
    :ivar http: the address of the HTTP port. Default: the node opens none.
    :ivar limits: of this node only.
    :ivar cluster_version_max: keeps the cluster version from rising above this, so that the nodes
        can be downgraded. 0 sets no limit.
    :ivar tokens_per_member: the virtual nodes of each member on the ring, fixed like *partitions*.
    :ivar settings: *partitions*, *replicas* and *memory* in the form that the cluster stores.
    :raises ConfigurationError: when a value is invalid, or two values contradict each other.

    Addresses can also be given as text, such as ``listen=":8001"`` and ``founders=":8001,:8002"``.
    """

    name: str
    listen: Address
    advertise: Address | None = None
    founders: tuple[Address, ...] = ()
    join: tuple[Address, ...] = ()
    replace: bool = False
    zone: str = ""
    partitions: int = PARTITIONS_DEFAULT
    replicas: int = REPLICAS_DEFAULT
    memory: bool = False
    data_dir: Path | None = None
    engine: str = ""
    cert: Path | None = None
    insecure: bool = False
    http: Address | None = None
    limits: Limits = field(default_factory=Limits)
    settings: ClusterSettings = field(init=False)
    cluster_version_max: int = 0
    tokens_per_member: int = field(default=TOKENS_PER_MEMBER_DEFAULT, kw_only=True)

    def __post_init__(self) -> None:
        check_name(self.name)
        self._read_texts()
        if self.http == self.listen:
            raise ConfigurationError(f"--http={self.http} is --addr, too: choose another port")
        self._check_join()
        self._check_security()
        if self.zone and self.memory:
            raise ConfigurationError(
                "a cluster in memory keeps one copy of each key: leave out --zone or --memory"
            )
        if self.engine:
            self._check_gateway()
            object.__setattr__(self, "settings", ClusterSettings(1, 1, durable=True))
            return
        settings = ClusterSettings(
            self.partitions, self.replicas, self.tokens_per_member, durable=not self.memory
        )
        object.__setattr__(self, "settings", settings)
        if not self.memory:
            directory = Path(self.data_dir or f"{self.name}.kvtwist").absolute()
            object.__setattr__(self, "data_dir", directory)
        elif self.data_dir is not None:
            raise ConfigurationError(
                "a node in memory has no data directory: leave out --data-dir or --memory"
            )

    def _check_security(self) -> None:
        if self.cert is not None and self.insecure:
            raise ConfigurationError("--cert and --insecure contradict each other: use one of them")
        if self.cert is not None or self.insecure:
            return
        if not self.listen.is_loopback:
            raise ConfigurationError(
                f"other machines can reach {self.listen}: give this node a certificate (kvcli cert "
                f"init, kvcli cert node {self.name}, then --cert={self.name}.pem). With --insecure "
                "every program that reaches it can read, change and delete all data"
            )
        if elsewhere := [each for each in (*self.founders, *self.join) if not each.is_loopback]:
            raise ConfigurationError(
                f"{elsewhere[0]} is on another machine: this node needs a certificate to connect "
                f"to it (kvcli cert init, kvcli cert node {self.name}, then --cert={self.name}.pem)"
            )

    def _read_texts(self) -> None:
        for name in ("listen", "advertise", "http"):
            address: object = getattr(self, name)
            if isinstance(address, str):
                object.__setattr__(self, name, parse_address(address))
        if self.cert is not None:
            object.__setattr__(self, "cert", Path(self.cert))
        for name in ("founders", "join"):
            addresses: Iterable[object] = getattr(self, name)
            if addresses:
                text = addresses if isinstance(addresses, str) else map(str, addresses)
                object.__setattr__(self, name, parse_addresses(text))

    def _check_gateway(self) -> None:
        """A gateway has no members and no data of its own."""
        check_url(self.engine)
        wrong = {
            "--peers": self.founders,
            "--join": self.join,
            "--zone": self.zone,
            "--memory": self.memory,
            "--data-dir": self.data_dir,
            "--partitions": self.partitions != PARTITIONS_DEFAULT,
            "--replicas": self.replicas != REPLICAS_DEFAULT,
        }
        for option, is_given in wrong.items():
            if is_given:
                raise ConfigurationError(
                    "with --engine, another database has the data and its copies: leave out "
                    f"{option}"
                )

    def _check_join(self) -> None:
        if self.replace and not self.join:
            raise ConfigurationError("--replace needs --join with a member of the cluster")
        if not self.join:
            return
        if self.founders:
            raise ConfigurationError(
                "--peers founds a cluster, and --join adds a node to one that exists: use one of "
                "them"
            )
        if self.memory:
            raise ConfigurationError(FIXED_IN_MEMORY)
        me, others = self.advertised_address, {*self.join} - {self.advertised_address}
        if not others:
            raise ConfigurationError(
                f"--join={me} is this node itself: give the address of a member, and choose "
                "another --addr"
            )
        if me.is_loopback and not all(each.is_loopback for each in others):
            raise ConfigurationError(
                f"{self.name} is at {me}, where only programs on its own machine reach it: use "
                "--addr=HOST:PORT or --advertise=HOST:PORT"
            )

    @property
    def advertised_address(self) -> Address:
        """The address that other nodes and clients connect to.

        If the node listens on a wildcard address and *advertise* is missing, this is the loopback
        address. Then only programs on this machine can connect.
        """
        if self.advertise is not None:
            return self.advertise
        return Address(LOOPBACK, self.listen.port) if self.listen.is_wildcard else self.listen

    @property
    def dialled(self) -> Address:
        deprecated.warn("NodeConfig.dialled", "advertised_address")
        return self.advertised_address

    @property
    def kept_in(self) -> Path:
        deprecated.warn("NodeConfig.kept_in", "data_dir")
        return self.data_dir or Path(f"{self.name}.kvtwist")


class Node(Service):
    """A node of a cluster.

    Its objects are created when it starts, because its identity is in its data directory.

    :param reactor: the reactor for all objects of the node.
    :param on_fatal_error: called with the reason when the node can never join its cluster, or
        cannot go on. The node does nothing more after that. By default it logs the reason and stops
        itself.
    :param identity: 32 hexadecimal digits, for a new node. A node in memory needs a new one at each
        start.
    :param random: numbers from 0 to 1, for jitter.
    :param wall_seconds: the wall clock, read once.
    :param open_storage: opens the data directory.
    :param open_engine: makes the external engine of a gateway.
    :raises ConfigurationError: when the configuration contradicts itself.

    :ivar cluster: exists after the start, like *events*, *peers* and *server*.
    """

    cluster: Cluster
    events: NodeEvents
    peers: Peers
    server: Server

    @deprecated.former_keywords(chance="random", hopeless="on_fatal_error")
    def __init__(
        self,
        reactor: Any,
        config: NodeConfig,
        on_fatal_error: OnFatalError | None = None,
        identity: str | None = None,
        random: Callable[[], float] = random.random,
        wall_seconds: Callable[[], float] = time.time,
        open_storage: OpenStorage = open_storage,
        open_engine: OpenEngine = open_engine,
    ) -> None:
        self._reactor = reactor
        self._config = config
        self._port: IListeningPort | None = None
        self._metrics: NodeMetrics | None = None
        self._restarting: Deferred[None] | None = None
        self._has_parts = False
        self._on_fatal_error: OnFatalError | None = on_fatal_error or self._stop_myself
        self._identity = identity or secrets.token_hex(16)
        self._random = random
        self._wall_seconds = wall_seconds
        self._open_storage = open_storage
        self._engine = open_engine(reactor, config.engine) if config.engine else None
        self._tls = None if config.cert is None else self._open_certificate(config.cert)
        self._http = None if config.http is None else self._http_port(config.http)
        if config.memory:
            # This checks the founders. A node on disk may have joined a cluster before: then its
            # data directory names the members, and the list of founders does not matter.
            BootstrapRules(self._member(self._identity), config.founders, config.settings)

    def _open_certificate(self, path: Path) -> Tls:
        tls = Tls(path)
        check_node_certificate(tls, self._config.name)
        return tls

    def _member(self, identity: str) -> Member:
        return Member(self._config.name, identity, self._config.advertised_address)

    def privilegedStartService(self) -> None:
        """Listen.

        :raises ConfigurationError: when the node cannot listen on its addresses.
        """
        self._listen()
        super().privilegedStartService()

    def startService(self) -> None:
        """Open the data directory, connect to the other nodes, and found or join the cluster.

        :raises ConfigurationError: when the data directory belongs to another node.
        :raises StorageError: when the data directory cannot be used.
        """
        self._listen()
        super().startService()
        self._build()
        _log.info(
            "{me} listens on {address}, and keeps its data in {place}",
            me=self._config.name,
            address=self._config.listen,
            place=self._engine.name if self._engine else self._config.data_dir or "memory only",
        )
        if self._config.http is not None:
            _log.info("{me} answers HTTP on {http}", me=self._config.name, http=self._config.http)
        self._log_warnings()
        self._start_parts()

    def _start_parts(self) -> None:
        self._router.start()
        try:
            self.cluster.start()
        except KvtwistError as error:
            self._partitions.stop(error)
            raise
        self.server.start()
        self.peers.start()
        self._bootstrap.start()
        if self._metrics is not None:
            self._metrics.start()

    def _build(self, rolled_back: str = "") -> None:
        """:param rolled_back: new evidence that the data directory is an old copy."""
        reactor, config, random = self._reactor, self._config, self._random
        elapsed_seconds = elapsed_clock(reactor)
        timeouts = Timeouts(reactor, elapsed_seconds)
        limits = config.limits.per_connection()
        files_max = open_files_max()
        node_limits = config.limits.for_files_max(files_max)
        if node_limits != config.limits:
            _log.info(
                "connections_max={connections} here: this process may open {files} files",
                connections=node_limits.connections_max,
                files=files_max,
            )
        write_batch = WriteBatch()
        self.events = NodeEvents(reactor, config.name, elapsed_seconds)
        storage = None
        if config.data_dir is not None:
            storage = self._open_storage(reactor, config.data_dir, config.name, self._identity)
        directory = None if storage is None else storage.directory
        try:
            if directory is not None and rolled_back:
                directory.save_rolled_back(RolledBack(rolled_back, self._another_identity()))
            self.cluster = self._make_cluster(directory, elapsed_seconds, features(limits.boxes))
        except KvtwistError:
            if directory is not None:
                directory.close()
            raise
        witness = Witness(
            self.cluster,
            None if self.cluster.rolled_back else directory,
            int(self._another_identity()[:16], 16) if directory else 0,
            self._rolled_back,
            lambda: self.peers.check(),
        )
        self.peers = Peers(
            reactor,
            self.cluster.others,
            witness.handshake,
            random,
            timeouts,
            limits,
            write_batch,
            witness.check_peer,
            self._tls,
        )
        liveness = NodeLiveness(
            config.name,
            self.cluster.me.identity,
            0 if directory is None else directory.record.start_count,
            self.events,
            elapsed_seconds,
            random,
        )
        transport = RaftTransport(
            config.name, self.peers, self.events, liveness, witness, elapsed_seconds
        )
        self._records = None
        if self._engine is not None:
            grouped = GroupedEngine(self._engine)
            self._records = ExternalRecords(reactor, grouped, self._wall_seconds, random)
        self._partitions = self._make_partitions(
            storage, transport, liveness, witness, write_batch, elapsed_seconds
        )
        self._router = Router(
            reactor,
            self.cluster,
            self._partitions,
            self.peers,
            config.limits,
            timeouts,
            random,
        )
        self._bootstrap = self._make_bootstrap(directory)
        self._reachability = Reachability(reactor, config.name, self.peers, self.events)
        self._story_log = StoryLog(reactor, self.events, self.peers, elapsed_seconds)
        self.server = Server(
            reactor,
            self.cluster,
            self._partitions,
            self.peers,
            self._router,
            timeouts,
            node_limits,
            transport,
            liveness,
            witness,
            self.events,
            self._security_notice,
            self._wall_seconds,
            write_batch,
        )
        if self._http is not None:
            self._metrics = NodeMetrics(
                reactor,
                self.cluster,
                self._partitions,
                self.peers,
                self._router,
                self.server,
                witness,
                self.events,
                None if storage is None else storage.store,
                self.trouble,
            )
        self.cluster.when_founded(partial(self._add_started, bool(self.cluster.rolled_back)))
        self.cluster.when_founded(self._reach_members)
        self.cluster.when_founded(self._partitions.start)
        self.cluster.when_founded(lambda _: self.server.members_changed())
        self.cluster.when_founded(self._reachability.start)
        self.cluster.when_founded(self._story_log.start)
        self.cluster.when_changed(self._reach_members)
        if self._tls is not None:
            self.cluster.when_founded(self._revoke)
            self.cluster.when_changed(self._revoke)
        self.cluster.when_changed(transport.follow)
        self.cluster.when_changed(lambda _: self.server.members_changed())
        self.cluster.when_changed(self._router.follow)
        self.cluster.when_changed(self._story_log.follow)
        self._has_parts = True

    def _make_bootstrap(self, directory: DataDirectory | None) -> Bootstrap | Join | GatewayStart:
        config, fail = self._config, self._report_fatal_error
        if self._records is not None:
            return GatewayStart(self._reactor, self.cluster, config.settings, self._records, fail)
        if directory is not None and directory.rolled_back and directory.topology:
            return Rejoin(self._reactor, self.cluster, self.peers, directory.topology, fail)
        if config.join and self.cluster.saved is None:
            return Join(self._reactor, self.cluster, self.peers, config.replace, fail)
        return Bootstrap(self._reactor, self.cluster, self.peers, fail, config.join)

    def _make_cluster(
        self,
        directory: DataDirectory | None,
        elapsed_seconds: Callable[[], float],
        own_features: tuple[str, ...],
    ) -> Cluster:
        config = self._config
        identity, peers, rolled_back = self._identity, config.join or config.founders, ""
        if directory is not None:
            directory.check_partitions(config.settings.partitions)
            directory.check_security(self._tls is not None, config.insecure)
            identity = directory.record.identity
            if directory.rolled_back and directory.topology:
                identity, rolled_back = (
                    directory.rolled_back.identity,
                    directory.rolled_back.evidence,
                )
                others = (each for each in directory.topology.members if each.name != config.name)
                peers = tuple({*peers, *(each.address for each in others)})
        return Cluster(
            self._member(identity),
            peers,
            config.settings,
            elapsed_seconds,
            int(self._wall_seconds() * 1000),
            own_features,
            bool(config.join or rolled_back),
            config.zone,
            *_saved_arguments(directory, config.data_dir),
            self._engine.name if self._engine else "",
            rolled_back,
            config.cluster_version_max,
        )

    def _make_partitions(
        self,
        storage: Storage | None,
        transport: RaftTransport,
        liveness: NodeLiveness,
        witness: Witness,
        write_batch: WriteBatch,
        elapsed_seconds: Callable[[], float],
    ) -> Partitions:
        if self._engine is not None and self._records is not None:
            return ExternalPartitions(self._reactor, self._config.name, self._engine, self._records)
        history = NodeHistory(self._config.limits.watch_bytes_max)
        if storage is None:
            return MemoryPartitions(
                self._reactor,
                self._config.name,
                lambda: secrets.randbits(FIRST_REVISION_BITS),
                elapsed_seconds,
                self._config.limits.data_bytes_max,
                history,
            )
        return RaftPartitions(
            self._reactor,
            self._config.name,
            storage.directory,
            storage.store,
            transport,
            liveness,
            witness,
            write_batch,
            self._report_fatal_error,
            elapsed_seconds,
            self._random,
            self.events,
            self.cluster,
            self.peers,
            history,
        )

    def _add_started(self, was_rolled_back: bool, _: Topology) -> None:
        more = {"rolled_back": True} if was_rolled_back else {}
        self.events.add("started", version=__version__, how=self.cluster.how_started(), **more)

    def stopService(self) -> Deferred[None]:
        """Hand over leaderships, refuse new connections and requests, answer open requests, and
        close all connections, in this order (T11)."""
        super().stopService()
        return Deferred.fromCoroutine(self._stop())

    async def _stop(self) -> None:
        await _wait_for(self._restarting)
        if self._has_parts:
            self.events.add("stopping")
            self._bootstrap.stop()
            self._reachability.stop()
            await self._partitions.hand_over()
            self._router.stop()
        if self._port is not None:
            port, self._port = self._port, None
            await _wait_for(port.stopListening())
        if self._has_parts:
            await self.server.drain()
            await self._partitions.stop(Unavailable(f"{self._config.name} is stopping"))
            await self._stop_rest()
        if self._http is not None:
            await self._http.stop()
        _log.info("{me} has stopped", me=self._config.name)

    async def _stop_rest(self) -> None:
        await self.peers.stop()
        self._story_log.stop()
        self.events.stop()
        if self._metrics is not None:
            self._metrics.stop()

    def _rolled_back(self, evidence: str) -> None:
        _log.error(
            "{place} is an old copy: {evidence}. {me} does not vote, and rebuilds its replicas "
            "from the other members",
            place=self._config.data_dir,
            evidence=evidence,
            me=self._config.name,
        )
        if self.running:
            self._restarting = Deferred.fromCoroutine(self._restart(evidence))
            self._restarting.addErrback(lambda failure: _log.failure("a bug", failure))

    async def _restart(self, rolled_back: str) -> None:
        """Exchange all objects but the ports for those of a node that has yet to join."""
        self._has_parts = False
        await deferLater(self._reactor, 0, lambda: None)  # the caller is one of these objects
        self._bootstrap.stop()
        self._reachability.stop()
        self._router.stop()
        await self._partitions.stop(Unavailable(f"{self._config.name} has an old copy of its data"))
        await self.server.drain()
        await self._stop_rest()
        try:
            self._build(rolled_back)
            self._start_parts()
        except KvtwistError as error:
            self._report_fatal_error(error)

    def _another_identity(self) -> str:
        """It differs also if a VM snapshot has brought back the state of the random numbers."""
        seed = f"{self._identity} {self._random()} {self._wall_seconds()}"
        return hashlib.sha256(seed.encode()).hexdigest()[:32]

    def trouble(self) -> str:
        """Why this node should get no requests now; empty if it should.

        So it says when a load balancer should use other nodes.
        """
        if not self.running:
            return f"{self._config.name} is stopping"
        try:
            self.cluster.founded()
        except Unavailable as error:
            return str(error)
        return self._partitions.trouble()

    def status(self) -> Deferred[dict[str, Any]]:
        """The status of the cluster, as ``kvcli status --json`` prints it."""
        survey = Survey(self.server.ask)
        asking = Deferred.fromCoroutine(survey.ask_everything(self._all_addresses()))
        return asking.addCallback(lambda _: status_object(survey))

    def _all_addresses(self) -> tuple[Address, ...]:
        return (self.cluster.me.address, *self.cluster.others)

    def _http_port(self, address: Address) -> HttpPort:
        # Only here, because twisted.web makes the start slower, and most nodes have no HTTP port.
        from kvtwist.web.metrics import metrics_reply
        from kvtwist.web.page import page
        from kvtwist.web.server import GetResource, HttpPort, Reply, as_json, html, readiness
        from kvtwist.web.source import ClusterSource
        from kvtwist.web.watcher import Watcher

        name = self._config.name
        source = ClusterSource(
            self._reactor, lambda *command: self.server.ask(*command), self._all_addresses
        )
        facts = {"title": f"Seen by {name}", "from": name}
        watcher = Watcher(self._reactor, source, self._wall_seconds, facts)
        for_all = {
            "/health/live": GetResource(lambda: Reply("this node works\n")),
            "/health/ready": GetResource(lambda: readiness(self.trouble())),
            "/metrics": GetResource(
                lambda: metrics_reply(self._metrics.all() if self._metrics else ())
            ),
        }
        for_this_machine = {
            "/": GetResource(lambda: html(page())),
            "/events": watcher.viewers,
            "/status.json": GetResource(lambda: self.status().addCallback(as_json)),
        }
        return HttpPort(self._reactor, address, for_all, for_this_machine, watcher.stop)

    def _listen(self) -> None:
        if self._http is not None:
            self._http.listen()
        if self._port is not None:
            return
        accept = self._accept
        factory = (
            _PlainPort(accept)
            if self._tls is None
            else SecurePort(self._reactor, self._tls, accept)
        )
        self._port = listen(self._reactor, self._config.listen, factory, "--addr")

    def _accept(self, address: object, principal: Principal) -> Connection | None:
        """Pass a connection on to the server, which does not exist yet when the node starts to
        listen."""
        return self.server.buildProtocol(address, principal) if self._has_parts else None

    def _log_warnings(self) -> None:
        listen = self._config.listen
        if notice := self._security_notice():
            _log.warn("{notice}", notice=notice)
        if listen.is_wildcard and self._config.advertised_address.is_loopback:
            _log.warn(
                "this node tells others to connect to {advertised}, which works on this machine "
                "only: use --advertise=HOST:PORT",
                advertised=self._config.advertised_address,
            )

    def _revoke(self, topology: Topology) -> None:
        """Refuse the certificates that this map says, and close their connections."""
        assert self._tls is not None
        self._tls.revoked = frozenset(int(serial, 16) for serial in topology.revoked)
        self.server.check_certificates(self._tls)
        self.peers.check()

    def _security_notice(self) -> str:
        """What people should know about the security of this node; empty if there is nothing."""
        name, listen = self._config.name, self._config.listen
        if self._tls is None:
            if listen.is_loopback:
                return ""
            return (
                f"INSECURE: every program that reaches {name} at {listen} can read, change and "
                "delete all data"
            )
        days = (self._tls.credentials().own.end_seconds - self._wall_seconds()) / 86_400
        if days > WARNING_DAYS:
            return ""
        ends = f"ends in {days:.0f} days" if days > 0 else "has ended"
        return (
            f"the certificate of {name} {ends}: make a new one with 'kvcli cert node {name} "
            "--force', and replace the file"
        )

    def _reach_members(self, _: Topology) -> None:
        """Connect to the members where they are now. If all members have moved while this node was
        down, they find each other by ``--peers``."""
        self.peers.connect_to(self.cluster.others, self.cluster.possible)
        self.peers.check()

    def _report_fatal_error(self, error: KvtwistError) -> None:
        """Report a fatal error, once."""
        on_fatal_error, self._on_fatal_error = self._on_fatal_error, None
        if on_fatal_error is not None:
            on_fatal_error(error)

    def _stop_myself(self, error: KvtwistError) -> None:
        _log.critical("{me} stops: {error}", me=self._config.name, error=error)
        if self.parent is not None:
            self.disownServiceParent()
        else:
            self.stopService()


class _PlainPort(Factory):
    """The port of a node without a certificate: each caller has all rights."""

    noisy = False

    def __init__(self, accept: Accept) -> None:
        self._accept = accept

    def buildProtocol(self, addr: object) -> Protocol | None:
        return self._accept(addr, ANY_CALLER)


def _saved_arguments(
    directory: DataDirectory | None, path: Path | None
) -> tuple[Topology | None, Callable[[Topology], None], str, str]:
    """What `Cluster` needs to know of the data directory, if there is one."""
    if directory is None:
        return None, lambda _: None, "", ""
    restored = directory.record.restored
    digest = restored.digest if restored else ""
    saved = None if directory.rolled_back else directory.topology
    return saved, directory.save_first_map, digest, str(path)


async def _wait_for(result: Deferred[None] | None) -> None:
    if result is not None:
        await result
