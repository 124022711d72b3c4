"""Sessions: why a client can safely send a write again.

A client opens a session, and gives each write the next number (seq). `Sessions.admit` takes the
session, the seq, and the lowest seq that the client has no answer for. It decides whether to apply
the write, or returns the stored answer of an earlier attempt. `Sessions.store_answer` stores the
answer after the write was applied. An answer is stored until the client confirms that it has it.
This is the method of RIFL (Lee et al., "Implementing linearizability at large scale and low
latency", SOSP 2015).

1. **A seq is applied at most once.** From the lowest unanswered seq on, all answers are stored.
   Writes with a lower seq are refused.
2. **A write never creates a session.** An old request can arrive after its session has expired, for
   example from the socket of a frozen node (C6).
3. **Only log entries end a session.** The settings of a replica do not matter (R17). The idle time
   is in the entry that opened the session, and the limits are constants in this module.
4. **There is always room for a new session.** If there are too many, the partition removes those
   that were idle for the longest time (Ongaro's dissertation, 6.3). It removes sessions without any
   write first. So a client that opens sessions without end only removes its own.

The limits:

* `SESSIONS_MAX` sessions for each partition
* `ANSWERS_MAX` answers for each session
* `ANSWERS_TOTAL_MAX` answers for all sessions together, with their parts and values
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from kvtwist.core.state.answers import (
    BelowWindow,
    BeyondWindow,
    NotWritten,
    TooManyAnswers,
    UnknownSession,
    WriteAnswer,
    Written,
)
from kvtwist.core.state.fields import U64_MAX
from kvtwist.core.state.outcomes import Changed, value_bytes, without_large_values

ANSWERS_MAX = 1024
"""The number of answers that one session stores. So a seq can be this far above the lowest
unanswered one."""

SESSIONS_MAX = 4096

ANSWERS_TOTAL_MAX = 1 << 19
"""The limit for the answers of all sessions together, as `weight` counts them. A session that has
less than its share can always write. So the total can be four times as high. The answers then take
about 300 MB.
"""

VALUE_BYTES_PER_PART: Final = 128
"""So many bytes of values count as one part of an answer."""

IDLE_MS_MAX: Final = 3600 * 1000
"""The longest idle time that a session can ask for."""


class Session:
    """The stored answers of one client.

    :ivar id: the index of the entry that opened the session.
    :ivar idle_ms: the session expires after this time without a write.
    :ivar expires_at_ms: the log time at which the session expires.
    :ivar lowest_unanswered: the client has confirmed the answers to all lower seqs.
    :ivar answers: by seq.
    :ivar epoch: the number of freezes before this copy was made.

    **Invariant:** lowest_unanswered <= every seq < lowest_unanswered + `ANSWERS_MAX`.
    """

    __slots__ = ("answers", "epoch", "expires_at_ms", "id", "idle_ms", "lowest_unanswered")

    def __init__(
        self, id: int, idle_ms: int, expires_at_ms: int, lowest_unanswered: int, epoch: int = 0
    ) -> None:
        self.id = id
        self.idle_ms = idle_ms
        self.expires_at_ms = expires_at_ms
        self.lowest_unanswered = lowest_unanswered
        self.epoch = epoch
        self.answers: dict[int, WriteAnswer] = {}

    def discard_below(self, lowest: int) -> int:
        """Delete the answers below *lowest*. Returns how much they counted (see `weight`).

        A delayed write can carry an old, lower number. Then nothing changes.
        """
        if lowest <= self.lowest_unanswered:
            return 0
        answers = self.answers
        seqs: Iterable[int] = range(self.lowest_unanswered, lowest)
        if lowest - self.lowest_unanswered > len(answers):
            # A client may skip many numbers: then it is cheaper to look at the answers.
            seqs = [seq for seq in answers if seq < lowest]
        discarded = 0
        for seq in seqs:
            answer = answers.pop(seq, None)
            if answer is not None:
                discarded += weight(answer)
        self.lowest_unanswered = lowest
        return discarded

    @property
    def weight(self) -> int:
        """The sum for all its answers."""
        return sum(map(weight, self.answers.values()))

    def copy(self, epoch: int) -> Session:
        """A copy that can change. A frozen view keeps the original."""
        copied = Session(self.id, self.idle_ms, self.expires_at_ms, self.lowest_unanswered, epoch)
        copied.answers = self.answers.copy()
        return copied


class Sessions:
    """All sessions of a partition.

    **Invariant:** a session whose epoch differs from ``_epoch`` never changes, because a view uses
    it, too.

    **Invariant:** ``_answer_total`` is the sum of the weights of all sessions.
    """

    __slots__ = ("_answer_total", "_epoch", "_sessions")

    def __init__(self, sessions: Iterable[Session] = ()) -> None:
        self._epoch = 0
        self._sessions = {session.id: session for session in sessions}
        self._answer_total = sum(session.weight for session in self._sessions.values())

    def __len__(self) -> int:
        return len(self._sessions)

    def ids(self) -> Iterable[int]:
        return self._sessions.keys()

    def find(self, id: int) -> Session | None:
        """The session with this id. Expired sessions are found until they are removed."""
        return self._sessions.get(id)

    def open(self, id: int, idle_ms: int, now_ms: int) -> None:
        if len(self._sessions) >= SESSIONS_MAX:
            # Remove many at once, because each time all sessions must be sorted.
            by_use = sorted(self._sessions.values(), key=_use)
            self.remove(by_use[: max(1, SESSIONS_MAX // 16)])
        idle_ms = min(idle_ms, IDLE_MS_MAX)
        self._sessions[id] = Session(id, idle_ms, min(now_ms + idle_ms, U64_MAX), 0, self._epoch)

    def admit(
        self, id: int, seq: int, lowest_unanswered: int, now_ms: int
    ) -> Session | WriteAnswer | UnknownSession | BelowWindow | BeyondWindow | TooManyAnswers:
        """Decide whether to apply a write: then the result is its session. Otherwise it is the
        answer.

        In both cases the session counts as used, and confirmed answers are deleted.
        """
        session = self._sessions.get(id)
        # An expired session counts as gone, even before an entry has removed it.
        if session is None or session.expires_at_ms <= now_ms:
            return UnknownSession(id)
        if session.epoch != self._epoch:
            session = self._sessions[id] = session.copy(self._epoch)
        end_ms = now_ms + session.idle_ms
        session.expires_at_ms = end_ms if end_ms < U64_MAX else U64_MAX
        if lowest_unanswered > session.lowest_unanswered:
            self._answer_total -= session.discard_below(lowest_unanswered)
        if seq < session.lowest_unanswered:
            return BelowWindow(seq, session.lowest_unanswered)
        if seq in session.answers:
            return session.answers[seq]
        if seq >= session.lowest_unanswered + ANSWERS_MAX:
            return BeyondWindow(seq, session.lowest_unanswered)
        if (
            self._answer_total >= ANSWERS_TOTAL_MAX
            and session.weight >= ANSWERS_TOTAL_MAX // SESSIONS_MAX
        ):
            return TooManyAnswers(ANSWERS_TOTAL_MAX)
        return session

    def store_answer(self, session: Session, seq: int, answer: WriteAnswer) -> None:
        """Store the answer to a write that `admit` has accepted."""
        if isinstance(answer, NotWritten):
            answer = NotWritten(without_large_values(answer.failures))
        session.answers[seq] = answer
        self._answer_total += weight(answer)

    def store_late_answer(self, id: int, seq: int, answer: WriteAnswer) -> None:
        """Store the answer to a write that an earlier entry has admitted, unless its session has
        ended, or is past it."""
        session = self._sessions.get(id)
        if session is None or seq < session.lowest_unanswered or seq in session.answers:
            return
        if session.epoch != self._epoch:
            session = self._sessions[id] = session.copy(self._epoch)
        self.store_answer(session, seq, answer)

    def expired(self, until_ms: int) -> list[Session]:
        """The sessions that have expired at *until_ms*. Those that expired first come first."""
        # This looks at all sessions for each `Expire`. An index would make each write slower.
        expired = [each for each in self._sessions.values() if each.expires_at_ms <= until_ms]
        return sorted(expired, key=lambda each: (each.expires_at_ms, each.id))

    def remove(self, sessions: Iterable[Session]) -> None:
        for session in sessions:
            del self._sessions[session.id]
            self._answer_total -= session.weight

    def next_expiry_ms(self) -> int | None:
        """The log time at which the next session expires."""
        return min((each.expires_at_ms for each in self._sessions.values()), default=None)

    def freeze(self) -> list[Session]:
        """The sessions as they are now, sorted by id. The caller must not change them."""
        self._epoch += 1
        return [self._sessions[id] for id in sorted(self._sessions)]


def weight(answer: WriteAnswer) -> int:
    """How much an answer counts for `ANSWERS_TOTAL_MAX`: one, plus one for each of its parts, plus
    one for each `VALUE_BYTES_PER_PART` bytes of values."""
    parts = answer.results if isinstance(answer, Written) else answer.failures
    if len(parts) == 1 and isinstance(parts[0], Changed):
        return 2  # most answers
    return 1 + len(parts) + value_bytes(parts) // VALUE_BYTES_PER_PART


def _use(session: Session) -> tuple[bool, int, int]:
    """The sort key for removal: sessions without a write first, then those that were idle
    longest."""
    is_written = session.lowest_unanswered > 0 or bool(session.answers)
    return is_written, session.expires_at_ms - session.idle_ms, session.id
