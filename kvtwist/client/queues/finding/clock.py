"""The cluster's wall clock, as one client knows it. Its own may be wrong by any amount.

A delay is added to the latest time that it can be, and a job is due by the earliest. So a job is
early only by as much as the clocks of most of the queue's nodes have jumped.

A due time stays wrong after the clock that caused it is corrected. So each delay has a second
measure that no wall clock affects, the TTL of its empty claim: see `is_delayed`.
"""

from __future__ import annotations

from math import inf
from typing import Final

from kvtwist.client.fanout.cluster_clock import DRIFT
from kvtwist.client.kv.kv import KV
from kvtwist.client.queues.model.layout import METADATA_SECONDS, TIMED, Entry, due_seconds
from kvtwist.errors import Unavailable
from kvtwist.runtime.waiting import SingleFlight

AGE_SECONDS: Final = 60.0
DELAY_AGE_SECONDS: Final = 1.0
"""A reading is used for so long; for a new delay, so long."""
ERROR_SECONDS: Final = 0.25
"""A client whose wall clock is that close keeps to it, which orders the jobs of one machine."""
STEP_SECONDS: Final = 30.0
"""A clock that was wrong by less than this is not detected, and only makes a job late."""


def is_delayed(entry: Entry, now_seconds: float) -> bool:
    """Whether a job must still wait: like `Entry.waits`, unless its due time has proved wrong.

    That the empty claim is gone proves nothing by itself, since a copy in progress may lack it. The
    metadata must confirm it: by its own TTL, by a run at this sort key, or by being from the
    future.
    """
    is_waiting = entry.waits(now_seconds)
    if not is_waiting or entry.metadata is None or entry.has_delay:
        return is_waiting
    metadata, due = entry.read_metadata(), due_seconds(entry.sort_key)
    if metadata.due_at == due and not metadata.worker:  # it has never run
        return True
    written_at = max(metadata.put_at, metadata.started_at, metadata.failed_at)
    if metadata.delay_seconds:  # the other times may come from an earlier reading of the clock
        written_at = due - metadata.delay_seconds
    if metadata.is_running or metadata.buried_after or written_at > now_seconds + STEP_SECONDS:
        return False
    has_passed = (entry.metadata.ttl_seconds or inf) < METADATA_SECONDS + ERROR_SECONDS
    return not has_passed or due - now_seconds <= STEP_SECONDS + DRIFT * (due - written_at)


class ClusterClock:
    """Call `read` before the other methods."""

    def __init__(self) -> None:
        self._bounds: tuple[float, float] | None = None
        self._read_seconds = -inf
        self._offset_seconds = 0.0
        self._stamp_us = 0
        self._reading: SingleFlight[None] = SingleFlight()

    async def read(self, kv: KV, key: bytes, age_seconds: float = AGE_SECONDS) -> None:
        """Ask the nodes of *key*, unless the last reading is young enough. Callers return in order.

        :raises Unavailable: after the client's timeout.
        """

        def late(*_: object) -> None:
            text = f"no node has told its time within {kv.timeout_seconds:g} s"
            raise kv.links.mark(Unavailable(text))

        if kv.seconds() - self._read_seconds <= age_seconds:
            return
        has_begun = bool(self._reading)
        waiting = self._reading.run(None, lambda: self._read(kv, key))
        if has_begun:
            waiting.addTimeout(kv.timeout_seconds, kv.reactor, late)
        await waiting

    def bounds(self, kv: KV) -> tuple[float, float]:
        """The earliest and the latest time that it can be."""
        assert self._bounds is not None
        (low, high), age_seconds = self._bounds, kv.seconds() - self._read_seconds
        return low + (1 - DRIFT) * age_seconds, high + (1 + DRIFT) * age_seconds

    def seconds(self, kv: KV) -> float:
        """The probable time. A step of the client's wall clock since the reading has no effect."""
        if self._bounds is None:
            return kv.wall_seconds()
        return kv.seconds() + self._offset_seconds

    def stamp_us(self, kv: KV) -> int:
        """`seconds`, but always rising, so one client's jobs keep their order. It is not timed."""
        self._stamp_us = max(self._stamp_us + 1, int(self.seconds(kv) * 1e6))
        self._stamp_us += self._stamp_us & TIMED == TIMED
        return self._stamp_us

    def due_us(self, kv: KV, delay_seconds: float) -> int:
        """The time for a new sort key. If the nodes disagree by more than the delay, it is not
        timed: an outage postpones a TTL by less than their error would."""
        if delay_seconds:
            low, high = self.bounds(kv)
            if high - low <= max(STEP_SECONDS, delay_seconds):
                return int((high + delay_seconds) * 1e6) + 1 | TIMED
        due_us = self.stamp_us(kv) + int(delay_seconds * 1e6)
        return due_us + (due_us & TIMED == TIMED)

    async def _read(self, kv: KV, key: bytes) -> None:
        self._bounds = await kv.read_clock(key)
        self._read_seconds, own = kv.seconds(), kv.wall_seconds()
        low, high = self._bounds
        self._offset_seconds = _probable(own, low, high) - self._read_seconds
        if self._stamp_us > (high + AGE_SECONDS) * 1e6:  # a clock was wrong
            self._stamp_us = 0


def _probable(own: float, low: float, high: float) -> float:
    if low - ERROR_SECONDS <= own <= high + ERROR_SECONDS:
        return own
    if high - low > STEP_SECONDS:  # the nodes disagree, and the middle is surely wrong
        return min(max(own, low), high)
    return (low + high) / 2
