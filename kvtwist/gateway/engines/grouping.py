"""Sends requests to an external engine together, when there are many at the same time.

While a request is in flight, others wait. Then they go together: many reads as one, and many
transactions as one. So a gateway spends less time on each, and the engine syncs its disks less
often. A request that comes alone never waits.

If a common transaction is not carried out because of one condition, each half of it is sent again.
So is each half of a group that is over a limit of the engine. Expiries fail together instead:
usually a sweep has deleted them all, and their callers read again anyway.
Contended transactions have a queue of their own, so that their failures delay no others.

A request that is late when its turn comes is not sent.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final, Generic, NamedTuple, TypeAlias, TypeVar

from twisted.internet.defer import Deferred, DeferredList
from twisted.python.failure import Failure

from kvtwist.errors import EngineUnavailable, Refused
from kvtwist.gateway.engines import (
    TURN_RECORD,
    CountLeased,
    Entry,
    ExternalEngine,
    LeaseEnded,
    Transaction,
)

PARTS_MAX: Final = 120
"""etcd allows 128 conditions, and as many changes or reads, in one transaction. The engine needs a
few for itself."""
BYTES_MAX: Final = 256 << 10
"""A larger transaction goes alone."""

_Item = TypeVar("_Item")
_Keys: TypeAlias = Sequence[bytes]
IsLate: TypeAlias = Callable[[], bool]
"""Whether the deadline of a request has passed."""


def never() -> bool:
    """The `IsLate` of a request without a deadline."""
    return False


class TooLate(EngineUnavailable):
    """A request was not sent, because its deadline had passed."""

    code = ""

    def __init__(self, engine: str) -> None:
        super().__init__(f"the request waited for {engine} until its deadline")


class _Waiting(NamedTuple, Generic[_Item]):
    item: _Item
    answer: Deferred[Any]
    is_late: IsLate


class GroupedEngine:
    """Has the methods of the `ExternalEngine` behind it."""

    def __init__(self, engine: ExternalEngine) -> None:
        self.name = engine.name
        self._engine = engine
        self._reads = _Queue[_Keys](_take_keys, lambda group: self._read(group, False))
        self._stale_reads = _Queue[_Keys](_take_keys, lambda group: self._read(group, True))
        self._writes = _Queue[Transaction](_take_transactions, self._write)
        self._contended = _Queue[Transaction](_take_transactions, self._write)
        self._expiries = _Queue[Transaction](_take_transactions, self._write)
        self.prepare = engine.prepare
        self.advance = engine.advance
        self.scan = engine.scan
        self.count = engine.count
        self.delete = engine.delete
        self.revision = engine.revision
        self.changes = engine.changes
        self.heartbeat = engine.heartbeat
        self.sweep = engine.sweep
        self.lease = engine.lease
        self.count_leased: CountLeased | None = getattr(engine, "count_leased", None)
        self.renew = engine.renew
        self.close = engine.close

    def read(
        self, keys: _Keys, is_stale: bool = False, is_late: IsLate = never
    ) -> Deferred[Sequence[Entry | None]]:
        """:raises TooLate: instead of sending it late."""
        return (self._stale_reads if is_stale else self._reads).add(keys, is_late)

    def write(
        self, transaction: Transaction, is_late: IsLate = never, is_contended: bool = False
    ) -> Deferred[int | None]:
        """:raises TooLate: instead of sending it late."""
        queue = self._contended if is_contended else self._writes
        return (self._expiries if transaction.is_expiry else queue).add(transaction, is_late)

    def _in_time(self, group: Sequence[_Waiting[_Item]]) -> list[_Waiting[_Item]]:
        for each in group:
            if each.is_late():
                each.answer.errback(TooLate(self.name))
        return [each for each in group if not each.answer.called]

    async def _read(self, group: Sequence[_Waiting[_Keys]], is_stale: bool) -> None:
        if not (group := self._in_time(group)):
            return
        wanted = [*dict.fromkeys(key for each in group for key in each.item)]
        try:
            found = dict(zip(wanted, await self._engine.read(wanted, is_stale), strict=True))
        except Refused:
            if len(group) == 1:
                raise
            await _in_halves(group, lambda half: self._read(half, is_stale))
            return
        for keys, answer, _ in group:
            answer.callback([found[key] for key in keys])

    async def _write(self, group: Sequence[_Waiting[Transaction]]) -> None:
        if not (group := self._in_time(group)):
            return
        if len(group) == 1:
            writing = Deferred.fromCoroutine(self._engine.write(group[0].item))
            await writing.addBoth(group[0].answer.callback)
            return
        try:
            revision = await self._engine.write(_joined([each.item for each in group]))
            is_split = revision is None and not group[0].item.is_expiry
        except LeaseEnded, Refused:  # one of them is the reason
            revision, is_split = None, True
        if is_split:
            await _in_halves(group, self._write)
            return
        for each in group:
            each.answer.callback(revision)


def _in_halves(
    group: Sequence[_Waiting[_Item]], send: Callable[[Sequence[_Waiting[_Item]]], Any]
) -> Deferred[Any]:
    middle = len(group) // 2
    return DeferredList(
        Deferred.fromCoroutine(send(half)).addErrback(partial(_fail, half))
        for half in (group[:middle], group[middle:])
    )


class _Queue(Generic[_Item]):
    """Requests that wait until those before them are answered.

    :param take: takes those that go together next. There is at least one.
    :param send: sends them, and answers all, or raises.
    """

    def __init__(
        self,
        take: Callable[[deque[_Waiting[_Item]]], Sequence[_Waiting[_Item]]],
        send: Callable[[Sequence[_Waiting[_Item]]], Any],
    ) -> None:
        self._take = take
        self._send = send
        self._waiting: deque[_Waiting[_Item]] = deque()
        self._is_sending = False
        self._is_draining = False

    def add(self, item: _Item, is_late: IsLate) -> Deferred[Any]:
        answer: Deferred[Any] = Deferred()
        self._waiting.append(_Waiting(item, answer, is_late))
        self._send_next()
        return answer

    def _send_next(self) -> None:
        """An engine may fail at once. The running loop then goes on: no recursion."""
        if self._is_draining:
            return
        self._is_draining = True
        try:
            while self._waiting and not self._is_sending:
                group = self._take(self._waiting)
                self._is_sending = True
                Deferred.fromCoroutine(self._send(group)).addBoth(self._ended, group)
        finally:
            self._is_draining = False

    def _ended(self, result: Failure | None, group: Sequence[_Waiting[_Item]]) -> None:
        self._is_sending = False
        if isinstance(result, Failure):
            _fail(group, result)
        self._send_next()


def _fail(group: Sequence[_Waiting[Any]], failure: Failure) -> None:
    for each in group:
        if not each.answer.called:
            each.answer.errback(failure)


def _take_keys(waiting: deque[_Waiting[_Keys]]) -> list[_Waiting[_Keys]]:
    group = [waiting.popleft()]
    count = len(group[0].item)
    while waiting and (count := count + len(waiting[0].item)) <= PARTS_MAX:
        group.append(waiting.popleft())
    return group


def _take_transactions(waiting: deque[_Waiting[Transaction]]) -> list[_Waiting[Transaction]]:
    """Transactions that have no key in common, up to the limits."""
    group: list[_Waiting[Transaction]] = []
    used: set[bytes] = set()
    parts = size_bytes = 0
    while waiting:
        transaction = waiting[0].item
        revisions, changes = transaction.revisions, transaction.changes
        keys = {*revisions, *changes}
        keys.discard(TURN_RECORD)
        parts += max(len(revisions) + len(transaction.at_most), len(changes))
        size_bytes += 2 * sum(map(len, keys))
        for each in changes.values():
            size_bytes += len(each.data) if each else 0
        if group and (parts > PARTS_MAX or size_bytes > BYTES_MAX or not used.isdisjoint(keys)):
            break
        used |= keys
        group.append(waiting.popleft())
    return group


def _joined(transactions: Sequence[Transaction]) -> Transaction:
    joined = Transaction({}, {}, {}, transactions[0].is_expiry)
    for each in transactions:
        joined.revisions.update(each.revisions)
        joined.changes.update(each.changes)
        for key, most in each.at_most.items():
            joined.at_most[key] = min(most, joined.at_most.get(key, most))
    return joined
