"""Log time: the clock of a Raft group, which decides when records and sessions expire.

The leader puts a stamp on each entry, in milliseconds. The state machine's log time is the highest
stamp that it has applied. So all replicas expire a record at the same entry. Wall clocks are not
used. Time without a leader does not count, because clients could not renew anything then.

`LogClock` takes the leader's monotonic clock and the log time that it has applied. It returns
stamps. While there are no writes, log time stands still. So the leader proposes an `Expire` when
its stamp reaches the state machine's ``next_expiry_ms``.
"""

from __future__ import annotations

from typing import Final

ADVANCE_MS: Final = 60_000
"""Log time on disk is behind by so much at most."""


class LogClock:
    """Makes the stamps of one leader in one term.

    :param log_time_ms: the state machine's log time when this node became leader.
    :param now_seconds: the node's monotonic clock at that moment.

    **Invariant:** stamps never go back, even if the clock does.

    **Invariant:** stamps are higher than all that this leader has applied. So each new leader's
    first command moves log time.
    """

    __slots__ = ("_base_ms", "_base_seconds", "_latest_ms")

    def __init__(self, log_time_ms: int, now_seconds: float) -> None:
        self._base_ms = self._latest_ms = log_time_ms + 1
        self._base_seconds = now_seconds

    def stamp_ms(self, now_seconds: float) -> int:
        """The stamp for an entry that is proposed now."""
        elapsed_ms = int((now_seconds - self._base_seconds) * 1000)
        self._latest_ms = max(self._latest_ms, self._base_ms + elapsed_ms)
        return self._latest_ms

    def applied(self, log_time_ms: int, now_seconds: float) -> None:
        """Note that the state machine has reached *log_time_ms*.

        A new leader still has to apply entries of the previous leader. Their stamps can be higher
        than its own. Then it continues from their stamps. Otherwise log time would stand still
        until its own clock has caught up.
        """
        if log_time_ms > self.stamp_ms(now_seconds):
            self._base_ms = self._latest_ms = log_time_ms + 1
            self._base_seconds = now_seconds
