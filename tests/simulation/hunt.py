"""Shows that the simulators catch their mutants (X4).

A hunt begins with the seed in ``mutant_seeds.txt``. When the code has changed and that seed misses,
it tries others, which only costs time. ``make mutant-seeds`` stores those that it finds.
"""

from __future__ import annotations

import argparse
import os
import signal
import sys
from pathlib import Path

from tests.simulation.campaign import SIMULATORS, Simulator, be_silent, in_parallel, named
from tests.simulation.results import Failure

STORED = Path(__file__).with_name("mutant_seeds.txt")
HEADING = "# A seed that has caught each mutant. `make mutant-seeds` writes this file.\n"


def stored() -> dict[tuple[str, str], int]:
    """By simulator and mutant."""
    rows = map(str.split, STORED.read_text().splitlines()[1:])
    return {(simulator, mutant): int(seed) for simulator, mutant, seed in rows}


def hunt(simulator: Simulator, mutant: str) -> int | None:
    """A seed that catches *mutant*."""
    first = stored().get((simulator.name, mutant), 0)
    with simulator.mutants.planted(mutant):
        for seed in dict.fromkeys((first, *range(simulator.hunted_seeds))):
            try:
                simulator.run(seed, mutant)
            except Failure as failure:
                if failure.invariant.startswith(simulator.hunted.get(mutant, "")):
                    return seed
    return None


def _hunt(names: tuple[str, str]) -> int | None:
    return hunt(named(names[0]), names[1])


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.hunt", description=__doc__)
    parser.add_argument("names", nargs="*", help="of simulators or mutants; by default all")
    parser.add_argument("--rewrite", action="store_true", help="store the seeds")
    parser.add_argument("--jobs", type=int, default=os.cpu_count() or 1)
    asked = parser.parse_args()
    known = [(name, mutant) for name in SIMULATORS for mutant in named(name).mutants]
    names = {*(asked.names or SIMULATORS)}
    if unknown := names.difference(*known):
        parser.error(f"there is no simulator or mutant {min(unknown)}")
    wanted = [
        (name, mutant)
        for name, mutant in known
        if mutant in names or (name in names and mutant in named(name).hunted)
    ]
    be_silent()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # so that the pool ends, too
    seeds, found = stored(), 0
    with in_parallel(_hunt, wanted, asked.jobs) as results:
        for key, seed in zip(wanted, results, strict=True):
            if seed is None:
                print(*key, "NOT FOUND", flush=True)
                continue
            print(*key, seed if seed == seeds.get(key) else f"{seed} (new)", flush=True)
            seeds[key], found = seed, found + 1
            if asked.rewrite:
                rows = (f"{' '.join(each)} {seeds[each]}\n" for each in known if each in seeds)
                part = STORED.with_suffix(".part")  # other hunts read the file meanwhile
                part.write_text(HEADING + "".join(sorted(rows)))
                part.replace(STORED)
    print(f"{found} of {len(wanted)} found")
    return 0 if found == len(wanted) else 1


if __name__ == "__main__":
    sys.exit(main())
