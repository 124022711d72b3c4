"""Decides which writes commit together, for the client, both proxies and gateways.

Of the optimistic writes that read a key at the same time, all but one fail. So each key has a
queue, and a job waits in the queues of all its keys. A *batch* takes jobs from the front of some
queues, and holds their keys until it is released.

1. A batch gets a key only through the first job in that key's queue, so no job starves.
2. Jobs of one kind leave a queue in order. They pass other kinds only to join a batch.
3. A job waits only for jobs with which it is connected by keys.

The queues only prevent conflicts. The conditions of a commit are what keeps its jobs atomic.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Collection, Hashable, Iterable, Sequence
from typing import Final, Generic, TypeVar

_FULL: Final = 1 + 1e-9  # shares are rounded


class Queued:
    """A job, as the queues see it.

    :ivar keys: the queues in which it waits: at least one, and none twice.
    :ivar kind: all jobs of a batch have the same.
    :ivar share: the fraction of a batch that it fills.
    """

    keys: Sequence[Hashable]
    kind: Hashable = None
    share = 0.0

    def parts(self) -> Collection[Hashable]:
        """What it needs room for in a commit. A part that several jobs have counts once."""
        return self.keys

    def halve(self, job_count: int) -> None:
        """Its batch was refused. Halving the next ones isolates the job that is the cause."""
        self.share = max(self.share, 1 / ((job_count + 1) // 2))


_Job = TypeVar("_Job", bound=Queued)


class KeyQueues(Generic[_Job]):
    """The jobs that wait. After `add`, `put_back`, `remove` and `release`, try to `take` each key.

    :param parts_max: of a batch, unless its first job has more.
    :ivar holders: for each key that a batch holds, the first of its jobs with that key.
    """

    def __init__(self, parts_max: int) -> None:
        self._parts_max = parts_max
        self._queues: dict[Hashable, OrderedDict[_Job, None]] = {}
        self.holders: dict[Hashable, _Job] = {}

    def begin(self, job: _Job) -> bool:
        """Make *job* a batch by itself, unless another job has one of its keys."""
        for key in job.keys:
            if key in self.holders or key in self._queues:
                return False
        for key in job.keys:
            self.holders[key] = job
        return True

    def add(self, job: _Job) -> None:
        for key in job.keys:
            self._queues.setdefault(key, OrderedDict())[job] = None

    def put_back(self, jobs: Sequence[_Job]) -> None:
        """Return *jobs* of a batch to the front of their queues."""
        for job in reversed(jobs):
            self.add(job)
            for key in job.keys:
                self._queues[key].move_to_end(job, last=False)

    def remove(self, job: _Job) -> bool:
        """Returns whether *job* was waiting."""
        if job not in self._queues.get(job.keys[0], ()):
            return False
        for key in job.keys:
            del self._queues[key][job]
            if not self._queues[key]:
                del self._queues[key]
        return True

    def waiting(self, keys: Iterable[Hashable] | None = None) -> list[_Job]:
        """The jobs in the queues of *keys*, or in all queues."""
        keys = self._queues if keys is None else keys
        return [*{job: None for key in keys for job in self._queues.get(key, ())}]

    def release(self, keys: Iterable[Hashable]) -> bool:
        """Free the *keys* of a batch. Returns whether any job waits."""
        for key in keys:
            del self.holders[key]
        return bool(self._queues)

    def take(self, key: Hashable) -> tuple[list[_Job], list[Hashable]] | None:
        """The jobs and the keys of a batch that can begin at the front of the queue of *key*."""
        if key in self.holders or key not in self._queues:
            return None
        jobs: list[_Job] = []
        held: dict[Hashable, _Job] = {}
        parts: set[Hashable] = set()
        kind, share = next(iter(self._queues[key])).kind, 0.0
        unasked, blocked = deque([key]), set[_Job]()
        while unasked:
            if (job := self._next(unasked.popleft(), kind, held)) is None:
                continue
            if any(self._next(each, kind, held) is not job for each in job.keys):
                if jobs and job not in blocked:  # the jobs ahead of it may join, too
                    blocked.add(job)
                    unasked += job.keys
                continue
            share, parts_max = share + job.share, max(self._parts_max, len(parts))
            parts.update(job.parts())
            if jobs and (share > _FULL or len(parts) > parts_max):
                break
            jobs.append(job)
            self.remove(job)
            unasked += job.keys
            for each in job.keys:
                held.setdefault(each, job)
        self.holders |= held
        return (jobs, [*held]) if jobs else None

    def _next(self, key: Hashable, kind: Hashable, held: Collection[Hashable]) -> _Job | None:
        """The job that the queue of *key* offers to a batch that has the keys *held* so far."""
        for job in () if key in self.holders else self._queues.get(key, ()):
            if job.kind == kind:
                return job
            if key not in held:  # rule 1
                break
        return None
