"""Reads that reach their replica late, each key by itself, while writes go on at full speed.

Only so can whole transactions take place between two keys of one round of an atomic read.
"""

from __future__ import annotations

from collections.abc import Sequence
from random import Random
from typing import Any, Final

from kvtwist.errors import Unavailable
from kvtwist.node.partitions.callbacks import notify
from kvtwist.node.replication.serving.partition import Partition
from tests.simulation.nodes.invariants import Inspector
from tests.simulation.nodes.plan import Plan
from tests.simulation.nodes.supervised import SupervisedMachine
from tests.simulation.planting import Patch

COMMITS_MAX: Final = 12
"""The longest delay, in the time that a commit takes."""


def slow_reads(
    plan: Plan, inspector: Inspector, machines: Sequence[SupervisedMachine], patch: Patch
) -> None:
    random, by_name = Random(f"reads {plan.seed}"), {each.name: each for each in machines}
    seconds_max = COMMITS_MAX * (plan.disks.sync_seconds + 3 * plan.links.delay_seconds)

    def made(before: Any) -> Any:
        def arrive(replica: Partition, reader: Any) -> None:
            if error := before(replica, reader):
                notify(reader.lost, Unavailable(str(error)))

        def submit_read(replica: Partition, reader: Any) -> Any:
            if not (reader.key and replica.leads) or random.random() < 0.5:
                return before(replica, reader)
            host = by_name[inspector.name_of(inspector.replica_of(replica))].host
            host.callLater(seconds_max * random.random(), arrive, replica, reader)
            inspector.counts["slow reads"] += 1
            return None

        return submit_read

    if plan.slow_reads:
        patch.replace(Partition, "submit_read", made)
