"""Runs the stages of CI, prints their times, and fails if they leave a process behind.

Tests with deadlines in real time mostly wait. Those on the same network run one at a time, and
the stages without deadlines run beside them at the lowest priority. This needs Linux, and only the
standard library.
"""

from __future__ import annotations

import ctypes
import os
import signal
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import IO, NamedTuple


class Stage(NamedTuple):
    """A command.

    :ivar needs: the stage that must pass before it. That one runs even if it was not asked for.
    :ivar after: stages that must be over before it, if they run at all.
    :ivar is_batch: whether it has no deadlines, so that its processes can take long turns.
    """

    command: str
    needs: str = "install"
    after: tuple[str, ...] = ()
    is_batch: bool = False


STAGES = {
    "install": Stage("make .venv/installed-dev", needs=""),
    "test": Stage("make test"),
    "processes": Stage("make test-processes", after=("test",)),
    # Beside `test`, it would delay `processes`, which begins the longest chain of stages.
    "isolated": Stage("make test-isolated", after=("test",)),
    # It mostly waits, but Patroni has deadlines, so it keeps its priority.
    "interop": Stage("env INTEROP_REQUIRED=1 make test-interop", after=("test", "isolated")),
    # Beside two busy stages of high priority, tests could starve until their limits against hangs.
    "slow": Stage("make test-slow", after=("test", "isolated"), is_batch=True),
    # It has no deadlines, but starts nodes, which have limits against hangs.
    "newest-python": Stage("make test-newest-python", after=("test", "isolated")),
    "django": Stage("make test-django", after=("test", "isolated", "newest-python")),
    "wheel": Stage("nice -n 19 make compiled", is_batch=True),
    # It builds in a copy. Its nodes have limits against hangs, so it keeps its priority.
    "portable-wheel": Stage(
        "make test-wheel",
        after=("test", "isolated", "newest-python", "django", "interop"),
    ),
    # The wheel's build has a copy of the sources in the checkout for a while.
    "check": Stage("nice -n 19 make check", after=("wheel",), is_batch=True),
    "docs": Stage("nice -n 19 make docs", after=("check",), is_batch=True),
    "compiled": Stage(
        "nice -n 19 make test-compiled GROUPS=quick,slow",
        "wheel",
        ("test", "isolated", "check"),
        is_batch=True,
    ),
    "compiled-processes": Stage(
        "make test-compiled GROUPS=start,isolated,interop,processes", "wheel", ("test", "processes")
    ),
}
SHORT = {name: STAGES[name] for name in ("install", "test", "check", "docs")} | {
    # The manual's examples take longest here, so the other stages run beside them, in turn.
    "isolated": Stage("make test-isolated SHORT=1", after=("test",)),
    "processes": Stage("make test-processes SHORT=1", after=("test",)),
    "django": STAGES["django"]._replace(after=("processes",)),
    "slow": Stage("make test-slow SHORT=1", after=("django",), is_batch=True),
}
"""The short tier. ``tests/tiers.py`` chooses its tests."""

END_SECONDS_MAX = 10.0
"""For processes that were told to end, or whose parent has ended."""

INTERRUPTIONS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
_PR_SET_CHILD_SUBREAPER = 36
_SCHED_SETATTR = {"x86_64": 314, "aarch64": 274}
BATCH_SLICE_NS = 50_000_000


def lengthen_slices() -> None:
    """Ask for long time slices, also for descendants. Linux ignores this before 6.12.

    A process begins each turn with cold caches. With the usual turns of a few milliseconds,
    simulators that share a core need a tenth more CPU time.
    """
    if number := _SCHED_SETATTR.get(os.uname().machine):
        # struct sched_attr: size, policy, flags, nice, priority, runtime, deadline, period
        wanted = struct.pack("IIQiIQQQ", 48, os.SCHED_OTHER, 0, os.nice(0), 0, BATCH_SLICE_NS, 0, 0)
        ctypes.CDLL(None).syscall(number, 0, wanted, 0)


class Job(NamedTuple):
    """A stage that is running."""

    name: str
    process: subprocess.Popen[bytes]
    output: IO[str]
    began: float


class Run:
    """Some stages, and those that they need.

    :ivar running: by process id, which is also that of a process group.
    :ivar verdicts: of the stages that are over.
    """

    def __init__(self, stages: Mapping[str, Stage], names: Sequence[str]) -> None:
        self._waiting: dict[str, Stage] = {}
        for name in names:
            while name:
                self._waiting[name] = stages[name]
                name = stages[name].needs
        self._began = time.monotonic()
        self._rows: list[str] = []
        self._cpu_seconds = 0.0
        self.running: dict[int, Job] = {}
        self.verdicts: dict[str, str] = {}

    def run(self) -> None:
        while self._waiting or self.running:
            if name := self._next():
                self._start(name, self._waiting.pop(name))
                continue
            pid, status, usage = os.wait4(-1, 0)
            cpu_seconds = usage.ru_utime + usage.ru_stime
            self._cpu_seconds += cpu_seconds  # also of orphans, which count for no stage
            if job := self.running.pop(pid, None):
                job.process.returncode = os.waitstatus_to_exitcode(status)
                self._ended(job, cpu_seconds)

    def _next(self) -> str:
        """A stage that may start; empty if there is none."""
        unfinished = {*self._waiting, *(job.name for job in self.running.values())}
        for name, stage in self._waiting.items():
            if unfinished.isdisjoint((stage.needs, *stage.after)):
                return name
        return ""

    def _start(self, name: str, stage: Stage) -> None:
        if stage.needs and self.verdicts[stage.needs] != "passed":
            self.verdicts[name] = "NOT RUN"
            self._rows.append(f"{name:20}NOT RUN")
            return
        print(f"== {name} starts: {stage.command}", flush=True)
        output = tempfile.TemporaryFile("w+", errors="replace")  # noqa: SIM115
        process = subprocess.Popen(
            ("sh", "-c", f"exec {stage.command}"),
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            process_group=0,
            preexec_fn=lengthen_slices if stage.is_batch else None,
        )
        self.running[process.pid] = Job(name, process, output, time.monotonic())

    def _ended(self, job: Job, cpu_seconds: float) -> None:
        verdict = self.verdicts[job.name] = "FAILED" if job.process.returncode else "passed"
        seconds = job.began - self._began, time.monotonic() - job.began, cpu_seconds
        self._rows.append(f"{job.name:20}{verdict:7}" + "".join(map(_minutes, seconds)))
        with job.output as output:
            output.seek(0)
            print(f"== {job.name} {verdict}\n{output.read()}", flush=True)

    def table(self) -> str:
        total = f"{'all':35}{_minutes(time.monotonic() - self._began)}{_minutes(self._cpu_seconds)}"
        return "\n".join([f"{'STAGE':27}   START    TIME     CPU", *self._rows, total])


def _minutes(seconds: float) -> str:
    return "{:5}:{:02}".format(*divmod(round(seconds), 60))


def children() -> dict[int, str]:
    """The command lines of the children of this process that have not ended."""
    with suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass
    found = {}
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if int((process / "stat").read_bytes().rpartition(b")")[2].split()[1]) == os.getpid():
                words = (process / "cmdline").read_text(errors="replace")
                found[int(process.name)] = words.replace("\0", " ")
    return found


def kill_survivors(patience_seconds: float) -> dict[int, str]:
    """Kill and return all descendants that do not end by themselves."""
    end = time.monotonic() + patience_seconds
    while children() and time.monotonic() < end:
        time.sleep(0.05)
    killed: dict[int, str] = {}
    end = time.monotonic() + END_SECONDS_MAX
    while (found := children()) and time.monotonic() < end:  # their children come next
        killed = found | killed
        for pid in found:
            os.kill(pid, signal.SIGKILL)
        time.sleep(0.05)
    return killed


def main(
    names: Sequence[str],
    stages: Mapping[str, Stage] = STAGES,
    patience_seconds: float = END_SECONDS_MAX,
) -> int:
    if unknown := {*names} - {*stages}:
        sys.exit(
            f"there is no stage {min(unknown)}; pass only --all, or some of: {' '.join(stages)}"
        )
    # Orphans become children of this process, so that none can escape it.
    if ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0):
        sys.exit("the kernel does not let this process adopt orphans")
    for number in INTERRUPTIONS:
        signal.signal(number, signal.default_int_handler)
    os.environ.setdefault("SLOWEST", "10")
    run, is_complete = Run(stages, names or [*stages]), False
    try:
        with suppress(KeyboardInterrupt):
            run.run()
            is_complete = True
    finally:
        for number in INTERRUPTIONS:
            signal.signal(number, signal.SIG_IGN)
        for group in run.running:  # so that tests remove their files, mounts and networks
            with suppress(ProcessLookupError):
                os.killpg(group, signal.SIGINT)
        survivors = kill_survivors(patience_seconds)
    print(run.table())
    for pid, command in survivors.items():
        print(f"left behind, and killed: {pid} {command}")
    has_passed = is_complete and not survivors and {*run.verdicts.values()} == {"passed"}
    print("PASSED" if has_passed else "FAILED" if is_complete else "INTERRUPTED")
    return 0 if has_passed else 1


def chosen(arguments: Sequence[str]) -> tuple[Sequence[str], Mapping[str, Stage]]:
    """Return the arguments of `main` for a command line. A stage that it names runs in full."""
    if not arguments:
        return [*SHORT], SHORT
    return [*STAGES] if [*arguments] == ["--all"] else arguments, STAGES


if __name__ == "__main__":
    sys.exit(main(*chosen(sys.argv[1:])))
