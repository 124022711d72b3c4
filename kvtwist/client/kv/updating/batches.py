"""Lets one client's updates share a read and a commit (`kvtwist.runtime.group_commit`).

A batch reads the keys, calls each function with the results of those before, and commits all
changes together, on the versions read. After a conflict, its calls wait again.

1. **A call joins a batch before the read**, so even an exception rests on current records.
2. **A call that has ended is in no commit that is sent later.**
3. **A batch goes on without a function that stalls it.** Versions keep that safe.
4. **A function that uses a version gets stored records.** The batch ends before its call, which is
   the first of the next batch (`kvtwist.client.kv.updating.pending_records`).
5. **Calls whose keys merely overlap queue only for contended keys**: those on which writes have
   lately collided. Calls that only read a common key, such as a setting, run in parallel.
   A key is no longer contended when a batch with slow functions has only read it.
6. **While a node is busy, a call with little time left joins no commit.** It would end unknown.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from contextvars import copy_context
from functools import partial
from operator import attrgetter
from typing import Any, Final, NamedTuple

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvtwist.client.kv.updating.pending_records import PendingRecord, PendingVersion, VersionUse
from kvtwist.client.kv.updating.serial_commits import SerialCommits
from kvtwist.client.kv.updating.updates import CallEnded, Changes, Records, Update, Write
from kvtwist.client.operations import checked_ttl
from kvtwist.client.sending.tracing import Trace
from kvtwist.core.backoff import backoff
from kvtwist.core.state.commands import OPERATIONS_MAX
from kvtwist.core.state.steps import PARTS_MAX
from kvtwist.errors import ConditionsFailed, VersionMismatch
from kvtwist.runtime.group_commit import Batch, Call, GroupCommit, Timer

BATCH_KEYS_MAX: Final = 120
"""So many fit into a transaction of etcd."""
BATCH_BYTES_MAX: Final = 1 << 20
BATCH_SECONDS_MAX: Final = 0.1
"""A batch calls no further function when it has so many bytes to write, or has computed so long."""
READS_PER_COMMIT: Final = 5
"""At a busy node, a commit may take as long as so many reads."""
CONTENDED_SECONDS: Final = 5.0
CONTENDED_KEYS_MAX: Final = 4096
PAUSE_ATTEMPTS: Final = 8
"""The first pause after a conflict lasts up to as long as so many attempts; each later one four
times as long as the one before."""
PAUSE_SECONDS_MAX: Final = 1.5
PAUSE_PART_MAX: Final = 0.4
"""A pause takes at most this part of the time that is left, and a smaller part as the time runs
out. So the oldest calls try most often."""

_deadline: Final = attrgetter("deadline")


class _Call(Call):
    late_text = (
        "nothing was changed: the update was not sent within {:g} s, because the cluster or a "
        "function was slow. Raise timeout_seconds"
    )
    conflicts = 0
    sender: Trace | None = None  # of the call that has sent the requests of its batch

    def __init__(self, update: Update, now: float, serial: SerialCommits) -> None:
        prefix = update.view.prefix
        keys = frozenset([prefix + each for each in update.keys])
        super().__init__(keys, now, update.view.timeout_seconds)
        self.update = update
        self.serial = serial
        self.variables = copy_context()
        self.kind = type(update), update.guard, prefix
        self.share = max(1 / OPERATIONS_MAX, len(keys) / PARTS_MAX)

    async def probe(self) -> None:
        await self.update.read(self.update.keys, self.deadline, False)
        await self.update.commit({}, (), False, self.deadline)  # only checks its lock, if any

    def end(self, result: object) -> None:
        trace, batch = self.update.trace, self.batch
        if isinstance(result, Failure) and isinstance(batch, _Batch):
            view = self.update.view
            writes = [each for step in batch.steps if step.call is self for each in step.writes]
            keys = [view.prefix + each.key for each in writes]
            view.runner.running_commits.add(batch.commit_request(), keys)
        if self.sender is not None and self.sender is not trace:
            trace.share(self.sender)
        if isinstance(result, Failure):
            trace.blame(self.all_keys)
        super().end(result)

    def give_up(self, is_sent: bool = False) -> None:
        self.error = self.error or self.serial.error_of(self)
        super().give_up(is_sent)

    def wait_for_versions(self, steps: list[_Step]) -> None:
        """The *steps* before it in its batch commit without it (rule 4)."""
        prefix = self.update.view.prefix
        self.serial.note(self, [prefix + write.key for step in steps for write in step.writes])
        if len(steps) == 1:  # its own batch will likely end as soon, so take only one more call
            self.share = max(self.share, 1 - 1 / OPERATIONS_MAX)


class _Step(NamedTuple):
    """What the function of *call* has concluded."""

    call: _Call
    writes: list[Write]
    raised: Failure | None


def _step_of(call: _Call, answer: Changes | Failure) -> _Step:
    if isinstance(answer, Failure):
        call.update.trace.function_error = answer.value
        return _Step(call, [], answer)
    update = call.update
    writes = [Write(*each, update.ttl_seconds, update.needs_version) for each in answer.items()]
    return _Step(call, writes, None)


class _Batch(Batch[_Call]):
    """Calls the program's functions, which may be slow or be cancelled."""

    is_slow = False
    committer: Trace | None = None  # of the call that sends the commit
    steps: Sequence[_Step] = ()  # of the running commit
    _request: Deferred[Any] | None = None
    _asked: _Call | None = None
    _answer: Deferred[Changes | Failure | None] | None = None

    def has_ended_call(self) -> bool:
        return any(each.done.called for each in self.calls)

    def commit_request(self) -> Deferred[Any] | None:
        """Return the request of the commit. Its trace forgets it when that call ends."""
        if self.is_sent and self.committer is not None:
            self._request = self.committer.request or self._request
        return self._request

    def note_attempt(self, sender: Trace) -> None:
        """Note in each call that it is tried again, by the requests of *sender*."""
        for each in self.calls:
            each.sender, trace = sender, each.update.trace
            trace.attempts = max(trace.attempts, each.conflicts + 1)

    def notice_cancellation(self) -> None:
        if self._asked is not None and self._asked.done.called:
            self._answered(self._asked, None)
        elif self.running is not None and all(each.done.called for each in self.calls):
            self.running.cancel()

    def can_stall(self) -> bool:
        return True  # even with one key: on a lock in another partition, or in a pause

    def expire(self, now: float) -> bool:
        if (asked := self._asked) is None:
            return super().expire(now)
        # A function is running, so nothing is sent, and a late call ends as not done.
        others = [each for each in self.calls if each is not asked]
        for each in others:
            if now >= each.deadline:
                each.give_up()
        if self.delays([*others, *self.group.queues.waiting(self.keys)], now):
            if not others:  # its answer may still commit
                return True
            # Rule 3. When the function returns, `_answered` queues its call again, for a batch of
            # its own.
            asked.share = 1
            self._answered(asked, None)
        return False

    def shed_late_calls(self, read_seconds: float) -> None:
        """Fail the calls as not done whose time would likely end during the commit (rule 6)."""
        now, commit_seconds = self.group.seconds(), READS_PER_COMMIT * read_seconds
        for each in self.calls:
            is_late = each.deadline - now < min(commit_seconds, each.timeout_seconds / 2)
            if is_late and each.update.view.runner.is_any_node_busy:
                each.give_up()

    async def call_functions(self, records: Records) -> tuple[list[_Step], list[PendingVersion]]:
        """Returns the steps of the first calls, and a version for each of their writes."""
        versions: list[PendingVersion] = []
        steps: list[_Step] = []
        end_seconds, size_bytes = self.group.seconds() + BATCH_SECONDS_MAX, 0
        can_version = self.calls[0].update.can_version_each_write(records)
        needs_version, use = False, VersionUse()
        while len(steps) < len(self.calls) and size_bytes < BATCH_BYTES_MAX and not self.is_slow:
            call = self.calls[len(steps)]
            needs_version |= call.update.needs_version
            if versions and needs_version and not can_version:
                # A caller needs a version that this commit could not tell from those of the other
                # writes. So the call begins the next batch.
                break
            answer = None if call.done.called else await self._ask(call, records)
            self.is_slow = self.group.seconds() >= end_seconds
            if answer is None:
                # The call has ended, or its function stalls (rule 3). No other function has seen
                # its changes.
                self.calls = [each for each in self.calls if each is not call]
                continue
            if use.is_seen:  # rule 4
                call.wait_for_versions(steps)
                break
            steps.append(_step_of(call, answer))
            for write in steps[-1].writes:
                versions.append(pending := PendingVersion(use))
                record = write.record_after(records[write.key], pending.number)
                records[write.key] = record and PendingRecord.of(record, pending)
                size_bytes += len(write.key) + len(write.value or b"")
        return steps, versions

    async def _ask(self, call: _Call, records: Records) -> Changes | Failure | None:
        """``None`` if the batch goes on without *call*."""
        answers: list[Changes | Failure | None] = []
        self._asked, self.moved_at = call, self.group.seconds()
        waiting = self._answer = Deferred()
        waiting.addBoth(answers.append)
        asking = call.variables.copy().run(Deferred.fromCoroutine, call.update.changes(records))
        asking.addBoth(partial(self._answered, call))
        await waiting
        return answers[0]

    def _answered(self, call: _Call, answer: Changes | Failure | None) -> None:
        if call is self._asked:
            assert self._answer is not None
            self._asked = None
            self._answer.callback(answer)
        elif answer is not None and not call.done.called:  # too slow: the records are old
            self.group.enter(call)

    async def back_off(self, conflict: VersionMismatch, took_seconds: float) -> None:
        """Each attempt that fails delays the one that wins. So the pause is a multiple of the time
        that an attempt takes, which grows with the number of contenders and the latency of the
        disks.
        """
        now = self.moved_at = self.group.seconds()
        for each in self.calls:
            each.error, each.conflicts = conflict, each.conflicts + 1
            each.update.trace.note_failure(each.conflicts, None, None, conflict)
            if now >= each.last_start:
                each.give_up()
        if calls := [each for each in self.calls if not each.done.called]:
            oldest = min(calls, key=lambda each: each.last_start)
            part_left = 1 - (now - oldest.began) / oldest.timeout_seconds
            left_seconds = oldest.last_start - now
            seconds_max = min(PAUSE_PART_MAX * part_left * left_seconds, PAUSE_SECONDS_MAX)
            doublings = 2 * (oldest.conflicts - 1)
            seconds = backoff(doublings, PAUSE_ATTEMPTS * took_seconds, seconds_max)
            await oldest.update.view.runner.pause_up_to(seconds)


def _results(steps: list[_Step], records: Records, versions: Sequence[int]) -> Iterable[object]:
    """Give each call the records as its own change has left them."""
    version_of_next = iter(versions).__next__
    for call, writes, raised in steps:
        for write in writes:
            records[write.key] = write.record_after(records[write.key], version_of_next())
        yield raised or call.update.result(records)


class UpdateBatches(GroupCommit[_Call]):
    """The updates that one client has pending.

    :param warn: writes a subject and news to the client's log.
    """

    def __init__(self, timer: Timer, warn: Callable[[str, str], None]) -> None:
        super().__init__(timer, self._attempt, _Call.probe, BATCH_KEYS_MAX, _Batch)
        self._serial = SerialCommits(self.seconds, warn)
        self._committing: set[bytes] = set()
        self._contended_until: dict[bytes, float] = {}

    def update(self, update: Update) -> Deferred[Any]:
        checked_ttl(update.ttl_seconds)
        return self.run(_Call(update, self.seconds(), self._serial)).addBoth(update.trace.finish)

    def enter(self, call: _Call) -> None:
        keys: Any = call.all_keys  # as a whole, they name the queue of the calls with the same keys
        call.keys = [*keys] if len(keys) == 1 else [keys, *self._contended(keys)]
        super().enter(call)

    async def _attempt(self, batch: _Batch) -> None:
        """Read, call the functions, and commit, once.

        To return with calls in ``batch.calls`` is to retry them: `GroupCommit` queues them again,
        and their functions run again on a new read. That happens only when the commit was not sent
        or was refused. Other errors go to `GroupCommit._failed`, which retries only a `NotDone`. A
        retry after an unknown outcome could apply a change twice.
        """
        began, calls = batch.moved_at, batch.calls
        update = max(calls, key=_deadline).update  # the requests have its time
        batch.note_attempt(update.trace)
        is_retry = any(each.conflicts for each in calls)
        read = await batch.read(update.read(_keys_of(calls), batch.deadline, is_retry))
        batch.shed_late_calls(self.seconds() - began)
        steps, versions = await batch.call_functions(dict(read))
        if len(steps) < len(calls):
            # Calls have dropped out, or the batch has ended early (rule 4, or a limit). Their keys
            # leave the conditions, where they could only cause conflicts.
            batch.calls, unasked = batch.calls[: len(steps)], batch.calls[len(steps) :]
            self.put_back(unasked)
            read = {key: read[key] for key in _keys_of(batch.calls)}
        writes = [write for step in steps for write in step.writes]
        # Calls with one key always queue for it, so rule 5 has nothing to track.
        written = {update.view.prefix + each.key for each in writes} if len(read) > 1 else set()
        if batch.is_slow and len(update.keys) > 1:
            # Calls would wait for slow functions because of keys that those only read (rule 5).
            self._end_contention(sorted((self._contended_until.keys() & batch.keys) - written))
        batch.moved_at = self.seconds()
        # The functions took time, and the timer may not have run since. A late call can still end
        # as not done, but once its write is sent, its outcome would be unknown.
        for each in [c for c in batch.calls if writes and batch.moved_at >= c.deadline]:
            each.give_up()
        if not steps or batch.has_ended_call():  # rule 2
            # The writes of an ended call cannot just be left out: later functions have seen them.
            return
        if written and self._queue_for_contended(batch, written):
            return
        last = max(batch.calls, key=_deadline)
        has_result = any(step.raised is None for step in steps)
        batch.is_sent, batch.deadline = bool(writes), last.deadline
        batch.committer, batch.steps = last.update.trace, steps
        last.update.has_ended_call = batch.has_ended_call
        self._committing |= written
        try:
            # Also without writes: `commit` may have to check a lock, or that the reads hold
            # together.
            numbers = await last.update.commit(read, writes, has_result, last.deadline)
        except CallEnded:  # rule 2
            # The lock's guard was about to send the commit, perhaps again after its fence had
            # failed. Nothing is applied.
            return
        except VersionMismatch as error:
            # This is certain even after an attempt without an answer, because the session stores a
            # failed condition. So a call that ends during the pause is not done.
            batch.is_sent, conflict = False, error
        else:
            # *numbers* is empty if no caller needs a version.
            for pending, number in zip(versions, numbers, strict=False):
                pending.number = number
            batch.end(_results(steps, dict(read), [each.number for each in versions]))
            return
        finally:
            self._committing -= written
            batch.steps, last.update.has_ended_call = (), bool  # both are reference cycles
        self._note_conflict(batch, conflict, written)
        await batch.back_off(conflict, self.seconds() - began)
        # The conflict may have made a key contended, for which the calls must now queue.
        self._queue_for_contended(batch, written)

    def _note_conflict(self, batch: _Batch, conflict: VersionMismatch, written: set[bytes]) -> None:
        """The calls that have none of the changed keys neither pause nor get the error."""
        calls, waiting = batch.calls, self.queues.waiting(batch.keys)
        failures = conflict.failures if isinstance(conflict, ConditionsFailed) else ()
        changed = {calls[0].update.view.prefix + each.key for each in failures}
        self._note_contended(changed & written)
        affected = [each for each in calls if not changed.isdisjoint(each.all_keys)]
        if affected and any(changed.isdisjoint(each.all_keys) for each in (*calls, *waiting)):
            # Only these calls pause. A batch normally keeps its keys during the pause, which would
            # hold up the others.
            batch.calls = affected
            self.put_back([each for each in calls if each not in affected])
            self.release(batch)

    def _queue_for_contended(self, batch: _Batch, written: set[bytes]) -> bool:
        """Dissolve *batch* and return true, if it has not queued for a contended key (rule 5)."""
        queued = written.intersection([key for each in batch.calls for key in each.keys])
        self._note_contended(written & self._committing)
        if len(batch.calls) > 1:
            self._note_contended(queued)
        if not self._contended(written - queued):
            return False
        calls, batch.calls = batch.calls, []
        for each in calls:
            self.enter(each)
        return True

    def _end_contention(self, keys: list[bytes]) -> None:
        for key in keys:
            del self._contended_until[key]
        for each in self.withdraw(c for c in self.queues.waiting(keys) if len(c.all_keys) > 1):
            self.enter(each)

    def _contended(self, keys: Iterable[bytes]) -> list[bytes]:
        until, now = self._contended_until, self.seconds()
        return [key for key in sorted(until.keys() & keys) if until[key] > now]

    def _note_contended(self, keys: set[bytes]) -> None:
        if len(self._contended_until) > CONTENDED_KEYS_MAX:
            self._contended_until.clear()
        for key in keys:
            self._contended_until[key] = self.seconds() + CONTENDED_SECONDS


def _keys_of(calls: Iterable[_Call]) -> Collection[bytes]:
    return {key: None for each in calls for key in each.update.keys}
