"""Searches for bugs with new seeds: ``make campaign [SEED=N] [SIZE=X] [PARTS="NAME ..."]``.

The same seed and size repeat a campaign. A part that fails does not stop the others.
"""

from __future__ import annotations

import argparse
import math
import os
import shlex
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from random import SystemRandom

from tests.times import HEADING, row

RUNS = {"raft": 600, "nodes": 120, "transactions": 160, "recipes": 40}
"""Of each simulator, at size 1."""
COPIES = 400
"""So many of the cases of `tests.simulation.copies`, at size 1."""
SEED_MAX = 10**9


def parts(seed: int, size: float) -> dict[str, tuple[str, ...]]:
    """The command of each."""
    python = (os.path.relpath(sys.executable), "-m")
    variables = (f"TEST_SEED={seed}", f"TEST_SIZE={size:g}", f"PYTHONHASHSEED={seed}")
    commands: dict[str, tuple[str, ...]] = {}
    for name, runs in RUNS.items():
        seeds = f"--seeds={seed}:{seed + math.ceil(runs * size)}"
        commands[name] = (*python, "tests.simulation", name, seeds, "--cover")
    sample = f"--seed={seed}", f"--count={math.ceil(COPIES * size)}"
    commands["copies"] = (*python, "tests.simulation.copies", *sample)
    commands["crowd"] = (*python, "tests.simulation.crowd", f"--seed={seed}", "--draw")
    commands["sick"] = (*python, "tests.simulation.sick", f"--seed={seed}")
    commands["tests"] = ("env", *variables, *python, "tests.run", "quick,slow", "--random")
    # CI hunts all mutants of the other simulators, with the same seeds.
    commands["mutants"] = (*python, "tests.simulation.hunt", "raft")
    return commands


def run(commands: Mapping[str, Sequence[str]]) -> list[str]:
    """Returns the parts that have failed."""
    rows, failed, start = [], [], os.times()
    for number, (name, command) in enumerate(commands.items(), 1):
        print(f"== {number} of {len(commands)}, {name}: {shlex.join(command)}", flush=True)
        began = os.times()
        with subprocess.Popen(command) as process:
            try:
                process.wait()
            finally:
                process.terminate()
        if process.returncode:
            failed.append(name)
        rows.append(row(name, not process.returncode, began))
    print("== summary", HEADING, *rows, row("all", not failed, start), sep="\n")
    return failed


def main(arguments: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.campaign", description=__doc__)
    parser.add_argument("--seed", type=int, default=SystemRandom().randrange(1, SEED_MAX))
    parser.add_argument("--size", type=float, default=1, help="multiplies the number of seeds")
    parser.add_argument("parts", nargs="*")
    asked = parser.parse_args(arguments)
    if not (0 <= asked.seed <= SEED_MAX and 0 < asked.size < math.inf):
        parser.error(f"the seed must be from 0 to {SEED_MAX}, and the size above 0")
    commands = parts(asked.seed, asked.size)
    if unknown := {*asked.parts} - {*commands}:
        parser.error(f"there is no part {min(unknown)}; choose from: {' '.join(commands)}")
    again = f"make campaign SEED={asked.seed} SIZE={asked.size:g}"
    print(again)
    try:
        failed = run({name: commands[name] for name in asked.parts or commands})
    except KeyboardInterrupt:
        print(f"INTERRUPTED: {again}")
        return 1
    print(f"FAILED: {again} PARTS='{' '.join(failed)}'" if failed else f"PASSED: {again}")
    return 1 if failed else 0


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.exit(main(sys.argv[1:]))
