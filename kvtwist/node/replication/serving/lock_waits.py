"""The requests of one replica that wait until a transaction unlocks their key.

These are reads, and the few entries that meet a lock in spite of the `lock_queue`.
"""

from __future__ import annotations

from collections.abc import Callable, Container
from typing import TypeAlias

from kvtwist.core.state.answers import Locked, TransactionId
from kvtwist.errors import KvtwistError
from kvtwist.node.partitions.callbacks import notify
from kvtwist.node.ticks import LOCK_WAIT_TICKS
from kvtwist.wire.answer_shapes import error_of

Resume: TypeAlias = Callable[[KvtwistError | None], None]
"""Called once: with ``None`` when the lock is gone, or with the error after `LOCK_WAIT_TICKS`."""


class LockWaits:
    """:ivar waiting: by the holder of the lock, the oldest first, each with the tick of its end."""

    def __init__(self) -> None:
        self.waiting: dict[TransactionId, list[tuple[int, Locked, Resume]]] = {}
        self._ticks = 0

    def wait(self, locked: Locked, resume: Resume) -> None:
        end = self._ticks + LOCK_WAIT_TICKS
        self.waiting.setdefault(locked.holder, []).append((end, locked, resume))

    def wake(self, holders: Container[TransactionId]) -> None:
        """Resume all that wait for another transaction than these."""
        for holder in [each for each in self.waiting if each not in holders]:
            for _, _, resume in self.waiting.pop(holder):
                notify(resume, None)

    def tick(self) -> None:
        self._ticks += 1
        all_waits, self.waiting = self.waiting, {}
        ended = [each for waits in all_waits.values() for each in waits if each[0] <= self._ticks]
        for holder, waits in all_waits.items():
            if left := [each for each in waits if each[0] > self._ticks]:
                self.waiting[holder] = left
        for _, locked, resume in ended:
            notify(resume, error_of(locked))

    def give_up(self, error: KvtwistError) -> None:
        waiting, self.waiting = self.waiting, {}
        for waits in waiting.values():
            for _, _, resume in waits:
                notify(resume, error)
