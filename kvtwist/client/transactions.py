"""Writes that depend on more than their own key: batches, transactions, and all with ``held=``.

A lock fences a write with a condition on the lock's key. If all keys then have one hash tag, the
write is a `Batch`, which every release knows. Otherwise it is a `Transaction`. Its home is the
partition of the write, because only the changes there have their versions in the answer.

A transaction that only reads is none for the nodes: `kvtwist.client.atomic_reads`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, NoReturn

from twisted.internet.defer import Deferred, DeferredList, fail
from twisted.python.failure import Failure

from kvtwist.api.operations import Condition, Operation, checked_batch, checked_list
from kvtwist.api.records import BatchResult, Record, TransactionResult
from kvtwist.client.atomic_reads import AtomicReads, record_of
from kvtwist.client.prefixes import stripped
from kvtwist.client.results import batch_error
from kvtwist.client.sending.node_calls import NodeCalls
from kvtwist.client.sending.request import Request
from kvtwist.client.sending.retries import ATTEMPT_SECONDS, work_seconds
from kvtwist.client.sending.runner import RequestRunner
from kvtwist.client.sending.sessions import WriteAttempts
from kvtwist.core.cluster.cluster_version import FIRST_VERSION, SINCE, Support, blockers
from kvtwist.core.ring import tag
from kvtwist.core.state import operations as log
from kvtwist.core.state.outcomes import Counted, Mismatch, without_large_values
from kvtwist.core.state.records import EXISTS, KEEP_TTL
from kvtwist.core.state.steps import Begin, size_bytes
from kvtwist.core.text import quoted
from kvtwist.errors import OutcomeUnknown, Refused, Unavailable, UnknownCommand
from kvtwist.recipes.held import HeldLock, check_held
from kvtwist.wire import commands
from kvtwist.wire.amp.codec import Values
from kvtwist.wire.batches import check_tags

FIRST_ATTEMPT_PART: Final = 0.4
FIRST_ATTEMPT_SECONDS_MAX: Final = 2.0
"""Across partitions, attempts begin at that part of the timeout, up to this. Unlike a single entry,
their work is lost when they end, so short ones would make a busy cluster collapse."""


@dataclass(frozen=True, slots=True)
class Transactions:
    """Sends them for one client. A *deadline* is that of a call that has begun earlier.

    :ivar locks: the whole keys of the locks that the client holds.
    """

    runner: RequestRunner
    calls: NodeCalls
    reads: AtomicReads
    timeout_seconds: float
    locks: Collection[bytes]
    prefix: bytes = b""

    def batch(
        self,
        operations: Sequence[Operation],
        when: Iterable[Condition],
        held: HeldLock | None,
        deadline: float | None = None,
    ) -> Deferred[tuple[BatchResult, ...]]:
        return self._fenced(held, when, partial(self._batch, operations, deadline))

    def write_held(
        self, held: HeldLock, operation: Operation, *when: Condition, deadline: float | None = None
    ) -> Deferred[Any]:
        """The result of *operation*, as in a batch."""
        return self.batch((operation,), when, held, deadline).addCallback(lambda each: each[0])

    def transaction(
        self,
        operations: Sequence[Operation],
        when: Iterable[Condition],
        held: HeldLock | None,
        deadline: float | None = None,
        fails_early: bool = False,
    ) -> Deferred[tuple[TransactionResult, ...]]:
        """:param fails_early: `ConditionsFailed` need not have all failures."""
        return self._fenced(
            held, when, partial(self._transaction, operations, deadline, fails_early)
        )

    def _fenced(
        self,
        held: HeldLock | None,
        when: Iterable[Condition],
        send: Callable[[Iterable[Condition], Condition | None], Deferred[Any]],
    ) -> Deferred[Any]:
        if held is None:
            return stripped(self.prefix, send(when, None))
        check_held(held)
        return stripped(self.prefix, held.guard(partial(send, checked_list("when", when))))

    def _checked(
        self,
        kind: str,
        operations: Sequence[Operation],
        when: Iterable[Condition],
        fence: Condition | None,
    ) -> tuple[tuple[log.Operation, ...], tuple[log.VersionCondition, ...]]:
        when = when if fence is None else (fence, *when)
        parts, conditions = checked_batch(operations, when, kind, self.prefix)
        for each in parts if self.locks or fence else ():
            is_lock = each.key in self.locks or (fence is not None and each.key == fence.key)
            if is_lock and getattr(each, "ttl_ms", None) in (0, KEEP_TTL):
                raise endless_lock(each.key.removeprefix(self.prefix))
        return parts, conditions

    def _transaction(
        self,
        operations: Sequence[Operation],
        deadline: float | None,
        fails_early: bool,
        when: Iterable[Condition],
        fence: Condition | None,
    ) -> Deferred[tuple[TransactionResult, ...]]:
        try:
            parts, conditions = self._checked("transaction", operations, when, fence)
        except Refused as error:
            return fail(error)
        home = _home(parts, conditions)
        arguments: Values = {"key": home, "conditions": conditions, "operations": parts}
        if fails_early:
            arguments["fails_early"] = True
        if all(isinstance(each, log.Get) for each in parts):
            return Deferred.fromCoroutine(self._read(arguments, deadline))
        return self._send(arguments, deadline).addCallback(_without_new_versions, parts)

    async def _read(
        self, arguments: Values, deadline: float | None
    ) -> tuple[TransactionResult, ...]:
        conditions, now = arguments["conditions"], self.runner.seconds()
        keys = [each.key for each in arguments["operations"]]
        seconds = self.timeout_seconds if deadline is None else max(0.0, deadline - now)
        try:
            found = await self.reads.read(keys, [each.key for each in conditions], seconds)
        except UnknownCommand:
            return tuple(await self._send(arguments, now + seconds).addErrback(_nothing_changed))
        failures = []
        for index, condition in enumerate(conditions):
            version, value, *_ = found[condition.key]
            if condition.version != version and not (condition.version == EXISTS and version):
                failures.append(Mismatch(index, version, value))
        if failures:
            raise batch_error("transaction", arguments, without_large_values(tuple(failures)))
        return tuple([record_of(found[key]) for key in keys])

    def _batch(
        self,
        operations: Sequence[Operation],
        deadline: float | None,
        when: Iterable[Condition],
        fence: Condition | None,
    ) -> Deferred[tuple[BatchResult, ...]]:
        try:
            parts, conditions = self._checked("batch", operations, when, fence)
            keys = [part.key for part in (*parts, *conditions[0 if fence is None else 1 :])]
            check_tags(keys)
        except Refused as error:
            return fail(error)
        key = (keys or [conditions[0].key])[0]
        arguments = {"key": key, "conditions": conditions, "operations": parts}
        if fence is not None and tag(conditions[0].key) != tag(key):
            return self._send(arguments, deadline)
        return self.runner.request(commands.Batch, arguments, self.timeout_seconds, deadline)

    def _send(self, arguments: Values, deadline: float | None) -> Deferred[Any]:
        runner, seconds = self.runner, self.timeout_seconds
        end = runner.seconds() + seconds if deadline is None else deadline
        attempts = WriteAttempts(runner.sessions)
        request = Request(runner, commands.Transaction, arguments, end, seconds, attempts)
        conditions, operations = arguments["conditions"], arguments["operations"]
        key_count = len(conditions) + len(operations)
        request.work_seconds = work_seconds(key_count, size_bytes(conditions, operations))
        if len({tag(each.key) for each in (*conditions, *operations)}) > 1:
            first_seconds = min(FIRST_ATTEMPT_PART * seconds, FIRST_ATTEMPT_SECONDS_MAX)
            request.work_seconds += max(0.0, first_seconds - ATTEMPT_SECONDS)
        return runner.run(request).addErrback(self._explain, end)

    def _explain(self, failure: Failure, deadline: float) -> Deferred[Any]:
        failure.trap(UnknownCommand)
        return Deferred.fromCoroutine(self._name_old_members(deadline))

    async def _name_old_members(self, deadline: float) -> NoReturn:
        """A node of an old release cannot say why it refuses, so ask each member what it runs."""
        members = (await self.runner.topology(deadline - self.runner.seconds(), True)).members
        asking = [self.calls.ask(m.address, commands.Status, {}, ATTEMPT_SECONDS) for m in members]
        answers = await DeferredList(map(Deferred.fromCoroutine, asking), consumeErrors=True)
        supports = {
            member.name: _support(status) if has_answered else None
            for member, (has_answered, status) in zip(members, answers, strict=True)
        }
        what = f"this request needs cluster version {SINCE[Begin]}"
        if why := blockers(SINCE[Begin], supports):
            raise Refused(f"{what}: {why}")
        raise Unavailable(f"{what}, and has reached a node just before its upgrade: try again")


def endless_lock(key: bytes | str) -> Refused:
    """The error of a holder's write to its own lock, if that has no TTL."""
    return Refused(
        f"this client holds and renews {quoted(key)}: the write would lose it, and could block it "
        "for ever. Use another key, or set_value of an election"
    )


def _home(operations: Sequence[log.Operation], conditions: Sequence[log.VersionCondition]) -> bytes:
    """The key that is most likely contended, because the keys at home are never locked.

    It is the smallest of its kind, so that transactions on the same keys queue in one partition.
    """
    counted = [each.key for each in operations if isinstance(each, log.Increment)]
    written = [each.key for each in operations if not isinstance(each, log.Get)]
    return min(counted or written or [each.key for each in (*operations, *conditions)])


def _nothing_changed(failure: Failure) -> NoReturn:
    """A transaction that only reads is not done, whatever became of it."""
    failure.trap(OutcomeUnknown)
    raise Unavailable(
        "the transaction, which only reads, got no answer in time: a partition of its keys may "
        "have no quorum"
    ) from failure.value


def _support(status: Values) -> Support:
    supported = status["cluster_version_supported"] or FIRST_VERSION
    return Support(supported, status["cluster_version_max"] or 0)


def _without_new_versions(
    results: Sequence[BatchResult], operations: Sequence[log.Operation]
) -> tuple[TransactionResult, ...]:
    """Most partitions assign them after the answer. No result should depend on where a key is."""
    plain: list[TransactionResult] = []
    written: set[bytes] = set()
    for operation, result in zip(operations, results, strict=True):
        if isinstance(operation, log.Put | log.Increment):
            written.add(operation.key)
        if isinstance(result, Counted):
            plain.append(result.number)
        elif isinstance(result, Record) and operation.key in written:
            plain.append(Record(result.value, 0))
        else:
            plain.append(None if isinstance(operation, log.Put) else result)
    return tuple(plain)
