"""Runs many seeds of a simulator on all cores, to find failures or to catch its mutants."""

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
from tests.simulation.results import Failure, Plan, Report


@dataclass(frozen=True)
class Simulator:
    """A simulator, as a campaign sees it.

    :ivar name: its folder, where the module ``simulator`` has it as ``SIMULATOR``.
    :ivar run: runs a seed, or raises `Failure`.
    :ivar prepare: makes the run of a plan, with its ``trace`` and its ``run()``.
    :ivar minimum_per_run: the events that each run must have on average. With fewer, a campaign has
        shown nothing (X1).
    :ivar directed: for some mutants, a situation that raises `AssertionError` with it.
    """

    name: str
    draw: Callable[[int], Plan]
    prepare: Callable[[Any], Any]
    run: Callable[[int], Report]
    mutants: Mutants
    minimum_per_run: Mapping[str, float]
    directed: Mapping[str, Callable[[], object]] = field(default_factory=dict)

    def __reduce__(self) -> tuple[Any, ...]:
        return named, (self.name,)  # a process of the pool imports it

    def too_little(self, counts: Counter[str]) -> list[str]:
        """The events that did not happen often enough."""
        runs = counts["runs"]
        return [
            f"{name}: {counts[name]} in {runs} runs, at least {per_run * runs:.0f} are needed"
            for name, per_run in self.minimum_per_run.items()
            if counts[name] < per_run * runs
        ]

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
    :ivar failures: by seed: the first line of the explanation, and the plan.
    """

    next_seed: int
    counts: Counter[str] = field(default_factory=Counter)
    failures: dict[int, tuple[str, str]] = field(default_factory=dict)
    seconds: float = 0.0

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
) -> Batch:
    """Run *seeds*, or as many of them as *seconds* allow, and show progress and failures.

    :param resume: the file for the results so far.
    """
    batch = Batch.load(resume) if resume is not None and resume.exists() else Batch(seeds.start)
    began, before = time.monotonic(), batch.seconds
    left = range(batch.next_seed, seeds.stop)
    with in_parallel(partial(_run_one, simulator), left, jobs) as results:
        for seed, result in zip(left, results, strict=True):
            if isinstance(result, Counter):
                batch.counts.update(result)
            else:
                batch.failures[seed] = result
                out.write(f"\nFAILED seed {seed}: {result[0]}\n")
            batch.next_seed, batch.seconds = seed + 1, before + time.monotonic() - began
            if resume is not None:
                batch.save(resume)
            done = batch.next_seed - seeds.start
            out.write(
                f"\r{done}/{len(seeds)} seeds, {done / batch.seconds:.2f}/s, "
                f"{len(batch.failures)} failures "
            )
            out.flush()
            if seconds is not None and batch.seconds - before >= seconds:
                break
    out.write("\n")
    return batch


def summary(simulator: Simulator, batch: Batch) -> str:
    """A text with the results of all runs."""
    counts = batch.counts
    lines = [f"{counts['runs']} seeds ran to their end in {batch.seconds:.0f} s"]
    width = max((len(name) for name in counts), default=0)
    lines += [f"  {name:<{width}} {counts[name]:>12,}" for name in sorted(counts)]
    for seed, (wrong, plan) in sorted(batch.failures.items()):
        lines += [
            f"FAILED seed {seed}: {wrong}",
            f"  {plan}",
            f"  {simulator.replay_command(seed)}",
        ]
    lines += [f"TOO LITTLE: {each}" for each in simulator.too_little(counts)]
    return "\n".join(lines)


@dataclass(slots=True)
class Hunt:
    """The results for one mutant.

    :ivar seeds: the number of runs.
    :ivar found: the seeds that caught it.
    :ivar invariants: the invariants that caught it.
    :ivar is_directed: whether its own situation caught it.
    """

    name: str
    seeds: int = 0
    found: list[int] = field(default_factory=list)
    invariants: Counter[str] = field(default_factory=Counter)
    is_directed: bool = False

    def __str__(self) -> str:
        by = ", ".join(f"{name} {count}" for name, count in self.invariants.most_common(3))
        otherwise = "directed" if self.is_directed else "NOT FOUND"
        first = f"first {self.found[0]}" if self.found else otherwise
        return f"{self.name:<40} {len(self.found):>4} of {self.seeds:>5}  {first:<10} {by}"


def hunt(simulator: Simulator, name: str, seeds: range, enough: int) -> Hunt:
    """Run *seeds* with this mutant until *enough* of them have caught it."""
    result = Hunt(name)
    with simulator.mutants.planted(name):
        if name in simulator.directed:
            try:
                simulator.directed[name]()
            except AssertionError:
                result.is_directed = True
        for seed in seeds:
            result.seeds += 1
            try:
                simulator.run(seed)
            except Failure as failure:
                result.found.append(seed)
                result.invariants[failure.invariant] += 1
                if len(result.found) >= enough:
                    break
    return result
