"""Runs the nodes of a kvtwist cluster as processes, which can be killed and restarted."""

from __future__ import annotations

import sys
from collections.abc import Sequence

from harness.processes import Process, Processes, free_ports

TWISTD = (sys.executable, "-c", "from twisted.scripts.twistd import run; run()")


class Nodes:
    """The nodes of one cluster on loopback: ``node-1`` and so on.

    Their data is in the directory of *processes*.

    :param options: for each ``twistd kvnode``.
    :ivar ports: their ports, in order.
    :ivar running: their processes, in order.
    """

    def __init__(self, processes: Processes, count: int, options: Sequence[str]) -> None:
        self.processes = processes
        self.ports = free_ports(count)
        self._options = options
        self._founders = count
        self.running: list[Process] = []
        for at, port in enumerate(self.ports):
            self.running.append(processes.serve(self.name(at), self._command(at), port))

    @property
    def addresses(self) -> list[str]:
        """The addresses of all nodes, in the form of ``--peers``."""
        return [f":{port}" for port in self.ports]

    def name(self, at: int) -> str:
        return f"node-{at + 1}"

    def start_again(self, at: int) -> None:
        """Restart a node whose process has ended. This does not wait until it listens."""
        self.running[at] = self.processes.start(self.name(at), self._command(at))

    def join(self) -> str:
        """Start one more node, which joins the cluster. Returns its name."""
        at = len(self.ports)
        self.ports += free_ports(1)
        self.running.append(self.processes.serve(self.name(at), self._command(at), self.ports[at]))
        return self.name(at)

    def log_ends(self) -> str:
        """Return the last lines of all logs."""
        return "\n".join(map(self.processes.log_end, map(self.name, range(len(self.ports)))))

    def _command(self, at: int) -> tuple[str, ...]:
        mine = (f"--id={self.name(at)}", f"--addr=:{self.ports[at]}")
        option = "--peers" if at < self._founders else "--join"
        known = f"{option}={','.join(self.addresses[: self._founders])}"
        start = (*TWISTD, "-n", f"--pidfile={self.name(at)}.pid", "kvnode")
        return (*start, *mine, known, *self._options)
