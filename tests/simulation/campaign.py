"""Runs many seeds of a simulator on all cores, and checks that enough has happened."""

from __future__ import annotations

import json
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from importlib import import_module
from multiprocessing import get_context
from pathlib import Path
from typing import Any, TextIO

from twisted.logger import globalLogBeginner

from tests.simulation.planting import Mutants
from tests.simulation.results import LATE, Failure, Plan, Report, run_alone

SIMULATORS = ("raft", "nodes", "transactions", "recipes")
GRACE_EVENTS = 30
"""A floor applies only after the runs that should have so many events. Events come in clusters, so
at most one counts for each run."""
FLOOR_SHARE = 0.5
PROGRESS_SECONDS = 10.0
RUNS_PER_LATE = 200
"""One run of a campaign may recover late, and one more for so many runs."""


@dataclass(frozen=True)
class Simulator:
    """A simulator, as a campaign sees it.

    :ivar name: its folder, where the module ``simulator`` has it as ``SIMULATOR``.
    :ivar prepare: makes the run of a plan, with its ``trace`` and its ``run()``.
    :ivar minimum_per_run: the events that a run has on average, at least. With under `FLOOR_SHARE`
        of them, a campaign has shown nothing (X1).
    :ivar hunted: the mutants that seeds must catch, each with the prefix of the invariant that must
        do so. Another failure could come from a mistake in the planted code.
    :ivar hunted_seeds: a hunt gives up after so many.
    :ivar aim: draws a plan that is likely to catch a mutant.
    """

    name: str
    draw: Callable[[int], Plan]
    prepare: Callable[[Any], Any]
    mutants: Mutants
    minimum_per_run: Mapping[str, float]
    hunted: Mapping[str, str]
    hunted_seeds: int
    aim: Callable[[int, str], Plan] | None = None

    def __reduce__(self) -> tuple[Any, ...]:
        return named, (self.name,)  # a process of the pool imports it

    def plan(self, seed: int, mutant: str | None = None) -> Plan:
        return self.aim(seed, mutant) if mutant and self.aim else self.draw(seed)

    def run(self, seed: int, mutant: str | None = None) -> Report:
        """:param mutant: which the caller has planted.
        :raises Failure: when an invariant does not hold.
        """
        return run_alone(lambda: self.prepare(self.plan(seed, mutant)))

    def too_little(self, counts: Counter[str]) -> list[str]:
        """The events that are too rare for chance to explain it."""
        runs = counts["runs"]
        return [
            f"{name}: {counts[name]} in {runs} runs, which should have {per_run * runs:.0f}"
            for name, per_run in self.minimum_per_run.items()
            if counts[name] < FLOOR_SHARE * per_run * (runs - GRACE_EVENTS / min(per_run, 1))
        ]

    def awaited(self, counts: Counter[str], runs: int) -> list[str]:
        """The events that are still under the floor of so many *runs*."""
        floors = self.minimum_per_run.items()
        return [name for name, each in floors if counts[name] < int(FLOOR_SHARE * each * runs)]

    def replay_command(self, seed: int, mutant: str | None = None) -> str:
        """The command that runs *seed* again, and shows its events."""
        planted = f" --mutant {mutant}" if mutant else ""
        return f"python -m tests.simulation {self.name} --seed {seed}{planted} --trace"


def named(name: str) -> Simulator:
    simulator: Simulator = import_module(f"tests.simulation.{name}.simulator").SIMULATOR
    return simulator


def be_silent() -> None:
    """Without this, Twisted prints each error that a node logs."""
    globalLogBeginner.beginLoggingTo([], redirectStandardIO=False, discardBuffer=True)


@contextmanager
def in_parallel(
    function: Callable[[Any], Any], items: Iterable[Any], jobs: int
) -> Iterator[Iterator[Any]]:
    """The results of *function*, in order."""
    if jobs == 1:
        yield map(function, items)
        return
    with get_context("spawn").Pool(jobs, be_silent) as pool:
        yield pool.imap(function, items)


@dataclass(slots=True)
class Batch:
    """The results so far.

    :ivar next_seed: all lower seeds are finished.
    :ivar failures: by seed: the first line of the explanation, and the plan. It has late runs too.
    """

    next_seed: int
    counts: Counter[str] = field(default_factory=Counter)
    failures: dict[int, tuple[str, str]] = field(default_factory=dict)
    seconds: float = 0.0

    @property
    def has_failed(self) -> bool:
        """Late runs are judged by their number. Any other failure counts."""
        late = sum(_verdict(wrong) == "LATE" for wrong, _ in self.failures.values())
        return late < len(self.failures) or late > 1 + self.counts["runs"] // RUNS_PER_LATE

    def save(self, path: Path) -> None:
        """Write the results to a file, in one atomic step."""
        part = path.with_suffix(path.suffix + ".part")
        part.write_text(json.dumps([self.next_seed, self.counts, self.failures, self.seconds]))
        part.replace(path)

    @classmethod
    def load(cls, path: Path) -> Batch:
        next_seed, counts, failures, seconds = json.loads(path.read_text())
        by_seed = {int(seed): (wrong, plan) for seed, (wrong, plan) in failures.items()}
        return cls(next_seed, Counter(counts), by_seed, seconds)


def _verdict(wrong: str) -> str:
    return "LATE" if wrong.startswith(f"{LATE}:") else "FAILED"


def _run_one(simulator: Simulator, seed: int) -> Counter[str] | tuple[str, str]:
    try:
        return simulator.run(seed).counts
    except Failure as failure:
        return failure.wrong.splitlines()[0][:300], str(failure.plan)


def campaign(
    simulator: Simulator,
    seeds: range,
    jobs: int,
    seconds: float | None = None,
    resume: Path | None = None,
    out: TextIO = sys.stderr,
    cover: bool = False,
) -> Batch:
    """Run *seeds*, or as many of them as *seconds* allow, and show progress and failures.

    :param resume: the file for the results so far.
    :param cover: go on after *seeds* until no event is `Simulator.awaited`, or something fails.
    """
    batch = Batch.load(resume) if resume is not None and resume.exists() else Batch(seeds.start)
    began, before = time.monotonic(), batch.seconds
    more = int(GRACE_EVENTS / min(1, *simulator.minimum_per_run.values())) + 1 if cover else 0
    left, shown = range(batch.next_seed, seeds.stop + more), before
    with in_parallel(partial(_run_one, simulator), left, jobs) as results:
        for seed, result in zip(left, results, strict=True):
            if isinstance(result, Counter):
                batch.counts.update(result)
            else:
                batch.failures[seed] = result
                out.write(f"{_verdict(result[0])} seed {seed}: {result[0]}\n")
            batch.next_seed, batch.seconds = seed + 1, before + time.monotonic() - began
            if resume is not None:
                batch.save(resume)
            done = batch.next_seed - seeds.start
            progress = f"{done}/{len(seeds)} seeds, {len(batch.failures)} failures"
            if done >= len(seeds):
                awaited = simulator.awaited(batch.counts, len(seeds))
                if not awaited or batch.has_failed or simulator.too_little(batch.counts):
                    break
                progress += f"; waiting for {', '.join(awaited)}"
            if batch.seconds >= shown + PROGRESS_SECONDS:
                shown = batch.seconds
                print(f"{shown:5.0f} s  {progress}", file=out, flush=True)
            if seconds is not None and batch.seconds - before >= seconds:
                break
    return batch


def summary(simulator: Simulator, batch: Batch) -> str:
    """A text with the results of all runs."""
    counts = batch.counts
    lines = [f"{counts['runs']} seeds ran to their end in {batch.seconds:.0f} s"]
    width = max((len(name) for name in counts), default=0)
    lines += [f"  {name:<{width}} {counts[name]:>12,}" for name in sorted(counts)]
    for seed, (wrong, plan) in sorted(batch.failures.items()):
        lines += [
            f"{_verdict(wrong)} seed {seed}: {wrong}",
            f"  {plan}",
            f"  {simulator.replay_command(seed)}",
        ]
    lines += [f"TOO LITTLE: {each}" for each in simulator.too_little(counts)]
    return "\n".join(lines)
