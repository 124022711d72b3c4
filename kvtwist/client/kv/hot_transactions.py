"""Lets one client's transactions on the same hot keys share a commit.

Across logs, a key serves one transaction for every two commits. So while a transaction is in
flight, later ones wait in a `GroupCommit`, and are sent as one. Each operation sees those before
it, so the calls get the results that they would get one after the other.

1. **The calls of a queue have common keys in several logs**, one of which names the coordinator,
   and nearly the same deadline. A problem with these keys would fail each call alone too.
2. **No call waits for one with which it could not share.**
3. **Conditions and reads do not share.** They refer to versions, which only a commit assigns.
4. **Transactions that write are sent in the order of their calls**, if they have a common key. So
   one that does not join the calls that wait sends them first.
5. **A call's own keys fail no other call.** A commit whose calls have different ones is a
   `SingleAttempt`. If that is aborted, the calls whose own keys are locked are sent alone, and the
   others queue again. After `ABORTS_MAX` aborts that no own key explains, calls share an ordinary
   commit, and also its error.
6. **An outage delays only the first commits.** Calls with an own key in a partition that is down
   (`kvtwist.client.sending.outages`) move to a separate queue. They still share with each other,
   because the partition may be back, and separate commits would then run out of time.

Rule 4 does not hold for calls that move to a separate queue, are sent again, or wait for the write
of a call that has ended.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from itertools import islice
from math import inf
from typing import Any, Final, NamedTuple, TypeAlias
from zlib import crc32

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvtwist.client.kv.single_attempt import Aborted
from kvtwist.client.sending.runner import RequestRunner
from kvtwist.client.sending.tracing import Trace
from kvtwist.core.ring import tag
from kvtwist.core.state.operations import Get, Increment, Operation, VersionCondition
from kvtwist.core.state.steps import size_bytes
from kvtwist.errors import KeyLocked, KvtwistError, NotDone, Unavailable
from kvtwist.runtime.group_commit import Batch, Call, GroupCommit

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
    """What the calls of a shared commit have in common.

    :ivar step: the interval of `DEADLINE_STEP_SECONDS` that contains their deadlines.
    :ivar down: the partitions of their own keys that have seemed to be down.
    """

    keys: frozenset[bytes]
    home: bytes
    step: float
    down: frozenset[int] = frozenset()


class _Call(Call):
    late_text = (
        "nothing was changed: the transaction was not sent within {:g} s, because earlier ones "
        "with the same keys used up its time. Send fewer at once, raise timeout_seconds, or check "
        "kvcli status for an outage"
    )
    has_waited = is_split = has_met_lock = False
    aborts = 0
    queue: _Queue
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

    def _forget_request(self, result: object) -> object:
        self._request = None
        return result

    def send_alone(self, locked: Collection[bytes] = ()) -> None:
        """Send the call as a transaction of its own.

        If one of its keys is *locked*, that one coordinates, so the call waits without any lock.
        """
        home = min(self.own_keys.intersection(locked), default=self.home)
        self._request = self.send(home, self.operations, self.deadline, False)
        self._request.addBoth(self._forget_request).addBoth(self.end)

    def end(self, result: object) -> None:
        if self._request is not None:
            self._request.cancel()
        elif isinstance(result, Failure) and isinstance(batch := self.batch, _Batch):
            batch.group.running_commits.add(batch.request, [each.key for each in self.operations])
        super().end(result)


class _Batch(Batch[_Call]):
    group: HotTransactions
    request: Deferred[Any] | None = None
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

    def __init__(self, runner: RequestRunner) -> None:
        super().__init__(runner.links.timeouts, self._attempt, None, keys_max=1, batch_type=_Batch)
        self.pause = runner.links.pause
        self._maps, self._fetch_map = runner.leaders.maps, runner.topology
        self._pending: dict[bytes, int] = {}  # the number of calls with each key
        self._queue_of: dict[bytes, _Queue] = {}  # by rule 4, calls wait in one for each key
        self._outages, self._abandoned = runner.outages, runner.abandoned
        self.running_commits = runner.running_commits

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
        if may_share and self._abandoned.by_partition:  # rule 5: their aborts may need others
            may_share = self._abandoned.partitions_of(keys - hot) <= self._partitions_of(hot)
        # A write waits for a running commit that has its key from an ended call. For an own key,
        # the whole shared commit would wait.
        if may_share and self.running_commits.keys:
            may_share = not self.running_commits.writing(keys - hot)
        if may_share and not any(map(_needs_version, operations)):
            call = _Call(operations, send, trace, self.seconds(), seconds)
            queue = self._queue_for(call, hot)
            call.keys, call.all_keys, call.own_keys = [queue], [queue.home], keys - queue.keys
            call.queue, trace.key = queue, queue.home
            self.send_waiting(keys, but=queue)
            self._queue_of |= dict.fromkeys(keys, queue)
            self._separate_if_down(call)
            return self.run(call).addBoth(self._ended, keys)
        if self._queue_of:
            self.send_waiting(keys)
        return send(trace.key, operations, None, False).addBoth(self._ended, keys)

    def _separate_if_down(self, call: _Call) -> bool:
        """Apply rule 6 to a *call* that is not queued, and return whether its queue has changed."""
        queue, own = call.queue, call.own_keys
        if not own or (down := self._outages.find_down(own, beside=queue.keys)) <= queue.down:
            return False
        call.queue = queue._replace(down=queue.down | down)
        call.keys = [call.queue]
        return True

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
        # If all calls have the same keys, a lock would stop each of them alone too. An abort would
        # then gain nothing.
        batch.is_single_attempt = _own_keys_differ(calls) and any(
            each.aborts < ABORTS_MAX for each in calls
        )
        if batch.is_single_attempt and not await self._can_abort(sender):
            # Without an abort, one call's own key could fail the others (rule 5).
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

        def commit(deadline: float) -> Deferred[Any]:
            sending = sender.send(home, operations, deadline, batch.is_single_attempt)
            batch.request = sending
            if sender.is_split:  # one after the other, many parts would run out of time
                self.release(batch)
            return sending

        results = iter(await batch.send(commit))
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

    def _failed(self, batch: Batch[_Call], failure: Failure) -> None:
        """Retry the calls of a failed commit, if only some of them may be the cause.

        Only a commit that was certainly not done is retried: one that was refused, or `Aborted`.
        After an unknown outcome, all its calls get that error, because a retry could apply them
        twice.
        """
        sent = batch.calls
        # A refusal, such as `NotANumber` or `TooLarge`, may be the fault of one call.
        is_refused = len(sent) > 1 and failure.check(NotDone) and not failure.check(Unavailable)
        if is_refused and _own_keys_differ(sent):
            # They queue again in halves, so that the good calls still share. Alone, they would
            # commit one by one. `_send` does not let one half wait for the other.
            _share_trace(sent)
            for each in sent:
                each.is_split = each.has_waited = True
            super()._failed(batch, failure)
            return
        calls, batch.calls = sent, []
        if failure.check(Unavailable):  # the next commits would only lose more time
            # The waiting calls have the same hot keys and nearly the same deadline (rule 1), so
            # they are treated like those that were sent. `Aborted` is an `Unavailable` too.
            calls = [*sent, *self.withdraw(self.queues.waiting(batch.keys))]
            calls[0].trace.blame(calls[0].all_keys)
        _share_trace(calls)
        if isinstance(failure.value, Aborted):
            self._retry_aborted(batch, calls, self._find_locked(sent, failure.value.reason))
            return
        for each in _unfinished(calls):
            if is_refused:
                # All have the same keys, so the refusal may concern them all, as with a full disk.
                # Sent at once, they keep their order, and each gets its own result without rounds
                # of halving.
                each.send_alone()
            else:
                each.end(failure)

    def _retry_aborted(self, batch: Batch[_Call], calls: list[_Call], locked: set[bytes]) -> None:
        """Queue *calls* again, but send those alone whose own keys are *locked*."""
        alone = [each for each in calls if each.own_keys & locked]
        sharing = [each for each in calls if not each.own_keys & locked]
        separated = [*filter(self._separate_if_down, sharing)]
        for each in sharing:
            # An abort counts towards `ABORTS_MAX` only if no call leaves the queue. Otherwise the
            # cause may have left with that call.
            each.aborts += not (alone or separated)
            each.has_met_lock |= bool(locked)
        self.put_back(sharing)
        self.release(batch)
        for each in _unfinished(alone):
            each.send_alone(locked)

    def _find_locked(self, calls: list[_Call], error: KvtwistError | None) -> set[bytes]:
        """Return the own keys that may be locked, after the commit of *calls* has had *error*."""
        if not isinstance(error, KeyLocked):
            return set()
        own = {key for each in calls for key in each.own_keys}
        if not error.key_crc:  # a snapshot's hold on a range names no key
            return own
        locked = {key for key in own if crc32(key) == error.key_crc}
        # An error names only one key, and there is no time to find many in this way.
        return own if locked and calls[0].has_met_lock else locked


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
