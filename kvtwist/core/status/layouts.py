"""What status says about the Raft groups of the partitions (`kvtwist.core.controller.layout`)."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from kvtwist.core.cluster.groups import EACH, ONE
from kvtwist.core.cluster.partition_map import PartitionMap
from kvtwist.core.status.health import Verdict
from kvtwist.core.status.summary import Summary

SWITCH_IS_STUCK: Final = (
    "writes pause until the meta group ends a switch of the Raft groups, which needs its majority"
)


def unless_stuck(verdict: Verdict, partition_map: PartitionMap) -> Verdict:
    if partition_map.is_stuck and verdict.is_available:
        return replace(verdict, trouble=SWITCH_IS_STUCK, replica_problems=())
    return verdict


def with_layout(summary: Summary, partition_map: PartitionMap) -> Summary:
    if not partition_map.is_shared:
        return summary
    count = partition_map.settings.partitions
    shared = f"All {count} partitions share one Raft log, so one node leads them."
    return summary._replace(more=f"{summary.more} {shared}".lstrip())


def layout_notes(partition_map: PartitionMap) -> Iterator[str]:
    wanted, is_shared = partition_map.groups, partition_map.is_shared
    if partition_map.settings.partitions > 1 and wanted == (EACH if is_shared else ONE):
        yield (
            f"groups is {wanted}: the switch waits until all replicas are in place and have caught "
            "up, no disk is slow or low, and rebalancing is not paused"
        )
