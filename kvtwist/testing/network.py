"""The network between whole nodes and clients. It can be slow, partitioned or half-open.

The programs on a `Host` use it as their reactor. It has timers, with a clock that can be fast or
slow, and TCP. As in real TCP, a working connection never loses, repeats or reorders data. But data
can be late, and a partition stops it until the network is repaired. A connection can be reset. It
can also be *half-open*: then it delivers nothing, and reports no error.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from typing import Any, TypeAlias

from twisted.internet.error import (
    CannotListenError,
    ConnectionDone,
)
from twisted.internet.interfaces import IReactorTCP, IReactorTime
from zope.interface import implementer

from kvtwist.testing.clock import Clock, Timer
from kvtwist.testing.connections import Connector, Port, SimulatedTransport
from kvtwist.testing.trace import Trace

TIMER_LATE_SECONDS = 1e-6
"""The delay of each timer, as in reality. Without it, a rounding error can make a `LoopingCall` run
twice."""
CALL_SECONDS = 0.0005
"""`Host.slow_seconds` of this length count as half the speed."""

Cut: TypeAlias = frozenset[tuple[str, str]]
"""The broken links, as (from, to)."""


@dataclass(frozen=True, slots=True)
class NetworkQuality:
    """The quality of the network.

    :ivar delay_seconds: the typical delay of a packet.
    :ivar late: the share of packets with an extra delay of up to *late_seconds*.
    :ivar bytes_per_second: the speed of each direction of each connection.
    """

    delay_seconds: float = 0.0005
    late: float = 0.0
    late_seconds: float = 0.0
    bytes_per_second: float = float("inf")


class Network:
    """All hosts, and the network between them.

    :ivar cuts: the links that are broken now.
    :ivar walls: a firewall drops new connections from the first host of each pair to the second.
        Connections in the other direction work.
    :ivar quality: of all links, now.
    :ivar slow_hosts: by IP address, the bytes per second of each connection of that host.
    :ivar overhear: called with all bytes that are written, and the end that writes them.
    """

    def __init__(self, random: Random, quality: NetworkQuality) -> None:
        self.clock = Clock()
        self.trace = Trace(self.clock)
        self.random = random
        self.quality = quality
        self.slow_hosts: dict[str, float] = {}
        self.cuts: Cut = frozenset()
        self.walls: Cut = frozenset()
        self.overhear: Callable[[SimulatedTransport, bytes], None] = self._trace_bytes
        self.counts: Counter[str] = Counter()
        self._hosts: dict[str, Host] = {}
        self._ever: list[Host] = []
        self._delays: dict[tuple[str, str], float] = {}

    def _trace_bytes(self, transport: SimulatedTransport, data: bytes) -> None:
        self.trace.sent(transport.host.ip, transport.other.host.ip, data)

    def boot(self, ip: str, clock_rate: float = 1.0) -> Host:
        """Start a new host. The old one at this address must have stopped."""
        before = self._hosts.get(ip)
        assert before is None or not before.is_alive
        host = self._hosts[ip] = Host(self, ip, clock_rate)
        self._ever.append(host)
        return host

    def known(self, ip: str) -> Host | None:
        """The last host with this address, if there was one."""
        return self._hosts.get(ip)

    def passes(self, sender: str, to: str) -> bool:
        """Whether packets get from one host to another."""
        return not self.cuts or (sender, to) not in self.cuts

    def connects(self, caller: str, to: str) -> bool:
        """Whether one host can open a connection to another."""
        is_open = (caller, to) not in self.walls
        return is_open and self.passes(caller, to) and self.passes(to, caller)

    def delay_seconds(self, sender: str, to: str) -> float:
        """The delay of the next packet."""
        pair, random, quality = (sender, to), self.random, self.quality
        base = self._delays.get(pair)
        if base is None:
            # Each link has its own base delay for the whole run.
            base = self._delays[pair] = quality.delay_seconds * (0.5 + random.random())
        seconds = base * (1 + random.random())
        if quality.late and random.random() < quality.late:
            self.counts["late packets"] += 1
            seconds += quality.late_seconds * random.random()
        return seconds

    def close(self) -> None:
        """End all hosts at once, and drop everything that they refer to."""
        self.clock.forget()
        for host in self._ever:
            host.forget()
        self._ever.clear()
        self._hosts.clear()

    def transports(self, ip: str, other: str) -> list[SimulatedTransport]:
        """The connections between two hosts, each by its end at *ip*."""
        host = self._hosts.get(ip)
        found = list(host.transports) if host is not None and host.is_alive else []
        return [transport for transport in found if transport.other.host.ip == other]


@implementer(IReactorTime, IReactorTCP)
class Host:
    """A simulated machine, which is also a reactor.

    :param clock_rate: seconds on its clock for each true second.
    :ivar slow_seconds: the extra time for each call; normally 0.
    :ivar cpu_share: the part of a core that it gets. It changes only `cpu_seconds`.
    :ivar has_power: whether its kernel runs, which answers for a dead process.
    """

    def __init__(self, network: Network, ip: str, clock_rate: float = 1.0) -> None:
        self.network = network
        self.ip = ip
        self.is_alive = True
        self.is_frozen = False
        self.slow_seconds = 0.0
        self.cpu_share = 1.0
        self._cpu_seconds, self._cpu_counted_at = 0.0, network.clock.now
        self.has_power = True
        self.listening: dict[int, Port] = {}
        self.ports: dict[int, Any] = {}
        self.transports: dict[SimulatedTransport, None] = {}
        self._clock = network.clock
        self._rate = clock_rate
        self._born = network.clock.now
        self._busy_until = 0.0
        self._late: deque[Callable[[], Any]] = deque()
        self._ended: list[SimulatedTransport] = []

    # IReactorTime

    def seconds(self) -> float:
        return 1000.0 + (self._clock.now - self._born) * self._rate

    def callLater(
        self, delay: float, callable: Callable[..., Any], *args: object, **kwargs: object
    ) -> Timer:
        call = (lambda: callable(*args, **kwargs)) if args or kwargs else callable
        return Timer(self.seconds() + delay, call, self.seconds, self._plan)

    def getDelayedCalls(self) -> list[Timer]:
        return self._clock.timers_of(self.run)

    def callFromThread(self, callable: Callable[..., Any], *args: object, **kwargs: object) -> None:
        """For signal handlers. There are no threads."""
        self.callLater(0, callable, *args, **kwargs)

    def _plan(self, timer: Timer) -> None:
        true_seconds = self._born + (timer.planned - 1000.0) / self._rate
        when = max(self._clock.now, true_seconds) + TIMER_LATE_SECONDS
        self._clock.at(when, self.run, timer.go_off)

    def run(self, call: Callable[[], Any]) -> None:
        """Call *call* now. A slow or frozen host does so later, a dead one never."""
        if self.is_frozen or not self.is_alive:
            # Keep the calls of a dead host, too. If they were deleted, parts of them would run.
            self._late.append(call)
        else:
            if not self.slow_seconds:
                call()
                return
            now = self._clock.now
            when = max(now, self._busy_until)
            self._busy_until = when + self.slow_seconds
            if when == now:
                call()
            else:
                self._clock.at(when, self._run_in_its_turn, call)

    def _run_in_its_turn(self, call: Callable[[], Any]) -> None:
        if self.is_frozen or not self.is_alive:
            self._late.append(call)
        else:
            call()

    def cpu_seconds(self) -> float:
        """Return the CPU time that a process which never sleeps would have had here."""
        seconds, self._cpu_counted_at = self._clock.now - self._cpu_counted_at, self._clock.now
        if not self.is_frozen:
            self._cpu_seconds += seconds * self.cpu_share / (1 + self.slow_seconds / CALL_SECONDS)
        return self._cpu_seconds

    def freeze(self) -> None:
        """Stop the process, like SIGSTOP. The kernel still accepts connections and data."""
        self.cpu_seconds()
        self.is_frozen = True

    def thaw(self) -> None:
        """Continue, with everything that is late."""
        self.cpu_seconds()
        self.is_frozen = False
        while self.is_alive and self._late and not self.is_frozen:
            self._late.popleft()()

    # IReactorTCP

    def listenTCP(self, port: int, factory: Any, backlog: int = 50, interface: str = "") -> Any:
        if port in self.ports:
            raise CannotListenError(interface, port, OSError(98, "Address already in use"))
        factory.doStart()
        self.ports[port] = factory
        self.listening[port] = Port(self, port, backlog)
        return self.listening[port]

    def connectTCP(
        self, host: str, port: int, factory: Any, timeout: float = 30, bindAddress: Any = None
    ) -> Any:
        connector = Connector(self, host, port, factory)
        factory.doStart()
        factory.startedConnecting(connector)
        connector.begin(timeout)
        return connector

    # the end

    def die(self, how: str) -> None:
        """Stop forever.

        :param how: ``"killed"``: the kernel sends its data, and closes the connections.
            ``"reset"``: it resets them. ``"power"``: it sends nothing until the machine runs again.
        """
        self.is_alive = False
        self.has_power = how != "power"
        self.ports.clear()
        for transport in list(self.transports):
            if how == "killed":
                transport.send(transport.other.end, ConnectionDone())
            elif how == "reset":
                transport.other.reset_soon()
            self._ended.append(transport)
        self.transports.clear()

    def forget(self) -> None:
        """Drop everything that this host would do or receive."""
        self.is_alive = False
        for transport in (*self.transports, *self._ended):
            transport.forget()
        self.transports.clear()
        self._ended.clear()
        self._late.clear()
        self.ports.clear()
        self.listening.clear()
