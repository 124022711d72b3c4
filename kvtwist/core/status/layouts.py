"""What status says about the Raft groups of the partitions (`kvtwist.core.controller.layout`)."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from kvtwist.core.cluster.groups import AUTO, EACH, ONE
from kvtwist.core.cluster.partition_map import PartitionMap
from kvtwist.core.controller.layout import SHARE_AFTER_SECONDS, SHARE_BYTES
from kvtwist.core.status.health import Verdict
from kvtwist.core.status.summary import Summary

SWITCH_IS_STUCK: Final = (
    "writes pause until the meta group ends a switch of the Raft groups, which needs its majority"
)


def unless_stuck(verdict: Verdict, partition_map: PartitionMap, epoch: int) -> Verdict:
    """:param epoch: the highest of any member. A node with a full disk keeps an old seal."""
    if partition_map.is_stuck and verdict.is_available and epoch <= partition_map.epoch:
        return replace(verdict, trouble=SWITCH_IS_STUCK, replica_problems=())
    return verdict


def _has_spares(partition_map: PartitionMap) -> bool:
    return len(partition_map.members) > partition_map.settings.replicas


def with_layout(summary: Summary, partition_map: PartitionMap) -> Summary:
    settings, has_spares = partition_map.settings, _has_spares(partition_map)
    if partition_map.is_shared:
        more = f"All {settings.partitions} partitions share one Raft log, so one node leads them."
        if has_spares and partition_map.groups == ONE:
            more += " Members without a replica are spares."
    elif partition_map.groups == AUTO and settings.partitions > 1 and not has_spares:
        more = (
            f"With groups auto, they share one Raft log after {SHARE_AFTER_SECONDS / 60:g} minutes "
            f"under {SHARE_BYTES >> 20} MiB."
        )
    else:
        return summary
    return summary._replace(more=f"{summary.more} {more}".lstrip())


def layout_notes(partition_map: PartitionMap) -> Iterator[str]:
    wanted, is_shared = partition_map.groups, partition_map.is_shared
    has_grown = wanted == AUTO and _has_spares(partition_map)
    is_due = (wanted == EACH or has_grown) if is_shared else wanted == ONE
    if is_due and partition_map.settings.partitions > 1:
        disks = "nearly full" if is_shared else "slow or low"
        yield (
            f"groups is {wanted}: the switch waits until all replicas are in place and have caught "
            f"up, no disk is {disks}, and rebalancing is not paused"
        )
