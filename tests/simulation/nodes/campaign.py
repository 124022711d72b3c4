"""Runs many seeds on all cores for a limited time, and prints a summary."""

from __future__ import annotations

import sys
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass, field
from multiprocessing import get_context
from typing import TextIO

from twisted.logger import globalLogBeginner

from tests.simulation.nodes.simulation import Failure, run

MINIMUM_PER_RUN = {
    "operation: answered": 40.0,
    "operation: unknown": 1.0,
    "operation: not done": 0.5,
    "scans": 2.0,
    "locks": 1.0,
    "stale reads answered": 3.0,
    "watch: changes": 50.0,
    "watch: compacted": 0.3,
    "watch: unavailable": 0.1,
    "entries": 30.0,
    "leaders": 3.0,
    "fault: crash": 0.1,
    "fault: power_cut": 0.1,
    "fault: rolling_restart": 0.1,
    "fault: freeze": 0.1,
    "fault: leader_freeze": 0.1,
    "fault: slow_host": 0.1,
    "fault: cut": 0.1,
    "fault: flapping_cut": 0.1,
    "fault: cut: full": 0.03,
    "fault: cut: one-way": 0.03,
    "fault: cut: bridge": 0.03,
    "fault: cut: ring": 0.03,
    "fault: cut: isolation": 0.03,
    "fault: cut: deafness": 0.03,
    "fault: cut: deposition": 0.03,
    "fault: cut: clients": 0.03,
    "fault: resets": 0.1,
    "fault: address": 0.1,
    "fault: half_open": 0.1,
    "fault: late_packets": 0.1,
    "fault: disk_stall": 0.1,
    "fault: disk_failure": 0.1,
    "fault: disk_full": 0.1,
    "fault: client_crash": 0.1,
    "fault: client_freeze": 0.1,
    "fault: stranger": 0.1,
    "fault: replica_stop": 0.1,
    "fault: aimed_crash": 0.1,
    "fault: one_way": 0.1,
    "fault: wrong_advertise": 0.1,
    "fault: disk_stays_full": 0.05,
    "fault: rollback": 0.05,
    "fault: double_fault": 0.03,
    "status: good": 2.0,
    "status: warn": 2.0,
    "status: complete partitions": 5.0,
    "fault: join": 0.3,
    "fault: decommission": 0.3,
    "fault: recommission": 0.1,
    "fault: replace": 0.2,
    "fault: remove": 0.2,
    "fault: absence": 0.2,
    "fault: unheard": 0.1,
    "fault: old disk": 0.03,
    "members: active to lost": 0.03,
    "moves": 0.3,
    "stopped replicas replaced": 0.1,
    "runs with a minority away at the end": 0.1,
    "starts of nodes": 4.0,
    "snapshots installed": 0.3,
    "disk: commits under a crash": 0.1,
    "disk: unsynced writes lost": 0.3,
    "network: packets held up": 1.0,
    "network: late packets": 1.0,
}
"""The events that each run must have on average. With fewer, the campaign has shown nothing
(X1)."""


def too_little(counts: Counter[str]) -> list[str]:
    """The events that did not happen often enough."""
    runs = counts["runs"]
    return [
        f"{name}: {counts[name]} in {runs} runs, at least {per_run * runs:.0f} are needed"
        for name, per_run in MINIMUM_PER_RUN.items()
        if counts[name] < per_run * runs
    ]


def replay_command(seed: int, mutant: str | None = None) -> str:
    """The command that runs *seed* again, and shows its events."""
    planted_bug = f" --mutant {mutant}" if mutant else ""
    return f"python -m tests.simulation.nodes --seed {seed}{planted_bug} --trace"


@dataclass(slots=True)
class Batch:
    """The results so far.

    :ivar failures: by seed: the plan, and an explanation.
    """

    counts: Counter[str] = field(default_factory=Counter)
    failures: dict[int, tuple[str, str]] = field(default_factory=dict)
    seconds: float = 0.0

    @property
    def done(self) -> int:
        """The number of finished runs."""
        return self.counts["runs"] + len(self.failures)


def be_silent() -> None:
    """Without this, Twisted prints each error that a node logs."""
    globalLogBeginner.beginLoggingTo([], redirectStandardIO=False, discardBuffer=True)


def run_one(seed: int) -> tuple[int, Counter[str], tuple[str, str] | None]:
    """Run *seed*, for a pool of processes."""
    try:
        return seed, run(seed).counts, None
    except Failure as failure:
        return seed, Counter(), (str(failure.plan), failure.wrong)


def run_all(batch: Batch, seeds: Iterable[int], jobs: int) -> Iterator[None]:
    """Run all *seeds*. Yields after each."""
    began = time.monotonic()
    with ExitStack() as stack:
        results = map(run_one, seeds)
        if jobs > 1:
            pool = stack.enter_context(get_context("spawn").Pool(jobs, be_silent))
            results = pool.imap(run_one, seeds)  # type: ignore[assignment]
        for seed, counts, failure in results:
            batch.counts.update(counts)
            if failure is not None:
                batch.failures[seed] = failure
            batch.seconds = time.monotonic() - began
            yield


def campaign(seeds: range, jobs: int, seconds: float | None, out: TextIO = sys.stderr) -> Batch:
    """Run *seeds*, or as many of them as *seconds* allow, and show progress and failures."""
    batch = Batch()
    failures_shown = 0
    for _ in run_all(batch, seeds, jobs):
        if len(batch.failures) > failures_shown:
            failures_shown = len(batch.failures)
            seed, (_, wrong) = [*batch.failures.items()][-1]
            out.write(f"\nFAILED seed {seed}: {_first_line(wrong)}\n")
        rate = batch.done / batch.seconds if batch.seconds else 0.0
        answered = batch.counts["operation: answered"]
        out.write(
            f"\r{batch.done}/{len(seeds)} seeds, {rate:.2f}/s, {answered:,} operations answered, "
            f"{len(batch.failures)} failures "
        )
        out.flush()
        if seconds is not None and batch.seconds >= seconds:
            break
    out.write("\n")
    return batch


def _first_line(wrong: str) -> str:
    return wrong.splitlines()[0][:300]


def summary(batch: Batch) -> str:
    """A text with the results of all runs."""
    counts = batch.counts
    lines = [f"{counts['runs']} seeds ran to their end in {batch.seconds:.0f} s"]
    width = max((len(name) for name in counts), default=0)
    lines += [f"  {name:<{width}} {counts[name]:>12,}" for name in sorted(counts)]
    for seed, (plan, wrong) in sorted(batch.failures.items()):
        lines.append(f"FAILED seed {seed}: {_first_line(wrong)}")
        lines.append(f"  {plan}")
        lines.append(f"  {replay_command(seed)}")
    lines += [f"TOO LITTLE: {each}" for each in too_little(counts)]
    return "\n".join(lines)
