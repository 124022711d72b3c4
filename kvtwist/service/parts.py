"""Puts the port and the monitoring in front of a node's data, and starts and stops it all."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from twisted.internet.defer import Deferred
from twisted.protocols import amp

from kvtwist.core.cluster.topology import Topology
from kvtwist.core.events import CPU, DISK
from kvtwist.core.rights import Kind
from kvtwist.errors import KvtwistError, Unavailable
from kvtwist.node.membership.connections import MemberConnections
from kvtwist.node.membership.peers import Peers
from kvtwist.node.membership.revocations import Revocations
from kvtwist.node.monitoring.durable import DurableReports
from kvtwist.node.monitoring.metrics import NodeMetrics
from kvtwist.node.monitoring.prefix_deletes import PrefixDeletes
from kvtwist.node.monitoring.responders import Reports, StatusResponders
from kvtwist.node.monitoring.sampler import Sampler
from kvtwist.node.monitoring.survey import Asker
from kvtwist.node.monitoring.tallies import Tallies
from kvtwist.node.monitoring.timeline_log import TimelineLog
from kvtwist.node.port.access import responders_by_kind
from kvtwist.node.port.admission import Admission
from kvtwist.node.port.expiring_certificates import ExpiringCertificates
from kvtwist.node.port.hello import Greeter, MemberGreeter
from kvtwist.node.port.server import Server
from kvtwist.node.port.tunnels import Tunnels
from kvtwist.node.requests.router import Router
from kvtwist.node.requests.scans import Scans
from kvtwist.node.requests.waits import Waits
from kvtwist.service.shared import Shared, Starter
from kvtwist.wire import commands
from kvtwist.wire.connection.connection import Arguments, Connection, Responder
from kvtwist.wire.tls import Tls


class RaftParts(NamedTuple):
    """What the port and the metrics need of a node with a disk."""

    greeter: MemberGreeter
    connections: MemberConnections
    reports: DurableReports
    revocations: Revocations


@dataclass(frozen=True, slots=True, kw_only=True)
class Assembly:
    """What one kind of node has made.

    :ivar place: where the data is, for the log.
    :ivar responders: beside those of the router, of scans and waits, of `Hello` and of the status.
    :ivar when_founded: called in this order with the first map, like *when_changed* with each later
        one.
    :ivar before_stop: the first step of a stop, while the node still serves requests.
    :ivar stop_data: refuses requests with this error from now on. Fires when the disk has all
        changes.
    :ivar is_engine_full: whether requests must wait for the disk, or for the engine of a gateway.
    :ivar raft: ``None`` on a node without a disk.
    """

    place: str
    shared: Shared
    peers: Peers
    admission: Admission
    router: Router
    starter: Starter
    responders: Mapping[type[amp.Command], Responder]
    reports: Reports
    when_founded: Sequence[Callable[[Topology], None]]
    when_changed: Sequence[Callable[[Topology], None]] = ()
    before_stop: Callable[[], Deferred[None] | None] | None = None
    stop_data: Callable[[KvtwistError], Deferred[None] | None]
    raft: RaftParts | None = None
    is_engine_full: Callable[[], bool] = bool


class Parts:
    """All objects of one run of a node."""

    def __init__(self, assembly: Assembly, problem: Callable[[], str]) -> None:
        """:param problem: says why the node is not ready."""
        shared, raft = assembly.shared, assembly.raft
        environment, reactor = shared.environment, shared.environment.reactor
        self.assembly = assembly
        self.cluster, self.events, self.peers = shared.cluster, shared.events, assembly.peers
        self.tallies = tallies = Tallies()
        sampler = Sampler(self.cluster, assembly.admission.addresses, shared.seconds)
        expiring = ExpiringCertificates(
            assembly.admission.addresses, environment.tls, environment.wall_seconds
        )
        responders = responders_by_kind(
            _responders(assembly, tallies, sampler, expiring, problem),
            self.events,
            tallies.by_command,
        )
        sampler.tables = responders.values()
        self.server = Server(
            reactor,
            responders=responders,
            admission=assembly.admission,
            members=raft.connections if raft else MemberConnections(),
            timeouts=shared.timeouts,
            write_batch=shared.write_batch,
            events=self.events,
            log=shared.port_log,
            wall_seconds=environment.wall_seconds,
            tls=environment.tls,
            is_engine_full=assembly.is_engine_full,
            engine_limit=DISK if raft else CPU,
            on_lost=expiring.connection_lost,
        )
        if raft:
            raft.revocations.on_change = self._close_revoked
        self.asker = Asker(reactor, self.cluster.me, self.peers, responders[Kind.NODE])
        self._timeline_log = TimelineLog(
            reactor, self.events, self.peers, shared.seconds, assembly.reports.copying
        )
        self.metrics = None
        if environment.config.http is not None:
            self.metrics = NodeMetrics(
                reactor,
                cluster=self.cluster,
                peers=self.peers,
                router=assembly.router,
                tallies=tallies,
                server=self.server,
                events=self.events,
                stats=assembly.reports.stats,
                eviction=assembly.reports.eviction,
                problem=problem,
                started_ms=shared.handshakes.started_ms,
                wall_seconds=environment.wall_seconds,
                tls=environment.tls,
                expiring=expiring,
                durable=raft.reports if raft else None,
            )
        for notify in (
            self._close_foreign,
            shared.arrival.report,
            self._reach_members,
            *assembly.when_founded,
            self._timeline_log.start,
        ):
            self.cluster.when_founded(notify)
        for notify in (
            self._reach_members,
            *assembly.when_changed,
            assembly.router.follow,
            self._timeline_log.follow,
        ):
            self.cluster.when_changed(notify)

    def start(self) -> None:
        """:raises KvtwistError: when the data cannot be used. Nothing runs then."""
        self.assembly.router.start()
        try:
            self.cluster.advance()
        except KvtwistError as error:
            self.assembly.stop_data(error)
            raise
        self.server.start()
        self.peers.start()
        self.assembly.starter.start()
        if self.metrics is not None:
            self.metrics.start()

    async def refuse_requests(self) -> None:
        """The first half of a stop: hand over leaderships, then refuse new requests."""
        self.events.add("stopping")
        self.assembly.starter.stop()
        if self.assembly.before_stop is not None:
            await wait_for(self.assembly.before_stop())
        self.assembly.router.stop()

    async def stop(self) -> None:
        """The second half: answer the open requests, then close the data and all connections."""
        await self.server.drain()
        await wait_for(self.assembly.stop_data(Unavailable(f"{self.cluster.me.name} is stopping")))
        await self._stop_rest()

    async def abandon(self, why: KvtwistError) -> None:
        """Stop the data first, so that no open request is answered from it."""
        self.assembly.starter.stop()
        self.assembly.router.stop()
        await wait_for(self.assembly.stop_data(why))
        await self.server.drain()
        await self._stop_rest()

    async def _stop_rest(self) -> None:
        await self.peers.stop()
        self._timeline_log.stop()
        self.events.stop()
        if self.metrics is not None:
            self.metrics.stop()

    def _close_foreign(self, _: Topology) -> None:
        """Make the peers that may be in another cluster send `Hello` again, so that this cluster
        serves none of their requests. A node without a cluster has accepted them all."""
        for connection in [*self.assembly.admission.addresses]:
            theirs = connection.handshake
            if theirs and self.assembly.shared.handshakes.may_be_foreign(theirs):
                connection.disconnect("this node has a cluster now, and needs a new handshake")

    def _reach_members(self, _: Topology) -> None:
        """Connect to the members where they are now. If all members have moved while this node was
        down, they find each other by ``--peers``."""
        self.peers.connect_to(self.cluster.others, self.cluster.possible)
        self.peers.check()

    def _close_revoked(self, tls: Tls) -> None:
        self.server.check_certificates(tls)
        self.peers.check()


def _responders(
    assembly: Assembly,
    tallies: Tallies,
    sampler: Sampler,
    expiring: ExpiringCertificates,
    problem: Callable[[], str],
) -> dict[type[amp.Command], Responder]:
    shared, router = assembly.shared, assembly.router
    greeter = Greeter(
        shared.environment.reactor,
        cluster=shared.cluster,
        handshakes=shared.handshakes,
        peers=assembly.peers,
        admission=assembly.admission,
        events=shared.events,
        log=shared.port_log,
        members=assembly.raft.greeter if assembly.raft else None,
    )
    status = StatusResponders(
        cluster=shared.cluster,
        handshakes=shared.handshakes,
        peers=assembly.peers,
        router=router,
        tallies=tallies,
        events=shared.events,
        reports=assembly.reports,
        problem=problem,
        uptime_ms=shared.uptime_ms,
        wall_seconds=shared.environment.wall_seconds,
        security_notice=shared.environment.security_notice,
        expiring=expiring,
        wants_rare_pings=lambda: assembly.admission.wants_rare_pings,
    )
    tunnels = Tunnels(
        shared.environment.reactor,
        shared.cluster,
        assembly.peers,
        assembly.admission,
        shared.events,
    )
    deletes = PrefixDeletes(shared.events, assembly.admission.addresses, shared.seconds)
    return {
        commands.Hello: greeter.respond,
        commands.SampleLoad: sampler.respond,
        commands.NotePrefixDelete: deletes.respond,
        commands.Unpark: _unpark,
        **tunnels.responders(),
        **status.responders(),
        **router.responders(),
        **Scans(router, router.partitions).responders(),
        **Waits(router, router.partitions).responders(),
        **assembly.responders,
    }


def _unpark(connection: Connection, arguments: Arguments) -> Arguments:
    connection.unpark(arguments["tag"])
    return {}


async def wait_for(result: Deferred[None] | None) -> None:
    if result is not None:
        await result
