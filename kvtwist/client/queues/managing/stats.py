"""Counts the jobs of a queue by their state."""

from __future__ import annotations

from collections import Counter
from contextlib import aclosing
from math import inf
from typing import NamedTuple

from kvtwist.client.kv.kv import KV
from kvtwist.client.queues.inspection import STATES, Found, JobState, QueueStats, entries, state_of
from kvtwist.client.queues.model.layout import Layout, due_seconds
from kvtwist.client.queues.model.policy import Policy
from kvtwist.client.queues.source import Source, source_of


class CappedStats(NamedTuple):
    """The stats of a queue, of which the counts of the states in *capped* are lower bounds.

    :ivar retrying: the jobs with a failed attempt that are not dead letters.
    :ivar failures_max: the most failed attempts of any of those.
    :ivar oldest_due_at: the due time of the first waiting job; 0 without one.
    """

    stats: QueueStats
    capped: frozenset[JobState]
    retrying: int = 0
    failures_max: int = 0
    oldest_due_at: float = 0.0


async def stats(source: Source) -> QueueStats:
    return (await capped_stats(source, inf)).stats


async def stats_of(kv: KV, layout: Layout, count_max: float = inf) -> CappedStats:
    """Count the jobs of a queue that was found in the index."""
    return await capped_stats(source_of(kv, layout.name, layout, Policy()), count_max)


async def capped_stats(source: Source, count_max: float) -> CappedStats:
    """Count the open jobs, and then the dead letters, until a state has more than *count_max*.

    The age is always exact: the count goes on while the first waiting job may still follow.
    """
    layout, oldest_seconds, due_at = source.layout, 0.0, 0.0
    counts, capped = Counter[JobState](), set[JobState]()
    failures = Counter[int]()
    await source.read_clock(True)
    for part in dict.fromkeys((layout, layout.dead)):
        async with aclosing(entries(source.kv, part)) as jobs:
            async for entry in jobs:
                state = state_of(source, Found(part, entry))
                if state == "waiting" and not counts[state]:
                    due_at = due_seconds(entry.sort_key)
                    oldest_seconds = max(0.0, source.seconds() - due_at)
                if counts[state] >= count_max:
                    if state == "dead":
                        capped.add(state)
                        break
                    # Jobs are in the order of their due times, so no waiting job follows one that
                    # is not due, unless a clock was wrong.
                    if counts["waiting"] or due_seconds(entry.sort_key) > source.seconds():
                        capped.update(("waiting", "delayed", "running"))
                        break
                counts[state] += 1
                # The attempt that is running has not failed.
                if state != "dead" and entry.attempts > entry.is_claimed:
                    failures[entry.attempts - entry.is_claimed] += 1
    waiting, delayed, running, dead = (counts[each] for each in STATES)
    numbers = waiting, delayed, running, dead, round(oldest_seconds, 3)
    whole = QueueStats(layout.name, *numbers, layout.client_prefix)
    return CappedStats(whole, frozenset(capped), failures.total(), max(failures, default=0), due_at)
