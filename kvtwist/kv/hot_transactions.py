"""Lets one client's transactions on the same keys share a commit.

Across logs, a key serves one transaction for every two commits. So while a transaction is in
flight, later ones wait in a `GroupCommit`, and are sent as one. Each operation sees those before
it, so the calls get the results that they would get one after the other.

1. **Only calls with the same fate share.** They have the same keys, the same coordinator, and
   nearly the same deadline. So a dead partition or a locked key would fail each of them alone too.
2. **No call waits for one with which it could not share.**
3. **Conditions and reads do not share.** They refer to versions, which only a commit assigns.
4. **Transactions that write are sent in the order of their calls**, if they have a common key. So
   one that does not join the calls that wait sends them first.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from itertools import islice
from math import inf
from typing import Any, Final, TypeAlias

from twisted.internet.defer import Deferred, DeferredList
from twisted.python.failure import Failure

from kvtwist.concurrency.group_commit import Batch, Call, GroupCommit
from kvtwist.core.ring import tag
from kvtwist.core.state.operations import Get, Operation
from kvtwist.core.state.steps import size_bytes
from kvtwist.errors import NotDone, Unavailable
from kvtwist.kv.sending.runner import RequestRunner
from kvtwist.kv.sending.tracing import Trace

OPERATIONS_MAX: Final = 256
BYTES_MAX: Final = 1 << 20
"""The limits of a shared commit."""
DEADLINE_STEP_SECONDS: Final = 0.05
"""Calls share only if their deadlines are in the same step of this length."""
TIMEOUT_SECONDS_MIN: Final = 1.0
"""A step would be too large a part of a shorter timeout."""

Send: TypeAlias = Callable[[Sequence[Operation], float | None], Deferred[Any]]
"""Commits operations by a deadline, and returns their results."""
_Queue: TypeAlias = tuple[frozenset[bytes], bytes, float]
"""What the calls of a shared commit have in common: keys, coordinator, and step of the deadline."""


class _Call(Call):
    late_text = (
        "nothing was changed: the transaction was not sent within {:g} s, because earlier ones "
        "with the same keys used up its time. Send fewer at once, raise timeout_seconds, or check "
        "kvcli status for an outage"
    )
    has_waited = False

    def __init__(
        self, operations: Sequence[Operation], send: Send, trace: Trace, now: float, seconds: float
    ) -> None:
        # Naming one key avoids a probe. None is needed, since a batch's calls have the same keys.
        super().__init__([trace.key], now, seconds)
        self.last_start = inf  # the batch ahead ends at the same time, with a better error
        self.operations = operations
        self.send = send
        self.trace = trace
        self.share = max(len(operations) / OPERATIONS_MAX, size_bytes((), operations) / BYTES_MAX)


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
        self._pending: dict[frozenset[bytes], int] = {}  # the number of calls, by their keys
        self._queue_of: dict[bytes, _Queue] = {}  # by rule 4, calls wait in one for each key

    def commit(
        self, operations: Sequence[Operation], send: Send, trace: Trace, seconds: float
    ) -> Deferred[Any]:
        """Commit *operations*, whose coordinator is at the key of *trace*.

        The only transaction on its keys bypasses the queues, which cost time.
        """
        keys = frozenset([each.key for each in operations])
        if keys not in self._pending:
            self._pending[keys] = 1
            if self._queue_of:
                self.send_waiting(keys)
            return send(operations, None).addBoth(self._ended, keys)
        may_share = seconds >= TIMEOUT_SECONDS_MIN and not any(map(_needs_version, operations))
        if not (may_share and self._takes_locks(keys)):
            self.send_waiting(keys)
            return send(operations, None)
        call = _Call(operations, send, trace, self.seconds(), seconds)
        step = call.deadline // DEADLINE_STEP_SECONDS if seconds < inf else inf
        call.keys = [queue := (keys, trace.key, step)]
        self._pending[keys] += 1
        if self._queue_of.get(trace.key) != queue:
            self.send_waiting(keys)
            self._queue_of |= dict.fromkeys(keys, queue)
        return self.run(call).addBoth(self._ended, keys)

    def send_waiting(self, keys: Collection[bytes]) -> None:
        """Send all calls that wait and have one of *keys*, because another transaction follows.

        A call can fail at once, and its caller can then make further ones wait.
        """
        while common := [key for key in keys if key in self._queue_of]:
            queue = self._close_queue(min(common))
            while waiting := self.queues.waiting([queue]):
                waiting[0].has_waited = True
                if (ahead := self.queues.holders.get(queue)) and ahead.batch:
                    self.release(ahead.batch)
                else:
                    self._take(queue)

    def _close_queue(self, key: bytes) -> _Queue:
        """Forget the queue in which calls with *key* may wait, and return it."""
        queue = self._queue_of[key]
        for each in queue[0]:
            del self._queue_of[each]
        return queue

    def _ended(self, result: Any, keys: frozenset[bytes]) -> Any:
        if left := self._pending.pop(keys) - 1:
            self._pending[keys] = left
        elif self._queue_of and (queue := self._queue_of.get(min(keys))) and queue[0] == keys:
            self._close_queue(min(keys))
        return result

    def _takes_locks(self, keys: frozenset[bytes]) -> bool:
        """Whether the keys may be in several logs. Otherwise the nodes batch such transactions."""
        known = self._maps.current
        if known is None:
            return len({*map(tag, keys)}) > 1
        if known.is_shared or not known.settings.durable:
            return False
        return len({*map(known.partition_of, keys)}) > 1

    async def _attempt(self, batch: _Batch) -> None:
        calls, sender = batch.calls, batch.calls[0]
        if len(calls) == 1 and not sender.has_waited:
            # It waits until the end of this turn, in which the callers of the last commit return.
            sender.has_waited, batch.calls = True, []
            self.put_back(calls)
            await self.pause(0)
            return
        operations = tuple([each for call in calls for each in call.operations])
        try:
            results = iter(await batch.send(lambda deadline: sender.send(operations, deadline)))
        except Unavailable:  # no single call is the cause, so each would fail alone too
            failure, sharing = Failure(), [*calls, *self.withdraw(self.queues.waiting(batch.keys))]
            sender.trace.blame(sender.all_keys)
            _share_trace(sharing)
            for each in sharing:
                each.end(failure)
            return
        except Exception as error:
            _share_trace(calls)
            if len(calls) == 1 or not isinstance(error, NotDone):
                raise
            await _send_apart(calls)
            return
        _share_trace(calls)
        batch.end([tuple(islice(results, len(call.operations))) for call in calls])


def _send_apart(calls: Sequence[_Call]) -> Deferred[Any]:
    """Send the calls of a refused commit as if they had not shared it: all at once, in order."""
    left = (each for each in calls if not each.done.called)
    return DeferredList([e.send(e.operations, e.deadline).addBoth(e.end) for e in left])


def _needs_version(operation: Operation) -> bool:
    return isinstance(operation, Get) or getattr(operation, "version", None) is not None


def _share_trace(calls: Sequence[_Call]) -> None:
    """Give all calls the attempts of the first, which has sent their request."""
    for each in calls[1:]:
        each.trace.share(calls[0].trace)


async def _no_probe(_: _Call) -> None:
    raise AssertionError("unreachable: each call counts as having one key")
