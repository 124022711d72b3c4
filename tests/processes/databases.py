"""Real external engines, with gateways in front of them."""

from __future__ import annotations

import shutil
import time
from collections.abc import Callable
from urllib.error import HTTPError
from urllib.request import urlopen

from tests.processes.nodes import SECONDS_MAX, TWISTD, Processes, Program, free_ports


class EtcdMembers:
    """Three members of etcd. Each one keeps its data when it is killed.

    :ivar ports: for clients.
    :ivar url: for ``--engine``.
    """

    def __init__(self, processes: Processes) -> None:
        self._processes = processes
        self.ports, self._peers = free_ports(3), free_ports(3)
        self.url = "etcd://" + ",".join(f"127.0.0.1:{port}" for port in self.ports)
        self.members = [self.start(number) for number in range(3)]
        for member in self.members:
            member.wait_for("ready to serve client requests")

    @staticmethod
    def missing() -> str:
        """Why the tests are skipped; empty if they are not."""
        return "" if shutil.which("etcd") else "etcd is not installed"

    def start(self, number: int) -> Program:
        client, peer = (f"http://127.0.0.1:{ports[number]}" for ports in (self.ports, self._peers))
        cluster = ",".join(
            f"etcd-{each}=http://127.0.0.1:{port}" for each, port in enumerate(self._peers)
        )
        options = {
            "name": f"etcd-{number}",
            "data-dir": f"etcd-{number}.data",
            "listen-client-urls": client,
            "advertise-client-urls": client,
            "listen-peer-urls": peer,
            "initial-advertise-peer-urls": peer,
            "initial-cluster": cluster,
        }
        command = ("etcd", *(f"--{name}={value}" for name, value in options.items()))
        return self._processes.run(command, f"etcd-{number}")

    def fail(self, number: int) -> None:
        """Kill a member, and start it again after an election had time to take place."""
        self.members[number].kill()
        time.sleep(2)
        self.members[number] = self.start(number)
        self.members[number].wait_for("ready to serve client requests")


class Gateways:
    """Gateways in front of one engine.

    :ivar peers: the address of each.
    """

    def __init__(
        self, processes: Processes, url: str, count: int = 2, twistd: tuple[str, ...] = TWISTD
    ) -> None:
        self._processes, self._url, self._twistd = processes, url, twistd
        ports = free_ports(2 * count)
        self.ports, self._http_ports = ports[:count], ports[count:]
        self.peers = [f"127.0.0.1:{port}" for port in self.ports]
        self.nodes = [self.start(number) for number in range(count)]
        for node in self.nodes:
            node.wait_for("founded cluster")

    def start(self, number: int) -> Program:
        port = self.ports[number]
        options = f"--id=gate-{port}", f"--addr=:{port}", f"--http=:{self._http_ports[number]}"
        command = (*self._twistd, "-n", "kvnode", *options, f"--engine={self._url}")
        return self._processes.run(command, f"gate-{port}")

    def trouble(self, number: int = 0) -> str:
        """Why a gateway is not ready; empty if it is."""
        try:
            urlopen(f"http://127.0.0.1:{self._http_ports[number]}/health/ready", timeout=30).close()
        except HTTPError as error:
            with error:
                return error.read().decode()
        return ""


def until(condition: Callable[[], object]) -> None:
    """Wait for something that a server does by itself."""
    deadline = time.monotonic() + SECONDS_MAX
    while not condition():
        assert time.monotonic() < deadline, "it has not happened"
        time.sleep(0.05)
