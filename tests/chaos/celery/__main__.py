"""Kills and freezes real nodes, and kills Celery workers and their pool children, while producers
send tasks with acks_late, and chords. No accepted task may be lost, and each chord's body must be
enqueued once, with the results of its parts."""

from __future__ import annotations

import argparse
import random
import shutil
import tempfile
from contextlib import closing
from pathlib import Path
from typing import Any

from twisted.internet.task import react

from kvtwist.testing.processes import Processes
from tests.chaos.celery.campaign import NODES, Campaign
from tests.chaos.celery.verdict import violations
from tests.chaos.cluster import Cluster
from tests.processes.celery_site import Site
from tests.processes.layouts import wait_until_shared

NEEDED = ("accepted tasks", "bodies", "kill -9 of a worker", "kill -9 of a pool child")


async def main(reactor: Any) -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.chaos.celery", description=__doc__)
    parser.add_argument("--seconds", type=float, default=120.0, help="how long the faults last")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6), help="of the faults")
    parser.add_argument("--groups", choices=("each", "one"), default="one", help="the layout")
    chosen = parser.parse_args()
    print(f"seed {chosen.seed}, {chosen.seconds:g} s, --groups {chosen.groups}", flush=True)
    with (
        closing(Cluster(NODES, None, (f"--groups={chosen.groups}",))) as cluster,
        closing(Processes(0)) as workers,
        closing(Site(workers, peers := ",".join(cluster.peers))) as site,
    ):
        cluster.found()
        if chosen.groups == "one":
            wait_until_shared(peers)
        campaign = Campaign(reactor, cluster, site, chosen.seed)
        evidence = await campaign.run(chosen.seconds)
        counts = {
            **campaign.counts,
            "accepted tasks": len(evidence.results),
            "tasks that ran again": sum(runs > 1 for runs in evidence.runs.values()),
            "chords": len(evidence.chords),
            "bodies": len(evidence.bodies),
        }
        for kind, count in sorted(counts.items()):
            print(f"  {kind:<24} {count:>8,}")
        if found := violations(evidence):
            cluster.keep(kept := Path(tempfile.mkdtemp(prefix="kvtwist-celery-")))
            shutil.copytree(workers.directory, kept, dirs_exist_ok=True)
            print(*(f"FAILED: {each}" for each in found[:20]), f"logs and data: {kept}", sep="\n")
            raise SystemExit(1)
    missing = [kind for kind in NEEDED if not counts.get(kind)]
    print(f"INVALID: no {', '.join(missing)}" if missing else "passed")
    raise SystemExit(3 if missing else 0)


if __name__ == "__main__":
    react(main)
