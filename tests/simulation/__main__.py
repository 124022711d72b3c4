"""Runs a simulator: one seed in detail, or many seeds.

python -m tests.simulation nodes --seed 42 --trace
python -m tests.simulation raft --seeds 0:10000 --resume campaign.json
python -m tests.simulation transactions --seeds 0:2000 --jobs 2
"""

from __future__ import annotations

import argparse
import os
import signal
import sys
from pathlib import Path

from kvtwist.testing.garbage import uncollected
from kvtwist.testing.recorder import Recorder
from tests.simulation.campaign import SIMULATORS, Simulator, be_silent, campaign, named, summary
from tests.simulation.results import Failure

TRACE_EVENTS = 200


def _seeds(text: str) -> range:
    first, _, end = text.rpartition(":")
    return range(int(first or 0), int(end))


def _one(simulator: Simulator, chosen: argparse.Namespace) -> int:
    plan = simulator.plan(chosen.seed, chosen.mutant)
    print(plan)
    with uncollected(), simulator.mutants.planted(chosen.mutant):
        simulation = simulator.prepare(plan)
        recorder = chosen.record and Recorder(
            simulation.machines, simulation.network, f"Seed {plan.seed}"
        )
        try:
            report = simulation.run()
        except Failure as failure:
            if chosen.trace:
                print(failure.trace.last(chosen.trace), *failure.alone().__notes__, sep="\n")
            print(f"FAILED {failure}")
            print(f"again: {simulator.replay_command(plan.seed, chosen.mutant)}")
            return 1
        finally:
            if recorder:
                chosen.record.write_bytes(recorder.html())
    if chosen.trace:
        print(simulation.trace.last(chosen.trace))
    for name, count in sorted(report.counts.items()):
        print(f"  {name:<40} {count:>10,}")
    print(f"digest {report.digest}")
    return 0


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m tests.simulation",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("simulator", choices=SIMULATORS)
    add("--seed", type=int, help="run this one")
    add("--mutant", metavar="NAME", help="with --seed: plant this mutant first")
    add(
        "--trace", type=int, nargs="?", const=TRACE_EVENTS, metavar="N", help="show the last events"
    )
    add("--record", type=Path, metavar="FILE", help="nodes, with --seed: write an HTML replay")
    add("--seeds", type=_seeds, metavar="A:B", help="run A to before B")
    add("--seconds", type=float, help="with --seeds: begin no more runs after so long")
    add("--resume", type=Path, metavar="FILE", help="with --seeds: go on where FILE says")
    add("--cover", action="store_true", help="with --seeds: go on until rare events have happened")
    add("--jobs", type=int, default=os.cpu_count() or 1)
    return parser


def main() -> int:
    """Returns the exit status: 0 if there was no failure, and enough happened."""
    parser = _parser()
    chosen = parser.parse_args()
    simulator = named(chosen.simulator)
    if (chosen.seed is None) == (chosen.seeds is None):
        parser.error("give either --seed or --seeds")
    if chosen.record and simulator.name == "raft":
        parser.error("only whole nodes can be recorded")
    if unknown := {chosen.mutant} - {None, *simulator.mutants}:
        parser.error(f"no mutant {unknown.pop()}; there are {', '.join(sorted(simulator.mutants))}")
    be_silent()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # so that the pool ends, too
    if chosen.seed is not None:
        return _one(simulator, chosen)
    batch = campaign(
        simulator, chosen.seeds, chosen.jobs, chosen.seconds, chosen.resume, cover=chosen.cover
    )
    print(summary(simulator, batch))
    return 1 if batch.has_failed or simulator.too_little(batch.counts) else 0


if __name__ == "__main__":
    sys.exit(main())
