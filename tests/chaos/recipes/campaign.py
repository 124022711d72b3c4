"""One run with three nodes and three programs on loopback."""

from __future__ import annotations

import asyncio
import json
import re
import sys
import time
from functools import partial
from signal import SIGCONT, SIGSTOP, SIGTERM
from traceback import format_exc

from kvtwist import aio
from kvtwist.testing.processes import SECONDS_MAX, Processes, Program
from tests.simulation.recipes.notes import Notes
from tests.simulation.recipes.plan import NODES, PARTITIONS, PROGRAMS, Plan
from tests.simulation.recipes.scenario import Mend, Scenario

_PROBLEM = {"node": r"Traceback|Unhandled|#critical|#error", "program": r"\S"}


class Campaign(Scenario):
    faults = ("kill", "freeze")
    pause_seconds_max = 1.2
    """Longer than in the simulation, because a process takes time to start."""
    now = staticmethod(time.monotonic)
    wall_seconds = staticmethod(time.time)
    sleep = staticmethod(asyncio.sleep)

    def __init__(self, plan: Plan, processes: Processes) -> None:
        super().__init__(plan)
        processes.options = (f"--partitions={PARTITIONS}",)
        self._processes = processes
        self._directory = processes.directory
        self._notes = Notes()
        self._running: dict[tuple[str, int], Program] = {}
        self._start_count = 0

    def run(self) -> Notes:
        try:
            asyncio.run(self._run())
        except Exception:
            self.note("error", "the run", format_exc())
        for target in sorted(self._running, reverse=True):
            self._end(*target, (None,))
        for path in self._directory.glob("*.notes"):
            for line in path.read_text().split("\n")[:-1]:  # a kill can tear the last one
                kind, *details = json.loads(line)
                self._notes[kind].append(tuple(details))
        return self._notes

    def note(self, kind: str, *details: object) -> None:
        self._notes[kind].append((self.now(), *details))

    def enter(self, phase: str) -> None:
        (self._directory / "next").write_text(phase)
        (self._directory / "next").replace(self._directory / "phase")

    def is_poisoned(self, name: str) -> bool:
        return (self._directory / f"{name}.poisoned").exists()

    def kill(self, kind: str, number: int) -> Mend:
        self._end(kind, number, (None,))
        if kind == "program":
            del self.names[number]
        return partial(self._start, kind, number)

    def stop(self, kind: str, number: int) -> Mend:
        """A program that has not ended by the end of the fault is killed."""
        self._running[kind, number].signal(SIGTERM)
        del self.names[number]

        def restart() -> None:
            self._end(kind, number, (None, 0, -SIGTERM))
            self._start(kind, number)

        return restart

    def freeze(self, kind: str, number: int) -> Mend:
        process = self._running[kind, number]
        process.signal(SIGSTOP)
        return partial(process.signal, SIGCONT)

    async def until_mended(self) -> None:
        """Until the programs have started."""
        async with asyncio.timeout(SECONDS_MAX):
            for name in self.names.values():
                while not (self._directory / f"{name}.notes").exists():
                    await self.sleep(0.02)

    async def _run(self) -> None:
        self.enter("faults")
        for number in range(NODES):
            self._start("node", number)
        for node in self._running.values():
            node.wait_for("bootstrapped cluster")
        async with aio.Client(self._processes.peers) as kv:
            await self.prepare(kv)
            for number in range(PROGRAMS):
                self._start("program", number)
            await self.until_mended()
            await self.play(kv)

    def _end(self, kind: str, number: int, statuses: tuple[int | None, ...]) -> None:
        process = self._running.pop((kind, number))
        status = process.status
        process.kill()
        if status not in statuses or re.search(_PROBLEM[kind], process.output):
            self.note("error", f"{kind} {number}", f"exit status {status}\n{process.output}")

    def _start(self, kind: str, number: int) -> None:
        self._start_count += 1
        name = f"{kind}{number}-{self._start_count}"
        if kind == "node":
            command = self._processes.command(number + 1)
        else:
            self.names[number] = name
            arguments = json.dumps([self._processes.peers, self.plan, number, name])
            command = (sys.executable, "-m", "tests.chaos.recipes.program", arguments)
        self._running[kind, number] = self._processes.run(command, name)
