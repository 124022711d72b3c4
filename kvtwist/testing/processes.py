"""Runs real nodes and other processes on loopback ports, for tests and benchmarks."""

from __future__ import annotations

import atexit
import contextlib
import ctypes
import os
import re
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections import deque
from collections.abc import Iterator
from pathlib import Path

import kvtwist
from kvtwist.runtime.real_clock import real_seconds

SECONDS_MAX = 20.0
TWISTD = (sys.executable, "-P", "-c", "from twisted.scripts.twistd import run; run()")
KVCLI = (sys.executable, "-P", "-c", "from kvtwist.cli.main import main; main()")
RESERVED_PORTS_MAX = 128
"""Each takes a descriptor, and a process may have as few as 1,024."""

_reservations: deque[socket.socket] = deque()


def free_ports(count: int) -> list[int]:
    """Return loopback ports on which servers can listen.

    On Linux the latest `RESERVED_PORTS_MAX` stay bound, so that the kernel gives them to nobody
    else before a server starts, or while it restarts. The server must set ``SO_REUSEADDR``, as
    Twisted does. Other systems have other rules for that option, so nothing is reserved there.
    """
    with contextlib.ExitStack() as opened:
        sockets = [opened.enter_context(socket.socket()) for _ in range(count)]
        for one in sockets:
            one.bind(("127.0.0.1", 0))
        ports = [one.getsockname()[1] for one in sockets]
        if sys.platform == "linux":
            for one in sockets:  # only after the bind, which must not share a port
                one.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            opened.pop_all()
            _reservations.extend(sockets)
            _release_ports(keep=RESERVED_PORTS_MAX)
    return ports


@atexit.register
def _release_ports(keep: int = 0) -> None:
    while len(_reservations) > keep:
        _reservations.popleft().close()


def node_command(name: str, address: str, *options: str) -> tuple[str, ...]:
    """Return the command line of a node, as in the documents."""
    return (*TWISTD, "-n", "kvnode", f"--id={name}", f"--addr={address}", *options)


class Program:
    """A running process. Its output goes to a file, which can be read at any time.

    It ends when this process ends, even if this process is killed.
    """

    def __init__(self, command: tuple[str, ...], directory: Path, name: str) -> None:
        self._output = directory / f"{name}.out"
        with self._output.open("wb") as output:
            self._process = subprocess.Popen(
                command,
                cwd=directory,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                env=environment(),
                process_group=0,
                preexec_fn=prepare,
            )

    @property
    def pid(self) -> int:
        return self._process.pid

    @property
    def output(self) -> str:
        return self._output.read_text(errors="replace")

    @property
    def status(self) -> int | None:
        """The exit code, negative for a signal; ``None`` while it runs."""
        return self._process.poll()

    def wait_for(self, pattern: str, seconds: float | None = None) -> str:
        """Wait until the output contains *pattern*, and return that line."""
        end = real_seconds() + (SECONDS_MAX if seconds is None else seconds)
        while (found := re.search(f".*{pattern}.*", self.output)) is None:
            ended = self._process.poll() is not None
            if ended or real_seconds() > end:
                state = f"ended with {self._process.returncode}" if ended else "still runs"
                raise AssertionError(f"no {pattern!r}; the process {state}:\n{self.output}")
            time.sleep(0.02)
        return found.group()

    def wait_for_file(self, path: Path) -> None:
        """Wait until *path* exists."""
        end = real_seconds() + SECONDS_MAX
        while not path.exists():
            if self._process.poll() is not None or real_seconds() > end:
                raise AssertionError(f"no {path}:\n{self.output}")
            time.sleep(0.02)

    def signal(self, number: signal.Signals) -> None:
        """Send a signal. On Linux, SIGSTOP has stopped all threads when this returns.

        The kernel tells only one thread. Until that one runs, the others still answer requests.
        """
        self._process.send_signal(number)
        if sys.platform == "linux" and number == signal.SIGSTOP and self.status is None:
            with contextlib.suppress(ChildProcessError):  # another thread has seen it end
                os.waitid(os.P_PID, self.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)

    def wait(self) -> int:
        """Wait until the process ends, and return its exit code."""
        return self._process.wait(SECONDS_MAX)

    def ends_within(self, seconds: float) -> bool:
        """Return whether the process ends in this time."""
        with contextlib.suppress(subprocess.TimeoutExpired):
            self._process.wait(seconds)
        return self._process.returncode is not None

    def kill(self) -> None:
        """Kill the process, if it is running."""
        if self._process.poll() is None:
            self._process.kill()
            self._process.wait()

    def signal_all(self, number: int) -> list[int]:
        """Send SIGSTOP, SIGCONT or SIGKILL, on Linux also to descendants. Returns who got it."""
        if self.status is not None:
            return []
        family = _frozen_family(self.pid) if sys.platform == "linux" else [self.pid]
        for pid in reversed(family):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)
        return family

    def kill_all(self) -> None:
        """Kill the process and, on Linux, its descendants. Wait until all have ended."""
        if sys.platform == "linux":
            for pid in self.signal_all(signal.SIGKILL):
                _wait_for_state(pid, "ZX")
        self.kill()


def _frozen_family(pid: int) -> list[int]:
    """Freeze a process and its descendants, parents first, so that they start no others."""
    if sys.platform == "linux":
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGSTOP)
    _wait_for_state(pid, "TtDZX")
    children = " ".join(_of_threads(pid, "children")).split()
    return [pid, *(each for child in children for each in _frozen_family(int(child)))]


def _wait_for_state(pid: int, states: str) -> None:
    end = real_seconds() + SECONDS_MAX
    while any(text.rpartition(") ")[2][:1] not in states for text in _of_threads(pid, "stat")):
        if real_seconds() > end:
            raise AssertionError(f"process {pid} reaches none of the states {states}")
        time.sleep(0.001)


def _of_threads(pid: int, name: str) -> Iterator[str]:
    """This file in ``/proc`` of each thread that still exists."""
    has_ended = contextlib.suppress(FileNotFoundError, ProcessLookupError)
    with has_ended:
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with has_ended:
                yield (thread / name).read_text(errors="replace")


class Processes:
    """A directory, and nodes that are started in it as in the documents.

    :param directory: one that the caller removes. The default is a temporary one.
    :param groups: the layout, unless `options` name one; ``None`` for the default of a node.
    """

    def __init__(
        self, nodes: int = 3, directory: str | None = None, groups: str | None = "each"
    ) -> None:
        self._layout = (f"--groups={groups}",) if groups else ()
        self._temporary = contextlib.ExitStack()
        self.directory = Path(
            directory
            or self._temporary.enter_context(tempfile.TemporaryDirectory(prefix="kvtwist-test-"))
        )
        self.ports = free_ports(nodes)
        self.peers = ",".join(f":{port}" for port in self.ports)
        self.nodes: dict[int, Program] = {}
        self.options: tuple[str, ...] = ()
        self._programs: list[Program] = []

    def run(self, command: tuple[str, ...], name: str) -> Program:
        """Start any program in the directory."""
        program = Program(command, self.directory, name)
        self._programs.append(program)
        return program

    def command(self, number: int) -> tuple[str, ...]:
        """Return the command line of node-*number*."""
        address = f":{self.ports[number - 1]}"
        is_named = any(each.startswith("--groups") for each in self.options)
        options = self.options if is_named else (*self._layout, *self.options)
        return node_command(f"node-{number}", address, *options, f"--peers={self.peers}")

    def start(self, number: int) -> Program:
        """Start node-*number*."""
        self.nodes[number] = self.run(self.command(number), f"node-{number}")
        return self.nodes[number]

    def found(self) -> None:
        """Start all nodes, and wait until they are a cluster."""
        for number in range(1, len(self.ports) + 1):
            self.start(number)
        for node in self.nodes.values():
            node.wait_for("bootstrapped cluster")

    def kvcli(
        self, *arguments: str, peers: str | None = None, stdin: bytes = b""
    ) -> subprocess.CompletedProcess[bytes]:
        """Run ``kvcli`` to its end."""
        return subprocess.run(
            (*KVCLI, f"--peers={peers or self.peers}", *arguments),
            cwd=self.directory,
            input=stdin,
            capture_output=True,
            timeout=SECONDS_MAX,
            env=environment(),
            check=False,
        )

    def close(self) -> None:
        """End all processes, and remove the temporary directory."""
        with contextlib.ExitStack() as ends:  # all of them, even if one fails
            ends.callback(self._temporary.close)
            for program in reversed(self._programs):
                ends.callback(program.kill)
                ends.callback(program.kill_all)


if sys.platform == "linux":
    _PRCTL = ctypes.CDLL(None).prctl
_PR_SET_PDEATHSIG = 1


def prepare() -> None:
    """Runs in the new process. Accept SIGINT, which background processes of a shell ignore. Let the
    kernel kill this process when its parent ends."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    if sys.platform == "linux":
        _PRCTL(_PR_SET_PDEATHSIG, signal.SIGKILL)


def environment() -> dict[str, str]:
    """Return the environment of a user's shell, in which this kvtwist can be imported."""
    outside = {
        name: os.environ[name]
        for name in os.environ
        if not name.startswith(("KVTWIST", "KVNODE_", "KVREDIS_", "KVHTTP_"))
    }
    where = str(Path(kvtwist.__file__).resolve().parents[1])
    return outside | {"PYTHONPATH": where, "PYTHONUNBUFFERED": "1"}
