"""Makes new writes wait for a snapshot that they keep disturbing (`HoldRanges`).

A hold may end at any time, or never begin: only its rounds make a snapshot atomic. It covers all
partitions of a node, and stops requests before they begin. A transaction waits at its home, before
it has a lock, and those under way go on. So no hold is part of a deadlock.

Any client that may read can ask for one, so:

1. **An attempt of a write waits only for the holds that were there before it**, so
   `HOLD_SECONDS_MAX` at most.
2. **Other keys wait only while keys of the ranges expire**, because any entry advances log time.
   They then have `FREE_FACTOR` times as long without a wait.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from math import inf
from typing import Final

from kvtwist.core.state.range_changes import is_in
from kvtwist.core.state.scan import KeyRange
from kvtwist.errors import KeyLocked
from kvtwist.node.partitions.callbacks import notify
from kvtwist.wire.connection.timeouts import Timeouts

HOLD_SECONDS_MAX: Final = 1.0
HOLDS_MAX: Final = 256
BOUNDS_BYTES_MAX: Final = 32 << 10
"""The size limit of the bounds of all ranges of one hold together."""
FREE_FACTOR: Final = 3


@dataclass(slots=True)
class _Write:
    """:ivar holds: how many it still waits for."""

    resume: Callable[[None], None]
    holds: int


@dataclass(slots=True)
class _Hold:
    """:ivar all_since: when it began to hold all keys."""

    ranges: Sequence[KeyRange]
    end_seconds: float
    all_since: float | None = None
    waiting: list[_Write] = field(default_factory=list)


class RangeHolds:
    """The holds that snapshots have on ranges of keys at one node.

    :ivar by_id: empty nearly always. The id is a random number of the client.
    """

    def __init__(self, timeouts: Timeouts) -> None:
        self._timeouts = timeouts
        self.by_id: dict[int, _Hold] = {}
        self._free_until = -inf
        self._pause_expiry: Callable[[bool], None] = lambda _: None

    def begin(self, id: int, ranges: Sequence[KeyRange]) -> None:
        """Nothing happens if it exists."""
        size_bytes = sum(len(start) + len(end or b"") for start, end in ranges)
        if id not in self.by_id and len(self.by_id) < HOLDS_MAX and size_bytes <= BOUNDS_BYTES_MAX:
            self.by_id[id] = _Hold(ranges, self._timeouts.seconds() + HOLD_SECONDS_MAX)
            self._timeouts.watch(self)

    def may_hold_all(self, id: int) -> bool:
        return id in self.by_id and self._timeouts.seconds() >= self._free_until

    def hold_all(self, id: int, pause_expiry: Callable[[bool], None]) -> None:
        """:param pause_expiry: `kvtwist.node.partitions.interface.Watchable.pause_expiry`."""
        self._pause_expiry = pause_expiry
        pause_expiry(True)
        self.by_id[id].all_since, self._free_until = self._timeouts.seconds(), inf

    def end(self, id: int) -> None:
        hold = self.by_id.pop(id, None)
        if hold is None:
            return
        if hold.all_since is not None:
            now = self._timeouts.seconds()
            self._free_until = now + FREE_FACTOR * (now - hold.all_since)
            self._pause_expiry(False)
        if not self.by_id:
            self._timeouts.forget(self)
        for write in hold.waiting:
            write.holds -= 1
            if not write.holds:
                notify(write.resume, None)

    def end_all(self) -> None:
        self.expire(inf)

    def expire(self, now: float) -> bool:
        """`kvtwist.wire.connection.timeouts.Expiring`."""
        for id in [id for id, hold in self.by_id.items() if hold.end_seconds <= now]:
            self.end(id)
        return bool(self.by_id)

    def delays(self, changed: Collection[bytes], resume: Callable[[None], None]) -> bool:
        """Whether a write that may change these keys must wait. Then *resume* is called later."""
        holds = [
            hold
            for hold in self.by_id.values()
            if hold.all_since is not None or any(is_in(hold.ranges, key) for key in changed)
        ]
        write = _Write(resume, len(holds))
        for hold in holds:
            hold.waiting.append(write)
        return bool(holds)


def held_error() -> KeyLocked:
    """For a write whose time is up while it waits."""
    return KeyLocked("the write has waited for the snapshot of a busy prefix")
