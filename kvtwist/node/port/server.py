"""The listening side of a node: it accepts connections, and closes them."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from twisted.internet.defer import Deferred
from twisted.internet.protocol import Factory
from twisted.internet.task import LoopingCall, deferLater
from twisted.python.failure import Failure

from kvtwist.core.events import CPU
from kvtwist.core.rights import ANY_CALLER, Certificate, Kind, Principal
from kvtwist.errors import HelloRefused
from kvtwist.node.events import NodeEvents
from kvtwist.node.membership.connections import MemberConnections
from kvtwist.node.port.access import described
from kvtwist.node.port.admission import Admission
from kvtwist.node.port.memory_limit import ConnectionMemoryLimit
from kvtwist.wire.connection.connection import Connection, Responders
from kvtwist.wire.connection.limits import MEMBER_BOXES
from kvtwist.wire.connection.timeouts import Timeouts
from kvtwist.wire.overload.admission_control import AdmissionControl
from kvtwist.wire.overload.run_queue import RunQueue
from kvtwist.wire.rate_limited_log import RateLimitedLog
from kvtwist.wire.tls import Tls
from kvtwist.wire.write_batch import WriteBatch

DRAIN_SECONDS_MAX = 2.0
SWEEP_SECONDS = 5.0
QUIET_SECONDS = 0.05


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

    :param responders: by the kind of the caller.
    :param tls: the certificate of the node, if it has one.
    :param is_engine_full: as for `AdmissionControl`, like *engine_limit*.
    :param on_lost: gets the certificate of each connection that has closed.
    """

    noisy = False

    def __init__(
        self,
        reactor: Any,
        *,
        responders: Mapping[Kind, Responders],
        admission: Admission,
        members: MemberConnections,
        timeouts: Timeouts,
        write_batch: WriteBatch,
        events: NodeEvents,
        log: RateLimitedLog,
        wall_seconds: Callable[[], float],
        tls: Tls | None = None,
        is_engine_full: Callable[[], bool] = bool,
        engine_limit: str = CPU,
        on_lost: Callable[[Certificate | None], None] = lambda _: None,
    ) -> None:
        self._tls = tls
        self._on_lost = on_lost
        self._reactor = reactor
        self._responders = responders
        self._admission = admission
        self._members = members
        self._timeouts = timeouts
        self._write_batch = write_batch
        self._events = events
        self._wall_seconds = wall_seconds
        self._connections = admission.addresses
        self._connection_limits = admission.limits.per_connection()
        self._memory_limit = ConnectionMemoryLimit(admission.limits.all_connections_bytes_max())
        self._rate_limited_log = log
        self._run_queue = RunQueue(reactor, timeouts.seconds)
        self._admission_control = AdmissionControl(
            reactor,
            timeouts.seconds,
            write_batch,
            self._run_queue,
            self._announce_busy,
            is_engine_full,
            engine_limit,
        )
        self._sweeping = LoopingCall(self._sweep)
        self._sweeping.clock = reactor

    def buildProtocol(self, addr: object, principal: Principal = ANY_CALLER) -> Connection | None:
        """``None`` if the node accepts no more connections."""
        host = str(getattr(addr, "host", ""))
        if refusal := self._admission.refusal(host):
            self._rate_limited_log.warn(f"{host}: connection refused: {refusal}")
            self._events.refused(refusal.setting)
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
            self._admission_control,
        )
        self._admission.add(connection, host)
        connection.when_lost(lambda _: self._connection_lost(connection, host))
        return connection

    def _announce_busy(self) -> None:
        self._members.announce_busy()
        now = self._timeouts.seconds()
        for connection in [*self._connections]:
            connection.send_busy_notice(now)

    def free_connections(self) -> int:
        """Count the connections that the node could still accept."""
        return self._admission.free_places

    def _report_memory(self, connection: Connection, host: str, held_bytes: int) -> None:
        """Report how many bytes *connection* holds.

        A member may hold one box of any size without counting it: its Raft entries must get
        through.
        """
        member = self._members.names.get(connection)
        if member is None:
            self._memory_limit.account(connection, host, held_bytes)
        else:
            free_bytes = MEMBER_BOXES.box_bytes_max if member in self._members.holders else 0
            self._memory_limit.account(connection, f"member {member}", held_bytes, free_bytes)

    def _connection_lost(self, connection: Connection, host: str) -> None:
        if connection.drop_cause:
            self._events.dropped(connection.drop_cause)
        self._on_lost(connection.certificate)
        self._admission.remove(connection)
        self._memory_limit.account(connection, host, 0)

    def check_certificates(self, tls: Tls) -> None:
        """Close the connections whose certificates were revoked."""
        for connection in list(self._connections):
            try:
                if connection.certificate is not None:
                    tls.check(connection.certificate)
            except HelloRefused as error:
                connection.drop("its certificate was revoked", logged=str(error))

    def start(self) -> None:
        """Start to close connections that are idle for too long."""
        self._sweeping.start(SWEEP_SECONDS, now=False)

    def _sweep(self) -> None:
        if self._tls is not None:
            # Without new connections, the node would miss the step that links two CAs.
            self._tls.credentials()
        now = self._wall_seconds()
        for connection in list(self._connections):
            certificate = connection.certificate
            # Never a node's: all of them end on one day, and the cluster would end with them.
            is_node = connection.principal.kind is Kind.NODE
            if certificate is not None and not is_node and certificate.end_seconds < now:
                logged = f"the certificate of {certificate.principal} has expired"
                connection.drop("its certificate has expired", logged=logged)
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
                if connection not in self._members.with_raft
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
        members = sum(each in self._members.names for each in self._connections)
        return ServerLoad(
            requests=sum(each.unanswered for each in self._connections),
            clients=len(self._connections) - members,
            members=members,
            held_bytes=self._memory_limit.held_bytes,
        )
