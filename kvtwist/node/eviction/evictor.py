"""Trims the partitions that a node leads, by ordinary deletes with versions.

A leader proposes the deletes just before the write that needs their room. So no write waits for
them, and the bound holds however many writes are in flight. A write is refused only if the
trims lag far behind, or while another value over the share has yet to be deleted.

Nothing here is stored. A node that has seen no evictable key scans only the partitions that are
larger than their share.
"""

from __future__ import annotations

from collections.abc import Container
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final, Protocol

from twisted.internet.defer import Deferred, maybeDeferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvtwist.core.eviction import EVICTABLE_PREFIX, EvictionFigures, Inventory, Sizes, Stored
from kvtwist.core.state.answers import Answer, NotWritten, Written
from kvtwist.core.state.changes import ChangeHistory, NodeHistory
from kvtwist.core.state.machine import StateMachine
from kvtwist.core.state.operations import Delete, VersionCondition
from kvtwist.errors import KvtwistError, Overloaded

PREFIX_END: Final = EVICTABLE_PREFIX[:-1] + b";"
MEMORY_BYTES: Final = 24 << 20
"""For the listed keys with large values in all partitions, and as much for those with small ones.
With less, a cache of many keys is scanned more often."""
SLACK_PART: Final = 1 / 16
SLACK_BYTES_MAX: Final = 256 << 10
"""A trim frees so much more than it must, so that deletes share a log entry."""
DELETES_PER_ENTRY: Final = 64
DELETES_IN_FLIGHT_MAX: Final = 1024
"""More would delay other writes while a cache shrinks to a new bound."""

_log = Logger(namespace="kvtwist.node")


class Evictable(Protocol):
    """What eviction needs of a node's partitions."""

    @property
    def count(self) -> int:
        """How many partitions the cluster has."""

    def led(self, number: int) -> StateMachine | None:
        """The state of the partition, if this node leads it."""

    def indexes(self, number: int) -> tuple[int, int]:
        """The applied and the last index in the log of a partition that this node leads."""

    def propose(
        self, number: int, conditions: tuple[VersionCondition, ...], deletes: tuple[Delete, ...]
    ) -> Deferred[Answer]:
        """Propose one write. Like the next two methods, this may raise a `KvtwistError`."""

    def when_saved(self, number: int) -> Deferred[None]:
        """Fires when `read_page` shows all changes that were applied before this call."""

    def read_page(self, number: int, start: bytes) -> Deferred[tuple[list[Stored], bytes | None]]:
        """Return some evictable records from *start* on, and the start of the next ones."""


@dataclass(slots=True)
class _Tracked:
    """An inventory is right only for the history whose changes it has seen without a gap."""

    number: int
    inventory: Inventory
    machine: StateMachine
    history: ChangeHistory
    began: int
    has_failed: bool = False  # a delete of its latest trim


class Evictor:
    """Gives each partition an equal share of *bytes_max*.

    :param record_bytes: what a record counts besides its key and value.
    """

    def __init__(
        self,
        reactor: Any,
        partitions: Evictable,
        history: NodeHistory,
        bytes_max: int,
        record_bytes: int,
    ) -> None:
        self._reactor = reactor
        self._partitions = partitions
        self._bytes_max = bytes_max
        self._record_bytes = record_bytes
        self._tracked: dict[int, _Tracked] = {}
        self._to_trim: dict[int, None] = {}
        self._to_scan: dict[int, None] = {}
        self._timer: Any = None
        self._is_scanning = self._is_stopped = self._has_seen_keys = False
        self._deletes_in_flight = self._evicted_keys = self._oversized_keys = 0
        history.on_evictable = self._note

    def stop(self) -> None:
        self._is_stopped = True
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def figures(self) -> EvictionFigures:
        known = [each for number in [*self._tracked] if (each := self._current(number))]
        size_bytes = sum(
            # An inventory misses the removals of the keys that it does not list.
            min(each.inventory.size_bytes, self._all_bytes(each.machine))
            for each in known
            if each.inventory.was_scanned
        )
        counts = self._evicted_keys, self._oversized_keys
        return EvictionFigures(self._bytes_max, size_bytes, *counts)

    def tick(self) -> None:
        """Begin with new leaderships, and repeat failed deletes and scans. Call it each second."""
        count = self._partitions.count
        for number in range(count):
            machine = self._partitions.led(number)
            is_large = machine is not None and self._all_bytes(machine) > self._bytes_max // count
            is_needed = is_large or self._has_seen_keys
            if (is_needed or number in self._tracked) and (tracked := self._tracking(number)):
                self._forget_ended_writes(tracked)
                self._plan(tracked)

    def before_write(self, number: int, values: dict[bytes, int]) -> KvtwistError | None:
        """Propose the deletes that a write needs, before the caller proposes that write.

        :param values: the size of each value that it stores under an evictable key.
        :returns: the error if the write must be refused.
        """
        if (tracked := self._tracking(number)) is None:
            return None
        inventory = tracked.inventory
        self._forget_ended_writes(tracked)
        growth = sum([inventory.growth(*each) for each in values.items()])
        if inventory.needs_trim(growth):
            self._trim(tracked, growth, values)
        self._plan(tracked)
        # No trim makes room for a value over the share, so those take turns.
        is_oversized = any(inventory.sizes.is_oversized(*each) for each in values.items())
        if inventory.must_refuse(growth, values) or (is_oversized and inventory.has_oversized):
            return Overloaded(
                f"partition {number} is still evicting keys to make room: try again later"
            )
        index = self._partitions.indexes(number)[1] + 1
        for key, value_bytes in values.items():
            inventory.expect(key, value_bytes, index)
        return None

    def _forget_ended_writes(self, tracked: _Tracked) -> None:
        applied_index, last_index = self._partitions.indexes(tracked.number)
        if applied_index == last_index:  # a write that expected the next index has been refused
            applied_index += 1
        tracked.inventory.forget_expected(applied_index, tracked.machine.locks)

    def _all_bytes(self, machine: StateMachine) -> int:
        return machine.data_bytes + self._record_bytes * machine.key_count

    def _note(self, number: int, version: int, key: bytes, value_bytes: int | None) -> None:
        """Take an applied change. The state machine is in the middle of its entry."""
        self._has_seen_keys = True
        if (tracked := self._tracking(number)) is not None:
            tracked.inventory.note(version, key, value_bytes)
            self._plan(tracked)

    def _current(self, number: int) -> _Tracked | None:
        """Return the partition's inventory, or drop one that may have missed a change."""
        tracked, machine = self._tracked.get(number), self._partitions.led(number)
        if tracked is not None and machine is not None and not self._is_stopped:
            history = machine.history
            if history is tracked.history and history.began == tracked.began:
                tracked.machine = machine
                return tracked
        self._tracked.pop(number, None)
        return None

    def _tracking(self, number: int) -> _Tracked | None:
        """Like `_current`, but a leader without an inventory begins one."""
        if (tracked := self._current(number)) is not None:
            return tracked
        machine, count = self._partitions.led(number), self._partitions.count
        if machine is None or machine.history is None or self._is_stopped:
            return None
        sizes = Sizes(self._bytes_max // count, self._record_bytes, MEMORY_BYTES // count)
        inventory = Inventory(sizes, min(self._all_bytes(machine), sizes.share_bytes))
        tracked = _Tracked(number, inventory, machine, machine.history, machine.history.began)
        self._tracked[number] = tracked
        return tracked

    def _plan(self, tracked: _Tracked) -> None:
        """Have `_work` look at the partition, if it needs a trim or a scan."""
        inventory = tracked.inventory
        if inventory.needs_scan:
            self._to_scan[tracked.number] = None
        if inventory.needs_trim():
            self._to_trim[tracked.number] = None
        self._wake()

    def _wake(self) -> None:
        has_work = self._to_trim or (self._to_scan and not self._is_scanning)
        if has_work and self._timer is None and not self._is_stopped:
            self._timer = self._reactor.callLater(0, self._work)

    def _work(self) -> None:
        self._timer = None
        for number in [*self._to_trim]:
            if self._deletes_in_flight >= DELETES_IN_FLIGHT_MAX:
                break  # the end of a delete comes back here
            del self._to_trim[number]
            if (tracked := self._current(number)) and tracked.inventory.needs_trim():
                self._trim(tracked)
        while self._to_scan and not self._is_scanning:
            del self._to_scan[number := next(iter(self._to_scan))]
            if (tracked := self._current(number)) and tracked.inventory.needs_scan:
                self._is_scanning = True
                scanning = Deferred.fromCoroutine(self._scan(tracked))
                scanning.addErrback(lambda failure: _log.failure("a bug in eviction", failure))

    def _trim(self, tracked: _Tracked, growth: int = 0, written: Container[bytes] = ()) -> None:
        """Propose deletes, until a write of this *growth* would leave some slack."""

        def is_in_use(key: bytes) -> bool:
            return key in written or key in tracked.machine.locks

        inventory, share_bytes = tracked.inventory, tracked.inventory.sizes.share_bytes
        wanted_bytes = share_bytes - min(int(SLACK_PART * share_bytes), SLACK_BYTES_MAX) - growth
        tracked.has_failed = False
        while self._deletes_in_flight < DELETES_IN_FLIGHT_MAX and not tracked.has_failed:
            victims = inventory.take_victims(wanted_bytes, DELETES_PER_ENTRY, is_in_use)
            if not victims:
                break
            oversized = sum([inventory.is_oversized(key) for key, _ in victims])
            # Conditions, because the answer then names each key that has changed.
            conditions = tuple([VersionCondition(*each) for each in victims])
            deletes = tuple([Delete(key) for key, _ in victims])
            self._deletes_in_flight += len(victims)
            deleting = maybeDeferred(self._partitions.propose, tracked.number, conditions, deletes)
            deleting.addBoth(self._deleted, tracked, victims, oversized)

    def _deleted(
        self,
        answer: Answer | Failure,
        tracked: _Tracked,
        victims: list[tuple[bytes, int]],
        oversized: int,
    ) -> None:
        self._deletes_in_flight -= len(victims)
        if isinstance(answer, Written):
            self._evicted_keys += len(victims)
            self._oversized_keys += oversized
        elif isinstance(answer, NotWritten):
            tracked.inventory.put_back(
                victims, {victims[each.index][0] for each in answer.failures}
            )
        else:
            tracked.inventory.put_back(victims, ())
            tracked.has_failed = True
            if isinstance(answer, Failure) and not answer.check(KvtwistError):
                _log.failure("a bug in eviction", answer)
        self._go_on(tracked, tracked.has_failed)

    def _go_on(self, tracked: _Tracked, has_failed: bool) -> None:
        """Work that has failed may fail again at once, so it waits for a write or a `tick`."""
        if has_failed:
            self._wake()
        else:
            self._plan(tracked)

    async def _scan(self, tracked: _Tracked) -> None:
        """Read the prefix page by page, without a barrier: no client sees the result."""
        number, inventory = tracked.number, tracked.inventory
        survey = inventory.begin_scan(tracked.machine.revision)
        start: bytes | None = EVICTABLE_PREFIX
        try:
            with suppress(KvtwistError):
                await self._partitions.when_saved(number)
                while start is not None and self._current(number) is tracked:
                    records, start = await self._partitions.read_page(number, start)
                    survey.add(records)
        finally:
            self._is_scanning = False
            inventory.end_scan(has_succeeded=start is None)
            self._go_on(tracked, has_failed=start is not None)
