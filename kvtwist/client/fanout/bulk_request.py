"""One `get_many`, `put_many` or `delete_many`: its boxes, its places in sessions, and its results.

A key that is too large for a box or an answer, or is locked, becomes a request of its own.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Coroutine, Mapping, Sequence
from dataclasses import replace
from itertools import accumulate
from typing import Any, Final, Generic, TypeVar

from twisted.internet.defer import Deferred
from twisted.protocols import amp

from kvtwist.client.connections.route import Route
from kvtwist.client.fanout.plain_reads import PlainRead, partition_of_fewest
from kvtwist.client.fanout.scatter import Part, Scatter
from kvtwist.client.sending import results
from kvtwist.client.sending.clearance import Obstacle, obstacle_to, too_late
from kvtwist.client.sending.error_chains import raise_from
from kvtwist.client.sending.request import Request
from kvtwist.client.sending.retries import work_seconds
from kvtwist.client.sending.runner import RequestRunner
from kvtwist.client.sending.sessions import WriteAttempts
from kvtwist.client.sending.tracing import Trace
from kvtwist.client.sending.window import weight_of
from kvtwist.core.text import excerpt
from kvtwist.errors import (
    KeyLocked,
    KvtwistError,
    ManyFailed,
    NotSent,
    OutcomeUnknown,
    Overloaded,
    VersionMismatch,
)
from kvtwist.runtime.semaphore import Semaphore
from kvtwist.wire import commands
from kvtwist.wire.amp.codec import Values
from kvtwist.wire.codecs.error_codec import unpack_error
from kvtwist.wire.retry_policy import is_retryable

BOX_BYTES_MAX: Final = 1 << 20
"""The keys and values of one box."""
BOX_KEYS_MAX: Final = 1000
"""The keys of one box. The limit must not exceed `ANSWERS_MAX`, the room in a session."""
LARGE_READS_MAX: Final = 16
"""So many values that did not fit into an answer are read at once from each node. With more, the
answers queue on a slow link, and time out."""
_READ_SECONDS: Final = work_seconds(0, commands.ANSWER_BYTES_MAX)
"""The work of any box of reads, because the size of its answer is unknown."""

_KINDS: Final[dict[Any, tuple[type[amp.Command], Callable[[Values], Sequence[Any]]]]] = {
    commands.GetMany: (commands.Get, results.records),
    commands.PutMany: (commands.Put, results.versions),
    commands.AddMany: (commands.CompareAndSet, results.versions),
    commands.DeleteMany: (commands.Delete, results.deletions),
}
"""The command for one key, and what reads the results in an answer, or raises `ValueError`."""

_Key = TypeVar("_Key")


class BulkRequest(Scatter, Generic[_Key]):
    """A call that reads or writes many keys, each on its own.

    :param names: the keys as the caller has passed them, without duplicates.
    :param columns: the same keys as bytes and, for a put, the values.
    :param common: the arguments that are the same for all keys.
    :param deadline: if this is a part of a call that has begun earlier.
    """

    def __init__(
        self,
        runner: RequestRunner,
        trace: Trace,
        command: type[amp.Command],
        names: Sequence[_Key],
        columns: tuple[Sequence[bytes], ...],
        common: Values,
        timeout_seconds: float,
        deadline: float | None = None,
    ) -> None:
        deadline = runner.seconds() + timeout_seconds if deadline is None else deadline
        super().__init__(runner, trace, command, columns[0], deadline)
        self.is_stale = common.get("consistency") == commands.STALE
        self._single, self._results_of = _KINDS[command]
        self._is_write = command in commands.WRITES
        self._names = names
        self._columns = columns
        self._common = common
        self._timeout_seconds = timeout_seconds
        self._size_bytes = sum(sum(map(len, column)) for column in columns)
        self._results: dict[int, Any] = {}
        self._final_errors: dict[int, KvtwistError] = {}
        self._writes: dict[int, WriteAttempts] = {}
        self._waited_for_abort: set[int] = set()
        self._large_reads: dict[Route, Semaphore] = {}

    async def outcome(self) -> dict[_Key, Any]:
        """Run the call, and return the results in the order of the caller's keys.

        A write first waits for the shared commits that still write its keys. Then all keys are
        sent, and the places in sessions are freed. Each key without a result gets its own error.

        :raises ManyFailed: when a key has an error. The exception also has the other keys' results.
        """
        commits, seconds = self.runner.running_commits, self.deadline - self.runner.seconds()
        try:
            if self._is_write and commits.keys:
                # The write of a call that has ended must not be applied after this newer write.
                await commits.wait(self.keys, seconds)
            await self.run()
        except NotSent as error:
            # The wait for those commits has timed out, so no key was sent.
            self.last_errors = dict.fromkeys(range(len(self.keys)), error)
        finally:
            # Also after a cancellation: a seq that never ends would block its session. This reports
            # the writes without an answer as abandoned.
            for attempts in [*self._writes.values()]:
                attempts.end()
        names, done = self._names, self._results
        found = {name: done[at] for at, name in enumerate(names) if at in done}
        if len(done) == len(names):
            return found
        errors = self.named({at: self._error(at) for at in range(len(names)) if at not in done})
        raise many_failed(found, {names[at]: error for at, error in errors.items()})

    def _error(self, index: int) -> KvtwistError:
        if error := self._final_errors.get(index):
            return self.runner.links.mark(error)
        return self.runner.final_error(
            self.last_errors.get(index), self._timeout_seconds, self._writes.get(index)
        )

    def is_apart(self, part: Part) -> bool:
        """Reads return to their node's queue: each box more can be a full answer more."""
        return super().is_apart(part) if self._is_write else part.partition.is_doubtful

    def is_unknown(self, index: int) -> bool:
        return index in self._writes and self._writes[index].is_unknown

    def fill(self, parts: list[Part], is_probe: bool) -> list[Part]:
        """Each partition gets a share of the box, so that none uses up the room in its session."""
        chosen = sorted(parts, key=lambda each: len(each.indexes))
        parts.clear()
        box, room, room_bytes = [], 1 if is_probe else BOX_KEYS_MAX, BOX_BYTES_MAX
        for position, rest in enumerate(chosen):
            count = -(-room // (len(chosen) - position))
            if self._size_bytes > BOX_BYTES_MAX:
                for index in rest.indexes[:count]:
                    if self._size_of(index) > BOX_BYTES_MAX:
                        rest.indexes.remove(index)
                        self.begin(self._send_single(index))
                sums = [0, *accumulate(map(self._size_of, rest.indexes[:count]))]
                count = bisect_right(sums, room_bytes) - 1
                room_bytes -= sums[count]
            part = replace(rest, indexes=rest.indexes[:count])
            del rest.indexes[:count]
            if part.indexes:
                if not self._has_seqs(part, rest):
                    continue
                box.append(part)
                room -= len(part.indexes)
            if rest.indexes:
                parts.append(rest)
        return box

    def _size_of(self, index: int) -> int:
        return sum([len(column[index]) for column in self._columns])

    def _has_seqs(self, part: Part, rest: Part) -> bool:
        """Reserve a seq for each write of *part*, and return whether *part* can be sent now.

        Reads, writes without a session, and retries that kept their seqs need nothing. If the
        session must be opened or is full, a task waits for the seqs, and then queues both parts
        again.

        :param rest: the keys of the same partition that are not in this box. They wait with *part*.
        """
        sessions, writes = self.runner.sessions, self._writes
        if not (self._is_write and sessions.are_used_for(self._single)):
            return True
        missing = [at for at in part.indexes if at not in writes or not writes[at].request_id()]
        if not missing:
            return True
        # Replace an unusable session now, and not in `clear_for_sending`: a box that had to be
        # packed again would fall behind the boxes of later calls.
        partition = part.partition
        sessions.forget_unusable(partition.number, partition.route.connection, self.deadline)

        async def reserve() -> None:
            number, key = partition.number, self.keys[missing[0]]
            session, first = await sessions.reserve(number, key, len(missing), self.deadline)
            for seq, index in enumerate(missing, first):
                writes[index] = WriteAttempts(sessions, session, seq)

        async def queue_later() -> None:
            try:
                await reserving
            except KvtwistError as error:
                # The other keys need the same session, so the failure counts for them too.
                both = replace(part, indexes=part.indexes + rest.indexes)
                errors = dict.fromkeys(both.indexes, error)
            else:  # as two, because keys that have seqs must never wait for more
                self.queue([part, rest])
                return
            await self.retry(both, errors)

        reserving = Deferred.fromCoroutine(reserve())
        # If the session is open and has room, the coroutine has already succeeded.
        if reserving.called and reserving.result is None:
            return True
        self.begin(queue_later())
        return False

    def pack(self, indexes: list[int], is_apart: bool) -> tuple[Values, int, float]:
        columns = [[*map(column.__getitem__, indexes)] for column in self._columns]
        arguments: Values = dict(zip(("keys", "values"), columns, strict=False)) | self._common
        if self._writes:
            ids = [self._writes[index].request_id() or b"" for index in indexes]
            arguments["request_ids"] = b"".join(ids)
        size_bytes = sum(map(len, arguments.get("values", ())))
        work = max(work_seconds(len(indexes), size_bytes), 0.0 if self._is_write else _READ_SECONDS)
        return arguments, weight_of(len(indexes), size_bytes), work

    def clear_for_sending(self, box: list[Part], route: Route) -> bool:
        """Return whether *box* may be sent on *route* now. Otherwise queue its keys again.

        Reads may always be sent. A box of writes is held back if any of them has an obstacle.
        """
        if not self._is_write:
            return True
        # A list, so that every write is asked, and not only those up to the first obstacle.
        if not all([self._clear_part(part, route) for part in box]):  # noqa: C419
            # The packed arguments have old request ids or removed keys, so pack the box again.
            self.queue([part for part in box if part.indexes])
            return False
        # From now on, a write that ends without an answer counts as abandoned.
        for part in box if self._writes else ():
            for index in part.indexes:
                self._writes[index].note_attempt(self._single, {"key": self.keys[index]})
        return True

    def _clear_part(self, part: Part, route: Route) -> bool:
        """Return whether no write has an obstacle. Those that must wait or fail leave *part*."""
        runner, now, is_clear = self.runner, self.runner.seconds(), True
        sessionless, indexes = WriteAttempts(runner.sessions), [*part.indexes]
        part.indexes.clear()
        for index in indexes:
            obstacle = obstacle_to(
                self._writes.get(index, sessionless),
                self._single,
                {"key": self.keys[index]},
                index in self._waited_for_abort,
                runner.abandoned,
                route,
                now,
                self.deadline,
            )
            is_clear = is_clear and obstacle is None
            if obstacle is None or obstacle is Obstacle.OLD_SESSION:
                part.indexes.append(index)
            elif obstacle is Obstacle.TOO_LATE:
                self._writes.pop(index).leave_session()
                self.last_errors.setdefault(index, too_late())
            else:
                self.begin(self._queue_after_aborts(index, replace(part, indexes=[index])))
        return is_clear

    async def _queue_after_aborts(self, index: int, part: Part) -> None:
        waiting = self.runner.abandoned.wait(self.keys[index], self.deadline)
        self._waited_for_abort.add(index)
        if index in self._writes:
            self._writes[index].leave_session()
        try:
            await waiting
        except KvtwistError as error:
            self.last_errors[index] = error
        else:
            self.queue([part])

    def unpack(self, indexes: list[int], answer: Values) -> Mapping[int, KvtwistError]:
        """Store the results of a box's *answer*, and return the errors of its keys by index.

        In order: reject a malformed answer, learn the leaders, separate results from errors, read
        alone each value that did not fit, and free the seqs of the writes that have succeeded.

        :raises OutcomeUnknown: if the answer to writes is malformed.
        """
        packed = answer["errors"]
        try:
            found = self._results_of(answer)
            if not len(indexes) == len(found) == len(found if packed is None else packed):
                raise ValueError("the numbers of keys and results in the answer differ")
        except ValueError as error:
            # No result can be matched to its key. Writes may have been applied, but reads can
            # simply be repeated.
            if self._is_write:
                raise_from(OutcomeUnknown(str(error)), error)
            self._read_alone(indexes)
            return {}
        for index, leader in zip(indexes, answer["answered_by"] or (), strict=False):
            # Only a key that the node has forwarded names its leader.
            if leader:
                name = leader.decode(errors="replace")
                self.runner.set_leader(self.keys[index], name, self.is_stale)
        self._results.update(zip(indexes, found, strict=True))
        pairs = zip(indexes, packed or (), strict=False)
        errors = {index: unpack_error(each) for index, each in pairs if each is not None}
        for index, key_error in [*errors.items()]:
            # A failed key has only a placeholder among the results.
            del self._results[index]
            if isinstance(key_error, Overloaded) and not (key_error.setting or self._is_write):
                # For a read, `Overloaded` without a setting means that the answer was full.
                del errors[index]
                self._read_alone((index,))
        for index in indexes if self._writes else ():
            # A failed write keeps its seq, so that a retry cannot apply it twice.
            if index not in errors:
                self._writes.pop(index).succeed()
        return errors

    def may_retry(self, index: int, error: KvtwistError) -> bool:
        attempts = self._writes.get(index)
        try:
            if attempts is not None:
                attempts.classify_error(self.command, error)
            elif not is_retryable(self.command, error):
                self._final_errors[index] = error
                return False
        except KvtwistError as final:
            self._final_errors[index] = final.with_traceback(None)
            self._writes.pop(index).end()
            return False
        if isinstance(error, KeyLocked):
            self.begin(self._send_single(index, error))
        return not isinstance(error, KeyLocked)

    def _read_alone(self, indexes: Sequence[int]) -> None:
        async def read(index: int, turns: Semaphore) -> None:
            await turns.acquire()
            await self._send_single(index)  # if this raises, the call is over
            turns.release()

        for index in indexes:
            route = self.runner.leaders.locate(self.keys[index]).route
            self.begin(read(index, self._large_reads.setdefault(route, Semaphore(LARGE_READS_MAX))))

    async def _send_single(self, index: int, locked: KeyLocked | None = None) -> None:
        runner, attempts = self.runner, self._writes.pop(index, None)
        if attempts is None and self._is_write:
            attempts = WriteAttempts(runner.sessions)
        columns = [column[index] for column in self._columns]
        arguments = dict(zip(("key", "value"), columns, strict=False)) | self._common
        seconds = self._timeout_seconds
        request = Request(runner, self._single, arguments, self.deadline, seconds, attempts)
        request.attempts, request.last_error = 1, locked
        try:
            self._results[index] = await runner.run(request, checks_commits=False)
        except VersionMismatch:  # the key of an `AddMany` exists
            self._results[index] = 0
        except KvtwistError as error:
            self._final_errors[index] = error
        request.attempts -= locked is None  # a key that was too large has had no failure
        self.trace.follow(request)


class PlainGetMany(PlainRead):
    """The first attempt of a `get_many`."""

    _names: Sequence[Any]
    _common: Values

    def start(self, names: Sequence[Any], common: Values) -> Deferred[Any]:
        """Begin the call. The parameters are those of a `BulkRequest`."""
        self._names, self._common = names, common
        if common["consistency"] == commands.STALE:  # it goes to replicas, not to the leader
            return Deferred.fromCoroutine(self.scatter(None))
        arguments = {"keys": self.keys, **common}
        return self.send(commands.GetMany, arguments, weight_of(len(names), 0), _READ_SECONDS)

    def result_of(self, answer: Values) -> Any:
        # A `BulkRequest` learns the leader from an answer that was forwarded.
        return None if answer["answered_by"] else results.records_by_name(self._names, answer)

    def scatter(self, first: PlainRead | None) -> Coroutine[Any, Any, Any]:
        call = commands.GetMany, self._names, (self.keys,), self._common, self.timeout_seconds
        request = BulkRequest(self.runner, self.trace, *call)
        if first is not None:
            request.take_over(first)
        return request.outcome()

    def reported_partition(self) -> int:
        return partition_of_fewest(self.numbers)


def many_failed(found: Mapping[Any, Any], errors: Mapping[Any, KvtwistError]) -> ManyFailed:
    first, error = next(iter(errors.items()))
    text = f"{len(errors)} of {len(errors) + len(found)} keys failed, the first {excerpt(first)}"
    failed = ManyFailed(f"{text}: {error.args[0]}", results=found, errors=errors)
    failed._call = error._call
    return failed
