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
5. **A call's own keys fail no other call.** A commit with such keys is a `SingleAttempt`. If that
   fails, its calls and those that wait for it are divided into smaller commits, in which rule 4
   no longer holds. A probe would always break that rule, and miss a partition that fails after it.
6. **An outage delays only the first commits.** The partitions of their own keys are *suspect* until
   a transaction succeeds there. Meanwhile a call with an own key in one of them does not share.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from itertools import islice
from math import inf
from typing import Any, Final, NamedTuple, TypeAlias

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvtwist.concurrency.group_commit import Batch, Call, GroupCommit
from kvtwist.core.ring import tag
from kvtwist.core.state.operations import Get, Increment, Operation, VersionCondition
from kvtwist.core.state.steps import size_bytes
from kvtwist.errors import NotDone, Unavailable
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

Send: TypeAlias = Callable[
    [bytes, Sequence[Operation], float | None, bool, Aborted | None], Deferred[Any]
]
"""Commits operations at the coordinator of a key by a deadline, in a single attempt or not.
The error is that of an earlier commit with these operations."""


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
    has_waited = False
    aborted: Aborted | None = None
    own_keys: frozenset[bytes]
    alone: Deferred[Any] | None = None

    def __init__(
        self, operations: Sequence[Operation], send: Send, trace: Trace, now: float, seconds: float
    ) -> None:
        # Naming one key avoids a probe. Rules 1 and 5 take its place.
        super().__init__([trace.key], now, seconds)
        self.last_start = inf  # the batch ahead ends at the same time, with a better error
        self.operations = operations
        self.home = trace.key
        self.send = send
        self.trace = trace
        self.share = max(len(operations) / OPERATIONS_MAX, size_bytes((), operations) / BYTES_MAX)

    def send_alone(self) -> None:
        """Send the call as if it had never shared a commit."""
        if not self.done.called:
            self.alone = self.send(self.home, self.operations, self.deadline, False, self.aborted)
            self.alone.addBoth(self.end)

    def end(self, result: object) -> None:
        alone, self.alone = self.alone, None
        if alone is not None and not alone.called:  # the caller has cancelled
            alone.cancel()
        super().end(result)


class _Batch(Batch[_Call]):
    group: HotTransactions

    def notice_cancellation(self) -> None:
        if (running := self.running) is not None and all(each.done.called for each in self.calls):
            # Not at once: the waiting calls would be sent just before they are cancelled too.
            self.group.pause(0).addCallback(lambda _: running.cancel())


class HotTransactions(GroupCommit[_Call]):
    """The transactions without conditions that one client has pending."""

    def __init__(self, runner: RequestRunner) -> None:
        super().__init__(
            runner.links.timeouts, self._attempt, _no_probe, keys_max=1, batch_type=_Batch
        )
        self.pause = runner.links.pause
        self._maps = runner.leaders.maps
        self._pending: dict[bytes, int] = {}  # the number of calls with each key
        self._queue_of: dict[bytes, _Queue] = {}  # by rule 4, calls wait in one for each key
        self._suspects: set[int] = set()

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
            if not (self._suspects and self._suspects & self._partitions_of(call.own_keys)):
                trace.key = queue.home
                self.send_waiting(keys, but=queue)
                self._queue_of |= dict.fromkeys(keys, queue)
                return self.run(call).addBoth(self._ended, keys)
        if self._queue_of:
            self.send_waiting(keys)
        return send(trace.key, operations, None, False, None).addBoth(self._ended, keys)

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
                if (ahead := self.queues.holders.get(queue)) and ahead.batch:
                    self.release(ahead.batch)
                else:
                    self._take(queue)

    def _ended(self, result: Any, keys: frozenset[bytes]) -> Any:
        for key in keys:
            if left := self._pending.pop(key) - 1:
                self._pending[key] = left
            elif key in self._queue_of:
                del self._queue_of[key]
        if self._suspects and not isinstance(result, Failure):
            self._suspects -= self._partitions_of(keys)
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
        operations = tuple([each for call in calls for each in call.operations])
        # Own keys can delay the other calls in this batch, and those that wait for its keys.
        home, is_single_attempt = (
            sender.trace.key,
            _is_mixed(calls) or bool(sender.own_keys and batch.keys),
        )
        try:
            results = iter(
                await batch.send(
                    lambda end: sender.send(
                        home, operations, end, is_single_attempt, sender.aborted
                    )
                )
            )
        except Exception:
            self._split_or_fail(batch, Failure())
            return
        _share_trace(calls)
        batch.end([tuple(islice(results, len(call.operations))) for call in calls])

    def _split_or_fail(self, batch: _Batch, failure: Failure) -> None:
        """Divide the calls of a failed commit, if one of them may be the cause."""
        calls, batch.calls = batch.calls, []
        may_succeed = isinstance(failure.value, NotDone) and len(calls) > 1
        if failure.check(Unavailable):  # the next commits would only lose more time
            self._suspects.update(*(self._partitions_of(each.own_keys) for each in calls))
            calls = [*calls, *self.withdraw(self.queues.waiting(batch.keys))]
            calls[0].trace.blame(calls[0].all_keys)
            may_succeed = isinstance(failure.value, Aborted)
        _share_trace(calls)
        if not may_succeed:
            for each in calls:
                each.end(failure)
            return
        aborted = failure.value if isinstance(failure.value, Aborted) else None
        for each in calls:
            each.aborted = aborted
        for part in self._divided(calls, aborted is not None):
            if len(part := [each for each in part if not each.done.called]) > 1:
                self._start(part, ())
            elif part:
                part[0].send_alone()

    def _divided(self, calls: list[_Call], is_aborted: bool) -> list[list[_Call]]:
        """Keep calls together if they are likely to succeed: hundreds alone would take too long."""
        if is_aborted:  # a partition is down, or else a key is locked
            partitions = [frozenset(self._partitions_of(each.own_keys)) for each in calls]
            own_keys = [each.own_keys for each in calls]
            return _grouped(calls, partitions if len({*partitions}) > 1 else own_keys)
        half = len(calls) // 2
        return [calls[:half], calls[half:]] if _is_mixed(calls) else [[each] for each in calls]


def _is_mixed(calls: Sequence[_Call]) -> bool:
    return any(each.own_keys != calls[0].own_keys for each in calls)


def _grouped(calls: list[_Call], labels: Sequence[object]) -> list[list[_Call]]:
    """Return commits whose calls have the same label, within the limits of a shared commit."""
    parts: list[list[_Call]] = []
    latest: dict[object, tuple[list[_Call], float]] = {}
    for call, label in zip(calls, labels, strict=True):
        part, share = latest.get(label, ([], inf))
        if share + call.share > 1:
            part, share = [], 0.0
            parts.append(part)
        part.append(call)
        latest[label] = part, share + call.share
    return parts


def home_of(operations: Sequence[Operation], conditions: Sequence[VersionCondition]) -> bytes:
    """Choose the key of the coordinating partition: a contended one, which is then never locked.

    It is the smallest of its kind, so that transactions on the same keys queue in one partition.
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


async def _no_probe(_: _Call) -> None:
    raise AssertionError("unreachable: each call counts as having one key")
