"""TCP between simulated hosts: ports, connection attempts, and both ends of each connection."""

from __future__ import annotations

import socket
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred, succeed
from twisted.internet.error import (
    ConnectionAborted,
    ConnectionDone,
    ConnectionLost,
    ConnectionRefusedError,
    TimeoutError,
    UserError,
)
from twisted.python.failure import Failure

from kvtwist.testing.clock import Timer

if TYPE_CHECKING:
    from kvtwist.testing.network import Host, Network

BUFFER_BYTES_MAX = 1 << 16
"""A transport with more unsent bytes pauses its producer, like Twisted's."""
PACKET_SECONDS = 0.05
"""A write that takes longer on a slow link arrives in parts."""
CONNECT_REPEAT_SECONDS = 1.0
REPEAT_SECONDS = 0.2
"""TCP sends lost packets again after this time. It gets longer with each attempt."""


class Port:
    """An open port: an IListeningPort.

    :ivar numberAccepts: once it is set, an iteration accepts only so many connections, as in
        Twisted. The others wait in the backlog.
    """

    def __init__(self, host: Host, port: int, backlog: int = 50) -> None:
        self._host = host
        self._port = port
        self._backlog_max = backlog
        self._backlog: deque[SimulatedTransport] = deque()
        self.numberAccepts: int | None = None

    @property
    def is_full(self) -> bool:
        return len(self._backlog) >= self._backlog_max

    def add_to_backlog(self, end: SimulatedTransport) -> None:
        if not self._backlog:
            self._host.callLater(0, self._accept)
        self._backlog.append(end)

    def _accept(self) -> None:
        factory = self._host.ports.get(self._port)
        for _ in range(min(len(self._backlog), self.numberAccepts or 1)):
            end = self._backlog.popleft()
            protocol = None if factory is None else factory.buildProtocol(end.getPeer())
            was_open = end.is_open
            end.attach(protocol)
            if protocol is not None and not was_open:
                protocol.connectionLost(Failure(ConnectionLost()))
        if self._backlog:
            self._host.callLater(0, self._accept)

    def stopListening(self) -> Deferred[None]:
        self._host.ports.pop(self._port).doStop()
        return succeed(None)

    def getHost(self) -> IPv4Address:
        return IPv4Address("TCP", self._host.ip, self._port)


class Connector:
    """A connection attempt: an IConnector."""

    def __init__(self, host: Host, ip: str, port: int, factory: Any) -> None:
        self._host = host
        self._ip = ip
        self._port = port
        self._factory = factory
        self._timeout: Timer | None = None

    def begin(self, timeout_seconds: float) -> None:
        """Try to connect."""
        network, here, there = self._host.network, self._host.ip, self._ip
        self._timeout = self._host.callLater(timeout_seconds, self.fail, TimeoutError())
        seconds = network.delay_seconds(here, there) + network.delay_seconds(there, here)
        network.clock.after(seconds, self._host.run, self._arrive)
        for at in range(1, min(4, int(timeout_seconds / CONNECT_REPEAT_SECONDS))):  # as Linux does
            network.clock.after(seconds + at * CONNECT_REPEAT_SECONDS, self._host.run, self._arrive)

    def getDestination(self) -> IPv4Address:
        return IPv4Address("TCP", self._ip, self._port)

    def stopConnecting(self) -> None:
        self.fail(UserError())

    def disconnect(self) -> None:
        self.stopConnecting()

    def _arrive(self) -> None:
        network, here = self._host.network, self._host
        there = network.known(self._ip)
        if self._timeout is None:
            return
        if there is None or not network.connects(here.ip, self._ip):
            return  # there is no answer, so the attempt times out
        if not there.is_alive and not there.has_power:
            return
        if self._port not in there.ports:
            self.fail(ConnectionRefusedError())
            return
        port = there.listening.get(self._port)
        if port is not None and port.is_full:
            return
        self._end()
        mine, theirs = SimulatedTransport(here), SimulatedTransport(there)
        mine.other, theirs.other = theirs, mine
        peer = IPv4Address("TCP", here.ip, 0)
        factory = there.ports[self._port]
        network.counts["connections"] += 1
        if port is not None and port.numberAccepts:
            port.add_to_backlog(theirs)
        else:
            there.callLater(0, lambda: theirs.attach(factory.buildProtocol(peer)))
        mine.attach(self._factory.buildProtocol(self.getDestination()))

    def fail(self, error: Exception) -> None:
        if self._timeout is not None:
            self._end()
            self._factory.clientConnectionFailed(self, Failure(error))

    def _end(self) -> None:
        timeout, self._timeout = self._timeout, None
        if timeout is not None and timeout.active():
            timeout.cancel()


class SimulatedTransport:
    """One end of a TCP connection: an ITCPTransport.

    :ivar loses_data: whether data from this end is lost without any error.
    """

    other: SimulatedTransport
    disconnecting = False

    def __init__(self, host: Host) -> None:
        self.host = host
        self.loses_data = False
        self.is_open = True
        self._protocol: Any = None
        self._arrived: deque[bytes] = deque()
        self._is_reading = True
        self._end_after: Exception | None = None
        self._producer: Any = None
        self._is_full = False
        self._free_at = 0.0
        self._arrives_at = 0.0
        self._turn = (-1.0, 0)
        self._under_way: deque[tuple[Callable[[Any], None], Any]] = deque()
        self._repeats = 0
        host.transports[self] = None

    def attach(self, protocol: Any) -> None:
        """Use *protocol* at this end; ``None`` means that the connection was refused."""
        if protocol is None:
            self.abortConnection()
            return
        self._protocol = protocol
        protocol.makeConnection(self)
        self._read()

    def forget(self) -> None:
        """Drop the protocol, and everything that is under way."""
        self.is_open = False
        self._protocol = self._producer = None
        self._arrived.clear()
        self._under_way.clear()

    # -- an ITCPTransport -----------------------------------------------------------------------

    def write(self, data: bytes) -> None:
        if self.is_open and not self.disconnecting and data:
            self.host.network.overhear(self, data)
            self.send(self.other.receive, data, len(data))
            if self._producer is not None and self._unsent_bytes(len(data)) > BUFFER_BYTES_MAX:
                self._fill()

    def writeSequence(self, pieces: list[bytes]) -> None:
        self.write(b"".join(pieces))

    def loseConnection(self) -> None:
        if self.is_open and not self.disconnecting:
            self.disconnecting = True
            self.send(self.other.end, ConnectionDone())
            self.host.callLater(0, self.close, ConnectionDone())

    def loseWriteConnection(self) -> None:
        """Half-open connections are not simulated."""
        self.loseConnection()

    def abortConnection(self) -> None:
        if self.is_open:
            self.send(self.other.close, ConnectionLost())
            self.host.callLater(0, self.close, ConnectionAborted())

    def getPeer(self) -> IPv4Address:
        return IPv4Address("TCP", self.other.host.ip, 0)

    def getHost(self) -> IPv4Address:
        return IPv4Address("TCP", self.host.ip, 0)

    def getHandle(self) -> socket.socket:
        """A process that was forked closes this in the place of the connection."""
        return socket.socket()

    def pauseProducing(self) -> None:
        self._is_reading = False

    def resumeProducing(self) -> None:
        self._is_reading = True
        self.host.callLater(0, self._read)

    def registerProducer(self, producer: Any, streaming: bool) -> None:
        self._producer = producer

    def unregisterProducer(self) -> None:
        self._producer = None

    def setTcpNoDelay(self, enabled: bool) -> None:
        pass

    def setTcpKeepAlive(self, enabled: bool) -> None:
        pass

    # -- what arrives -----------------------------------------------------------------------------

    def receive(self, data: bytes) -> None:
        """Bytes have arrived."""
        self._arrived.append(data)
        self._read()

    def end(self, why: Exception) -> None:
        """The other end has closed the connection properly. This end closes after it has read
        everything."""
        self._end_after = why
        self._read()

    def _read(self) -> None:
        while self._arrived and self._is_reading and self.is_open and self._protocol is not None:
            self._protocol.dataReceived(self._arrived.popleft())
        if self._end_after is not None and not self._arrived:
            self.close(self._end_after)

    def close(self, why: Exception) -> None:
        """The connection is closed at this end."""
        if self.is_open:
            self.is_open = False
            self.host.transports.pop(self, None)
            if self._protocol is not None:
                self._protocol.connectionLost(Failure(why))

    def reset_soon(self) -> None:
        """A reset arrives at this end before any data in flight."""
        network = self.host.network
        seconds = network.delay_seconds(self.other.host.ip, self.host.ip)
        network.clock.after(seconds, self._reset)

    def _reset(self, _: object) -> None:
        network = self.host.network
        if network.passes(self.other.host.ip, self.host.ip):
            self.host.run(lambda: self.close(ConnectionLost()))
        else:
            network.clock.after(REPEAT_SECONDS, self._reset)

    # -- what is under way -----------------------------------------------------------------------

    def send(self, arrive: Callable[[Any], None], what: Any, size_bytes: int = 0) -> None:
        """Send over the network, in order."""
        network, there = self.host.network, self.other.host
        if not there.is_alive:
            self._send_to_the_dead(network, there)
            return
        now = network.clock.now
        rate = self._rate() if network.slow_hosts else network.quality.bytes_per_second
        delay = network.delay_seconds(self.host.ip, there.ip)
        packets = [what]
        seconds = size_bytes / rate
        if seconds and max(0.0, self._free_at - now) + seconds > PACKET_SECONDS:
            step = max(1, int(min(size_bytes / 2 + 1, rate * PACKET_SECONDS)))
            packets = [what[at : at + step] for at in range(0, size_bytes, step)]
        for packet in packets:
            self._free_at = max(now, self._free_at) + (size_bytes and len(packet) / rate)
            self._arrives_at = max(self._arrives_at, self._free_at + delay)
            self._under_way.append((arrive, packet))
            network.clock.at(self._arrives_at, self._deliver)

    def _rate(self) -> float:
        slow, usual = self.host.network.slow_hosts, self.host.network.quality.bytes_per_second
        return min(slow.get(self.host.ip, usual), slow.get(self.other.host.ip, usual))

    def _send_to_the_dead(self, network: Network, there: Host) -> None:
        """The other host does not know the connection. If its kernel runs, it says so."""
        now_there = network.known(there.ip)
        if now_there is not None and (now_there.is_alive or now_there.has_power):
            self.reset_soon()

    def _deliver(self, _: object = None) -> None:
        network, there = self.host.network, self.other.host
        if self.loses_data or not there.is_alive:
            return
        if not network.passes(self.host.ip, there.ip):
            network.counts["packets held up"] += 1
            self._repeats = min(self._repeats + 1, 4)
            network.clock.after(REPEAT_SECONDS * self._repeats, self._deliver)
            return
        self._repeats = 0
        if self._under_way:
            self._arrive(*self._under_way.popleft())

    def _arrive(self, arrive: Callable[[Any], None], what: Any) -> None:
        self.other.host.run(lambda: arrive(what))

    def _unsent_bytes(self, size_bytes: int) -> float:
        """The number of unsent bytes after a write of this size. Even an infinitely fast network
        sends nothing before the next turn of the reactor."""
        network = self.host.network
        now = network.clock.now
        rate = self._rate() if network.slow_hosts else network.quality.bytes_per_second
        if rate < float("inf"):
            return (self._free_at - now) * rate
        when, before_bytes = self._turn
        self._turn = now, size_bytes + (before_bytes if when == now else 0)
        return self._turn[1]

    def _fill(self) -> None:
        self._producer.pauseProducing()
        if not self._is_full:
            self._is_full = True
            network = self.host.network
            network.clock.at(max(network.clock.now, self._free_at), self._drained)

    def _drained(self, _: object) -> None:
        self.host.run(self._drain)

    def _drain(self) -> None:
        network = self.host.network
        if self._free_at > network.clock.now:
            network.clock.at(self._free_at, self._drained)
            return
        self._is_full = False
        self._turn = -1.0, 0
        if self.is_open and self._producer is not None:
            self._producer.resumeProducing()
