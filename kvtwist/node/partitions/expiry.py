"""Removes expired records and sessions: the leader proposes an entry that does it.

This is not urgent. A record counts as removed from its expiry time on, for every later entry and
read (`kvtwist.core.state.machine`). The entry frees memory and disk.

If something will expire, and there are no writes, the leader proposes an `Advance` every minute. So
all replicas have the log time on disk. After a crash of all nodes, a key lives a minute longer at
most. It also proposes one before a hand-over, and when a member stops, so these cost no time.
"""

from __future__ import annotations

from typing import Final, Protocol

from kvtwist.core.state.answers import Answer, Expired
from kvtwist.core.state.commands import EXPIRED_PER_ENTRY, Advance, Command, Expire
from kvtwist.core.state.logtime import ADVANCE_MS
from kvtwist.core.state.machine import StateMachine
from kvtwist.errors import KvtwistError
from kvtwist.node.partitions.callbacks import WriteCallback

EXPIRY_TICKS = 20
"""A replica checks so often whether something has expired. Each group does it at another tick."""

KEYS_PER_ENTRY: Final = 64
"""A replica loads the records of one entry together, and they may be large."""
ROUND_BYTES_MAX: Final = 4 << 20
"""If one entry was not enough, the leader proposes several at each tick. They remove about so many
bytes, and at most `EXPIRED_PER_ENTRY` keys. Other writes wait behind them."""


class ExpiringGroup(Protocol):
    """A `kvtwist.node.replication.serving.partition.Partition`, or a partition in memory."""

    @property
    def leads(self) -> bool:
        """Whether it is the leader."""

    @property
    def applied_ms(self) -> int:
        """The log time of the last applied entry."""

    @property
    def machine(self) -> StateMachine: ...

    def next_expiry_ms(self) -> int | None:
        """The log time at which the next record or session expires."""

    def stamp_ms(self) -> int:
        """The current log time."""

    def submit_write(self, command: Command, callback: WriteCallback) -> KvtwistError | None:
        """Propose *command*. Returns the error if that fails."""


class Expiry:
    """Removes what has expired in one group. It is the `WriteCallback` of its own entries."""

    __slots__ = ("_has_more", "_replica", "_waiting_count", "is_paused")

    def __init__(self, replica: ExpiringGroup) -> None:
        self._replica = replica
        self._waiting_count = 0
        self._has_more = False
        self.is_paused = False

    def tick(self, number: int) -> None:
        """Propose an entry if something has expired. It checks every `EXPIRY_TICKS`, or at each
        tick while one entry was not enough.

        :param number: of the tick.
        """
        if self._waiting_count or not (self._has_more or number % EXPIRY_TICKS == 0):
            return
        had_more = self._has_more
        self._has_more = self.is_paused  # so it checks at the end of the pause
        replica = self._replica
        if self.is_paused or not replica.leads:
            return
        due_ms = replica.next_expiry_ms()
        if due_ms is None:
            return
        # A new leader may not have applied its whole log yet. Then the entry may find nothing to
        # remove, which does no harm.
        stamp_ms = replica.stamp_ms()
        if due_ms <= stamp_ms:
            for _ in range(self._entries_per_round() if had_more else 1):
                self._propose(Expire(stamp_ms, stamp_ms, KEYS_PER_ENTRY))
        elif stamp_ms - replica.applied_ms >= ADVANCE_MS:
            self._propose(Advance(stamp_ms))

    def _entries_per_round(self) -> int:
        machine = self._replica.machine
        keys = ROUND_BYTES_MAX * max(1, machine.key_count) // max(1, machine.data_bytes)
        return max(1, min(keys, EXPIRED_PER_ENTRY) // KEYS_PER_ENTRY)

    def save_time(self) -> None:
        """Put the present log time into the log, if this is the leader and something expires."""
        replica = self._replica
        if replica.leads and not self._waiting_count and replica.next_expiry_ms() is not None:
            self._propose(Advance(replica.stamp_ms()))

    def _propose(self, command: Command) -> None:
        self._waiting_count += 1  # before the call: in memory, the answer comes within it
        if self._replica.submit_write(command, self) is not None:
            self._waiting_count -= 1

    def applied(self, answer: Answer) -> None:
        self._waiting_count -= 1
        self._has_more = isinstance(answer, Expired) and answer.is_more

    def lost(self, error: KvtwistError) -> None:
        """The next leader checks again."""
        self._waiting_count -= 1
