"""The client's sessions: they let the client send a write again if it got no answer.

A client opens one session in each partition, and another for renewals. It gives each write in a
session a sequence number (seq). The partition carries out each seq once and remembers the answer,
so a second attempt gets the same answer
(`kvtwist.core.state.sessions`). This is the method of RIFL (Lee et al.,
"Implementing linearizability at large scale and low latency", SOSP 2015), whose "RPC id" is our
session and seq.

The client has to keep these rules:

Rule 1: a write keeps its seq for all its attempts. No other write ever gets this seq.

Rule 2: the mark is the lowest unanswered seq. It passes a seq only when the write is over. From
then on the client never sends that write again.

Rule 3: when a partition no longer knows a session, no write continues in it. If no attempt of a
write can have been carried out, the write starts again in another session. Otherwise its outcome is
unknown (C6).

Rule 4: after a reconnection or a freeze, only the writes that may have been carried out continue in
a session (`kvtwist.client.sending.session_scope`). The others start again in another one.

Rule 5: a write that ends while an attempt has no answer is reported as abandoned, because later
writes of its keys must not pass it (`kvtwist.client.sending.abandoned_writes`).

The first write to a partition opens the session, and other writes wait for it. In a cluster in
memory, a `Put` has no session and is sent once, because a session would cost more than the write.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from twisted.internet.defer import CancelledError, Deferred, TimeoutError
from twisted.protocols import amp
from twisted.python.failure import Failure

from kvtwist.client.sending.error_chains import raise_from
from kvtwist.client.sending.session_scope import SessionScope
from kvtwist.core.ring import partition_of
from kvtwist.core.state.fields import U64_MAX
from kvtwist.core.state.sessions import ANSWERS_MAX
from kvtwist.errors import (
    KvtwistError,
    NotSent,
    OutcomeUnknown,
    SessionRefused,
    WrongGeneration,
)
from kvtwist.wire.amp.codec import Values
from kvtwist.wire.commands import Put
from kvtwist.wire.connection.connection import Connection
from kvtwist.wire.request_id import pack_request_id
from kvtwist.wire.retry_policy import CONDITION_ERRORS, is_retryable

IDLE_MS = 10 * 60 * 1000
"""A session expires after at most this time without a write. The next write opens another one. With
a longer time, the sessions of clients that have ended fill the partition."""
SEQ_MAX: Final = 1 << 61
"""A session that has skipped so many seqs is replaced, long before they would exceed 64 bits."""


class ClientSession:
    """A session in one partition.

    :param scope: limits the new writes that may use it; ``None`` allows all.
    :param key: with which it was opened.

    :ivar partition: the partition's number.
    :ivar generation: the last known version of the partition's membership.
    :ivar mark: the lowest unanswered seq.
    :ivar is_expired: whether the partition or the client has ended its use for new writes.
    :ivar on_mark_stored: called with the mark of each write that has succeeded.

    **Invariant:** mark <= every unanswered seq < mark + `ANSWERS_MAX`.
    """

    __slots__ = (
        "_is_serving",
        "_next_seq",
        "_scope",
        "_unanswered",
        "_waiting",
        "generation",
        "id",
        "is_expired",
        "key",
        "mark",
        "on_mark_stored",
        "partition",
    )

    def __init__(
        self,
        partition: int,
        id: int,
        generation: int,
        scope: SessionScope | None = None,
        key: bytes = b"",
    ) -> None:
        self.key = key
        self.on_mark_stored: Callable[[int], None] | None = None
        self._scope = scope
        self.partition = partition
        self.id = id
        self.generation = generation
        self.mark = 0
        self._next_seq = 0
        self._unanswered: set[int] = set()
        self._waiting: OrderedDict[Deferred[int | None], int] = OrderedDict()  # with their counts
        self._is_serving = False
        self.is_expired = False

    def try_reserve_seq(self) -> int | None:
        """A seq for a new write, or ``None`` if too many writes are unanswered."""
        if not self._unanswered:
            self._skip_seqs()
        seq = self._next_seq
        if self._waiting or seq - self.mark >= ANSWERS_MAX:
            return None
        self._next_seq = seq + 1
        self._unanswered.add(seq)
        return seq

    def reserve_seqs(self, count: int) -> Deferred[int | None]:
        """Fires with the first of *count* seqs, as soon as there is room for all of them.

        Requests are served in their order. Fires with ``None`` if the session expires.
        """
        assert 1 <= count <= ANSWERS_MAX, count
        waiting: Deferred[int | None] = Deferred(self._cancelled)
        self._waiting[waiting] = count
        self._serve()
        return waiting

    def _skip_seqs(self) -> None:
        if self._scope is not None:
            self.mark = self._next_seq = self._next_seq + self._scope.skipped_seqs()

    def admit(self, connection: Connection | None, now: float, deadline: float) -> bool:
        """Return whether a write that was not carried out so far may use this session."""
        if self.is_expired or self.mark > SEQ_MAX:
            return False
        return self._scope is None or self._scope.admit(connection, now, deadline)

    def request_id(self, seq: int) -> bytes:
        """The ``request_id`` of the write with this seq."""
        return pack_request_id(self.generation, self.id, seq, self.mark)

    def end(self, seq: int) -> None:
        """The write with this seq is over. The client will not send it again."""
        self._unanswered.remove(seq)
        if seq == self.mark:
            unanswered, mark, following = self._unanswered, seq + 1, self._next_seq
            while mark < following and mark not in unanswered:
                mark += 1
            self.mark = mark
            if self._waiting:
                self._serve()

    def copy_for(self, seq: int) -> ClientSession:
        """Return a copy in which only the ended write with *seq* is unanswered, for its abort."""
        copied = ClientSession(self.partition, self.id, self.generation)
        copied.mark, copied._unanswered = self.mark, {seq}
        return copied

    def expire(self) -> None:
        """Start no more writes in this session."""
        self.is_expired = True
        self._serve()

    def _serve(self) -> None:
        """Give the waiting writes their seqs.

        A write may end within its callback, and so call this again. The running loop then goes on
        instead: one level of recursion for each write would overflow the stack.
        """
        if self._is_serving:
            return
        self._is_serving = True
        try:
            while self._waiting:
                waiting, count = next(iter(self._waiting.items()))
                if not self._unanswered:
                    self._skip_seqs()
                first = self._next_seq
                if not self.is_expired and first + count - self.mark > ANSWERS_MAX:
                    return
                del self._waiting[waiting]
                if self.is_expired:
                    waiting.callback(None)
                else:
                    self._next_seq += count
                    self._unanswered.update(range(first, self._next_seq))
                    waiting.callback(first)
        finally:
            self._is_serving = False

    def _cancelled(self, waiting: Deferred[int | None]) -> None:
        del self._waiting[waiting]
        self._serve()


class PartitionSession:
    """The session of one partition, if it has one.

    :ivar is_opening: whether a write opens a session now. Other writes wait for it.
    :ivar opening_deadline: when the opening ends at the latest.
    :ivar waiting: for each waiting write, its deadline, its key, and what is called when the
        opening has ended. They are called in this order.
    :ivar long_opening: see `ClientSessions._begin_long_opening`; ``None`` if none runs.
    :ivar end_opening_with: ends the opening of a write early, with another session.
    """

    __slots__ = (
        "end_opening_with",
        "is_opening",
        "long_opening",
        "opening_deadline",
        "session",
        "waiting",
    )

    def __init__(self) -> None:
        self.session: ClientSession | None = None
        self.is_opening = False
        self.opening_deadline = 0.0
        self.waiting: list[tuple[float, bytes, Callable[[], None]]] = []
        self.long_opening: Deferred[ClientSession] | None = None
        self.end_opening_with: Callable[[ClientSession], None] | None = None


class ClientSessions:
    """The sessions of one client.

    :param open_session: sends an `kvtwist.wire.commands.OpenSession` for a key, with a deadline.
        It can add the session's ``scope`` to the answer.
    :param seconds: the clock for deadlines.
    :param on_abandoned: called with the session, seq, command and arguments of such a write.
        It returns whether to replace the session.

    :ivar by_partition: an entry for each partition; empty while the client does not know the
        cluster.
    """

    def __init__(
        self,
        reactor: Any,
        open_session: Callable[[bytes, float], Deferred[Values]],
        seconds: Callable[[], float],
        on_abandoned: Callable[[ClientSession, int, Any, Values], bool] | None = None,
    ) -> None:
        self.on_abandoned = on_abandoned
        self._reactor = reactor
        self._open_session = open_session
        self._seconds = seconds
        self.by_partition: list[PartitionSession] = []
        self.is_durable = False

    def set_cluster(self, partitions: int, is_durable: bool) -> None:
        """Take in the cluster's settings. A cluster never changes them."""
        if not self.by_partition:
            self.by_partition = [PartitionSession() for _ in range(partitions)]
            self.is_durable = is_durable

    def are_used_for(self, command: type[amp.Command]) -> bool:
        """Whether this cluster needs a session for a write by *command*."""
        return self.is_durable or command is not Put

    async def reserve(
        self, partition: int, key: bytes, count: int, deadline: float
    ) -> tuple[ClientSession, int]:
        """Reserve *count* seqs in the session of a partition.

        :param key: any key of the partition.
        :returns: the session and the first seq.
        :raises KvtwistError: when there is no session, or no room in it, before *deadline*. The
            write was not sent.
        """
        while True:
            session = await self.session(partition, key, deadline)
            reason = "too many writes before it have no answer yet"
            first = await self._before(session.reserve_seqs(count), deadline, reason)
            if first is not None:
                return session, first

    async def session(self, partition: int, key: bytes, deadline: float) -> ClientSession:
        """The session of a partition; opens one if there is none."""
        entry = self.by_partition[partition]
        while entry.session is None:
            if not entry.is_opening:
                return await self._open(entry, partition, key, deadline)
            waiting: Deferred[None] = Deferred()
            entry.waiting.append((deadline, key, partial(_fire, waiting)))
            await self._before(waiting, deadline, "no session was opened yet")
        return entry.session

    def wait_for_opening(self, key: bytes, deadline: float, proceed: Callable[[], None]) -> bool:
        """Call *proceed* when the opening of a session for *key* has ended, well or not.

        This needs no timer, so it is only for writes that have as much time as the opening.

        :returns: ``False`` if no write opens a session now, or if it has more time.
        """
        entry = self.by_partition[partition_of(key, len(self.by_partition))]
        if not entry.is_opening or entry.opening_deadline > deadline:
            return False
        entry.waiting.append((deadline, key, proceed))
        return True

    def forget_unusable(
        self, partition: int, connection: Connection | None, deadline: float
    ) -> None:
        """Drop the session of a partition, unless new writes over *connection* may use it."""
        session = self.by_partition[partition].session
        if session is not None and not session.admit(connection, self._seconds(), deadline):
            self.forget(session)

    def forget(self, session: ClientSession) -> None:
        """Drop *session*, so that the next write opens another one."""
        entry = self.by_partition[session.partition]
        if entry.session is session:
            entry.session = None
        session.expire()

    async def _open(
        self, entry: PartitionSession, partition: int, key: bytes, deadline: float
    ) -> ClientSession:
        entry.is_opening = True
        entry.opening_deadline = deadline
        others: list[ClientSession] = []

        def end_with(other: ClientSession) -> None:
            others.append(other)
            asking.cancel()

        def failed(failure: Failure) -> ClientSession:
            if not others:
                failure.raiseException()
            return others[0]

        try:
            asking = self._ask(partition, key, deadline)
            entry.end_opening_with = end_with
            session = await asking.addErrback(failed)
        except BaseException:
            self._reactor.callLater(0, self._opening_ended, entry, partition, None)
            raise
        finally:
            entry.end_opening_with = None
        # The write that opened the session goes first, then the waiting ones in their order. Until
        # then `by_partition` does not show the session, so new writes come last.
        self._reactor.callLater(0, self._opening_ended, entry, partition, session)
        return session

    def _ask(self, partition: int, key: bytes, deadline: float) -> Deferred[ClientSession]:
        return self._open_session(key, deadline).addCallback(
            lambda answer: ClientSession(
                partition, answer["session"], answer["generation"], answer.get("scope"), key
            )
        )

    def _opening_ended(
        self, entry: PartitionSession, partition: int, session: ClientSession | None
    ) -> None:
        """Let the waiting writes continue.

        If opening has failed, the first of them tries to open a session, with its own deadline, so
        that it gets its own error. The others then wait for that.
        """
        entry.is_opening = False
        if session is not None and not session.is_expired:
            entry.session = session
        waiting, entry.waiting = entry.waiting, []
        for _, _, proceed in waiting:
            proceed()
        if entry.long_opening is not None:
            if not entry.is_opening:  # no write needs it any more
                entry.long_opening.cancel()
        elif session is None and entry.waiting:
            self._begin_long_opening(entry, partition)

    def _begin_long_opening(self, entry: PartitionSession, partition: int) -> None:
        """Ask for a session until the latest deadline of the waiting writes, unless it is no later.

        Under steady writes, the first waiting write always has little time left. If that is less
        than a round trip, no write would ever open a session again. The write that is opening when
        the answer arrives takes this session, so the writes keep their order.
        """
        deadline, key = max([(each[0], each[1]) for each in entry.waiting])
        if deadline <= entry.opening_deadline:
            return

        def ended(result: ClientSession | Failure) -> None:
            entry.long_opening = None
            if isinstance(result, Failure):
                result.trap(KvtwistError, CancelledError)  # each write has its own opening's error
            elif entry.end_opening_with is not None:
                entry.end_opening_with(result)

        entry.long_opening = asking = self._ask(partition, key, deadline)
        asking.addBoth(ended)

    async def _before(self, waiting: Deferred[Any], deadline: float, reason: str) -> Any:
        """Wait for the result of *waiting*.

        :raises NotSent: with *reason*, when the deadline passes.
        """
        try:
            left_seconds = max(0.0, deadline - self._seconds())
            return await waiting.addTimeout(left_seconds, self._reactor)
        except TimeoutError as error:
            raise_from(NotSent(reason), error)


def _fire(waiting: Deferred[None]) -> None:
    if not waiting.called:  # it is called already if its time was up
        waiting.callback(None)


class WriteAttempts:
    """What the client remembers of a write's attempts: its place in a session, and their outcome.

    :ivar is_unknown: whether an earlier attempt may have been carried out.
    """

    __slots__ = ("_arguments", "_command", "_mark", "_seq", "_session", "_sessions", "is_unknown")

    def __init__(
        self, sessions: ClientSessions, session: ClientSession | None = None, seq: int = 0
    ) -> None:
        self._sessions = sessions
        self._session = session
        self._seq = seq
        self._mark = 0  # no attempt that may be carried out has a lower one
        self._command: Any = None
        self._arguments: Values | None = None  # only while an attempt may still be carried out
        self.is_unknown = False

    @property
    def has_session(self) -> bool:
        return self._session is not None

    def partition_of(self, key: bytes) -> int:
        return partition_of(key, len(self._sessions.by_partition))

    def try_begin(self, command: type[amp.Command], partition: int) -> bool:
        """Reserve a place in the partition's session, without waiting.

        Returns whether the client can send the write now: it has a place, or needs none.
        """
        entries = self._sessions.by_partition
        if self._session is not None or not entries:
            return self._session is not None
        if command is Put and not self._sessions.is_durable:
            return True
        session = entries[partition].session
        if session is None or (seq := session.try_reserve_seq()) is None:
            return False
        self._session, self._seq = session, seq
        return True

    async def begin(
        self, command: type[amp.Command], partition: int, key: bytes, deadline: float
    ) -> None:
        """Wait for a place in the partition's session, if *command* needs one.

        :raises KvtwistError: when there is no session, or no room in it, before *deadline*.
        """
        if self._session is None and self._sessions.are_used_for(command):
            self._session, self._seq = await self._sessions.reserve(partition, key, 1, deadline)

    def leave_unusable_session(
        self, connection: Connection | None, now: float, deadline: float
    ) -> bool:
        """Drop a session that the next attempt may not use, and return whether there was one.

        The write must then begin again.
        """
        session = self._session
        if session is None or self.is_unknown or connection is None:
            return False
        if session.admit(connection, now, deadline):
            return False
        self._sessions.forget(session)
        self.leave_session()
        return True

    def leave_session(self) -> None:
        """Free the place of a write that has no attempt which may still be carried out."""
        self._arguments = None
        self.end()

    def request_id(self) -> bytes | None:
        """The ``request_id`` for the next attempt; ``None`` for a write without a session."""
        session = self._session
        if session is None:
            return None
        if not self.is_unknown:
            self._mark = session.mark
        return session.request_id(self._seq)

    def passes(self, session: ClientSession, seq: int) -> bool:
        """Return whether its `request_id` has a mark above this *seq* of *session*."""
        return session is self._session and seq < self._mark

    def note_attempt(self, command: Any, arguments: Values) -> None:
        """Note that the client sends the write now."""
        if not self.is_unknown:
            self._command, self._arguments = command, arguments

    def succeed(self) -> None:
        """End a write that the partition has carried out."""
        session = self._session
        if session is not None:
            self._session = self._arguments = None
            if session.on_mark_stored is not None:
                session.on_mark_stored(self._mark)
            session.end(self._seq)

    def end(self) -> None:
        """The write is over: free its place in the session."""
        session, self._session = self._session, None
        arguments, self._arguments = self._arguments, None
        if session is not None:
            report = self._sessions.on_abandoned
            if arguments and report and report(session, self._seq, self._command, arguments):
                self._sessions.forget(session)
            session.end(self._seq)

    def _end_attempt(self, error: KvtwistError) -> None:
        is_unknown = self.is_unknown or isinstance(error, OutcomeUnknown)
        if not is_unknown or isinstance(error, CONDITION_ERRORS):  # the session has stored those
            self._arguments = None

    def classify_error(self, command: type[amp.Command], error: KvtwistError) -> KvtwistError:
        """Decide whether a write may be sent again after the *error* of one attempt.

        An error says nothing about the earlier attempts. If one of them may have been carried out,
        the write's outcome can be unknown although this attempt was refused.

        Without a session, only an error that proves the write undone allows a retry. In a session,
        an unknown outcome, a new generation and any retryable error allow a retry with the same
        seq. If the session is refused, the write starts again in another session, unless its
        outcome is unknown. All other errors are final.

        :returns: *error*, if the client may send the write again.
        :raises KvtwistError: the final error of the write.
        """
        session = self._session
        self._end_attempt(error)
        if session is None:
            if not (isinstance(error, WrongGeneration) or is_retryable(command, error)):
                raise error
        elif isinstance(error, OutcomeUnknown):
            # A retry is safe, because the partition applies each seq at most once.
            self.is_unknown = True
        elif isinstance(error, WrongGeneration):
            # The partition has refused the generation in the request id, so the retry uses the new
            # generation. That number comes from the wire, and must fit into the id. As `Any`,
            # because compiled code trusts the type int.
            received: Any = error
            if type(received.generation) is int and 0 <= received.generation <= U64_MAX:
                session.generation = received.generation
        elif not is_retryable(command, error, has_request_id=True):
            if isinstance(error, SessionRefused):
                self._sessions.forget(session)
                self.end()
            # The session stores a failed condition as the write's answer, so that error is certain.
            # Any other error leaves open what an earlier attempt has done.
            if self.is_unknown and not isinstance(error, CONDITION_ERRORS):
                raise_from(
                    OutcomeUnknown(
                        "the write may have been done: an earlier attempt got no answer. "
                        f"The last one failed: {error}"
                    ),
                    error,
                )
            # No attempt was carried out, so another session may take over from a refused session.
            if not isinstance(error, SessionRefused):
                raise error
        return error
