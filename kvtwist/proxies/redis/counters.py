"""Finds the keys that a batch only counts up or down. The cluster can add to these by itself, so
their versions need not hold, and proxies that share such a key do not conflict. It is pure.

Increments always win, so those of two proxies would starve any command that reads the key. Hence
they are still preceded by a read, and there are none in the first `OPEN_MS` of each `PERIOD_MS` of
Unix time. Then all proxies write on condition, and each has the same chance.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from kvtwist.proxies.redis.commands.arguments import INT64_MAX
from kvtwist.proxies.redis.commands.strings import decrby, incrby
from kvtwist.proxies.redis.jobs import Job, Replies
from kvtwist.proxies.redis.resp import Reply
from kvtwist.proxies.redis.view import Stored

PERIOD_MS: Final = 1000
OPEN_MS: Final = 250


class Counter(NamedTuple):
    """:ivar sums: the number that was read, then the reply of each call.
    :ivar places: where those replies are.
    """

    sums: list[int]
    places: list[tuple[list[Reply], int]]

    @property
    def delta(self) -> int:
        return self.sums[-1] - self.sums[0]

    @property
    def is_exact(self) -> bool:
        """Whether no sum can overflow unless the last does, whatever number the cluster finds."""
        return sorted(self.sums) in (self.sums, self.sums[::-1]) and abs(self.delta) <= INT64_MAX

    def correct(self, last: int) -> None:
        """Change the replies, so that they end with the cluster's sum."""
        for (replies, at), each in zip(self.places, self.sums[1:], strict=True):
            replies[at] = each + last - self.sums[-1]


def counters_of(
    jobs: Sequence[Job],
    results: Sequence[Replies],
    records: Mapping[bytes, Stored | None],
    now_ms: int,
) -> dict[bytes, Counter]:
    """:param results: of *jobs*, on a view of *records*."""
    if now_ms % PERIOD_MS < OPEN_MS:
        return {}
    others = {key for job in jobs if job.watched is not None for key in job.keys}
    places: dict[bytes, list[tuple[list[Reply], int, int]]] = {}
    for job, replies in zip(jobs, results, strict=True):
        for at, (call, reply) in enumerate(zip(job.calls, replies or (), strict=False)):
            if replies and call.function in (incrby, decrby) and isinstance(reply, int):
                places.setdefault(call.keys[0], []).append((replies, at, reply))
            else:
                others.update(call.keys)
    counters = {}
    for key, found in places.items():
        if key not in others:
            record = records[key]
            sums = [0 if record is None else int(record[0]), *(each[2] for each in found)]
            counters[key] = Counter(sums, [each[:2] for each in found])
    return {key: counter for key, counter in counters.items() if counter.is_exact}
