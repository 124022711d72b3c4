"""The processes of the nodes.

A node that ends by itself is an error, unless it was told to leave, or cannot join yet.
"""

from __future__ import annotations

import re
import shutil
import signal
from pathlib import Path

from kvtwist.testing.processes import KVCLI, TWISTD, Processes, Program, node_command
from tests.chaos.network import Network

_OWN_PORT = 8000
_IN_SERVICE = re.compile(r" (is back in|bootstrapped|joined|rejoined, with empty memory,) cluster ")
_PROBLEM = re.compile(r"Traceback|Unhandled|#critical")
_HAS_LEFT = {
    0: re.compile(r".* has left the cluster, and other members have its data.*"),
    1: re.compile(r".* was removed from the cluster while it was away, and other members have .*"),
}
"""What a node says that was told to leave, by its exit code. A node that is down while others get
its data learns at its next start that it was removed."""
_MUST_WAIT = re.compile(r".*( is alive: stop it, | (has|have) no majority without ).*")
"""The cluster cannot give up the lost disk of a member yet."""
_RAISED = re.compile(r"^\s*[\w.]+(Error|Exception|Full|Failed|Damaged)\b.*$", re.MULTILINE)


class Cluster:
    """Nodes in a temporary directory, numbered from 1.

    :param network: each node has its own host there; ``None`` if all are on this host.
    :param options: for every node.
    :param has_spare: whether the last node is no founder. It can join later.
    :param engine: the URL of an external engine, if the nodes are gateways.
    :param twistd: the command that runs the nodes.
    :param kvcli: the command of ``kvcli``.
    :ivar peers: the addresses of the nodes.
    :ivar directory: has their data, and the output of each process.
    :ivar away: the nodes that must not run now.
    :ivar joining: the nodes that have begun to join.
    :ivar leaving: the nodes that may end by themselves, because they were told to leave.
    :ivar starting: the nodes that a fault has stopped, and that are not back yet.
    """

    def __init__(
        self,
        nodes: int,
        network: Network | None,
        options: tuple[str, ...],
        has_spare: bool = False,
        engine: str = "",
        twistd: tuple[str, ...] = TWISTD,
        kvcli: tuple[str, ...] = KVCLI,
    ) -> None:
        self.numbers = range(1, nodes + 1)
        self._processes = Processes(nodes)
        self.directory = self._processes.directory
        self._network = network
        is_named = any(each.startswith("--groups") for each in options)
        self._options = options if is_named else ("--groups=each", *options)
        self._twistd, self._kvcli = twistd, kvcli
        self._has_certificates = False
        self.peers = [
            f"{network.address(number)}:{_OWN_PORT}"
            if network
            else f"127.0.0.1:{self._processes.ports[number - 1]}"
            for number in self.numbers
        ]
        founders = ",".join(self.peers[: nodes - has_spare])
        self._origins: dict[int, tuple[str, ...]] = dict.fromkeys(
            self.numbers, (f"--engine={engine}" if engine else f"--peers={founders}",)
        )
        self._lives: dict[int, list[Program]] = {number: [] for number in self.numbers}
        self.away = {nodes} if has_spare else set()
        self.joining: set[int] = set()
        self.leaving: set[int] = set()
        self.starting: set[int] = set()
        self._running: set[int] = set()
        self._frozen: set[int] = set()
        self.ended_unasked: list[str] = []

    def certify(self) -> Path:
        """Make certificates for the nodes, before they start. Return that of the admin."""
        for arguments in (("init",), ("node", *(f"node-{number}" for number in self.numbers))):
            program = self._processes.run((*self._kvcli, "cert", *arguments), "cert")
            assert program.wait() == 0, program.output
        self._has_certificates = True
        return self.directory / "admin.pem"

    def _security(self, holder: str) -> str:
        return f"--cert={holder}.pem" if self._has_certificates else "--insecure"

    def found(self) -> None:
        """Start all nodes, and wait until they are a cluster."""
        founders = [number for number in self.numbers if number not in self.away]
        for number in founders:
            self.start(number)
        for number in founders:
            self._lives[number][-1].wait_for("bootstrapped cluster")

    def join(self, number: int, *options: str) -> None:
        """Let a node join that is away and has no data. `joining` has it until the caller knows
        that it is a member."""
        others = (peer for at, peer in enumerate(self.peers, 1) if at != number)
        self._origins[number] = (f"--join={','.join(others)}", *options)
        self.joining.add(number)
        self.start(number)

    def take_away(self, number: int) -> None:
        """Kill a node. Only `start` or `join` brings it back."""
        self.kill(number)
        self.away.add(number)

    def lose_disk(self, number: int) -> None:
        """Delete the data of a node that is away."""
        assert number in self.away
        shutil.rmtree(self.directory / f"node-{number}.kvtwist")

    def start(self, number: int) -> None:
        """Start a node that is not running."""
        assert number not in self._running
        lives = self._lives[number]
        options = (self._security(f"node-{number}"), *self._options, *self._origins[number])
        command = node_command(f"node-{number}", self.peers[number - 1], *options)
        command = (*self._twistd, *command[len(TWISTD) :])
        prefix = self._network.prefix(number) if self._network else ()
        life = f"node-{number}.life-{len(lives) + 1}"
        lives.append(self._processes.run((*prefix, *command), life))
        self._running.add(number)
        self.away.discard(number)

    def kvcli(self, name: str, *arguments: str) -> Program:
        """Start ``kvcli``, with its output in the file ``NAME.out``."""
        options = (self._security("admin"), f"--peers={','.join(self.peers)}")
        return self._processes.run((*self._kvcli, *options, *arguments), name)

    def kill(self, number: int) -> None:
        """Send SIGKILL, which also works for a frozen node."""
        self._lives[number][-1].kill()
        self._running.discard(number)
        self._frozen.discard(number)

    def freeze(self, number: int) -> None:
        """SIGSTOP."""
        self._lives[number][-1].signal(signal.SIGSTOP)
        self._frozen.add(number)

    def thaw(self, number: int) -> None:
        """SIGCONT."""
        self._lives[number][-1].signal(signal.SIGCONT)
        self._frozen.discard(number)

    def stop(self, number: int) -> None:
        """Send SIGTERM. `has_stopped` tells when the node has ended."""
        self._running.discard(number)
        self._lives[number][-1].signal(signal.SIGTERM)

    def has_stopped(self, number: int) -> bool:
        """Return whether a node has ended after `stop`."""
        return self._lives[number][-1].status is not None

    def is_in_service(self, number: int) -> bool:
        """Return whether the current process of a node has reported that it is part of the
        cluster."""
        said = self._lives[number][-1].output
        return number in self._running and _IN_SERVICE.search(said) is not None

    def is_up(self, number: int) -> bool:
        """Return whether a node is running and not frozen."""
        return number in self._running and number not in self._frozen

    def look(self) -> None:
        """Find the nodes that have ended by themselves. Those that have left are away then. Start
        those again that cannot join yet, as a person would."""
        for number in sorted(self._running):
            program = self._lives[number][-1]
            status = program.status
            if status is None:
                continue
            self._running.discard(number)
            if number in self.leaving and _says(program, _HAS_LEFT.get(status)):
                self.away.add(number)
            elif number in self.joining and _says(program, _MUST_WAIT):
                self.start(number)
            else:
                life = len(self._lives[number])
                self.ended_unasked.append(f"node-{number}, life {life}, ended with {status}")

    def heal(self) -> None:
        """Continue frozen nodes, and start those that should run."""
        for number in self.numbers:
            if number in self._frozen:
                self.thaw(number)
            elif number not in self._running and number not in self.away:
                self.start(number)

    def stop_all(self, seconds: float) -> list[str]:
        """Stop all nodes, and return what went wrong."""
        wrong = []
        for number in sorted(self._running):
            self.stop(number)
        for number in self.numbers:
            if number in self.away:
                continue
            program = self._lives[number][-1]
            if not program.ends_within(seconds):
                wrong.append(f"node-{number} did not stop within {seconds:g} s of SIGTERM")
            elif "has stopped" not in program.output:
                wrong.append(f"node-{number} ended with {program.status}, and not in order")
        return wrong

    def problems(self) -> list[str]:
        """Return for each process the number of errors in its output, and the first one."""
        found = []
        for number, lives in self._lives.items():
            for life, program in enumerate(lives, 1):
                said = program.output
                for expected in (*_HAS_LEFT.values(), _MUST_WAIT):
                    said = expected.sub("", said)  # `look` finds out whether they may say that
                first = _PROBLEM.search(said)
                if first is not None:
                    times = len(_PROBLEM.findall(said))
                    raised = _RAISED.search(said, first.start())
                    what = " ".join((raised or first).group().split())
                    found.append(f"node-{number}, life {life}, {times} times: {what[:300]}")
        return found

    def snapshots(self) -> int:
        """Return how many snapshots the replicas have installed, according to the logs."""
        return sum(
            program.output.count(" has now the snapshot at ")
            for lives in self._lives.values()
            for program in lives
        )

    def data_directories(self) -> list[Path]:
        """Return the data directories, in the order of the nodes."""
        return sorted(self.directory.glob("node-*.kvtwist"))

    def keep(self, evidence: Path) -> None:
        """Copy all files to *evidence*."""
        shutil.copytree(self.directory, evidence, dirs_exist_ok=True)

    def close(self) -> None:
        """End all processes, and remove the directory."""
        self._processes.close()


def _says(program: Program, pattern: re.Pattern[str] | None) -> bool:
    return pattern is not None and pattern.search(program.output) is not None
