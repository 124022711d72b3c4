"""Reads that wait until their key changes (`kvtwist.wire.commands.Wait`).

::

    WaitingRead --it finds another version-----------------> answered with the record
                --it finds the known version--> parked --an entry changes the key--^
                                                       --its time is up------------> "unchanged"
                                                       --another node leads--------> "unchanged"

A waiting read begins like any other read, so it sees all changes that were answered before it. The
leader then parks it. A parked read costs nothing until an entry changes its key.

A record that expires wakes its reads when an `Expire` entry removes it. That is a second later at
most (`kvtwist.node.partitions.expiry`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from twisted.internet.defer import Deferred

from kvtwist.core.state.machine import StateMachine
from kvtwist.core.state.records import NEVER, FoundRecord, with_time_left
from kvtwist.errors import KvtwistError
from kvtwist.node.partitions.callbacks import notify


class ParkedReads:
    """The parked reads of one partition.

    :ivar by_key: the dictionaries in it are ordered sets.

    **Invariant:** all parked reads of a key know its current version. An entry that changes the
    version wakes all of them.
    """

    __slots__ = ("by_key",)

    def __init__(self) -> None:
        self.by_key: dict[bytes, dict[WaitingRead, None]] = {}

    def park(self, read: WaitingRead) -> None:
        self.by_key.setdefault(read.key, {})[read] = None

    def forget(self, read: WaitingRead) -> None:
        reads = self.by_key.get(read.key)
        if reads is not None:
            reads.pop(read, None)
            if not reads:
                del self.by_key[read.key]

    def wake(
        self, keys: Iterable[bytes], machine: StateMachine, stamp_ms: Callable[[], int]
    ) -> None:
        """Answer the reads of *keys* whose version has changed.

        :param stamp_ms: returns the current log time.
        """
        for key in keys:
            if key in machine.locks and machine.is_in_doubt(key, machine.applied_index):
                continue  # the transaction may keep it from expiring
            record = machine.get(key)
            found = with_time_left(record, stamp_ms()) if record and record[2] else record
            self.wake_key(key, found)

    def wake_key(self, key: bytes, found: FoundRecord | None) -> None:
        """Answer the reads of *key* if they know another version than that of *found*."""
        reads = self.by_key.get(key, {})
        if any(read.version != _version(found) for read in reads):
            del self.by_key[key]
            for read in reads:
                notify(read.found, found)

    def end(self) -> None:
        """This node no longer leads the partition: answer all reads that nothing has changed."""
        for reads in [*self.by_key.values()]:
            for read in [*reads]:
                read.cancel()


class WaitingRead(Deferred["FoundRecord | None"]):
    """A read of *key* that waits for another version than *version*. 0: there is no such key.

    It is a `ReadCallback`, and fires with the record. If it is cancelled, it fires with *version*
    and an empty value: as far as this node knows, nothing has changed.
    """

    is_stale = False

    def __init__(self, key: bytes, version: int, parked: ParkedReads) -> None:
        super().__init__(_unchanged)
        self.key = key
        self.version = version
        self.parked = parked

    @property
    def is_wanted(self) -> bool:
        return not self.called

    def found(self, record: FoundRecord | None) -> None:
        if self.called:
            return  # it was cancelled
        if _version(record) == self.version:
            self.parked.park(self)
        else:
            self.callback(record)

    def lost(self, error: KvtwistError) -> None:
        if not self.called:
            self.errback(error)


def _version(record: FoundRecord | None) -> int:
    return 0 if record is None else record[1]


def _unchanged(read: Deferred[Any]) -> None:
    assert isinstance(read, WaitingRead)
    read.parked.forget(read)
    read.callback((b"", read.version, NEVER) if read.version else None)
