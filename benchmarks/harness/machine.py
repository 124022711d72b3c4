"""Facts about the machine, the software and running processes."""

from __future__ import annotations

import os
import platform
import re
import shlex
import subprocess
import sys
from collections.abc import Iterable
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

import twisted

import kvtwist

_CHECKOUT = Path(__file__).resolve().parents[2]

ETCD = _CHECKOUT / ".venv/current-etcd/etcd"
"""The etcd of all benchmarks. That on the ``PATH`` may be 3.4, whose transactions are slower."""

_PROGRAMS = {
    "go": (r"go([\d.]+)", "go", "version"),
    "etcd": (r"etcd Version: ([\d.]+)", str(ETCD), "--version"),
    "postgresql": (r"\) ([\d.]+)", "psql", "--version"),
    "redis": (r"v=([\d.]+)", "redis-server", "--version"),
}


def facts(*programs: str) -> str:
    """Return the lines that end a report. Call it before the measurement, because of the load.

    :param programs: other programs whose versions to add: ``go``, ``etcd``, ``postgresql``,
        ``redis``. An empty name adds none.
    """
    found = {
        "date": datetime.now(UTC).strftime("%Y-%m-%d %H:%M UTC"),
        "command": shlex.join(["python", *sys.argv]),
        "kvtwist": f"{kvtwist.software()} {_commit()}".strip(),
        "cpu": _cpu(),
        "cores": str(os.cpu_count()),
        "load before": f"{os.getloadavg()[0]:.1f}",
        "kernel": f"{platform.system()} {platform.release()}",
        "python": f"{platform.python_implementation()} {platform.python_version()}, {_origin()}",
        "twisted": twisted.__version__,
        **{name: version_of(name) for name in programs if name},
    }
    return "".join(f"\n{fact}: {value}" for fact, value in found.items())


def _origin() -> str:
    """Tell how Python was built: without profile-guided optimization it is slower."""
    return "the distribution's" if Path(sys.base_prefix) == Path("/usr") else "built by hand"


def _cpu() -> str:
    """Return the model of the processor. Python does not know it on Linux."""
    try:
        found = re.search(r"^model name\s*: (.*)$", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    except OSError:
        found = None
    return found[1].strip() if found else platform.processor() or platform.machine()


def _commit() -> str:
    """Return the current commit, and whether files were changed. Empty without git."""
    git = ("git", "-C", str(_CHECKOUT), "--no-optional-locks")
    commit = _output(*git, "rev-parse", "--short", "HEAD").strip()
    if not commit:
        return ""
    is_changed = bool(_output(*git, "status", "--porcelain", "--", "kvtwist"))
    return f"({commit}{', with changes' if is_changed else ''})"


def version_of(program: str) -> str:
    """Return the version of a program that `facts` knows, or "not installed"."""
    pattern, *command = _PROGRAMS[program]
    found = re.search(pattern, _output(*command))
    return found[1] if found else "not installed"


def _output(*command: str) -> str:
    """Return the output of a command; empty if it fails."""
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=10, check=True)
    except OSError, subprocess.SubprocessError:
        return ""
    return done.stdout


def cpu_seconds(pids: Iterable[int]) -> float:
    """Return the total processor time of all threads of these processes."""
    return sum(_seconds(pid, slice(11, 13)) for pid in pids)  # utime and stime


def family_cpu_seconds(pids: Iterable[int]) -> float:
    """Return the processor time of these processes and their descendants, also of those that have
    ended. PostgreSQL has a child for each connection."""
    total, fields = 0.0, slice(11, 15)  # with cutime and cstime
    for pid in pids:
        total += _seconds(pid, fields)
        for each in descendants([pid]):
            with suppress(FileNotFoundError, ProcessLookupError):  # it has just ended
                total += _seconds(each, fields)
    return total


def descendants(pids: Iterable[int]) -> list[int]:
    """Return the children of all threads of these processes, their children, and so on."""
    children: list[int] = []
    for pid in pids:
        with suppress(FileNotFoundError, ProcessLookupError):  # the process has just ended
            for thread in Path(f"/proc/{pid}/task").iterdir():
                with suppress(FileNotFoundError, ProcessLookupError):  # the thread has
                    children += map(int, (thread / "children").read_text().split())
    return children and children + descendants(children)


def private_bytes(pids: Iterable[int]) -> int:
    """Return the total resident memory that each of these processes shares with no other (USS)."""
    counters = "".join(Path(f"/proc/{pid}/smaps_rollup").read_text() for pid in pids)
    return 1024 * sum(map(int, re.findall(r"^Private_\w+: +(\d+)", counters, re.MULTILINE)))


def _seconds(pid: int, fields: slice) -> float:
    """Add up *fields* of proc_pid_stat(5), which count from the state."""
    stat = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return sum(map(int, stat[fields])) / os.sysconf("SC_CLK_TCK")


def disk_read_bytes(pids: Iterable[int]) -> int:
    """Return how much these processes have read from disks. The page cache does not count."""
    return _io_bytes((Path(f"/proc/{pid}") for pid in pids), "read_bytes")


def disk_written_bytes(pid: int, thread_name: str = "") -> int:
    """Return how much a process, or its threads of that name, have written to files."""
    process = Path(f"/proc/{pid}")
    threads = (e for e in process.glob("task/*") if (e / "comm").read_text().strip() == thread_name)
    return _io_bytes(threads if thread_name else [process], "write_bytes")


def _io_bytes(directories: Iterable[Path], name: str) -> int:
    counters = "".join((each / "io").read_text() for each in directories)
    return sum(map(int, re.findall(rf"^{name}: (\d+)", counters, re.MULTILINE)))


def take_peak_rss_bytes(pid: int) -> int:
    """Return the largest resident size of a process since the last call; 0 if it has ended."""
    found = re.search(r"^VmHWM:\s*(\d+) kB", Path(f"/proc/{pid}/status").read_text(), re.MULTILINE)
    Path(f"/proc/{pid}/clear_refs").write_text("5")
    return int(found[1]) * 1024 if found else 0
