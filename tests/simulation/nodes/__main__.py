"""Runs the simulator of whole nodes: one seed in detail, or many seeds.

python -m tests.simulation.nodes --seed 42 --trace
python -m tests.simulation.nodes --seeds 0:10000 --jobs 2 --seconds 3600
"""

from __future__ import annotations

import argparse
import os
import signal
import sys
from pathlib import Path

from kvtwist.testing.garbage import uncollected
from kvtwist.testing.recorder import Recorder
from tests.simulation.nodes.campaign import be_silent, campaign, replay_command, summary, too_little
from tests.simulation.nodes.mutants import planted
from tests.simulation.nodes.plan import draw
from tests.simulation.nodes.simulation import Failure, Simulation

TRACE_EVENTS = 200


def _seeds(text: str) -> range:
    first, _, end = text.rpartition(":")
    return range(int(first or 0), int(end))


def _one(seed: int, mutant: str | None, trace_events: int, recording: Path | None) -> int:
    plan = draw(seed)
    print(plan)
    with uncollected(), planted(mutant):
        simulation = Simulation(plan)
        recorder = None
        if recording is not None:
            recorder = Recorder(simulation.machines, simulation.network, f"Seed {seed}")
        try:
            report = simulation.run()
        except Failure as found:
            failure = found.alone()
            if trace_events:
                print(failure.trace.last(trace_events))
                print(*failure.__notes__, sep="\n")
            print(f"FAILED {failure}")
            print(f"again: {replay_command(seed, mutant)}")
            return 1
        finally:
            if recorder is not None and recording is not None:
                recording.write_bytes(recorder.html())
    if trace_events:
        print(simulation.trace.last(trace_events))
    for name, count in sorted(report.counts.items()):
        print(f"  {name:<40} {count:>10,}")
    print(f"digest {report.digest}")
    return 0


def main() -> int:
    """Returns the exit status: 0 if there was no failure, and enough happened."""
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.nodes", description=__doc__)
    which = parser.add_mutually_exclusive_group(required=True)
    which.add_argument("--seed", type=int, help="run this one")
    which.add_argument("--seeds", type=_seeds, metavar="A:B", help="run A to before B")
    parser.add_argument("--mutant", help="plant this bug first; see tests.simulation.nodes.mutants")
    parser.add_argument(
        "--trace",
        type=int,
        nargs="?",
        const=TRACE_EVENTS,
        default=0,
        metavar="EVENTS",
        help=f"show the last events ({TRACE_EVENTS})",
    )
    parser.add_argument(
        "--record", type=Path, metavar="FILE", help="with --seed: write a page that plays the run"
    )
    parser.add_argument("--jobs", type=int, default=os.cpu_count() or 1)
    parser.add_argument("--seconds", type=float, help="begin no more runs after so long")
    chosen = parser.parse_args()
    be_silent()
    # So that the processes of the pool end, too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    if chosen.seed is not None:
        return _one(chosen.seed, chosen.mutant, chosen.trace, chosen.record)
    batch = campaign(chosen.seeds, chosen.jobs, chosen.seconds)
    print(summary(batch))
    return 1 if batch.failures or too_little(batch.counts) else 0


if __name__ == "__main__":
    sys.exit(main())
