"""Lets one client's transactions on the same hot keys share a commit.

Across logs, a key serves one transaction for every two commits. So while a transaction is in
flight, later ones wait in a `GroupCommit`, and are sent as one. Each operation sees those before
it, so the calls get the results that they would get one after the other.

1. **The calls of a queue have common keys in several logs**, one of which names the coordinator,
   and nearly the same deadline. Trouble with these keys would fail each call alone too.
2. **No call waits for one with which it could not share.**
3. **Conditions and reads do not share.** They refer to versions, which only a commit assigns.
4. **Transactions that write are sent in the order of their calls**, if they have a common key. So
   one that does not join the calls that wait sends them first.
5. **A call's own keys fail no other call.** A commit whose calls have different ones is a
   `SingleAttempt`. If that is aborted, its calls and those that wait for it are probed: each queues
   again when it can read all its keys. After `ABORTS_MAX` probes, calls share an ordinary commit,
   and also its error.
6. **An outage delays only the first commits.** A partition is *suspect* while a probe waits for it,
   until one succeeds there. A new call with an own key in it is probed before it queues.

Rule 4 does not hold for calls that are probed or sent again.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from math import inf
from typing import Any, Final, NamedTuple, TypeAlias

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvtwist.concurrency.group_commit import Batch, Call, GroupCommit
from kvtwist.core.ring import tag
from kvtwist.core.state.operations import Delete, Get, Increment, Operation, VersionCondition
from kvtwist.core.state.steps import size_bytes
from kvtwist.core.text import quoted
from kvtwist.errors import (
    KvtwistError,
    NotDone,
    OutcomeUnknown,
    Refused,
    Unavailable,
    VersionMismatch,
)
from kvtwist.kv.atomic_reads import AtomicRead
from kvtwist.kv.sending.runner import RequestRunner
from kvtwist.kv.sending.tracing import Trace
from kvtwist.kv.single_attempt import Aborted

OPERATIONS_MAX: Final = 256
BYTES_MAX: Final = 1 << 20
"""The limits of a shared commit."""
DEADLINE_STEP_SECONDS: Final = 0.05
"""Calls share only if their deadlines are in the same step of this length."""
TIMEOUT_SECONDS_MIN: Final = 1.0
"""A step would be too large a part of a shorter timeout."""
ABORTS_MAX: Final = 2
"""Calls that were aborted so often get all their time, or a slow cluster would commit nothing."""
STALL_SECONDS_MAX: Final = 2.0
"""Calls wait at most so long for the own keys of the commit ahead, even without a timeout."""

Send: TypeAlias = Callable[[bytes, Sequence[Operation], float | None, bool], Deferred[Any]]
"""Commits operations at the coordinator of a key by a deadline, in a single attempt or not."""


class _Queue(NamedTuple):
    """What the calls of a shared commit have in common. *step* is that of their deadlines."""

    keys: frozenset[bytes]
    home: bytes
    step: float


class _Call(Call):
    late_text = (
        "nothing was changed: the transaction was not sent within {:g} s, because earlier ones "
        "with the same keys used up its time. Send fewer at once, raise timeout_seconds, or check "
        "kvcli status for an outage"
    )
    has_waited = may_be_locked = False
    aborts = 0
    own_keys: frozenset[bytes]
    _request: Deferred[Any] | None = None

    def __init__(
        self, operations: Sequence[Operation], send: Send, trace: Trace, now: float, seconds: float
    ) -> None:
        # Naming one key avoids a probe of every call. Rules 1 and 5 take its place.
        super().__init__([trace.key], now, seconds)
        self.last_start = inf  # the batch ahead ends at the same time, with a better error
        self.operations = operations
        self.home = trace.key
        self.send = send
        self.trace = trace
        self.share = max(len(operations) / OPERATIONS_MAX, size_bytes((), operations) / BYTES_MAX)

    def wait_for(self, request: Deferred[Any]) -> Deferred[Any]:
        """Return *request*, which serves only this call, and cancel it if the call ends first."""
        self._request = request
        return request.addBoth(self._forget_request)

    def _forget_request(self, result: object) -> object:
        self._request = None
        return result

    def send_alone(self) -> Deferred[None]:
        """Send the call as if it had never shared a commit."""
        sending = self.send(self.home, self.operations, self.deadline, False)
        return self.wait_for(sending).addBoth(self.end)

    async def wait_for_shared_locks(self) -> None:
        """Wait until the own keys can be written, which a read does not show. Change nothing.

        It sends a transaction that always fails: no key has a version after it was deleted.
        """
        keys = sorted(self.own_keys)
        failing = (*[Delete(key, 1) for key in keys], Delete(keys[0], 1))
        with suppress(VersionMismatch, OutcomeUnknown):
            await self.wait_for(self.send(keys[0], failing, self.deadline, False))

    def end(self, result: object) -> None:
        if self._request is not None:
            self._request.cancel()
        super().end(result)


class _Batch(Batch[_Call]):
    group: HotTransactions
    is_single_attempt = False

    def can_stall(self) -> bool:
        """Whether it can wait for an own key until its deadline. A `SingleAttempt` ends earlier."""
        return any(each.own_keys for each in self.calls) and not self.is_single_attempt

    def delays(self, calls: Iterable[_Call], now: float) -> bool:
        return now - self.moved_at > STALL_SECONDS_MAX or super().delays(calls, now)

    def notice_cancellation(self) -> None:
        if (running := self.running) is not None and all(each.done.called for each in self.calls):
            # Not at once: the waiting calls would be sent just before they are cancelled too.
            self.group.pause(0).addCallback(lambda _: running.cancel())


class HotTransactions(GroupCommit[_Call]):
    """The transactions without conditions that one client has pending."""

    def __init__(self, runner: RequestRunner, random: Callable[[], float]) -> None:
        super().__init__(
            runner.links.timeouts, self._attempt, self._read_keys, keys_max=1, batch_type=_Batch
        )
        self.pause = runner.links.pause
        self._maps, self._fetch_map = runner.leaders.maps, runner.topology
        self._pending: dict[bytes, int] = {}  # the number of calls with each key
        self._queue_of: dict[bytes, _Queue] = {}  # by rule 4, calls wait in one for each key
        self._suspects: dict[int, _Call] = {}  # for each, the call that was probed last
        self._reader = partial(AtomicRead, runner, random)

    def commit(
        self, operations: Sequence[Operation], send: Send, trace: Trace, seconds: float
    ) -> Deferred[Any]:
        """Commit *operations*, whose coordinator is at the key of *trace*.

        A transaction without hot keys bypasses the queues, which cost time.
        """
        pending, keys = self._pending, frozenset([each.key for each in operations])
        hot = frozenset(pending.keys() & keys)
        for key in keys:
            pending[key] = pending.get(key, 0) + 1
        may_share = len(hot) > 1 and seconds >= TIMEOUT_SECONDS_MIN and self._takes_locks(hot)
        if may_share and not any(map(_needs_version, operations)):
            call = _Call(operations, send, trace, self.seconds(), seconds)
            queue = self._queue_for(call, hot)
            call.keys, call.all_keys, call.own_keys = [queue], [queue.home], keys - queue.keys
            trace.key = queue.home
            self.send_waiting(keys, but=queue)
            self._queue_of |= dict.fromkeys(keys, queue)
            return self.run(call).addBoth(self._ended, keys)
        if self._queue_of:
            self.send_waiting(keys)
        return send(trace.key, operations, None, False).addBoth(self._ended, keys)

    def enter(self, call: _Call) -> None:
        if self._suspects and self._suspects.keys() & self._partitions_of(call.own_keys):
            self.probe(call)
        else:
            super().enter(call)

    def _queue_for(self, call: _Call, hot: frozenset[bytes]) -> _Queue:
        """Choose the queue. A key that only some calls have, like a customer's, counts as own."""
        step = call.deadline // DEADLINE_STEP_SECONDS if call.deadline < inf else inf
        for queue in dict.fromkeys(map(self._queue_of.get, sorted(hot))):
            if queue and queue.step == step and queue.keys != hot:
                common = hot & queue.keys
                hot = common if self._takes_locks(common) else hot
        return _Queue(hot, home_of([each for each in call.operations if each.key in hot], ()), step)

    def send_waiting(self, keys: Collection[bytes], but: _Queue | None = None) -> None:
        """Send all calls that wait and have one of *keys*, because another transaction follows.

        A call can fail at once, and its caller can then make further ones wait.

        :param but: the queue which that transaction joins.
        """
        while common := [key for key in keys if self._queue_of.get(key, but) != but]:
            queue = self._queue_of.pop(min(common))
            while waiting := self.queues.waiting([queue]):
                waiting[0].has_waited = True
                # Not the batch of the holding call, which may have moved on to a half of it.
                if ahead := next((each for each in self._batches if queue in each.keys), None):
                    self.release(ahead)
                else:
                    self._take(queue)

    def _ended(self, result: Any, keys: frozenset[bytes]) -> Any:
        for key in keys:
            if left := self._pending.pop(key) - 1:
                self._pending[key] = left
            elif key in self._queue_of:
                del self._queue_of[key]
        return result

    def _partitions_of(self, keys: frozenset[bytes]) -> set[int]:
        known = self._maps.current
        return set() if known is None else {*map(known.partition_of, keys)}

    def _takes_locks(self, keys: frozenset[bytes]) -> bool:
        """Whether the keys may be in several logs. Otherwise the nodes batch such transactions."""
        known = self._maps.current
        if known is None:
            return len({*map(tag, keys)}) > 1
        if known.is_shared or not known.settings.durable:
            return False
        return len(self._partitions_of(keys)) > 1

    async def _attempt(self, batch: _Batch) -> None:
        calls, sender = batch.calls, batch.calls[0]
        if len(calls) == 1 and not sender.has_waited:
            # It waits until the end of this turn, in which the callers of the last commit return.
            sender.has_waited, batch.calls = True, []
            self.put_back(calls)
            await self.pause(0)
            return
        batch.is_single_attempt = _own_keys_differ(calls) and any(
            each.aborts < ABORTS_MAX for each in calls
        )
        if batch.is_single_attempt and not await self._can_abort(sender):
            batch.calls = []
            for each in _unfinished(calls):
                each.send_alone()
            return
        batch.calls = [*_unfinished(calls)]
        if batch.calls:
            await self._send(batch)

    async def _send(self, batch: _Batch) -> None:
        calls, sender = batch.calls, batch.calls[0]
        operations = tuple([each for call in calls for each in call.operations])
        (home,) = sender.all_keys
        try:
            sending = batch.send(
                lambda end: sender.send(home, operations, end, batch.is_single_attempt)
            )
            results = iter(await sending)
        except Exception:
            self._retry_or_fail(batch, Failure())
            return
        _share_trace(calls)
        batch.end([tuple(islice(results, len(call.operations))) for call in calls])

    async def _can_abort(self, call: _Call) -> bool:
        """Whether the cluster has Raft logs, on which a `SingleAttempt` relies.

        A new client queues calls before it has the partition map, and finds out here.
        """
        try:
            known = await self._fetch_map((call.deadline - self.seconds()) / 2)
        except KvtwistError:
            return False
        return known.settings.durable and not known.engine

    def _retry_or_fail(self, batch: _Batch, failure: Failure) -> None:
        """Retry the calls of a failed commit, if only one of them may be the cause."""
        calls, batch.calls = batch.calls, []
        if failure.check(Unavailable):  # the next commits would only lose more time
            calls = [*calls, *self.withdraw(self.queues.waiting(batch.keys))]
            calls[0].trace.blame(calls[0].all_keys)
        _share_trace(calls)
        if failure.check(Aborted):
            text = str(failure.value)  # only a hint: the wire has no field for a locked key
            may_be_locked = any(quoted(key) in text for each in calls for key in each.own_keys)
            for each in _unfinished(calls):
                each.aborts += 1
                each.may_be_locked = may_be_locked
                self.probe(each)
        elif len(calls) > 1 and failure.check(NotDone) and not failure.check(Unavailable):
            self._divide(calls)
        else:
            for each in calls:
                each.end(failure)

    def _divide(self, calls: list[_Call]) -> None:
        """Send the calls of a refused commit in halves, or alone if all have the same keys."""
        half = len(calls) // 2
        for part in (
            [calls[:half], calls[half:]] if _own_keys_differ(calls) else [[e] for e in calls]
        ):
            if len(left := [*_unfinished(part)]) > 1:
                self._start(left, ())
            elif left:
                left[0].send_alone()

    async def _read_keys(self, call: _Call) -> None:
        """Probe *call*: wait until all its keys can be read, or raise at its deadline."""
        partitions = self._partitions_of(call.own_keys)
        self._suspects |= dict.fromkeys(partitions, call)
        keys = sorted({each.key for each in call.operations})
        reading = self._reader(call.trace).observe(keys, call.timeout_seconds, call.deadline)
        try:
            await call.wait_for(Deferred.fromCoroutine(reading))
            if call.may_be_locked and call.own_keys:
                await call.wait_for_shared_locks()
        except Refused:  # the transaction gives the right error, if there is one
            await call.send_alone()
        else:
            for number in partitions:
                self._suspects.pop(number, None)
        finally:
            self._suspects = {n: each for n, each in self._suspects.items() if each is not call}


def _unfinished(calls: Sequence[_Call]) -> Iterator[_Call]:
    """Yield the calls that have not ended. The end of one can make its caller cancel others."""
    return (each for each in calls if not each.done.called)


def _own_keys_differ(calls: Sequence[_Call]) -> bool:
    return any(each.own_keys != calls[0].own_keys for each in calls)


def home_of(operations: Sequence[Operation], conditions: Sequence[VersionCondition]) -> bytes:
    """Return the key whose partition coordinates a transaction.

    Keys in that partition are not locked, so it prefers those that are most often contended:
    counters, then other written keys. It takes the smallest, so that transactions on the same keys
    have the same coordinator.
    """
    counted = [each.key for each in operations if isinstance(each, Increment)]
    written = [each.key for each in operations if not isinstance(each, Get)]
    return min(counted or written or [each.key for each in (*operations, *conditions)])


def _needs_version(operation: Operation) -> bool:
    return isinstance(operation, Get) or getattr(operation, "version", None) is not None


def _share_trace(calls: Sequence[_Call]) -> None:
    """Give all calls the attempts of the first, which has sent their request."""
    for each in calls[1:]:
        each.trace.share(calls[0].trace)
