"""Starts the processes of a run: servers, and load generators that measure on request.

The `ExitStack` ends all processes, also after an exception.
"""

from __future__ import annotations

import json
import os
import random
import select
import signal
import socket
import subprocess
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from types import FrameType
from typing import IO, Any, TypeAlias

from harness.workload import Sample

START_SECONDS_MAX = 20.0
STOP_SECONDS_MAX = 5.0
ANSWER_SECONDS_MAX = 60.0
"""A generator's answer may come this much later than planned. Requests that hang have timed out by
then."""
_PORTS = range(20_000, 30_000)


Process: TypeAlias = "subprocess.Popen[bytes]"


class PeerFailed(Exception):
    """A process ended, or did not do what it should. The message is for people."""


def free_ports(count: int) -> list[int]:
    """Return loopback ports that no process uses.

    They are outside of the range that the kernel uses for outgoing connections. So a restarted
    server finds its port free.
    """
    with ExitStack() as stack:
        sockets: list[socket.socket] = []
        for port in random.sample(_PORTS, len(_PORTS)):
            one = stack.enter_context(socket.socket())
            with suppress(OSError):
                one.bind(("127.0.0.1", port))
                sockets.append(one)
            if len(sockets) == count:
                return [one.getsockname()[1] for one in sockets]
    raise PeerFailed(f"fewer than {count} ports are free")


class Processes:
    """Starts processes with logs and files in one directory."""

    def __init__(self, stack: ExitStack, directory: Path) -> None:
        self.directory = directory
        self._stack = stack

    def serve(self, name: str, command: Sequence[str], port: int) -> Process:
        """Start a server, and wait until it accepts connections."""
        process = self.start(name, command)
        end = time.monotonic() + START_SECONDS_MAX
        while not _accepts(port):
            if process.poll() is not None or time.monotonic() > end:
                raise PeerFailed(f"{name} did not start: {_last_line(self._log(name))}")
            time.sleep(0.02)
        return process

    def generator(
        self, name: str, command: Sequence[str], environment: Mapping[str, str] | None = None
    ) -> Generator:
        process = self.start(name, command, environment, talks=True)
        return Generator(name, process, self._log(name))

    def start(
        self,
        name: str,
        command: Sequence[str],
        environment: Mapping[str, str] | None = None,
        *,
        talks: bool = False,
    ) -> Process:
        """Start a process. A process with the same name as an earlier one appends to its log.

        :param environment: variables that differ from this process's environment.
        :param talks: connect its standard input and output to this process.
        """
        log = self._stack.enter_context(self._log(name).open("ab"))
        process = subprocess.Popen(
            command,
            cwd=self.directory,
            stdin=subprocess.PIPE if talks else subprocess.DEVNULL,
            stdout=subprocess.PIPE if talks else log,
            stderr=log,
            env=os.environ | dict(environment or {}),
        )
        self._stack.callback(_end, process)
        return process

    def log_end(self, name: str, lines: int = 5) -> str:
        """Return the last lines of a log, for an error message."""
        written = self._log(name).read_text(errors="replace").splitlines()
        return "\n".join(f"{name}: {line}" for line in written[-lines:])

    def _log(self, name: str) -> Path:
        return self.directory / f"{name}.log"


class Generator:
    """A load generator. It reads one line for each measurement, and answers with one line."""

    def __init__(self, name: str, process: Process, log: Path) -> None:
        self.name = name
        self.process = process
        self._log = log

    def measure(self, operation: str, value_bytes: int, in_flight: int, seconds: float) -> Sample:
        """Make one measurement.

        :raises PeerFailed: the answer does not come in time.
        """
        self.ask(f"{operation} {value_bytes} {in_flight} {seconds}")
        return Sample(**self.answer(seconds))

    def ask(self, question: str) -> None:
        """Start a measurement. `answer` waits for it."""
        requests, _ = _pipes(self.process)
        try:
            requests.write(f"{question}\n".encode())
            requests.flush()
        except OSError:
            raise PeerFailed(f"{self.name} ended: {_last_line(self._log)}") from None

    def answer(self, seconds: float) -> Any:
        """The JSON answer to a measurement that should take *seconds*.

        :raises PeerFailed: it does not come in time.
        """
        _, answers = _pipes(self.process)
        if not select.select([answers], [], [], seconds + ANSWER_SECONDS_MAX)[0]:
            raise PeerFailed(f"{self.name} did not answer")
        answer = answers.readline()
        if not answer:
            raise PeerFailed(f"{self.name} ended: {_last_line(self._log)}")
        return json.loads(answer)


def cpu_seconds(processes: Iterable[Process]) -> float:
    """Return the total processor time of all threads of these processes.

    :raises PeerFailed: a process has ended.
    """
    ticks = 0
    for process in processes:
        try:
            fields = Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()
        except OSError:
            raise PeerFailed(f"process {process.pid} has ended") from None
        ticks += int(fields[11]) + int(fields[12])  # utime and stime, of proc(5)
    return ticks / os.sysconf("SC_CLK_TCK")


@contextmanager
def ended_by_signals() -> Iterator[None]:
    """Make SIGTERM and SIGHUP unwind the stack, as Ctrl-C does. So all processes end."""

    def stop(number: int, _: FrameType | None) -> None:
        raise SystemExit(128 + number)

    numbers = (signal.SIGTERM, signal.SIGHUP)
    before = [signal.signal(number, stop) for number in numbers]
    try:
        yield
    finally:
        for number, handler in zip(numbers, before, strict=True):
            signal.signal(number, handler)


def _accepts(port: int) -> bool:
    try:
        socket.create_connection(("127.0.0.1", port), timeout=1).close()
    except OSError:
        return False
    return True


def _pipes(process: Process) -> tuple[IO[bytes], IO[bytes]]:
    assert process.stdin is not None
    assert process.stdout is not None
    return process.stdin, process.stdout


def _end(process: Process) -> None:
    """Terminate a process, and kill it if it does not end in time. A generator also ends when its
    standard input closes."""
    process.terminate()
    if process.stdin is not None:
        with suppress(OSError):  # the process may have ended with unread input
            process.stdin.close()
    try:
        process.wait(STOP_SECONDS_MAX)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()
    if process.stdout is not None:
        process.stdout.close()


def _last_line(log: Path) -> str:
    """Return the last line of a log, or the reason why a Go program panicked."""
    lines = [line.strip() for line in log.read_text(errors="replace").split("\n")]
    panics = [line for line in lines if line.startswith(("panic:", "fatal error:"))]
    return next(filter(None, [*panics, *reversed(lines)]), "there is no output")
