"""Runs the batches of `kvtwist.core.key_queues`, so that no call fails because of another.

1. **A batch that was not done is tried again in halves**, until the cause is alone.
2. **Each call keeps its own deadline.** No commit is sent for a call whose time is up.
3. **A call with several keys is probed before it joins calls with other keys**: it must be able to
   read them all. Otherwise a partition without a quorum would fail its whole batch.
4. **No call waits for a stalled batch for more than `PATIENCE_PART` of its timeout.** The batch
   then loses its keys, and the call is probed again. So are the calls of a batch whose read stalls.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Coroutine, Hashable, Iterable, Sequence
from typing import Any, ClassVar, Final, Generic, Protocol, TypeVar

from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

from kvtwist.core.key_queues import KeyQueues, Queued
from kvtwist.errors import NotDone, OutcomeUnknown, Unavailable
from kvtwist.runtime.drain import Drain

PATIENCE_PART: Final = 0.25
GRACE_SECONDS: Final = 0.1
"""A call outlives its deadline by so much to get the error of its request, which says more."""


class Timer(Protocol):
    """The part of `kvtwist.wire.connection.timeouts.Timeouts` that is needed here."""

    seconds: Callable[[], float]

    def watch(self, expiring: Any) -> None: ...
    def forget(self, expiring: Any) -> None: ...


class Call(Queued):
    """A job whose caller waits for `done`.

    :cvar reserve_part: with this part of its timeout left, a call joins no batch, because its
        outcome would be unknown.
    :cvar late_text: of `Unavailable` when the time is up. It is formatted with the timeout.
    :ivar all_keys: with those that it only checks, and for which it does not queue.
    :ivar error: why its last attempt has failed.
    """

    reserve_part: ClassVar[float] = 0.05
    late_text: ClassVar[str]
    done: Deferred[Any]
    error: BaseException | None = None
    batch: Batch[Any] | None = None

    def __init__(self, all_keys: Collection[bytes], now: float, timeout_seconds: float) -> None:
        self.all_keys = all_keys
        self.began = now
        self.timeout_seconds = timeout_seconds
        self.deadline = now + timeout_seconds
        self.last_start = self.deadline - self.reserve_part * timeout_seconds

    def parts(self) -> Collection[Hashable]:
        return self.all_keys

    def end(self, result: object) -> None:
        if not self.done.called:
            self.done.callback(result)  # a Failure, too: it becomes the error

    def give_up(self, is_sent: bool = False) -> None:
        seconds = self.timeout_seconds
        error = self.error or Unavailable(self.late_text.format(seconds))
        unknown = f"the update may or may not have been done: no answer within {seconds:g} s"
        self.end(Failure(OutcomeUnknown(unknown) if is_sent else error))


_Call = TypeVar("_Call", bound=Call)
_Result = TypeVar("_Result")


class Batch(Generic[_Call]):
    """Calls that share a read and a commit.

    :ivar keys: those that it holds.
    :ivar moved_at: when it has last made progress.
    :ivar deadline: of its requests.
    """

    running: Deferred[None] | None = None
    is_reading = is_sent = _has_failed = False

    def __init__(self, group: GroupCommit[_Call], calls: list[_Call], keys: Sequence[Hashable]):
        self.group = group
        self.calls = calls
        self.keys = keys
        self.moved_at = group.seconds()
        self.deadline = calls[0].deadline if len(calls) == 1 else max(c.deadline for c in calls)

    async def read(self, reading: Awaitable[_Result]) -> _Result:
        self.is_reading = True
        try:
            found = await reading
        finally:
            self.is_reading = False
        if not self.calls:  # rule 4
            raise CancelledError
        if not self._has_failed:  # a series of conflicts is no progress
            self.moved_at = self.group.seconds()
        return found

    async def send(self, commit: Callable[[float], Awaitable[_Result]]) -> _Result:
        """Call *commit* with the deadline."""
        now = self.group.seconds()
        for each in self.calls:
            if now >= each.deadline:  # rule 2
                raise Unavailable(each.late_text.format(each.timeout_seconds))
        self.is_sent = True
        try:
            result = await commit(self.deadline)
        except NotDone:
            self.is_sent, self._has_failed = False, True
            raise
        self.moved_at = self.group.seconds()
        return result

    def end(self, results: Iterable[object]) -> None:
        calls, self.calls = self.calls, []
        for each, result in zip(calls, results, strict=True):
            each.end(result)

    def notice_cancellation(self) -> None:
        """One of its calls was cancelled. By default, a call that has begun is carried out."""

    def can_stall(self) -> bool:
        """With only one key, the next batch would wait for the same partition."""
        return any(len(each.all_keys) > 1 for each in self.calls)

    def expire(self, now: float) -> bool:
        """End the calls whose time is up. Returns whether the batch should lose its keys."""
        calls = self.calls
        for each in calls:
            if each.deadline <= min(now, self.deadline - GRACE_SECONDS):
                each.give_up(self.is_sent)
        is_mixed = any(each.all_keys != calls[0].all_keys for each in calls)
        if self.is_reading and is_mixed and self.delays(calls, now):
            self.calls = []
            for each in calls:
                self.group.probe(each)
            return True
        return self.can_stall() and self.delays(self.group.queues.waiting(self.keys), now)

    def delays(self, calls: Iterable[_Call], now: float) -> bool:
        return any(
            now - max(self.moved_at, each.began) > PATIENCE_PART * each.timeout_seconds
            for each in calls
            if not each.done.called
        )


class GroupCommit(Generic[_Call]):
    """The pending writes of one client or proxy.

    :param carry_out: runs a batch of *batch_type*. The calls that it does not end wait again.
    :param read: fails unless it can read all keys of a call by its deadline. Calls that name only
        one key need none.
    :param keys_max: of a batch.
    """

    def __init__(
        self,
        timer: Timer,
        carry_out: Callable[[Any], Coroutine[Any, Any, None]],
        read: Callable[[_Call], Coroutine[Any, Any, object]] | None,
        keys_max: int,
        batch_type: type[Batch[_Call]] = Batch,
    ) -> None:
        self.seconds = timer.seconds
        self.queues: KeyQueues[_Call] = KeyQueues(keys_max)
        self._timer = timer
        self._carry_out = carry_out
        self._read = read
        self._batch_type = batch_type
        self._batches: dict[Batch[_Call], None] = {}
        self._start_at = Drain(self._take).extend

    def run(self, call: _Call) -> Deferred[Any]:
        """A call that is cancelled while it waits is left out."""
        call.done = Deferred(lambda _: self._cancel(call))
        self.enter(call)
        return call.done

    def enter(self, call: _Call) -> None:
        """Queue *call*, which is in no batch."""
        if self.queues.begin(call):
            self._start([call], call.keys)
        elif len(call.all_keys) <= 1:
            self._join(call)
        elif (ahead := self.queues.holders.get(call.keys[0])) and ahead.all_keys == call.all_keys:
            # The batch ahead has the same keys, so *call* needs no probe (rule 3): it brings no key
            # whose partition could fail that batch's calls.
            self._join(call)
        else:
            self.probe(call)

    def probe(self, call: _Call) -> None:
        """Queue *call* as soon as all its keys can be read."""
        assert self._read is not None
        Deferred.fromCoroutine(self._read(call)).addCallbacks(lambda _: self._join(call), call.end)

    def put_back(self, calls: Iterable[_Call]) -> None:
        """Let *calls* of a batch wait again, ahead of the others."""
        if calls := [each for each in calls if not each.done.called]:
            self.queues.put_back(calls)
            self._timer.watch(self)
            self._start_at([each.keys[0] for each in calls])

    def release(self, batch: Batch[_Call]) -> None:
        """Let others have the keys of *batch*. A second call does nothing."""
        keys, batch.keys = batch.keys, ()
        if self.queues.release(keys):
            self._start_at(keys)

    def expire(self, now: float) -> bool:
        """The timer calls this. Returns whether deadlines are left."""
        for each in self.withdraw(c for c in self.queues.waiting() if now > c.last_start):
            each.give_up()
        for batch in [*self._batches]:
            if batch.expire(now):
                self._probe_waiting(batch)
                self.release(batch)
        return bool(self._batches)

    def _probe_waiting(self, batch: Batch[_Call]) -> None:
        waiting = self.queues.waiting(batch.keys)
        for each in self.withdraw(c for c in waiting if len(c.all_keys) > 1):
            self.probe(each)

    def _join(self, call: _Call) -> None:
        if not call.done.called:
            self.queues.add(call)
            self._timer.watch(self)
            if call.keys[0] not in self.queues.holders:
                self._start_at(call.keys[:1])

    def withdraw(self, calls: Iterable[_Call]) -> list[_Call]:
        """Remove and return those of *calls* that wait."""
        removed = [*filter(self.queues.remove, calls)]
        self._start_at([key for each in removed for key in each.keys])
        return removed

    def _cancel(self, call: _Call) -> None:
        self.withdraw([call])
        call.end(Failure(CancelledError()))
        if call.batch is not None and call in call.batch.calls:
            call.batch.notice_cancellation()

    def _take(self, key: Hashable) -> None:
        if taken := self.queues.take(key):
            self._start(*taken)

    def _start(self, calls: list[_Call], keys: Sequence[Hashable]) -> None:
        batch = self._batch_type(self, calls, keys)
        self._batches[batch] = None
        for each in calls:
            each.batch = batch
            if batch.moved_at > each.last_start:
                batch.calls = [other for other in batch.calls if other is not each]
                each.give_up()
        batch.running = Deferred.fromCoroutine(self._run(batch))

    async def _run(self, batch: Batch[_Call]) -> None:
        try:
            if batch.calls:
                await self._carry_out(batch)
        except Exception:
            self._failed(batch, Failure())
        calls, batch.calls = batch.calls, []
        if calls:
            self.put_back(calls)
        del self._batches[batch]
        self.release(batch)
        if not self._batches and not self.queues.waiting():  # their batch may not have begun yet
            self._timer.forget(self)

    def _failed(self, batch: Batch[_Call], failure: Failure) -> None:
        if failure.check(Unavailable, OutcomeUnknown) and batch.can_stall():
            self._probe_waiting(batch)
        if len(batch.calls) == 1 or not failure.check(NotDone):
            batch.end([failure] * len(batch.calls))
        for each in batch.calls:  # rule 1
            each.halve(len(batch.calls))
            if failure.check(Unavailable):
                each.error = failure.value
