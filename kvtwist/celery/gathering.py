"""Lets the backend commit the messages of a chord's body together with its own keys."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final, NamedTuple

from kvtwist.blocking import Client, Enqueue
from kvtwist.celery.clients import cluster_id


class Gathered(NamedTuple):
    """:ivar messages: for each, the broker's client, and a job for each of its queues."""

    cluster_id: str
    messages: list[tuple[Client, Sequence[Enqueue]]]


active: Final = ContextVar[Gathered | None]("kvtwist_gathered", default=None)


@contextmanager
def gather(kv: Client) -> Iterator[Gathered]:
    """Within this context, a broker on the cluster of *kv* collects jobs, and sends none."""
    with active.set(gathered := Gathered(cluster_id(kv), [])):
        yield gathered


def takes(kv: Client, jobs: Sequence[Enqueue]) -> bool:
    """Return whether somebody else will commit the *jobs* of a broker with this client."""
    gathered = active.get()
    if gathered is None or not gathered.cluster_id or gathered.cluster_id != cluster_id(kv):
        return False
    gathered.messages.append((kv, jobs))
    return True


def commit(jobs: Sequence[Enqueue], kv: Client) -> None:
    """Add the jobs of one message. A batch costs less than a transaction, and may be larger."""
    if len(jobs) == 1:
        kv.batch(*jobs)
    else:
        kv.transaction(*jobs)
