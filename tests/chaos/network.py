"""A network of network namespaces. Each host has one, and a switch connects them. Any two hosts can
be disconnected, also in one direction.

A host has a fixed table of neighbours. To cut a connection, the sender's table gets an address that
no host has. So packets are lost silently, as with a broken cable. Connections stay open, and no
host refuses anything.

A link can also be narrow, or spoilt. Some kernels lack netem, so the switch diverts the packets of
a spoilt link to a tap device, where a thread delays or drops them. That device has no offloads, so
the thread sees packets of the size that they have on a cable.

All commands need root. The names of the namespaces contain this process's id.
Deleting a namespace deletes everything in it. The next run removes the namespaces of a killed run.
"""

from __future__ import annotations

import ctypes
import fcntl
import os
import random
import select
import struct
import subprocess
import time
from collections import deque
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from threading import Event

from tests.chaos.schedule import CLIENTS, Pair

_PREFIX = "kvtwist-chaos"
_NAMESPACES = Path("/run/netns")
_CLONE_NEWNET = 0x40000000
_SUBNET = "10.77.77"
_NOBODY = "02:77:77:77:ff:ff"
_MTU = 1500
_ETHERNET_HEADER_BYTES = 14
_TUNSETIFF = 0x400454CA
_IFF_TAP_NO_PI = 0x1002


class NotPermittedError(Exception):
    """This machine does not allow namespaces. The message has the reason in one line."""


class Network:
    """Hosts on one switch, numbered from 0.

    :ivar cuts: the current cuts.
    :raises NotPermittedError: the network cannot be created. Then nothing is left of it.
    """

    def __init__(self, hosts: int) -> None:
        self._hosts = range(hosts)
        self.cuts: frozenset[Pair] = frozenset()
        _sweep()
        try:
            self._build()
        except (OSError, subprocess.SubprocessError) as error:
            self.close()
            said = getattr(error, "stderr", None) or str(error)
            raise NotPermittedError(" ".join(said.split())) from error

    def address(self, host: int) -> str:
        """Return the address of *host*."""
        return f"{_SUBNET}.{host + 1}"

    def prefix(self, host: int) -> tuple[str, ...]:
        """Return the command that runs another command on *host*, in the same process."""
        return ("ip", "netns", "exec", self._name(host))

    def enter(self) -> None:
        """Move this thread to the clients' host, and with it all threads and processes that it
        starts."""
        _enter(self._name(CLIENTS))

    def use_congestion_control(self, name: str) -> None:
        """Let all later TCP connections use this algorithm, whatever the kernel's default is."""
        for host in self._hosts:
            route = f"route replace {_SUBNET}.0/24 dev eth0 congctl lock {name}"
            _run("-n", self._name(host), "-batch", "-", lines=[route])

    def cut(self, pairs: Iterable[Pair]) -> None:
        """Cut exactly these pairs, and restore all others."""
        wanted = frozenset(pairs)
        for host in self._hosts:
            lines = [
                self._neighbour(other, _NOBODY if (host, other) in wanted else _hardware(other))
                for other in self._hosts
                if ((host, other) in wanted) != ((host, other) in self.cuts)
            ]
            if lines:
                _run("-n", self._name(host), "-batch", "-", lines=lines)
        self.cuts = wanted

    @contextmanager
    def narrow(self, host: int, rate: str) -> Iterator[None]:
        """Limit the link of *host* to a rate such as ``3mbit``, in each direction."""
        ends = ((host, "eth0"), ("switch", f"port{host}"))
        for where, device in ends:
            self._tc(where, f"qdisc add dev {device} root tbf rate {rate} burst 16k latency 100ms")
        yield
        for where, device in ends:
            self._tc(where, f"qdisc del dev {device} root")

    @contextmanager
    def spoil(
        self, host: int, seconds: float = 0, loss: float = 0, bytes_max: int = _MTU
    ) -> Iterator[None]:
        """Delay the packets from and to *host*, and silently drop a share, and the large ones."""
        switch, over = self._name("switch"), Event()
        with ThreadPoolExecutor(1, initializer=_enter, initargs=(switch,)) as thread:
            tap = thread.submit(_open_tap).result()
            relay = thread.submit(_relay, tap, over, seconds, loss, bytes_max)
            try:
                lines = [
                    "link set tap master switch up",
                    "link set tap type bridge_slave learning off flood off",
                ]
                _run("-n", switch, "-batch", "-", lines=lines)
                for each in self._hosts:
                    self._tc(
                        "switch",
                        f"qdisc add dev port{each} ingress",
                        f"filter add dev port{each} ingress protocol ip u32 "
                        f"match ip {'src' if each == host else 'dst'} {self.address(host)} "
                        "action mirred egress redirect dev tap",
                    )
                yield
                self._tc("switch", *(f"qdisc del dev port{each} ingress" for each in self._hosts))
            finally:
                over.set()
            relay.result()

    def close(self) -> None:
        """Remove the network."""
        for name in [self._name(host) for host in self._hosts] + [self._name("switch")]:
            if (_NAMESPACES / name).exists():
                subprocess.run(("ip", "netns", "del", name), check=False, capture_output=True)

    def _build(self) -> None:
        switch = self._name("switch")
        _run("netns", "add", switch)
        _run("-n", switch, "link", "add", "switch", "type", "bridge")
        _run("-n", switch, "link", "set", "switch", "up")
        for host in self._hosts:
            self._build_host(host, switch)

    def _build_host(self, host: int, switch: str) -> None:
        name, port = self._name(host), f"port{host}"
        _run("netns", "add", name)
        lines = [
            "link set lo up",
            f"link add eth0 address {_hardware(host)} type veth peer name {port} netns {switch}",
            f"address add {self.address(host)}/24 dev eth0",
            "link set eth0 up",
        ]
        lines += [self._neighbour(each, _hardware(each)) for each in self._hosts if each != host]
        _run("-n", name, "-batch", "-", lines=lines)
        _run("-n", switch, "link", "set", port, "master", "switch", "up")

    def _tc(self, host: int | str, *lines: str) -> None:
        _run("netns", "exec", self._name(host), "tc", "-batch", "-", lines=lines)

    def _neighbour(self, host: int, hardware: str) -> str:
        return f"neighbour replace {self.address(host)} lladdr {hardware} dev eth0 nud permanent"

    def _name(self, host: int | str) -> str:
        return f"{_PREFIX}-{os.getpid()}-{host}"


def _hardware(host: int) -> str:
    return f"02:77:77:77:00:{host + 1:02x}"


def _enter(name: str) -> None:
    with (_NAMESPACES / name).open("rb") as namespace:
        libc = ctypes.CDLL(None, use_errno=True)
        if libc.setns(namespace.fileno(), _CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), "cannot enter a network namespace")


def _open_tap() -> int:
    """Create the device ``tap`` in this thread's namespace. It exists until it is closed."""
    tap = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(tap, _TUNSETIFF, struct.pack("16sH22x", b"tap", _IFF_TAP_NO_PI))
    return tap


def _relay(tap: int, over: Event, seconds: float, loss: float, bytes_max: int) -> None:
    """Give the frames of *tap* back to the switch, late or never. Close it in the end."""
    waiting: deque[tuple[float, bytes]] = deque()
    with open(tap, "r+b", buffering=0) as device:
        while waiting or not over.is_set():
            patience = max(0, waiting[0][0] - time.monotonic()) if waiting else 0.1
            if select.select([device], [], [], patience)[0]:
                frame = device.read(_ETHERNET_HEADER_BYTES + _MTU)
                fits = len(frame) <= _ETHERNET_HEADER_BYTES + bytes_max
                if fits and random.random() >= loss and not over.is_set():
                    waiting.append((time.monotonic() + seconds, frame))
            while waiting and waiting[0][0] <= time.monotonic():
                device.write(waiting.popleft()[1])


def _run(*arguments: str, lines: Iterable[str] = ()) -> None:
    subprocess.run(
        ("ip", *arguments),
        input="".join(f"{line}\n" for line in lines),
        check=True,
        capture_output=True,
        text=True,
        timeout=10,
    )


def _sweep() -> None:
    """Remove the namespaces of killed runs."""
    for path in _NAMESPACES.glob(f"{_PREFIX}-*-*"):
        pid = path.name.removeprefix(f"{_PREFIX}-").partition("-")[0]
        if not Path("/proc", pid).exists():
            subprocess.run(("ip", "netns", "del", path.name), check=False, capture_output=True)
