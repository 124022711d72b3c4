"""Runs the matrix of sick nodes: each row at the leader and at a follower, in both layouts.

    python -m tests.simulation.sick [--seed N] [--release 0.9.0] [ROW[/PLACE[/LAYOUT]] ...]

The seed draws the severity and the onset of each cell. The exit code is 1 if a check fails.

Loss is random, so a leader with a lossy link may hand over late with any seed. Such a cell is only
*late*, and the row passes if few of many seeds are. The name ``quota`` chooses those seeds.
"""

import argparse
import json
import os
import signal
import subprocess
import sys
from functools import partial
from itertools import groupby
from random import Random

from tests import releases
from tests.simulation.campaign import be_silent, in_parallel
from tests.simulation.sick.cell import Cell, Plan, Result
from tests.simulation.sick.checks import failed_checks, late_failures
from tests.simulation.sick.sicknesses import COMPARED, EQUAL, HEALTHY, RETURN, ROWS

COMPARED_RELEASE = "0.9.0"
EQUAL_SECONDS = 1800.0
LAYOUTS = ("one", "each")
QUOTA_ROW, QUOTA_SEVERITY, QUOTA_SECONDS = "lossy-link", 0.87, 13.0
"""The leader loses 16 % of its packets."""
QUOTA_SEEDS, QUOTA_LATE_MAX = 60, 5
LATENESS = {"calls succeed", "locks are kept"}
LATE_SEVERITY, LATE_SECONDS_MAX = 0.5, 25.0
"""A milder cell must pass, and none may be later."""
_IN_RELEASE = """import json, sys
sys.path.append(sys.argv[1])
from tests.simulation.campaign import be_silent
from tests.simulation.sick.cell import Cell, Plan
be_silent()
print(json.dumps(Cell(Plan(*json.loads(sys.argv[2]))).run()))"""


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


def quota_plans(seed):
    seeds = range(seed + 1, seed + 1 + QUOTA_SEEDS)
    return [Plan(QUOTA_ROW, "leader", "one", each, QUOTA_SECONDS, QUOTA_SEVERITY) for each in seeds]


def verdict(plan, result, failed):
    """Return "FAILED", "late" or nothing for a cell that has *failed* these checks."""
    is_lossy = (plan.row, plan.place) == (QUOTA_ROW, "leader") and result.severity >= LATE_SEVERITY
    is_by_quota = is_lossy and all(
        each < LATE_SECONDS_MAX for each in result.failures + result.lost_locks
    )
    return "" if not failed else "late" if is_by_quota and {*failed} <= LATENESS else "FAILED"


def run_in(python, plan):
    """:param python: the command of a release; ``None`` for today's package."""
    if python is None:
        return Cell(plan).run()
    command = (*python, "-c", _IN_RELEASE, str(releases.REPOSITORY), json.dumps(plan))
    return Result(*json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout))


def run(python, compared_python, plan):
    is_compared = ROWS[plan.row].kind == COMPARED
    return run_in(python, plan), run_in(compared_python, plan) if is_compared else None


def python_of(release):
    return release and releases.command(releases.RELEASES[release], "python")


def report(plan, result, released, is_verbose):
    failed, late = failed_checks(plan, result, released), late_failures(plan, result)
    moves = sorted(round(each, 1) for times in result.moves.values() for each in times)
    notes = [f"{COMPARED_RELEASE}: {late_failures(plan, released)}"] if released else []
    notes += (
        [f"{verdict(plan, result, failed)} with seed {plan.seed}: {', '.join(failed)}"]
        if failed
        else []
    )
    print(
        f"{plan!s:42}{result.severity:8.2f}{result.calls:7}{len(result.failures) - late:7}"
        f"{late:7}{len(result.lost_locks):7}{len(moves):7}  {'; '.join(notes)}",
        flush=True,
    )
    if is_verbose:
        print(f"  {result.sick} is sick; moves at {moves}")
        print(f"  failed calls at {sorted({int(each) for each in result.failures})}")
        print(f"  lost locks at {[round(each, 1) for each in result.lost_locks]}")
        for text, same in groupby(sorted(result.statuses), lambda each: each[2]):
            print(f"  {next(same)[0]:6.1f} {text}")
    return verdict(plan, result, failed)


def main(arguments):
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.sick", description=__doc__)
    parser.add_argument("cells", nargs="*", help=f"the rows are: {' '.join(ROWS)}")
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--severity", type=float, help="from 0 to 1, instead of a drawn one")
    parser.add_argument("--seconds", type=float, default=0.0, help="of each sickness")
    parser.add_argument(
        "--release", choices=[COMPARED_RELEASE, "0.10.0"], help="instead of today's package"
    )
    parser.add_argument("--jobs", type=int, default=min(2, os.cpu_count() or 1))
    parser.add_argument("--verbose", action="store_true", help="print times and each status")
    asked = parser.parse_args(arguments)
    if not (0 <= (asked.severity or 0) <= 1 and 0 <= asked.seconds <= 1e6 and asked.jobs > 0):
        parser.error("the severity must be from 0 to 1, and seconds and jobs must be positive")
    everything, quota = plans(asked.seed, asked.seconds, asked.severity), quota_plans(asked.seed)
    chosen = everything + quota
    if asked.cells:
        chosen = []
        for name in asked.cells:
            found = [each for each in everything if f"{each}/".startswith(f"{name}/")]
            found = quota if name == "quota" else found
            chosen += found or parser.error(f"there is no cell {name}: see --help")
    be_silent()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # so that the pool ends, too
    print(f"{'cell':42}severity  calls  early   late  locks  moves")
    runner = partial(run, python_of(asked.release), python_of(COMPARED_RELEASE))
    with in_parallel(runner, chosen, min(asked.jobs, len(chosen))) as results:
        pairs = zip(chosen, results, strict=True)
        verdicts = {plan: report(plan, *found, asked.verbose) for plan, found in pairs}
    failures = [*verdicts.values()].count("FAILED")
    if quota[0] in verdicts:
        late = sum(verdicts[each] == "late" for each in quota)
        print(f"{late} of {QUOTA_SEEDS} seeds of the quota are late; {QUOTA_LATE_MAX} may be")
        failures += late if late > QUOTA_LATE_MAX else 0
    print(f"{failures} of {len(chosen)} cells FAILED" if failures else "passed")
    return int(bool(failures))
