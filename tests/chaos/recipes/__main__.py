"""Kills, freezes and stops real nodes, and blocking and asyncio programs that use all recipes."""

from __future__ import annotations

import argparse
import json
import random
import shutil
import sys
import tempfile
from contextlib import closing

from kvtwist.testing.processes import Processes
from tests.chaos.recipes.campaign import Campaign
from tests.simulation.recipes.invariants import violations
from tests.simulation.recipes.plan import NODES, Plan

NEEDED = (
    *("leader", "permit", "believes", "fenced", "value set", "effect", "leased", "LockLost"),
    *("kill node", "kill program", "freeze node", "freeze program"),
    *("stop program", "work stopped", "exit"),
)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.chaos.recipes", description=__doc__)
    parser.add_argument("--seconds", type=float, default=120.0, help="how long the faults last")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6), help="of the faults")
    chosen = parser.parse_args()
    plan = Plan(chosen.seed, chosen.seconds)
    print(plan, flush=True)
    with closing(Processes(NODES)) as processes:
        notes = Campaign(plan, processes).run()
        for kind, count in sorted(notes.counts().items()):
            print(f"  {kind:<20} {count:>8,}")
        if found := violations(notes, plan):
            (processes.directory / "notes.json").write_text(json.dumps(notes))
            kept = tempfile.mkdtemp(prefix="kvtwist-recipes-")
            shutil.copytree(processes.directory, kept, dirs_exist_ok=True)
            for name, wrong in found.items():
                print(f"FAILED {name}: {wrong}")
            print(f"logs, data and notes: {kept}")
            return 1
    missing = [kind for kind in NEEDED if not notes[kind]]
    print(f"INVALID: no {', '.join(missing)}" if missing else "passed")
    return 3 if missing else 0


if __name__ == "__main__":
    sys.exit(main())
