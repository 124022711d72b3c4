"""The peers of `replicated.py`. Each has three nodes, and writes to the disks of two of them.

A peer that can be used in several ways has one series for each.
"""

from __future__ import annotations

import shutil
import subprocess
import sys
from collections.abc import Mapping, Sequence
from dataclasses import replace
from importlib.util import find_spec
from pathlib import Path

from harness.nodes import Nodes
from _peers import (
    FILL_IN_FLIGHT,
    FILL_SECONDS_MAX,
    NODES,
    Missing,
    Peer,
    Start,
    build_go,
    keys_file,
    output_of,
    python_generator,
)
from harness.processes import Generator, PeerFailed, Process, Processes, cpu_seconds, free_ports
from harness.workload import KEYS, Cell, Sample

OURS = ("kvtwist",)
TITLES = {
    "kvtwist": "kvtwist",
    "etcd": "etcd",
    "etcd-leader": "etcd, leader",
    "pysyncobj": "PySyncObj",
    "pysyncobj-fast": "PySyncObj, fast",
    "pysyncobj-synced": "PySyncObj, sync",
}
"""The title of every series."""

FILLS_MAX = 3

_HERE = Path(__file__).resolve().parent
_GOCODE = Path("/usr/share/gocode")
"""The directory of Go libraries in Debian."""
_INSTALL_SECONDS_MAX = 60.0
_PYSYNCOBJ = "pysyncobj==0.3.17"


class ConsensusPeer:
    """A peer with our load generators. It also measures processor time.

    :param loads: for each series its generator, and a suffix for the names of operations.
    :param servers: count the processor time of these as the servers', even if one is the generator.
    """

    def __init__(
        self, loads: Mapping[str, tuple[Generator, str]], servers: Sequence[Process]
    ) -> None:
        self.series = tuple(loads)
        self._loads = loads
        self._servers = servers

    def fill(self, value_bytes: int) -> None:
        """Put every key. If some puts fail, put all again, because leaders may still change."""
        generator, _ = self._loads[self.series[0]]
        for _ in range(FILLS_MAX):
            sample = generator.measure("fill", value_bytes, FILL_IN_FLIGHT, FILL_SECONDS_MAX)
            if sample.operations == KEYS:
                return
        filled = f"{sample.operations} of {KEYS} keys were put"
        raise PeerFailed(f"{generator.name}: {filled}: {sample.error or 'too slow'}")

    def measure(self, series: str, cell: Cell, seconds: float) -> Sample | None:
        """Make one measurement. ``None`` if the time was over before the first request.

        This happens on a busy machine, and says nothing about the peer.
        """
        generator, way = self._loads[series]
        clients = [each for each in (generator.process,) if each not in self._servers]
        before = cpu_seconds(self._servers), cpu_seconds(clients)
        load = (f"{cell.operation}{way}", cell.value_bytes, cell.in_flight)
        sample = generator.measure(*load, seconds)
        after = cpu_seconds(self._servers), cpu_seconds(clients)
        if not sample.operations and not sample.failed:
            return None
        if not sample.operations:
            raise PeerFailed(f"{generator.name}: nothing was done: {sample.error}")
        servers_us, client_us = (
            (late - early) * 1e6 / sample.operations
            for early, late in zip(before, after, strict=True)
        )
        return replace(sample, servers_cpu_us=servers_us, client_cpu_us=client_us)


def start_kvtwist(processes: Processes) -> Peer:
    """Start three nodes on disk, with three replicas of each partition."""
    nodes = Nodes(processes, NODES, ("--replicas=3",))
    load = python_generator(processes, "kvtwist", nodes.ports)
    return ConsensusPeer({"kvtwist": (load, "")}, nodes.running)


def start_etcd(processes: Processes) -> Peer:
    """Start three members with default settings, and two clients: one uses all members, one only
    the leader."""
    if shutil.which("etcd") is None:
        raise Missing("there is no `etcd`; install it (Debian: etcd-server)")
    program = _etcd_program(processes)
    ports = free_ports(2 * NODES)
    clients, peers = ports[:NODES], ports[NODES:]
    members = {f"etcd-{at}": f"http://127.0.0.1:{port}" for at, port in enumerate(peers, start=1)}
    cluster = ",".join(f"{name}={address}" for name, address in members.items())
    servers = []
    for (name, peer), port in zip(members.items(), clients, strict=True):
        options = {
            "--name": name,
            "--data-dir": f"{name}.etcd",
            "--listen-peer-urls": peer,
            "--initial-advertise-peer-urls": peer,
            "--listen-client-urls": f"http://127.0.0.1:{port}",
            "--advertise-client-urls": f"http://127.0.0.1:{port}",
            "--initial-cluster": cluster,
            "--initial-cluster-state": "new",
        }
        words = [word for option in options.items() for word in option]
        servers.append(processes.serve(name, ("etcd", *words), port))
    loads = {}
    for kind in ("etcd", "etcd-leader"):
        loads[kind] = _etcd_generator(processes, program, kind, clients), ""
    return ConsensusPeer(loads, servers)


def etcd_load(processes: Processes, kind: str, ports: Sequence[int]) -> Generator:
    """Start a load generator with the Go client of etcd, for running members."""
    return _etcd_generator(processes, _etcd_program(processes), kind, ports)


def _etcd_generator(
    processes: Processes, program: str, kind: str, ports: Sequence[int]
) -> Generator:
    command = (program, "load", kind, keys_file(processes), *map(str, ports))
    return processes.generator(f"{kind}-load", command)


def _etcd_program(processes: Processes) -> str:
    if not (_GOCODE / "src/go.etcd.io/etcd/clientv3").is_dir():
        raise Missing("there is no Go client of etcd; install it (Debian: golang-etcd-server-dev)")
    old_way = {"GO111MODULE": "off", "GOPATH": str(_GOCODE)}
    return build_go(processes, ("-tags=etcd",), old_way)


def start_pysyncobj(processes: Processes) -> Peer:
    """Start three nodes with journals. The first one leads, and also generates the load."""
    environment = {} if find_spec("pysyncobj") else {"PYTHONPATH": _installed(processes)}
    ports = free_ports(NODES)
    script = str(_HERE / "_pysyncobj_node.py")
    rest = (str(processes.directory), keys_file(processes), *map(str, ports))
    servers = [
        processes.start(f"pysyncobj-{at}", (sys.executable, script, str(at), *rest), environment)
        for at in range(1, NODES)
    ]
    leader = processes.generator("pysyncobj-0", (sys.executable, script, "0", *rest), environment)
    ways = {"pysyncobj": "", "pysyncobj-fast": "_fast", "pysyncobj-synced": "_synced"}
    loads = {series: (leader, way) for series, way in ways.items()}
    return ConsensusPeer(loads, [leader.process, *servers])


PEERS: Mapping[str, Start] = {"etcd": start_etcd, "pysyncobj": start_pysyncobj}
"""All peers but kvtwist, which always takes part."""


def _installed(processes: Processes) -> str:
    """Install PySyncObj into a temporary directory, and return it.

    :raises Missing: it cannot be installed.
    """
    directory = str(processes.directory / "site-packages")
    pip = (sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", "--target", directory)
    try:
        output_of((*pip, _PYSYNCOBJ), _INSTALL_SECONDS_MAX)
    except (PeerFailed, subprocess.SubprocessError):
        raise Missing(f"PySyncObj is not installed: pip install {_PYSYNCOBJ}") from None
    return directory
