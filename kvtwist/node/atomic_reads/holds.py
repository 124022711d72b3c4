"""Makes writers wait from one round of an atomic read to the next, if they keep disturbing it.

A *hold* is a shared entry in the leader's lock queue. It may end at any time, or never begin: only
the comparison of the rounds makes a read atomic. Any client that may read can ask for one, so:

1. **It gives way to an older queue entry.** Its age is the client's word, up to `AGE_SECONDS_MAX`.
2. **All holds of a partition end together**, `HOLD_SECONDS_MAX` after the first at the latest. So
   waiting writes get their turn, however the holds overlap.
3. **They have `BYTES_MAX` of a node's memory.** Further rounds read without one.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from typing import Any, Final, TypeAlias

from kvtwist.errors import KvtwistError
from kvtwist.node.atomic_reads.partitions import observe_replica
from kvtwist.node.atomic_reads.request import ObserveRequest
from kvtwist.node.replication.raft_partitions import RaftPartitions
from kvtwist.node.replication.serving.lock_queue import QueueEntry
from kvtwist.node.replication.serving.partition import Partition
from kvtwist.node.transactions.hybrid_clock import AGE_PER_SECOND, Ages

HOLD_SECONDS_MAX: Final = 0.5
AGE_SECONDS_MAX: Final = 2
WAIT_TICKS: Final = 4
"""Then the round reads without its hold: it may have others, for which writers wait."""
BYTES_MAX: Final = 32 << 20
KEY_BYTES: Final = 1024
"""The memory of a held key, without the key itself."""

_Name: TypeAlias = tuple[int, int]
"""The partition, and the client's number for the hold."""


@dataclass(slots=True)
class _Hold:
    replica: Partition
    queue_entry: QueueEntry
    size_bytes: int


@dataclass(slots=True)
class _Granted:
    """The holds that have their keys in one partition, and the timer that ends them."""

    names: dict[_Name, None]
    timer: Any


class Holds:
    """The holds that atomic reads have on the keys of one node."""

    def __init__(self, reactor: Any, partitions: RaftPartitions, ages: Ages) -> None:
        self._reactor = reactor
        self._partitions = partitions
        self._ages = ages
        self._holds: dict[_Name, _Hold] = {}
        self._granted: dict[int, _Granted] = {}
        self._size_bytes = 0

    def observe(self, request: ObserveRequest, number: int) -> None:
        """`observe_replica`, within the hold that *request* begins or ends."""
        arguments = request.arguments
        if arguments["release"]:
            request.done.addBoth(self._has_read, (number, arguments["release"]))
        if not (arguments["hold"] and self._begin(request, number)):
            observe_replica(self._partitions, request, number)

    def stop(self) -> None:
        for name in [*self._holds]:
            self._end(name)

    def _begin(self, request: ObserveRequest, number: int) -> bool:
        replica, name = (
            self._partitions.leading_replica(number),
            (number, request.arguments["hold"]),
        )
        keys = {request.keys[position]: False for position in request.positions[number]}
        size_bytes = sum(KEY_BYTES + len(key) for key in keys)
        if name in self._holds or self._size_bytes + size_bytes > BYTES_MAX:
            return False
        waited_seconds = min(AGE_SECONDS_MAX, (request.arguments["waited_ms"] or 0) / 1000)
        age = self._ages.new() - int(waited_seconds * AGE_PER_SECOND)
        turn = partial(self._turn, request, name)
        queue_entry = QueueEntry(keys, age, (number, 0), turn, lambda _: self._end(name))
        self._holds[name] = _Hold(replica, queue_entry, size_bytes)
        self._size_bytes += size_bytes
        replica.lock_queue.add(queue_entry, WAIT_TICKS)
        return True

    def _turn(self, request: ObserveRequest, name: _Name, error: KvtwistError | None) -> None:
        number, hold = name[0], self._holds.get(name)
        if hold is None or error is not None or request.done.called:
            self._end(name)
            self._read(request, number)
            return
        if number not in self._granted:
            timer = self._reactor.callLater(HOLD_SECONDS_MAX, self._end_all, number)
            self._granted[number] = _Granted({}, timer)
        self._granted[number].names[name] = None
        # Entries that were proposed before the hold may still change its keys.
        hold.replica.log.when_applied().addBoth(lambda _: self._read(request, number))

    def _read(self, request: ObserveRequest, number: int) -> None:
        try:
            observe_replica(self._partitions, request, number)
        except KvtwistError as error:
            request.fail(request.positions[number], error)

    def _has_read(self, result: Any, name: _Name) -> Any:
        self._end(name)
        return result

    def _end_all(self, number: int) -> None:
        while granted := self._granted.get(number):
            if granted.timer.active():  # these have begun just now, after the waiting writes
                return
            self._end(next(iter(granted.names)))

    def _end(self, name: _Name) -> None:
        hold, granted = self._holds.pop(name, None), self._granted.get(name[0])
        if hold is None:
            return
        self._size_bytes -= hold.size_bytes
        if granted is not None and name in granted.names:
            del granted.names[name]
            if not granted.names:
                del self._granted[name[0]]
                if granted.timer.active():
                    granted.timer.cancel()
        queue = hold.replica.lock_queue
        if not queue.refuse(hold.queue_entry):
            queue.release(hold.queue_entry)
