"""Lets the backend commit the messages of a chord's body together with its own keys."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final, NamedTuple

from kvtwist.blocking import Client, Enqueue
from kvtwist.celery.clients import cluster_id


class Gathered(NamedTuple):
    """:ivar jobs: each with the client of its broker."""

    cluster_id: str
    jobs: list[tuple[Client, Enqueue]]


active: Final = ContextVar[Gathered | None]("kvtwist_gathered", default=None)


@contextmanager
def gather(kv: Client) -> Iterator[Gathered]:
    """Within this context, a broker on the cluster of *kv* collects jobs, and sends none."""
    with active.set(gathered := Gathered(cluster_id(kv), [])):
        yield gathered


def takes(kv: Client, job: Enqueue) -> bool:
    """Return whether somebody else will commit the *job* of a broker with this client."""
    gathered = active.get()
    if gathered is None or not gathered.cluster_id or gathered.cluster_id != cluster_id(kv):
        return False
    gathered.jobs.append((kv, job))
    return True
