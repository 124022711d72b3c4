"""The sessions of clients in an external engine. They let a retry get its answer at any gateway.

* ``kvtwist/sessions/ID``: the lowest unanswered seq of a session, in 8 bytes.
* ``kvtwist/sessions/ID/SEQ``: the answer to a write, stored by the transaction of that write.
"""

from __future__ import annotations

from struct import Struct
from typing import Any, Final

from kvtwist.core.state.answers import (
    Answer,
    BelowWindow,
    SessionOpened,
    UnknownSession,
    decode_answer,
)
from kvtwist.core.state.commands import NO_SESSION, OpenSession, SinglePut, Write
from kvtwist.core.state.sessions import IDLE_MS_MAX, SESSIONS_MAX
from kvtwist.errors import Unavailable
from kvtwist.gateway.engines import ABSENT, SESSIONS, Entry, NewEntry, Transaction
from kvtwist.gateway.engines.grouping import GroupedEngine
from kvtwist.gateway.merging import with_revision
from kvtwist.node.partitions.memory import GENERATION

FORGET_EVERY: Final = 512
"""After so many writes of a session, the answers that its client has are deleted."""
RESTRICTED_FORGET_EVERY: Final = 64
"""The same where a write costs as much as its lease has keys. Each answer is one of them."""
RENEW_SECONDS: Final = 10
"""The first write after so long does that too. Both renew the session."""

_SEQ: Final = Struct(">Q")


class ExternalSessions:
    """Opens and renews sessions, and deletes their old answers."""

    def __init__(self, reactor: Any, engine: GroupedEngine) -> None:
        self._reactor = reactor
        self._engine = engine
        self._forget_every = RESTRICTED_FORGET_EVERY if engine.count_leased else FORGET_EVERY
        self._forgetting: set[int] = set()
        self._renewed_seconds: dict[int, float] = {}  # by session, the oldest first
        self._latest_seqs: dict[int, int] = {}  # by session

    async def open(self, command: OpenSession) -> SessionOpened:
        idle_ms = min(command.idle_ms, IDLE_MS_MAX)
        session = await self._engine.lease(idle_ms // 1000 + 1 + RENEW_SECONDS, True)
        key = _session_key(session)
        entry = NewEntry(_SEQ.pack(0), session)
        if await self._engine.write(Transaction({key: ABSENT}, {key: entry})) is None:
            raise Unavailable("the id of the new session is in use")  # its answers are another's
        self._note_renewal(session)
        return SessionOpened(session, GENERATION)

    def is_retry(self, write: Write | SinglePut) -> bool:
        """Whether the engine probably has the answer to *write* already. Other writes are faster if
        they do not look for it."""
        if write.session == NO_SESSION:
            return False
        latest = self._latest_seqs.pop(write.session, -1)
        self._latest_seqs[write.session] = max(latest, write.seq)
        if len(self._latest_seqs) > SESSIONS_MAX:
            del self._latest_seqs[next(iter(self._latest_seqs))]  # the one that was idle longest
        return write.seq <= latest

    def must_forget(self, command: Write | SinglePut) -> bool:
        """Whether `forget_answers` is due after this write."""
        if command.session == NO_SESSION:
            return False
        renewed = self._renewed_seconds.get(command.session)
        is_old = renewed is None or self._reactor.seconds() - renewed >= RENEW_SECONDS
        return is_old or (command.seq + 1) % self._forget_every == 0

    def _note_renewal(self, session: int) -> None:
        self._renewed_seconds.pop(session, None)
        self._renewed_seconds[session] = self._reactor.seconds()
        if len(self._renewed_seconds) > SESSIONS_MAX:
            del self._renewed_seconds[next(iter(self._renewed_seconds))]

    async def forget_answers(self, command: Write | SinglePut) -> None:
        """Delete the answers that the client of this session has, and let the session go on."""
        session = command.session
        if session not in self._forgetting:
            self._forgetting.add(session)
            try:
                await self._forget_answers(session, command.lowest_unanswered)
            finally:
                self._forgetting.discard(session)

    async def _forget_answers(self, session: int, lowest_unanswered: int) -> None:
        key, lowest = _session_key(session), _SEQ.pack(lowest_unanswered)
        (entry,) = await self._engine.read([key])
        if entry is None:
            return
        await self._engine.renew(session)
        self._note_renewal(session)
        if entry.data < lowest:
            # First the lowest seq. Then a delayed write with a lower one cannot be done again.
            forget = Transaction({key: entry.revision}, {key: NewEntry(lowest, session)})
            if await self._engine.write(forget) is None:
                return
            end = _answer_key(session, lowest_unanswered)
            await self._engine.delete(_answer_key(session, 0), end)


def session_keys(write: Write | SinglePut) -> tuple[bytes, ...]:
    """The keys of the entries that `known_answer` needs."""
    if write.session == NO_SESSION:
        return ()
    return _session_key(write.session), _answer_key(write.session, write.seq)


def known_answer(write: Write | SinglePut, entries: dict[bytes, Entry | None]) -> Answer | None:
    """``None`` if *write* is still to be done."""
    if write.session == NO_SESSION:
        return None
    session, known = (entries[key] for key in session_keys(write))
    if known is not None:
        return with_revision(decode_answer(known.data), known.revision)
    if session is None:
        return UnknownSession(write.session)
    (lowest,) = _SEQ.unpack(session.data)
    return BelowWindow(write.seq, lowest) if lowest > write.seq else None


def remember(transaction: Transaction, write: Write | SinglePut, answer: bytes) -> None:
    """Let *transaction* store the answer, and fail if *write* was done before."""
    session, key = session_keys(write)
    seq = _SEQ.pack(write.seq)
    transaction.revisions[key] = ABSENT
    transaction.changes[key] = NewEntry(answer, write.session)
    transaction.at_most[session] = min(seq, transaction.at_most.get(session, seq))


def _session_key(session: int) -> bytes:
    return b"%s%016x" % (SESSIONS, session)


def _answer_key(session: int, seq: int) -> bytes:
    return b"%s%016x/%016x" % (SESSIONS, session, seq)
