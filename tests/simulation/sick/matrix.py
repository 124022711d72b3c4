"""Runs the matrix of sick nodes: each row at the leader and at a follower, in both layouts.

    python -m tests.simulation.sick [--seed N] [ROW[/PLACE[/LAYOUT]] ...]

The seed draws the severity and the onset of each cell. The exit code is 1 if a check fails, or if
a cell is late with too many seeds. The name ``lossy-sample`` chooses the seeds of a lossy leader.
"""

import argparse
import os
import signal
import sys
from itertools import groupby
from random import Random

from tests.simulation.campaign import be_silent, in_parallel
from tests.simulation.sick import rates
from tests.simulation.sick.cell import Plan
from tests.simulation.sick.checks import late_failures
from tests.simulation.sick.sicknesses import EQUAL, HEALTHY, RETURN, ROWS

EQUAL_SECONDS = 1800.0
LAYOUTS = ("one", "each")
LOSSY_SAMPLE = "lossy-sample"


def plans(seed, seconds=0.0, severity=None):
    """A long run takes minutes. So only one cell of equal disks or links gets its full time, and
    each row with a return gets only one layout."""
    found = [
        Plan(name, place, groups, seed, seconds, severity)
        for name, row in ROWS.items()
        for place in ("leader", "follower")[: 1 if row.kind in (HEALTHY, EQUAL, RETURN) else 2]
        for groups in LAYOUTS
        if row.kind != RETURN or groups == Random(f"{name} {seed}").choice(LAYOUTS)
    ]
    long = Random(seed).choice([each for each in found if ROWS[each.row].kind == EQUAL])
    found.remove(long)
    return [long._replace(seconds=seconds or EQUAL_SECONDS), *found]


def report(run, is_verbose):
    plan, result, failed = run
    late = late_failures(plan, result)
    moves = sorted(round(each, 1) for times in result.moves.values() for each in times)
    note = f"{run.verdict} with seed {plan.seed}: {', '.join(failed)}" if failed else ""
    print(
        f"{plan!s:42}{result.severity:8.2f}{result.calls:7}{len(result.failures) - late:7}"
        f"{late:7}{len(result.lost_locks):7}{len(moves):7}  {note}",
        flush=True,
    )
    if is_verbose:
        print(f"  {result.sick} is sick; moves at {moves}")
        print(f"  failed calls at {sorted({int(each) for each in result.failures})}")
        print(f"  lost locks at {[round(each, 1) for each in result.lost_locks]}")
        for text, same in groupby(sorted(result.statuses), lambda each: each[2]):
            print(f"  {next(same)[0]:6.1f} {text}")
    return run


def run_all(chosen, asked):
    with in_parallel(rates.run, chosen, min(asked.jobs, len(chosen) or 1)) as runs:
        return [report(each, asked.verbose) for each in runs]


def count_failures(chosen, samples, asked):
    """Run the *chosen* cells, the *samples*, and a sample for each late cell."""
    runs = run_all(chosen, asked)
    failures = sum(each.verdict == "FAILED" for each in runs)
    for sample in (*samples, *(rates.sample_after(e) for e in runs if e.verdict == "late")):
        verdicts = [each.verdict for each in run_all(sample.plans, asked)]
        late = verdicts.count("late")
        print(f"{sample.plans[0]}: {late} of {len(verdicts)} are late; {sample.late_max} may be")
        failures += late > sample.late_max or "FAILED" in verdicts
    return failures


def main(arguments):
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.sick", description=__doc__)
    parser.add_argument("cells", nargs="*", help=f"the rows are: {' '.join(ROWS)}")
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--severity", type=float, help="from 0 to 1, instead of a drawn one")
    parser.add_argument("--seconds", type=float, default=0.0, help="of each sickness")
    parser.add_argument("--jobs", type=int, default=min(2, os.cpu_count() or 1))
    parser.add_argument("--verbose", action="store_true", help="print times and each status")
    asked = parser.parse_args(arguments)
    if not (0 <= (asked.severity or 0) <= 1 and 0 <= asked.seconds <= 1e6 and asked.jobs > 0):
        parser.error("the severity must be from 0 to 1, and seconds and jobs must be positive")
    everything = plans(asked.seed, asked.seconds, asked.severity)
    chosen = [] if asked.cells else everything
    for name in asked.cells:
        found = [each for each in everything if f"{each}/".startswith(f"{name}/")]
        if not found and name != LOSSY_SAMPLE:
            parser.error(f"there is no cell {name}: see --help")
        chosen += found
    has_lossy_sample = not asked.cells or LOSSY_SAMPLE in asked.cells
    samples = [rates.lossy_sample(asked.seed)] if has_lossy_sample else []
    be_silent()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # so that the pool ends, too
    print(f"{'cell':42}severity  calls  early   late  locks  moves")
    failures = count_failures(chosen, samples, asked)
    print(f"{failures} of the cells FAILED" if failures else "passed")
    return int(bool(failures))
