"""Keeps a write that the client has abandoned from undoing the client's later writes.

A write is *abandoned* if it has timed out or was cancelled while an attempt had no answer. A relay
or a frozen node may still deliver that attempt. So a later write of one of its keys is sent only if

1. it is in the same session, and carries a mark above the abandoned seq. The partition refuses that
   seq from then on, which costs nothing. A gateway stores the mark only now and then.
2. Or both only set the same TTL, as the renewals of a lock do.
3. Or the abandoned write was aborted (`kvtwist.client.sending.aborts`).

Writes of other keys never wait, but start the aborts in their partition, so that the client can
forget those writes. An abort takes no new seq, so a copy of the process may send it too.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from functools import partial
from typing import Any, Final, NamedTuple, TypeAlias

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvtwist.client.connections.links import log_if_bug
from kvtwist.client.sending.aborts import Abort, false_conditions
from kvtwist.client.sending.request import Runner
from kvtwist.client.sending.sessions import ClientSession, WriteAttempts
from kvtwist.core.state.commands import OPERATIONS_MAX
from kvtwist.core.state.operations import Get, Touch
from kvtwist.errors import KvtwistError, NotSent, Refused, SessionRefused
from kvtwist.wire import commands
from kvtwist.wire.amp.codec import Values

RUNNING_ABORTS_MAX: Final = 64
"""So many writes of one session are aborted at once. More would load a cluster that is just
recovering."""
ABANDONED_MAX: Final = 2048
"""A session with so many abandoned writes is replaced. That needs a commit, so an outage cannot add
ever more."""
GATEWAY_ABORT_SECONDS: Final = 5.0
"""Through a gateway, each abandoned write is aborted at once. That is tried for so long. After a
shorter time, more aborts are left to the next write, which waits for them."""

Changes: TypeAlias = dict[bytes, int | None]
"""The keys that a write changes, each with its ``ttl_ms`` if the write only touches it."""


def changes_of(command: Any, arguments: Values) -> Changes:
    if "operations" not in arguments:
        return {arguments["key"]: (arguments["ttl_ms"] or 0) if command is commands.Touch else None}
    changes: Changes = {}
    for each in arguments["operations"]:
        if isinstance(each, Touch) and each.key not in changes:
            changes[each.key] = each.ttl_ms
        elif not isinstance(each, Get):
            changes[each.key] = None
    return changes


class _Write(NamedTuple):
    """:ivar is_large: whether its answer may have too many parts for a `Batch`."""

    keys: tuple[bytes, ...]
    is_large: bool


class _SessionWrites:
    """The abandoned writes of one session, and their running aborts, both by seq.

    :ivar deadline: the client tries to abort them until then.
    """

    def __init__(self, session: ClientSession) -> None:
        self.session = session
        self.writes: dict[int, _Write] = {}
        self.aborts: dict[int, Abort] = {}
        self.highest_seq = 0
        self.deadline = 0.0


class _KeyWrites:
    """The abandoned writes of one key as in `Changes`, and the waits for them with deadlines."""

    def __init__(self) -> None:
        self.writes: dict[tuple[_SessionWrites, int], int | None] = {}
        self.waits: dict[Deferred[None], float] = {}


class AbandonedWrites:
    """The abandoned writes of one client that may still be applied.

    :ivar by_partition: empty if there are none.
    :ivar are_marks_stored: whether the cluster stores the mark of each write.
    """

    def __init__(self, reactor: Any, runner: Runner, seconds: Callable[[], float]) -> None:
        self._reactor = reactor
        self._runner = runner
        self._seconds = seconds
        self._by_key: dict[bytes, _KeyWrites] = {}
        self.by_partition: dict[int, dict[ClientSession, _SessionWrites]] = {}
        self.are_marks_stored = False

    @property
    def is_awaited(self) -> bool:
        """Whether a write waits for an abort."""
        return any(each.waits for each in self._by_key.values())

    def add(self, session: ClientSession, seq: int, command: Any, arguments: Values) -> bool:
        """Note that the client has abandoned a write. Returns whether to replace its session."""
        if not (changes := changes_of(command, arguments)):
            return False
        sessions = self.by_partition.setdefault(session.partition, {})
        group = sessions.setdefault(session, _SessionWrites(session))
        parts = max(len(arguments.get(name, ())) for name in ("conditions", "operations"))
        group.writes[seq] = _Write(tuple(changes), parts > OPERATIONS_MAX)
        group.highest_seq = max(group.highest_seq, seq)
        if self.are_marks_stored:
            session.on_mark_stored = partial(self._forget_below, group)
        deadline = 0.0 if self.are_marks_stored else self._seconds() + GATEWAY_ABORT_SECONDS
        for key, ttl_ms in changes.items():
            entry = self._by_key.setdefault(key, _KeyWrites())
            entry.writes[group, seq] = ttl_ms
            deadline = max([deadline, *entry.waits.values()])
        if deadline:
            self._abort_until(group, deadline)
        return len(group.writes) >= ABANDONED_MAX

    def partitions_of(self, keys: Collection[bytes]) -> set[int]:
        """Return the partitions that must abort the abandoned writes of *keys*."""
        entries = [self._by_key[key] for key in keys if key in self._by_key]
        return {group.session.partition for entry in entries for group, _ in entry.writes}

    def blocked_key(self, changes: Changes, attempts: WriteAttempts | None) -> bytes | None:
        """Return a key for which a write must `wait` before its next attempt, if there is one."""
        if attempts is not None and attempts.is_unknown:
            return None  # it has passed this check, and only concurrent writes have ended since
        for key, ttl_ms in changes.items():
            if (entry := self._by_key.get(key)) is None:
                continue
            for (group, seq), earlier_ttl_ms in reversed(entry.writes.items()):
                if ttl_ms is not None and ttl_ms == earlier_ttl_ms:
                    continue
                if entry.waits or not self._is_refused_after(attempts, group.session, seq):
                    return key
        return None

    def _is_refused_after(
        self, attempts: WriteAttempts | None, session: ClientSession, seq: int
    ) -> bool:
        return self.are_marks_stored and attempts is not None and attempts.passes(session, seq)

    def start_aborts(self, partition: int, attempts: WriteAttempts | None, deadline: float) -> None:
        """Start the aborts that a write to *partition* does not make needless."""
        for session, group in [*self.by_partition.get(partition, {}).items()]:
            if group.aborts or group.highest_seq >= session.mark:
                continue
            if not self._is_refused_after(attempts, session, group.highest_seq):
                self._abort_until(group, deadline)

    def wait(self, key: bytes, deadline: float) -> Deferred[None]:
        """Abort the abandoned writes of a `blocked_key`. Waits for one key end in their order.

        :raises KvtwistError: if that fails, or takes until *deadline*.
        """
        entry = self._by_key[key]
        waiting: Deferred[None] = Deferred(lambda each: self._cancelled(entry, each))
        entry.waits[waiting] = deadline
        left_seconds = max(0.0, deadline - self._seconds())
        timer = self._reactor.callLater(left_seconds, self._time_out, entry, waiting)
        waiting.addBoth(_stop_timer, timer)
        for group in dict.fromkeys([group for group, _ in entry.writes]):
            self._abort_until(group, deadline)
        return waiting

    def _cancelled(self, entry: _KeyWrites, waiting: Deferred[None]) -> None:
        del entry.waits[waiting]

    def _time_out(self, entry: _KeyWrites, waiting: Deferred[None]) -> None:
        del entry.waits[waiting]
        errors = (each.last_error for group, _ in entry.writes for each in group.aborts.values())
        waiting.errback(_not_sent(next(filter(None, errors), None)))

    def _abort_until(self, group: _SessionWrites, deadline: float) -> None:
        group.deadline = max(group.deadline, deadline)
        while len(group.aborts) < RUNNING_ABORTS_MAX and self._seconds() < group.deadline:
            if (seq := self._next_seq(group)) is None:
                return
            abort = group.aborts[seq] = self._abort_of(group, seq)
            abort.addBoth(self._abort_ended, group, seq)
            self._runner.start(abort)

    def _next_seq(self, group: _SessionWrites) -> int | None:
        """Choose a write to abort. A stored mark ends all that are below it, so one is enough."""
        mark = group.session.mark if self.are_marks_stored else 0
        seq = max(group.writes.keys() - group.aborts.keys(), default=None)
        if seq is not None and any(seq < each < mark for each in group.aborts):
            return None
        return seq

    def _abort_of(self, group: _SessionWrites, seq: int) -> Abort:
        session = group.session
        command: Any = commands.Batch
        # The session's key has passed the checks of rights and sizes. The write's may not have.
        arguments: Values = {"key": session.key, "conditions": (), "operations": ()}
        if not (self.are_marks_stored and seq < session.mark):  # conditions wait for locked keys
            arguments["conditions"] = false_conditions(session.key)
            command = commands.Transaction if group.writes[seq].is_large else command
        seconds = group.deadline - self._seconds()
        attempts = WriteAttempts(self._runner.sessions, session.copy_for(seq), seq)
        attempts.is_unknown = True  # like any retry, it must stay in its session
        return Abort(self._runner, command, arguments, group.deadline, seconds, attempts)

    def _abort_ended(self, result: object, group: _SessionWrites, seq: int) -> None:
        """Handle the end of the abort of *seq*, and start the next aborts of its session.

        An answer or a refusal by the session shows which writes can no longer be applied. The
        client forgets these writes, which frees the writes that wait for them. Any other error
        fails the waiting writes, unless the abort has only timed out and a waiting write has more
        time.
        """
        abort, error = group.aborts.pop(seq), None
        if isinstance(result, Failure):
            log_if_bug(result)
            # An abort counts as a write with an unknown outcome, so its final error wraps the
            # node's error.
            error = getattr(result.value, "__cause__", None) or abort.last_error or result.value
        if error is None:
            # Without stored marks, as through a gateway, each abandoned write costs an abort. So
            # fail the waiting writes that have less time left than this abort took. Only an abort
            # without retries shows how long a write takes.
            if seq in group.writes and not (abort.attempts or self.are_marks_stored):
                self._fail_late_waits(group.writes[seq], 2 * self._seconds() - abort.sent_at)
            # A stored mark may have removed *seq* already.
            self._forget(group, group.writes.keys() & {seq})
        elif isinstance(error, SessionRefused) and error.reason == "unknown":
            # The session has expired, so the partition refuses all its writes.
            self._forget(group, [*group.writes])
        elif isinstance(error, SessionRefused) and error.reason == "below_mark":
            # The partition's mark is above *seq*, so it refuses the earlier seqs too.
            self._forget_below(group, seq + 1)
        elif not abort.end_seconds <= self._seconds() < group.deadline:
            # Give up until another write asks for the aborts. An abort that has only timed out,
            # while a later write has more time, skips this branch, and is started again below.
            group.deadline = 0.0
            keys = [key for write in group.writes.values() for key in write.keys]
            _end_waits([self._by_key[key] for key in keys], error)
        self._abort_until(group, group.deadline)

    def _fail_late_waits(self, write: _Write, deadline_min: float) -> None:
        """Send no write that has less time than the abort took: it would be abandoned in turn."""
        for entry in [self._by_key[key] for key in write.keys]:
            for waiting in [*entry.waits]:
                if entry.waits.get(waiting, deadline_min) < deadline_min:
                    del entry.waits[waiting]
                    waiting.errback(NotSent("the abort of an earlier write has used up its time"))

    def _forget_below(self, group: _SessionWrites, mark: int) -> None:
        self._forget(group, [seq for seq in group.writes if seq < mark])

    def _forget(self, group: _SessionWrites, seqs: Iterable[int]) -> None:
        """Drop writes that can no longer be applied, and let the writes go that have waited."""
        freed, session = [], group.session
        for seq in seqs:
            for key in group.writes.pop(seq).keys:
                del self._by_key[key].writes[group, seq]
                if not self._by_key[key].writes:
                    freed.append(self._by_key.pop(key))
            if not group.writes:
                session.on_mark_stored = None
                del self.by_partition[session.partition][session]
                if not self.by_partition[session.partition]:
                    del self.by_partition[session.partition]
        _end_waits(freed, None)


def _end_waits(entries: Iterable[_KeyWrites], error: BaseException | None) -> None:
    for waits, waiting in [(entry.waits, each) for entry in entries for each in entry.waits]:
        if waits.pop(waiting, None) is None:  # a callback of another one has cancelled it
            continue
        if error is None:
            waiting.callback(None)
        else:
            waiting.errback(_not_sent(error))


def _stop_timer(result: Any, timer: Any) -> Any:
    if timer.active():
        timer.cancel()
    return result


def _not_sent(error: BaseException | None) -> KvtwistError:
    """Return the error of a write that has waited in vain for an abort with this *error*."""
    if isinstance(error, Refused):
        return error
    return NotSent(
        "the write was not sent, because an earlier write of its key has an unknown outcome, and "
        f"could not be aborted: {error or 'the node is silent'}",
        waiting_for=getattr(error, "waiting_for", ()),
    )
