"""Lowers the limits of nodes for a run."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from itertools import count
from random import Random
from typing import Any
from weakref import WeakKeyDictionary

from kvtwist.client.kv.watching import watch_polls
from kvtwist.client.recipes import locks
from kvtwist.client.sending import runner
from kvtwist.core.cluster.policy import Policy
from kvtwist.core.cluster.topology import Topology
from kvtwist.core.controller import layout, planner, rows
from kvtwist.core.state import changes
from kvtwist.node.controller import controller, reconfiguration, sealing
from kvtwist.node.eviction import durable, evictor
from kvtwist.node.partitions import snapshot_reader
from kvtwist.node.replication.driving import multiraft, recovery, replica
from kvtwist.node.replication.log import backlog, compaction, large_writes
from kvtwist.node.requests import scans
from kvtwist.node.snapshots import receiver
from kvtwist.storage import record_cache
from kvtwist.wire.net.dns import Names
from tests.expiries import draw_pages
from tests.simulation.nodes.plan import Plan
from tests.simulation.planting import Patch, instead

REPLACE_AFTER_SECONDS = 3
REPLAY_BYTES = 4000
"""The partitions are tiny, so a copy counts as so much larger."""
WATCHED_VALUE_BYTES_MAX = 200
"""A longer value is not in the history of changes. A watch reads the key instead."""


def _made_topology(before: Any) -> Any:
    def topology(self: Policy, founded: Topology) -> Topology:
        first: Topology = before(self, founded)
        return replace(first, replace_after_seconds=REPLACE_AFTER_SECONDS)

    return topology


def _name(numbers: Iterator[int]) -> bytes:
    """The name of a lock. The real one is different in each run."""
    return b"lock %d" % next(numbers)


def outrun_snapshots(plan: Plan, patch: Patch) -> None:
    """Writes may outrun snapshots. Not after the faults, when each move must end under load."""
    patch.replace(compaction, "CATCH_UP_LOGS_BYTES_MAX", instead(plan.catch_up_bytes))


def _lower_eviction(plan: Plan, patch: Patch) -> None:
    """A leader may list only a few keys, and need several pages for a scan, and entries for a
    trim."""
    random = Random(f"eviction {plan.seed}")
    memory_bytes = random.choice((1000, 3000, 1 << 20)) * plan.partitions
    patch.replace(evictor, "MEMORY_BYTES", instead(memory_bytes))
    patch.replace(evictor, "DELETES_PER_ENTRY", instead(random.choice((2, 64))))
    patch.replace(durable, "PAGE_RECORDS", instead(random.choice((3, 256))))


@contextmanager
def lowered(plan: Plan) -> Iterator[None]:
    """A context in which the limits of nodes are those of the plan (X3)."""
    patch = Patch()
    try:
        patch.replace(Policy, "applied_to", _made_topology)
        patch.replace(planner, "ACTIVE_AFTER_SECONDS", instead(1))
        patch.replace(layout, "STEADY_SECONDS", instead(0.2))
        patch.replace(layout, "RETRY_SECONDS", instead(0.5))
        patch.replace(layout, "RETRY_SECONDS_MAX", instead(2.0))
        patch.replace(layout, "SHARE_AFTER_SECONDS", instead(1.0))
        patch.replace(sealing, "OUTRUN_SECONDS", instead(3.0))
        patch.replace(rows, "NEW_REPLICA_SILENT_SECONDS_MAX", instead(2))
        patch.replace(rows, "FULL_SECONDS_MAX", instead(0.5))
        patch.replace(controller, "BALANCE_TICKS", instead(plan.look_ticks))
        patch.replace(reconfiguration, "STABLE_TICKS", instead(4 * plan.look_ticks))
        patch.replace(compaction, "LOG_ENTRIES_MAX", instead(plan.log_entries_max))
        patch.replace(compaction, "HELD_LOG_FACTOR", instead(plan.log_held_times))
        if plan.holds_for_replays:
            patch.replace(compaction, "REPLAY_DATA_BYTES_MIN", instead(0))
            patch.replace(compaction, "REPLAYED_ENTRY_BYTES_MIN", instead(0))
            patch.replace(replica, "counted_bytes", instead(lambda size, _: size + REPLAY_BYTES))
        patch.replace(snapshot_reader, "_CHUNK_BYTES", instead(plan.snapshot_piece_bytes))
        patch.replace(snapshot_reader, "_CHUNKS_PER_PIECE", instead(1))
        patch.replace(scans, "RECORDS_MAX", instead(3))
        patch.replace(changes, "VALUE_BYTES_MAX", instead(WATCHED_VALUE_BYTES_MAX))
        patch.replace(changes, "EXAMINED_MAX", instead(5))
        patch.replace(watch_polls, "WAIT_SECONDS", instead(2.0))
        patch.replace(receiver, "BATCH_BYTES", instead(plan.snapshot_piece_bytes))
        patch.replace(receiver, "IDLE_SECONDS_MAX", instead(2.0))
        patch.replace(runner, "IDLE_MS", instead(plan.session_idle_ms))
        patch.replace(locks, "unique_name", instead(partial(_name, count())))
        patch.replace(record_cache, "GROUP_BYTES_MAX", instead(plan.recent_bytes))
        patch.replace(record_cache, "RECORD_BYTES_MAX", instead(plan.cached_record_bytes))
        patch.replace(multiraft, "SAVE_TICKS", instead(plan.save_ticks))
        patch.replace(backlog, "WRITES_MIN", instead(plan.backlog_writes))
        patch.replace(Names, "_by_loop", instead(WeakKeyDictionary()))  # lookups refer to hosts
        _lower_eviction(plan, patch)
        draw_pages(patch, plan.seed)
        if plan.seed % 4 == 3:  # most writes then wait in front of a shared log
            patch.replace(large_writes, "WAIT_ABOVE_BYTES", instead(0))
            patch.replace(large_writes, "LARGE_BYTES", instead(0))
            patch.replace(large_writes, "ROUND_BYTES", instead(2000))  # a few writes, or a long one
        settings = replace(recovery.SETTINGS, quiesce_after_ticks=plan.quiesce_ticks)
        patch.replace(recovery, "SETTINGS", instead(settings))
        yield
    finally:
        patch.undo()
