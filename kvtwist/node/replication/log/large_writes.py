"""Makes large writes wait in front of a shared log, in the order of their arrival.

Entries commit in order. So on a slow link, a few large values in the log would delay the renewals
of all locks beyond their TTL. A small write passes them, unless it uses a key that they change.

Small writes alone can keep the log long. So the waiting ones also go on in rounds: when all that
was in the log at the last round is committed, the next `ROUND_BYTES` of them follow. That
bounds their wait, and the log still has only so many bytes of large values, and one value more.

A client's next request follows its answer, as a write follows the opening of its session. If huge
values followed each other at once, each such step would wait for one. So the log pauses between two
of them, if other writes have waited behind the first.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from math import ceil

from kvtwist.core.raft import Dropped, Raft, Reason, Role
from kvtwist.core.state.commands import Logged, stored_bytes, uses_of
from kvtwist.core.state.joint import JointCommit
from kvtwist.node.partitions.callbacks import notify
from kvtwist.node.replication.log.proposals import dropped_error
from kvtwist.node.replication.messaging.bulk_link import HUGE_BYTES, LARGE_BYTES

WAIT_ABOVE_BYTES = 8 << 20
"""Large writes wait while the log has more uncommitted bytes. With a higher limit, a lock's renewal
waits behind more bytes."""
ROUND_BYTES = 8 << 20
"""So much goes on in each round, however long the log is. A round takes a round trip, so this is
the least that a distant leader commits in one."""
WAITING_BYTES_MAX = 56 << 20
"""With the bytes in the log, this is Raft's ``uncommitted_bytes_max``. Further writes are refused.
A lower limit refuses bursts that a log of their own would accept."""
PAUSE_PART = 0.25
"""The rest before a huge write is this part of the time for which that write was the next in
turn."""
_REQUEST_BYTES = 256
"""A waiting write counts so much more than its values, so that deletes are bounded too."""


def _uses(command: Logged) -> dict[bytes, bool]:
    if not isinstance(command, JointCommit):
        return uses_of(command)
    uses: dict[bytes, bool] = {}
    for _, _, part in command.shares:
        uses.update(part.uses())
    return uses


class LargeWrites:
    """The writes that wait in front of the log of one leader."""

    def __init__(self, group: int, raft: Raft) -> None:
        self._group = group
        self._raft = raft
        self.waiting: deque[tuple[list[bytes], int, Callable[[None], None]]] = deque()
        self._counts_by_key: dict[bytes, int] = {}
        self._waiting_bytes = 0
        self._round_end_index = 0  # the later entries have all passed the waiting writes
        self._first_ticks = 0  # for how long the first waiting write has been the first
        self._pause_end_ticks: int | None = None  # in those ticks, once its turn has come

    def must_wait(self, command: Logged) -> bool:
        if not self.waiting and self._has_room():
            return False
        is_dependent = any(key in self._counts_by_key for key in _uses(command))
        return is_dependent or stored_bytes(command) > LARGE_BYTES

    def add(self, command: Logged, resume: Callable[[None], None]) -> None:
        """Call *resume* when it is the turn of *command*, or when the replica no longer leads.

        :raises Overloaded: when too much is waiting.
        """
        if self._waiting_bytes > WAITING_BYTES_MAX:
            raise dropped_error(self._group, Dropped(Reason.UNCOMMITTED_BYTES))
        size_bytes = _REQUEST_BYTES + stored_bytes(command)
        keys = [key for key, may_change in _uses(command).items() if may_change]
        if not self.waiting:
            self._round_end_index = self._raft.last_index
        self.waiting.append((keys, size_bytes, resume))
        for key in keys:
            self._counts_by_key[key] = self._counts_by_key.get(key, 0) + 1
        self._waiting_bytes += size_bytes

    def tick(self) -> None:
        """Call it at each tick at which writes wait."""
        self._first_ticks += 1
        self.resume()

    def resume(self, has_stopped: bool = False) -> None:
        """Resume the writes that have room or a new round; all of them if the replica has stopped.

        A write that the log refuses may be added again at once. It then waits for the next call.
        """
        is_new_round = self._raft.log.commit_index >= self._round_end_index
        resumed_bytes = 0
        for _ in range(len(self.waiting)):
            is_in_round = is_new_round and resumed_bytes <= ROUND_BYTES
            if not self.waiting or not (has_stopped or is_in_round or self._has_room()):
                return
            if not has_stopped and self._pauses():
                return
            keys, size_bytes, resume = self.waiting.popleft()
            self._first_ticks, self._pause_end_ticks = 0, None
            self._waiting_bytes -= size_bytes
            for key in keys:
                if others := self._counts_by_key.pop(key) - 1:
                    self._counts_by_key[key] = others
            notify(resume, None)
            resumed_bytes += size_bytes
            self._round_end_index = self._raft.last_index

    def _pauses(self) -> bool:
        """Whether the first write, whose turn has come, still leaves the log to small ones."""
        if self._pause_end_ticks is None:
            has_others = self._raft.last_index > self._round_end_index
            part = PAUSE_PART if has_others and self.waiting[0][1] > HUGE_BYTES else 0
            self._pause_end_ticks = self._first_ticks + ceil(part * self._first_ticks)
        return self._first_ticks < self._pause_end_ticks and self._raft.role is Role.LEADER

    def _has_room(self) -> bool:
        raft = self._raft
        is_short = raft.uncommitted_bytes <= WAIT_ABOVE_BYTES
        return is_short or raft.log.commit_index == raft.last_index  # the bytes are an upper bound
