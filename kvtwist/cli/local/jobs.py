"""The queues of the dashboard, and their jobs, as JSON. As for keys, no node can serve them."""

from __future__ import annotations

from math import inf
from typing import Any, Final

from kvtwist.cli.local.keys import shown
from kvtwist.cli.queues.names import queue_of
from kvtwist.client import Client, JobInfo
from kvtwist.recipes.queues.inspection import STATES
from kvtwist.recipes.queues.managing.stats import CappedStats

JOBS_MAX: Final = 20


async def all_queues(client: Client) -> dict[str, Any]:
    return {"queues": [*map(_queue_row, await client._queue_stats(b"", False, inf))]}


async def first_jobs(client: Client, address: str, state: str) -> dict[str, Any]:
    """:param address: from `all_queues`.
    :param state: empty for all.
    :raises ValueError, ConfigurationError: when one of them is invalid.
    """
    name, prefix = map(bytes.fromhex, address.split("-"))
    if state not in ("", *STATES):
        raise ValueError(state)
    chosen = next((each for each in STATES if each == state), None)
    jobs = await queue_of(client, name, prefix).list(chosen, limit=JOBS_MAX + 1)
    return {"jobs": [*map(_job_row, jobs[:JOBS_MAX])], "has_more": len(jobs) > JOBS_MAX}


def _queue_row(figures: CappedStats) -> dict[str, Any]:
    queue = figures.stats
    return queue._asdict() | {
        "retrying": figures.retrying,
        "failures_max": figures.failures_max,
        "address": f"{queue.name.hex()}-{queue.prefix.hex()}",
        "name": shown(queue.name),
        "prefix": shown(queue.prefix),
    }


def _job_row(job: JobInfo) -> dict[str, Any]:
    texts = {"id": job.id, "error": job.error, "worker": job.worker}
    encoded = {name: text and shown(text.encode()) for name, text in texts.items()}
    return job._asdict() | encoded | {"value": shown(job.value)}
