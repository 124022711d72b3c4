"""Writes that depend on more than their own key: batches, transactions, and all with ``held=``.

A lock fences a write with a condition on the lock's key. If all keys then have one hash tag, the
write is a `Batch`. Otherwise it is a `Transaction`. Its home is the partition of the write, because
only the changes there have their versions in the answer.

A transaction that only reads is sent as plain reads: `kvtwist.client.kv.atomic_reads`.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial
from typing import Any, Final

from twisted.internet.defer import Deferred, fail

from kvtwist.client.fanout.plain_reads import PlainRead
from kvtwist.client.fanout.rounds import PlainObserveKeys
from kvtwist.client.kv.atomic_reads import AtomicRead, record_of
from kvtwist.client.kv.hot_transactions import home_of
from kvtwist.client.kv.prefixes import stripped
from kvtwist.client.kv.single_attempt import ATTEMPT_PART, SingleAttempt
from kvtwist.client.kv.view import View
from kvtwist.client.operations import Condition, Operation, checked_batch
from kvtwist.client.records import BatchResult, Record, TransactionResult
from kvtwist.client.sending.request import Request
from kvtwist.client.sending.results import batch_error
from kvtwist.client.sending.retries import ATTEMPT_SECONDS, work_seconds
from kvtwist.client.sending.sessions import WriteAttempts
from kvtwist.client.sending.tracing import Trace
from kvtwist.core.ring import tag
from kvtwist.core.state import operations as log
from kvtwist.core.state.outcomes import Counted, Mismatch, without_large_values
from kvtwist.core.state.records import EXISTS
from kvtwist.core.state.steps import size_bytes
from kvtwist.errors import Refused
from kvtwist.wire import commands
from kvtwist.wire.amp.codec import Values
from kvtwist.wire.batches import check_tags

FIRST_ATTEMPT_PART: Final = 0.4
FIRST_ATTEMPT_SECONDS_MAX: Final = 2.0
"""Across partitions, attempts begin at that part of the timeout, up to this. Unlike a single entry,
their work is lost when they end, so short ones would make a busy cluster collapse."""


class Transaction:
    """Sends one batch or transaction.

    :ivar trace: gets the key that routes the request.
    :ivar deadline: that of a call which has begun earlier.
    """

    def __init__(self, view: View, trace: Trace, deadline: float | None = None) -> None:
        self.view = view
        self.trace = trace
        self.deadline = deadline

    def batch(
        self, operations: Sequence[Operation], when: Iterable[Condition], fence: Condition | None
    ) -> Deferred[tuple[BatchResult, ...]]:
        """Commit operations on keys with one hash tag. Only *fence* may have another one."""
        try:
            parts, conditions = self._checked("batch", operations, when, fence)
            keys = [part.key for part in (*parts, *conditions[0 if fence is None else 1 :])]
            check_tags(keys)
        except Refused as error:
            return fail(error)
        view, key = self.view, (keys or [conditions[0].key])[0]
        arguments = {"key": key, "conditions": conditions, "operations": parts}
        if fence is not None and tag(conditions[0].key) != tag(key):
            view.hot_transactions.send_waiting(keys)
            return stripped(view.prefix, self._send(arguments, self.deadline))
        request = view.runner.request(
            commands.Batch, arguments, view.timeout_seconds, self.deadline
        )
        self.trace.follow(request)
        return stripped(view.prefix, request)

    def transaction(
        self,
        operations: Sequence[Operation],
        when: Iterable[Condition],
        fence: Condition | None,
        fails_early: bool = False,
    ) -> Deferred[tuple[TransactionResult, ...]]:
        """Commit operations on any keys.

        :param fails_early: `ConditionsFailed` need not have all failures.
        """
        try:
            parts, conditions = self._checked("transaction", operations, when, fence)
        except Refused as error:
            return fail(error)
        self.trace.key = home = home_of(parts, conditions)
        arguments: Values = {"key": home, "conditions": conditions, "operations": parts}
        if fails_early:
            arguments["fails_early"] = True
        if {*map(type, parts)} <= {log.Get}:
            sending = self._begin_read(arguments)
        elif conditions or self.deadline is not None:
            # It cannot share a commit, but must not pass the calls that wait for one (rules 3 and 4
            # of `hot_transactions`).
            self.view.hot_transactions.send_waiting([each.key for each in (*parts, *conditions)])
            sending = self._write(arguments, home, parts, self.deadline, is_single_attempt=False)
        else:
            write, seconds = partial(self._write, arguments), self.view.timeout_seconds
            sending = self.view.hot_transactions.commit(parts, write, self.trace, seconds)
        return stripped(self.view.prefix, sending)

    def _checked(
        self,
        kind: str,
        operations: Sequence[Operation],
        when: Iterable[Condition],
        fence: Condition | None,
    ) -> tuple[tuple[log.Operation, ...], tuple[log.VersionCondition, ...]]:
        view, when = self.view, when if fence is None else (fence, *when)
        parts, conditions = checked_batch(operations, when, kind, view.prefix)
        self.trace.key = (parts or conditions)[0].key
        for each in parts if view.protected or fence else ():
            if isinstance(each, log.Get | log.Delete):
                continue
            if error := view.refusal([each.key], each.ttl_ms, fence and fence.key):
                raise error
        return parts, conditions

    def _begin_read(self, arguments: Values) -> Deferred[tuple[TransactionResult, ...]]:
        view, keys = self.view, [each.key for each in arguments["operations"]]
        if arguments["conditions"] or self.deadline is not None:
            return Deferred.fromCoroutine(self._read(arguments, keys, None))
        first = PlainObserveKeys(
            view.runner, self.trace, [*dict.fromkeys(keys)], view.timeout_seconds
        )
        return first.start(keys, partial(self._read, arguments, keys))

    async def _read(
        self, arguments: Values, keys: Sequence[bytes], first: PlainRead | None
    ) -> tuple[TransactionResult, ...]:
        conditions, deadline = arguments["conditions"], self.deadline
        now = self.view.runner.seconds() if first is None else first.began
        seconds = self.view.timeout_seconds if deadline is None else max(0.0, deadline - now)
        read = AtomicRead(self.view.runner, self.view.random, self.trace, first)
        found = await read.read(keys, [each.key for each in conditions], seconds)
        failures = []
        for index, condition in enumerate(conditions):
            version, value, *_ = found[condition.key]
            if condition.version != version and not (condition.version == EXISTS and version):
                failures.append(Mismatch(index, version, value))
        if failures:
            self.trace.name_key(conditions[failures[0].index].key)
            raise batch_error("transaction", arguments, without_large_values(tuple(failures)))
        return tuple([record_of(found[key]) for key in keys])

    def _write(
        self,
        arguments: Values,
        home: bytes,
        operations: Sequence[log.Operation],
        deadline: float | None,
        is_single_attempt: bool,
    ) -> Deferred[Any]:
        """Commit *operations*, which may include those of other calls with the same hot keys."""
        self.trace.key = home
        kind = SingleAttempt if is_single_attempt else Request
        sending = self._send(arguments | {"key": home, "operations": operations}, deadline, kind)
        return sending.addCallback(_without_new_versions, operations)

    def _send(
        self, arguments: Values, deadline: float | None, kind: type[Request] = Request
    ) -> Deferred[Any]:
        runner, seconds = self.view.runner, self.view.timeout_seconds
        end = runner.seconds() + seconds if deadline is None else deadline
        attempts = WriteAttempts(runner.sessions)
        request = kind(runner, commands.Transaction, arguments, end, seconds, attempts)
        conditions, operations = arguments["conditions"], arguments["operations"]
        key_count = len(conditions) + len(operations)
        request.work_seconds = work_seconds(key_count, size_bytes(conditions, operations))
        keys = [each.key for each in (*conditions, *operations)]
        if len({*map(tag, keys)}) > 1:
            request.all_keys = keys
            request.addBoth(runner.blocked.ended, request)
            first_seconds = min(FIRST_ATTEMPT_PART * seconds, FIRST_ATTEMPT_SECONDS_MAX)
            request.work_seconds += max(0.0, first_seconds - ATTEMPT_SECONDS)
        if kind is SingleAttempt:
            seconds_max = ATTEMPT_PART * (end - runner.seconds())
            request.work_seconds = min(request.work_seconds, seconds_max - ATTEMPT_SECONDS)
        self.trace.follow(request)
        return runner.run(request)


def _without_new_versions(
    results: Sequence[Any], operations: Sequence[log.Operation]
) -> tuple[TransactionResult, ...]:
    """Remove the new versions from the results, because most partitions assign them later."""
    plain: list[Any] = []  # as a `TransactionResult`, compiled code would turn True into 1
    written: set[bytes] = set()
    for operation, result in zip(operations, results, strict=True):
        if isinstance(operation, (log.Put, log.Increment)):
            written.add(operation.key)
        if isinstance(result, Counted):
            plain.append(result.number)
        elif isinstance(result, Record) and operation.key in written:
            plain.append(Record(result.value, 0))
        else:
            plain.append(None if isinstance(operation, log.Put) else result)
    return tuple(plain)
