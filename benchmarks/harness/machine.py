"""Facts about the machine, the software and running processes."""

from __future__ import annotations

import os
import platform
import re
import shlex
import subprocess
import sys
from collections.abc import Iterable
from datetime import UTC, datetime
from pathlib import Path

import twisted

import kvtwist

_CHECKOUT = Path(__file__).resolve().parents[2]

_PROGRAMS = {
    "go": (r"go([\d.]+)", "go", "version"),
    "etcd": (r"etcd Version: ([\d.]+)", "etcd", "--version"),
    "redis": (r"v=([\d.]+)", "redis-server", "--version"),
}


def facts(*programs: str) -> str:
    """Return the lines that end a report. Call it before the measurement, because of the load.

    :param programs: other programs whose versions to add: ``go``, ``etcd``, ``redis``.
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
        **{name: _found(*_PROGRAMS[name]) for name in programs},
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


def _found(pattern: str, *command: str) -> str:
    found = re.search(pattern, _output(*command))
    return found[1] if found else "not installed"


def _output(*command: str) -> str:
    """Return the output of a command; empty if it fails."""
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=10, check=True)
    except (OSError, subprocess.SubprocessError):
        return ""
    return done.stdout


def cpu_seconds(pids: Iterable[int]) -> float:
    """Return the total processor time of all threads of these processes."""
    stats = [Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for pid in pids]
    ticks = sum(int(stat[11]) + int(stat[12]) for stat in stats)  # utime and stime, of proc(5)
    return ticks / os.sysconf("SC_CLK_TCK")


def take_peak_rss_bytes(pid: int) -> int:
    """Return the largest resident size of a process since the last call; 0 if it has ended."""
    found = re.search(r"^VmHWM:\s*(\d+) kB", Path(f"/proc/{pid}/status").read_text(), re.MULTILINE)
    Path(f"/proc/{pid}/clear_refs").write_text("5")
    return int(found[1]) * 1024 if found else 0
