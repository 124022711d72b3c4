"""Decides which of the jobs that write run together, and when. It is pure.

Each key has a *lane*: a queue of the jobs that have this key.

1. A job begins when it is the first in all its lanes, and no running batch holds one of its keys.
   So none is overtaken, and the oldest waits only for batches that run.
2. Jobs that begin at the same time and share a key form a batch, up to the limits of a batch.

Lanes only prevent conflicts. What keeps jobs atomic are the conditions of their writes.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from typing import Final, Generic, Protocol, TypeVar

from kvtwist.redis.jobs import KEYS_MAX, Job

BATCH_JOBS_MAX: Final = 64
BATCH_BYTES_MAX: Final = 2 << 20
"""Of the arguments in a batch with several keys: half of what a transaction may write."""


class HasJob(Protocol):
    """What waits in a lane. It is compared by identity."""

    job: Job


Entry = TypeVar("Entry", bound=HasJob)


class Batch(Generic[Entry]):
    """Jobs that run on one view, in this order, and share its write.

    :ivar keys: those that it holds.
    """

    __slots__ = ("entries", "keys", "size_bytes")

    def __init__(self, entries: list[Entry], keys: Iterable[bytes], size_bytes: int = 0) -> None:
        self.entries = entries
        self.keys = frozenset(keys)
        self.size_bytes = size_bytes

    @property
    def fits(self) -> bool:
        if len(self.entries) > BATCH_JOBS_MAX or len(self.keys) > KEYS_MAX:
            return False
        return self.size_bytes <= BATCH_BYTES_MAX or len(self.keys) == 1


class Lanes(Generic[Entry]):
    """The caller runs each batch that a method returns, and gives it to `release` afterwards."""

    def __init__(self) -> None:
        self._lanes: dict[bytes, deque[Entry]] = {}
        self._held: set[bytes] = set()

    def begin(self, entry: Entry) -> Batch[Entry] | None:
        """A batch of only *entry*, if no other job has one of its keys."""
        keys = entry.job.keys
        if not (self._held.isdisjoint(keys) and self._lanes.keys().isdisjoint(keys)):
            return None
        self._held.update(keys)
        return Batch([entry], keys)

    def join(self, entry: Entry) -> None:
        """Queue *entry*, which could not `begin`."""
        for key in entry.job.keys:
            self._lanes.setdefault(key, deque()).append(entry)

    def leave(self, entry: Entry) -> list[Batch[Entry]]:
        """Remove *entry*, which still waits."""
        self._remove(entry)
        return self._next(entry.job.keys)

    def release(self, batch: Batch[Entry]) -> list[Batch[Entry]]:
        """Let others have the keys of *batch*. A second call does nothing."""
        keys, batch.keys = batch.keys, frozenset()
        self._held -= keys
        return self._next(sorted(keys)) if self._lanes else []

    def _next(self, keys: Iterable[bytes]) -> list[Batch[Entry]]:
        batches: dict[bytes, Batch[Entry]] = {}
        firsts = deque(self._firsts(keys))
        while firsts:
            entry = firsts.popleft()
            if not self._may_begin(entry):
                continue
            job = entry.job
            others = dict.fromkeys(batches[key] for key in job.keys if key in batches)
            batch = Batch(
                [*(each for other in others for each in other.entries), entry],
                frozenset(job.keys).union(*(other.keys for other in others)),
                job.size_bytes() + sum(other.size_bytes for other in others),
            )
            if batch.fits or not others:
                batches |= dict.fromkeys(sorted(batch.keys), batch)
                self._remove(entry)
                firsts += self._firsts(job.keys)
        self._held.update(batches)
        return [*dict.fromkeys(batches.values())]

    def _firsts(self, keys: Iterable[bytes]) -> Iterable[Entry]:
        return dict.fromkeys(self._lanes[key][0] for key in keys if key in self._lanes)

    def _may_begin(self, entry: Entry) -> bool:
        lanes, held = self._lanes, self._held
        return all(
            key in lanes and lanes[key][0] is entry and key not in held for key in entry.job.keys
        )

    def _remove(self, entry: Entry) -> None:
        for key in entry.job.keys:
            self._lanes[key].remove(entry)
            if not self._lanes[key]:
                del self._lanes[key]
