"""The simulated cluster of `cost.py`: as it was in the commits that it compares.

The tests use `kvtwist.testing` instead. Another simulator would change the measured cost without
any change in kvtwist. So this file stays as it is as long as `cost.py` is used with commits from
before version 0.1.0. What a put or a get does not need was left out.
"""

from __future__ import annotations

import tempfile
from collections import deque
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Any

from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred, succeed
from twisted.internet.interfaces import IDelayedCall, IReactorTCP, IReactorTime
from twisted.python.failure import Failure
from zope.interface import implementer

from _sorted_clock import SortedClock
from kvtwist.client import Client
from kvtwist.core.address import Address
from kvtwist.core.cluster.topology import ClusterSettings
from kvtwist.node.limits import Limits
from kvtwist.service import Node, NodeConfig
from kvtwist.storage.directory import DataDirectory
from kvtwist.storage.engine import NOT_CACHED, Batch, NotCached
from kvtwist.storage.opening import Storage
from kvtwist.storage.store import Store
from kvtwist.testing.memory_engine import MemoryEngine

LATENCY_SECONDS = 0.001
TIMER_LATE_SECONDS = 1e-11
BUFFER_BYTES_MAX = 1 << 16
SYNC_SECONDS = 0.002
READ_SECONDS = 0.001
PORT = 8001


class Network:
    """Hosts that reach each other."""

    def __init__(self) -> None:
        self.bytes_per_second = float("inf")
        self.clock = SortedClock()
        self._hosts: dict[str, Host] = {}
        self._cuts: set[tuple[str, str]] = set()
        self.overhear: Callable[[Wire, bytes], None] = lambda wire, data: None

    def host(self, ip: str) -> Host:
        if ip not in self._hosts:
            self._hosts[ip] = Host(self, ip)
        return self._hosts[ip]

    def run(self, seconds: float) -> None:
        """Let *seconds* pass, timer by timer."""
        end = self.clock.seconds() + seconds
        while (calls := self.clock.getDelayedCalls()) and calls[0].getTime() <= end:
            self.clock.advance(max(0.0, calls[0].getTime() - self.clock.seconds()))
        self.clock.advance(max(0.0, end - self.clock.seconds()))

    def result_of(self, deferred: Deferred[Any], seconds: float = 30.0) -> Any:
        """Let time pass until *deferred* has fired; its result, or raise its error."""
        outcome: list[Any] = []
        deferred.addBoth(outcome.append)
        end = self.clock.seconds() + seconds
        while not outcome:
            if self.clock.seconds() >= end:
                raise AssertionError(f"no result within {seconds} simulated seconds")
            self.run(0.01)
        if isinstance(outcome[0], Failure):
            outcome[0].raiseException()
        return outcome[0]

    def is_cut(self, sender: str, to: str) -> bool:
        return (sender, to) in self._cuts


@implementer(IReactorTime, IReactorTCP)
class Host:
    """A reactor."""

    def __init__(self, network: Network, ip: str) -> None:
        self.network = network
        self.ip = ip
        self.alive = True
        self.frozen = False
        self.ports: dict[int, Any] = {}
        self._late: list[Callable[[], Any]] = []

    def seconds(self) -> float:
        return self.network.clock.seconds()

    def callLater(
        self, delay: float, callable: Callable[..., Any], *args: object, **kwargs: object
    ) -> IDelayedCall:
        seconds = delay + TIMER_LATE_SECONDS
        return self.network.clock.callLater(seconds, self._run, lambda: callable(*args, **kwargs))

    def getDelayedCalls(self) -> Any:
        return self.network.clock.getDelayedCalls()

    def _run(self, call: Callable[[], Any]) -> None:
        if self.frozen:
            self._late.append(call)
        elif self.alive:
            call()

    def listenTCP(self, port: int, factory: Any, backlog: int = 50, interface: str = "") -> Any:
        factory.doStart()
        self.ports[port] = factory

    def connectTCP(
        self, host: str, port: int, factory: Any, timeout: float = 30, bindAddress: Any = None
    ) -> Any:
        connector = _Connector(self, host, port, factory)
        factory.doStart()
        factory.startedConnecting(connector)
        self.callLater(2 * LATENCY_SECONDS, connector.arrive)
        return connector


class _Connector:
    """A connection attempt, which succeeds."""

    def __init__(self, host: Host, ip: str, port: int, factory: Any) -> None:
        self._host = host
        self._ip = ip
        self._port = port
        self._factory = factory

    def getDestination(self) -> IPv4Address:
        return IPv4Address("TCP", self._ip, self._port)

    def arrive(self) -> None:
        there = self._host.network.host(self._ip)
        mine, theirs = Wire(self._host), Wire(there)
        mine.other, theirs.other = theirs, mine
        mine.attach(self._factory.buildProtocol(self.getDestination()))
        peer, factory = IPv4Address("TCP", self._host.ip, 0), there.ports[self._port]
        there.callLater(0, lambda: theirs.attach(factory.buildProtocol(peer)))


class Wire:
    """One end of a TCP connection: an ITCPTransport."""

    other: Wire
    disconnecting = False

    def __init__(self, host: Host) -> None:
        self.host = host
        self.protocol: Any = None
        self.open = True
        self.sent = 0
        self._free_at = 0.0
        self._early: deque[bytes] = deque()
        self._is_reading = True
        self._end_after: Exception | None = None
        self._producer: Any = None
        self._is_full = False
        self._written_at = (0.0, 0)
        self._under_way: deque[Callable[[], None]] = deque()

    def attach(self, protocol: Any) -> None:
        self.protocol = protocol
        protocol.makeConnection(self)
        self._read()

    def write(self, data: bytes) -> None:
        if self.open and not self.disconnecting and data:
            self.sent += len(data)
            self.host.network.overhear(self, data)
            self._send(self.other.receive, data, len(data))
            if self._producer is not None and self._unsent_bytes(len(data)) > BUFFER_BYTES_MAX:
                self._fill()

    def writeSequence(self, pieces: list[bytes]) -> None:
        self.write(b"".join(pieces))

    def receive(self, data: bytes) -> None:
        self._early.append(data)
        self._read()

    def _read(self) -> None:
        while self._early and self._is_reading and self.open and self.protocol is not None:
            self.protocol.dataReceived(self._early.popleft())
        if self._end_after is not None and not self._early:
            raise AssertionError("no connection ends here")

    def getPeer(self) -> IPv4Address:
        return IPv4Address("TCP", self.other.host.ip, 0)

    def getHost(self) -> IPv4Address:
        return IPv4Address("TCP", self.host.ip, 0)

    def pauseProducing(self) -> None:
        self._is_reading = False

    def resumeProducing(self) -> None:
        self._is_reading = True
        self.host.callLater(0, self._read)

    def registerProducer(self, producer: Any, streaming: bool) -> None:
        self._producer = producer

    def unregisterProducer(self) -> None:
        self._producer = None

    def _unsent_bytes(self, size_bytes: int) -> float:
        network, now = self.host.network, self.host.seconds()
        if network.bytes_per_second < float("inf"):
            return (self._free_at - now) * network.bytes_per_second
        when, before_bytes = self._written_at
        self._written_at = now, size_bytes + (before_bytes if when == now else 0)
        return self._written_at[1]

    def _fill(self) -> None:
        self._producer.pauseProducing()
        if not self._is_full:
            self._is_full = True
            self.host.callLater(max(0.0, self._free_at - self.host.seconds()), self._drain)

    def _drain(self) -> None:
        self._is_full = False
        self._written_at = 0.0, 0
        if self.open and self._producer is not None:
            self._producer.resumeProducing()

    def _send(self, arrive: Callable[..., None], what: Any, size_bytes: int = 0) -> None:
        now = self.host.seconds()
        seconds = size_bytes / self.host.network.bytes_per_second
        self._free_at = max(now, self._free_at) + seconds
        self._under_way.append(lambda: arrive(what))
        self.other.host.callLater(self._free_at - now + LATENCY_SECONDS, self._deliver)

    def _deliver(self) -> None:
        if self._is_cut:
            raise AssertionError("the network is never cut here")
        self._under_way.popleft()()

    @property
    def _is_cut(self) -> bool:
        return self.host.network.is_cut(self.host.ip, self.other.host.ip)


class Disk:
    """The data on a node's disk."""

    def __init__(self) -> None:
        self._temporary = tempfile.TemporaryDirectory(prefix="kvtwist-cost-")
        self.synced = MemoryEngine()
        self.unsynced: list[Batch] = []
        self.trouble: Exception | None = None
        self.is_cold = False
        self.commits = 0

    def keep(self, kept: int) -> None:
        for batch in self.unsynced[:kept]:
            self.synced.commit(batch, sync=True)
        self.unsynced.clear()

    def cleanup(self) -> None:
        self._temporary.cleanup()

    def open(self, host: Any, _: Path, name: str, new_identity: str) -> Storage:
        directory = DataDirectory(
            Path(self._temporary.name), lambda _: Engine(self), name, new_identity
        )
        writer, reader = Worker(host, SYNC_SECONDS), Worker(host, READ_SECONDS)
        store = Store(host, directory.engine, writer, reader, directory.watermarks)
        return Storage(directory, store)


class Engine(MemoryEngine):
    """The engine of a node."""

    def __init__(self, disk: Disk) -> None:
        super().__init__()
        self._disk = disk

    def get_cached(self, key: bytes) -> bytes | NotCached | None:  # type: ignore[override]
        return NOT_CACHED if self._disk.is_cold else super().get_cached(key)

    def commit(self, batch: Batch, *, sync: bool) -> None:
        disk = self._disk
        super().commit(batch, sync=sync)
        if disk.trouble is not None:
            raise disk.trouble
        disk.commits += 1
        disk.unsynced.append(batch)
        if sync:
            disk.keep(kept=len(disk.unsynced))


class Worker:
    """A thread of a node."""

    def __init__(self, host: Any, seconds: float) -> None:
        self._host = host
        self._seconds = seconds
        self._free_at = 0.0

    def do(self, job: Callable[[], Any]) -> Deferred[Any]:
        done: Deferred[Any] = Deferred()
        now = self._host.seconds()
        self._free_at = max(now, self._free_at) + self._seconds
        self._host.callLater(self._free_at - now, self._work, job, done)
        return done

    def _work(self, job: Callable[[], Any], done: Deferred[Any]) -> None:
        try:
            result = job()
        except Exception:
            done.errback(Failure())
        else:
            done.callback(result)

    def stop(self) -> Deferred[None]:
        return succeed(None)


class SimulatedCluster:
    """A founded cluster of *size* nodes in memory."""

    is_durable = False

    def __init__(self, size: int, partitions: int = 16) -> None:
        self.network = Network()
        self.settings = ClusterSettings(partitions=partitions, durable=self.is_durable)
        self.addresses = tuple(Address(f"10.0.0.{number + 1}", PORT) for number in range(size))
        self.disks = [Disk() for _ in range(size)]
        self.nodes: list[Node] = []

    def found(self) -> None:
        """Start all nodes and let them found the cluster."""
        for number, address in enumerate(self.addresses, start=1):
            config = NodeConfig(
                name=f"node-{number}",
                listen=address,
                founders=self.addresses,
                partitions=self.settings.partitions,
                memory=not self.settings.durable,
                limits=Limits(),
                insecure=True,
            )
            node = Node(
                self.network.host(address.host),
                config,
                identity=f"{number:032x}",
                random=Random(number).random,
                wall_seconds=self.network.clock.seconds,
                open_storage=self.disks[number - 1].open,
            )
            node.privilegedStartService()
            node.startService()
            self.nodes.append(node)
        self.network.run(2.0)
        assert all(node.cluster.topology for node in self.nodes)

    def client(self) -> Client:
        peers = [str(address) for address in self.addresses]
        return Client(self.network.host("10.0.1.1"), peers, insecure=True, random=lambda: 0.5)

    def cleanup(self) -> None:
        for disk in self.disks:
            disk.cleanup()


class DurableCluster(SimulatedCluster):
    """The same with disks."""

    is_durable = True
