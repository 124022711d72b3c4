"""The listening side of a node: it accepts connections and answers commands.

The commands that read or write keys are answered by `router` and `bulk_requests`.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any, NamedTuple

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.protocol import Factory
from twisted.internet.task import LoopingCall, deferLater
from twisted.logger import Logger
from twisted.protocols import amp
from twisted.python.failure import Failure

from kvtwist import __version__
from kvtwist.core.address import Address
from kvtwist.core.rights import ANY_CALLER, Kind, Principal
from kvtwist.errors import HelloRefused, NotSent, Overloaded
from kvtwist.node.controller.controller import Controller
from kvtwist.node.events import COUNT_SECONDS, NodeEvents
from kvtwist.node.limits import Limits
from kvtwist.node.membership.cluster import Cluster
from kvtwist.node.membership.liveness import NodeLiveness
from kvtwist.node.membership.peers import Peers
from kvtwist.node.membership.witness import Witness
from kvtwist.node.partitions.interface import Partitions
from kvtwist.node.port.access import described, responders_by_kind
from kvtwist.node.port.admission import Admission
from kvtwist.node.port.memory_limit import ConnectionMemoryLimit
from kvtwist.node.replication.transport import RaftTransport
from kvtwist.node.requests.backup_server import BackupServer
from kvtwist.node.requests.bulk_requests import BulkRequests
from kvtwist.node.requests.router import Router
from kvtwist.node.requests.scans import Scans
from kvtwist.node.requests.waits import Waits
from kvtwist.node.requests.watches import Watches
from kvtwist.node.transactions.coordinator import Coordinator
from kvtwist.node.transactions.pauses import Pauses
from kvtwist.node.transactions.recovery import InDoubt
from kvtwist.wire import commands
from kvtwist.wire.codecs.event_codec import write_events
from kvtwist.wire.codecs.replica_status import write_replicas
from kvtwist.wire.connection.connection import Arguments, Connection, Parked
from kvtwist.wire.connection.limits import MEMBER_BOXES
from kvtwist.wire.connection.run_queue import RunQueue
from kvtwist.wire.connection.timeouts import Timeouts
from kvtwist.wire.connection.write_batch import WriteBatch
from kvtwist.wire.handshake import Handshake, came_later, shown
from kvtwist.wire.rate_limited_log import RateLimitedLog
from kvtwist.wire.tls import Tls, check_name
from kvtwist.wire.values import write_member, write_topology, write_view

DRAIN_SECONDS_MAX = 2.0
SWEEP_SECONDS = 5.0
QUIET_SECONDS = 0.05
DOUBTS_MAX = 256
WAITED_FOR_MAX = 8
"""With these two limits, the transactions in doubt fit into one value of a box."""

_log = Logger(namespace="kvtwist.node")


class ServerLoad(NamedTuple):
    """What the connections of a node need.

    :ivar requests: without an answer.
    :ivar clients: connections of clients.
    :ivar members: connections of members.
    """

    requests: int
    clients: int
    members: int
    held_bytes: int


class Server(Factory):
    """Creates a connection for each program that connects to this node.

    :ivar backup_seconds: when the latest backup was complete, on the wall clock; else 0.
    """

    noisy = False

    def __init__(
        self,
        reactor: Any,
        cluster: Cluster,
        partitions: Partitions,
        controller: Controller | None,
        coordinator: Coordinator | None,
        peers: Peers,
        router: Router,
        timeouts: Timeouts,
        limits: Limits,
        transport: RaftTransport,
        liveness: NodeLiveness,
        witness: Witness,
        events: NodeEvents,
        security_notice: Callable[[], str],
        wall_seconds: Callable[[], float],
        write_batch: WriteBatch | None = None,
    ) -> None:
        self._reactor = reactor
        self._events = events
        self.backup_seconds = 0.0
        self._security_notice = security_notice
        self._wall_seconds = wall_seconds
        self._transport = transport
        self._liveness = liveness
        self._witness = witness
        self._write_batch = write_batch or WriteBatch()
        self._cluster = cluster
        self._partitions = partitions
        self._coordinator = coordinator
        self._peers = peers
        self._connection_limits = limits.per_connection()
        self._admission = Admission(limits, lambda: len(peers.control()))
        self._connections = self._admission.addresses
        self._memory_limit = ConnectionMemoryLimit(limits.all_connections_bytes_max())
        self._rate_limited_log = RateLimitedLog(_log, timeouts.seconds)
        self._sweeping = LoopingCall(self._sweep)
        self._sweeping.clock = reactor
        self._timeouts = timeouts
        self._request_counts = router.request_counts
        self._run_queue = RunQueue(reactor, timeouts.seconds)
        self._backups = BackupServer(
            reactor, router, partitions, limits.backups_max, timeouts.seconds
        )
        self._responders = responders_by_kind(
            {
                commands.Hello: self._hello,
                commands.Ping: lambda _, __: {},
                commands.RaftMessages: transport.receive,
                **(controller.responders() if controller else {}),
                **(coordinator.responders() if coordinator else {}),
                **(Pauses(router, coordinator).responders() if coordinator else {}),
                commands.GetBootstrapState: lambda _, __: write_view(cluster.view()),
                commands.DescribeTopology: lambda _, __: self._topology(),
                commands.Status: lambda _, __: self._status(),
                commands.DescribeReplicas: self._describe,
                commands.ReadEvents: self._read_events,
                **router.responders(),
                **BulkRequests(router, partitions, limits).responders(),
                **self._backups.responders(),
                commands.BackupDone: self._backup_done,
                **Scans(router, partitions).responders(),
                **Watches(reactor, router, partitions, timeouts).responders(),
                **Waits(router, partitions).responders(),
                **partitions.responders(),  # last: a gateway has its own for some commands
            },
            events,
        )

    def buildProtocol(self, addr: object, principal: Principal = ANY_CALLER) -> Connection | None:
        """``None`` if the node accepts no more connections."""
        host = str(getattr(addr, "host", ""))
        if refusal := self._admission.refusal(host):
            self._rate_limited_log.warn(f"{host}: connection refused: {refusal}")
            self._events.refused(_setting_in(refusal))
            return None
        connection = Connection(
            self._timeouts,
            self._responders[principal.kind],
            self._connection_limits,
            self._rate_limited_log,
            lambda held_bytes: self._report_memory(connection, host, held_bytes),
            self._write_batch,
            self._run_queue,
            self._events.refused,
            lambda command: self._events.security("forbidden", principal, described(command)),
        )
        self._admission.add(connection, host)
        connection.when_lost(lambda _: self._connection_lost(connection, host))
        return connection

    def _report_memory(self, connection: Connection, host: str, held_bytes: int) -> None:
        """Report how many bytes *connection* holds.

        A member may hold one box of any size without counting it: its Raft entries must get
        through.
        """
        member = self._transport.member_at(connection)
        if member is None:
            self._memory_limit.account(connection, host, held_bytes)
        else:
            free_bytes = MEMBER_BOXES.box_bytes_max if self._transport.may_lead(member) else 0
            self._memory_limit.account(connection, f"member {member}", held_bytes, free_bytes)

    def _connection_lost(self, connection: Connection, host: str) -> None:
        if connection.drop_reason:
            self._events.dropped(connection.drop_reason.partition(":")[0])
        self._admission.remove(connection)
        self._memory_limit.account(connection, host, 0)

    def members_changed(self) -> None:
        """The map has changed. New members may be connected already, and others may be too old for
        its cluster version."""
        for connection, host in [*self._connections.items()]:
            if connection.handshake and (
                old := self._cluster.version_refusal(connection.handshake)
            ):
                connection.drop(str(old))
                continue
            self._transport.add_connection(connection, host)

    def check_certificates(self, tls: Tls) -> None:
        """Close the connections whose certificates were revoked."""
        for connection in list(self._connections):
            try:
                if connection.certificate is not None:
                    tls.check(connection.certificate)
            except HelloRefused as error:
                connection.drop(str(error))

    def start(self) -> None:
        """Start to close connections that are idle for too long."""
        self._sweeping.start(SWEEP_SECONDS, now=False)

    def _sweep(self) -> None:
        now = self._wall_seconds()
        for connection in list(self._connections):
            certificate = connection.certificate
            # Never a node's: all of them end on one day, and the cluster would end with them.
            is_node = connection.principal.kind is Kind.NODE
            if certificate is not None and not is_node and certificate.end_seconds < now:
                connection.drop(f"the certificate of {certificate.principal} has expired")
            name = connection.handshake.name if connection.handshake is not None else ""
            connection.check_idle(SWEEP_SECONDS, name in self._events.silent_members)

    async def drain(self) -> None:
        """Close every connection after its requests are answered, but wait for a limited time
        only."""
        if self._sweeping.running:
            self._sweeping.stop()
        for connection in self._connections:
            connection.stop_parking()
        await self._wait_until_idle()
        closed = [self._close(connection) for connection in list(self._connections)]
        for when_closed in closed:
            await when_closed

    async def _wait_until_idle(self) -> None:
        """Wait until no request arrives for a moment, and no request is unanswered.

        So requests that are on their way to this node get an answer, even if it is only an error.
        If the node closed their connection instead, the outcome of writes would be unknown.
        Connections that carry Raft messages do not count: they are never quiet.
        """
        seen: dict[Connection, int] = {}
        for _ in range(int(DRAIN_SECONDS_MAX / QUIET_SECONDS)):
            await deferLater(self._reactor, QUIET_SECONDS, lambda: None)
            now = {
                connection: connection.reads
                for connection in self._connections
                if not self._transport.carries_raft(connection)
            }
            working = any(connection.unanswered for connection in self._connections)
            if now == seen and not working:
                return
            seen = now

    def _close(self, connection: Connection) -> Deferred[None]:
        """Close *connection*, and abort it if that takes too long. Fires when it is closed."""
        when_closed: Deferred[None] = Deferred()

        def set_closed(_: Failure | None = None) -> None:
            if not when_closed.called:
                when_closed.callback(None)

        def cut_off() -> None:
            connection.abort()
            set_closed()  # a node that stops must not wait any longer

        late = self._reactor.callLater(DRAIN_SECONDS_MAX, cut_off)
        connection.when_lost(set_closed)
        connection.close()

        def closed(result: None) -> None:
            if late.active():
                late.cancel()

        return when_closed.addCallback(closed)

    def load(self) -> ServerLoad:
        members = sum(self._transport.member_at(each) is not None for each in self._connections)
        return ServerLoad(
            requests=sum(each.unanswered for each in self._connections),
            clients=len(self._connections) - members,
            members=members,
            held_bytes=self._memory_limit.held_bytes,
        )

    def in_doubt(self) -> list[InDoubt]:
        """In the partitions that this node leads."""
        return self._coordinator.in_doubt() if self._coordinator else []

    def ask(
        self,
        address: Address,
        command: type[amp.Command],
        arguments: Arguments,
        timeout_seconds: float,
    ) -> Deferred[Arguments]:
        """Send a command that changes nothing to another member, or to this node itself."""
        if address != self._cluster.me.address:
            link = next((each for each in self._peers.control() if each.address == address), None)
            if link is None:
                return fail(NotSent(f"{address} cannot be reached: no member is there any more"))
            return link.call(command, arguments, timeout_seconds)
        _, responder = self._responders[Kind.NODE][command.commandName]
        answer = responder(None, arguments)
        if isinstance(answer, Parked):
            answer = answer.answer.addTimeout(timeout_seconds, self._reactor)
        assert isinstance(answer, dict | Deferred)
        answered = answer if isinstance(answer, Deferred) else succeed(answer)
        names = [name.decode() for name, _ in command.response]
        return answered.addCallback(lambda values: {name: values.get(name) for name in names})

    # -- commands -----------------------------------------------------------------------------

    def _hello(self, connection: Connection, arguments: Arguments) -> Arguments:
        mine, theirs = self._cluster.handshake(), Handshake.from_arguments(arguments)
        principal = connection.principal
        if refusal := check_name(principal, theirs.name):
            self._events.security("refused", principal, str(refusal))
        refusal = refusal or self._cluster.incompatibility(theirs) or self._runs_elsewhere(theirs)
        if refusal is not None:
            self._reactor.callLater(0, connection.close)
            raise self._hello_error(mine, theirs, refusal)
        is_peer = principal.kind is Kind.NODE and (
            self._cluster.has_member(theirs)
            or theirs.address in {str(link.address) for link in self._peers.control()}
        )
        if admission_refusal := self._admission.hello_received(connection, is_peer):
            self._reactor.callLater(0, connection.close)
            self._rate_limited_log.warn(
                f"{self._connections[connection]}: connection refused: {admission_refusal}"
            )
            raise Overloaded(
                f"{mine.display_name} accepts no connection from {theirs.display_name}: "
                f"{admission_refusal}",
                setting=_setting_in(admission_refusal),
            )
        if theirs.name:
            mine = self._witness.handshake()
            self._witness.greeted(theirs)
        connection.handshake = replace(theirs, lineages=b"")  # they can be long
        self._transport.add_connection(connection, self._connections[connection])
        return mine.answer()

    def _runs_elsewhere(self, theirs: Handshake) -> HelloRefused | None:
        """Refuse a member that is alive at another address: one of the two has a copy of the data
        directory, perhaps without the latest votes and writes (R11).

        Its latest connection says where it is. After a power cut, earlier ones look open for a
        while. A member that has just moved tries again until the others find it silent.
        """
        if not (self._cluster.has_member(theirs) and self._liveness.is_alive(theirs.name)):
            return None
        handshakes = [each.handshake for each in self._connections]
        latest = next(
            (each for each in reversed(handshakes) if each and each.identity == theirs.identity),
            theirs,
        )
        if latest.address == theirs.address:
            return None
        return HelloRefused(
            f"{theirs.name} runs at {latest.address}, and a copy of it at {shown(theirs.address)}: "
            "stop one of the two",
            reason="elsewhere",
        )

    def _hello_error(
        self, mine: Handshake, theirs: Handshake, refusal: HelloRefused
    ) -> HelloRefused:
        """The answer to a `Hello` that this node refuses.

        If two nodes have the same name, the one that started later must stop. It learns that from
        the answer to its own `Hello`. A `Hello` that it receives is no proof, because any program
        can send one.
        """
        if refusal.reason == "name" and came_later(mine, theirs):
            return HelloRefused(f"{mine.display_name} started later, and must stop", reason="later")
        self._rate_limited_log.warn(f"refused a connection: {refusal}")
        return refusal

    def _topology(self) -> Arguments:
        topology = self._cluster.founded()
        partitions = range(topology.settings.partitions)
        leaders = [self._partitions.leader(each) for each in partitions]
        return write_topology(topology, leaders, self._liveness.suspects())

    def _status(self) -> Arguments:
        topology = self._cluster.topology
        me = self._cluster.me
        node_status = self._partitions.node_status()
        return {
            **write_member(me),
            "software": __version__,
            "uptime_ms": self._cluster.uptime_ms,
            "cluster_id": topology.cluster_id if topology else "",
            "epoch": topology.epoch if topology else 0,
            "key_count": self._partitions.key_count,
            "owned": topology.placement.owned(me.name) if topology else 0,
            "waiting_for": list(self._cluster.waiting_for()),
            "unreachable": self._peers.unreachable(),
            "silent": sorted(self._events.silent_members),
            "seen": [
                {
                    "name": name,
                    "state": view.state.name.lower(),
                    "for_ms": int(view.seconds * 1000),
                    "accusers": list(view.accusers),
                }
                for name, view in self._liveness.views().items()
            ],
            "security": self._security_notice(),
            "unknown_peers": [str(address) for address in self._cluster.unknown_peers],
            "cluster_version": topology.cluster_version if topology else None,
            "cluster_version_supported": self._cluster.support.version,
            "cluster_version_max": self._cluster.support.hold or None,
            "rolled_back": self._cluster.rolled_back or None,
            "diverged": self._witness.diverged_members() or None,
            "in_doubt": _oldest(self.in_doubt()) or None,
            **self._request_counts(),
            **(node_status._asdict() if node_status is not None else {}),
        }

    def _describe(self, _: Connection, arguments: Arguments) -> Arguments:
        self._cluster.founded()
        count = min(max(1, arguments["count"]), commands.DESCRIPTIONS_MAX)
        page = self._partitions.describe(arguments["first"], count)
        return {"following": page.following, "statuses": write_replicas(page.descriptions)}

    def _backup_done(self, _: Connection, arguments: Arguments) -> Arguments:
        now = self._wall_seconds()
        if abs(now - self.backup_seconds) >= COUNT_SECONDS:
            self._events.add_counts()  # the requests for it come first
            self._events.add("backup", keys=arguments["key_count"])
            self.backup_seconds = now
        return {}

    def _read_events(self, caller: Connection | None, arguments: Arguments) -> Arguments | Parked:
        """:param caller: ``None`` for this node itself."""
        after, events = arguments["after"], self._events
        is_admin = caller is None or caller.principal.kind >= Kind.ADMIN
        if after != events.latest:
            return self._events_after(after, is_admin)
        waiting = events.next_event()
        return Parked(waiting.addCallback(lambda _: self._events_after(after, is_admin)))

    def _events_after(self, number: int, is_admin: bool) -> Arguments:
        events = (
            each if is_admin or each.kind != "security" else each._replace(kind="", fields={})
            for each in self._events.after(number)
        )
        return {
            "name": self._cluster.me.name,
            "started_ms": self._cluster.handshake().started_ms,
            "latest": self._events.latest,
            "events": write_events(events, self._timeouts.seconds()),
        }


def _oldest(in_doubt: list[InDoubt]) -> list[Arguments]:
    return [
        {
            "partition": each.partition,
            "home": each.id[0],
            "index": each.id[1],
            "waits_for": each.waits_for[:WAITED_FOR_MAX],
            "key_count": each.key_count,
            "for_ms": int(each.seconds * 1000),
        }
        for each in sorted(in_doubt, key=lambda each: -each.seconds)[:DOUBTS_MAX]
    ]


def _setting_in(refusal: str) -> str:
    """The name of the setting in a text such as "over connections_max=4096"."""
    return refusal.removeprefix("over ").partition("=")[0]
