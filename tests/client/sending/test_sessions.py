"""The client's sessions on their own: seqs, marks, the window, and what errors mean for a write."""

from __future__ import annotations

from typing import Any

from hypothesis import given
from hypothesis import strategies as st
from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client.sending.sessions import ClientSession, ClientSessions, WriteAttempts
from kvtwist.core.state.sessions import ANSWERS_MAX
from kvtwist.errors import (
    DiskFull,
    KvtwistError,
    NoAnswer,
    NodeFault,
    NotANumber,
    NotLeader,
    NotSent,
    OutcomeUnknown,
    OutOfRange,
    Overloaded,
    Refused,
    SessionRefused,
    TooLarge,
    Unavailable,
    VersionMismatch,
    WrongGeneration,
)
from kvtwist.wire.amp.codec import Values
from kvtwist.wire.commands import Increment, Put
from kvtwist.wire.request_id import unpack_request_id
from tests.wire.properties import examples

GONE = [SessionRefused(reason=reason) for reason in ("unknown", "below_mark", "beyond_window")]


def session() -> ClientSession:
    """A new one."""
    return ClientSession(partition=0, id=7, generation=1)


class SeqTests(SynchronousTestCase):
    """What the client tells the partition about its answers."""

    def test_mark(self) -> None:
        """The mark passes a seq when its write is over, and not before. So the partition forgets
        all old answers, but none that the client may still need."""
        one = session()
        seqs = [one.try_reserve_seq() for _ in range(4)]
        self.assertEqual(seqs, [0, 1, 2, 3])
        one.end(2)
        self.assertEqual(one.mark, 0)
        one.end(0)
        self.assertEqual(one.mark, 1)
        one.end(1)
        self.assertEqual(one.mark, 3)
        one.end(3)
        self.assertEqual(one.mark, 4)

    def test_what_a_write_carries(self) -> None:
        """Each write has its own ``request_id``."""
        one = session()
        for _ in range(3):
            one.try_reserve_seq()
        one.end(0)
        self.assertEqual(unpack_request_id(one.request_id(2)), (1, 7, 2, 1))

    def test_window(self) -> None:
        """The client starts no write beyond the partition's window."""
        one = session()
        for _ in range(ANSWERS_MAX):
            self.assertIsNotNone(one.try_reserve_seq())
        self.assertIsNone(one.try_reserve_seq())
        one.end(5)
        self.assertIsNone(one.try_reserve_seq())
        one.end(0)
        self.assertEqual(one.try_reserve_seq(), ANSWERS_MAX)
        self.assertIsNone(one.try_reserve_seq())

    def test_waiting_for_room(self) -> None:
        """Waiting writes start in their order, each with its own seq."""
        one = session()
        for _ in range(ANSWERS_MAX):
            one.try_reserve_seq()
        several, single = one.reserve_seqs(3), one.reserve_seqs(1)
        one.end(0)
        one.end(1)
        self.assertNoResult(several)
        self.assertNoResult(single)
        one.end(2)
        self.assertEqual(self.successResultOf(several), ANSWERS_MAX)
        self.assertNoResult(single)
        self.assertIsNone(one.try_reserve_seq())
        one.end(3)
        self.assertEqual(self.successResultOf(single), ANSWERS_MAX + 3)

    def test_cancelled(self) -> None:
        """A cancelled write neither blocks the others nor uses a seq."""
        one = session()
        for _ in range(ANSWERS_MAX):
            one.try_reserve_seq()
        several, single = one.reserve_seqs(3), one.reserve_seqs(1)
        one.end(0)
        several.cancel()
        self.failureResultOf(several, CancelledError)
        self.assertEqual(self.successResultOf(single), ANSWERS_MAX)

    def test_writes_that_end_at_once(self) -> None:
        """The queue drains in a loop, also if each write ends as soon as it has its seq."""
        one = session()
        for _ in range(ANSWERS_MAX):
            one.try_reserve_seq()
        waiting = [
            one.reserve_seqs(1).addCallback(lambda seq: one.end(seq or 0)) for _ in range(4000)
        ]
        for seq in reversed(range(ANSWERS_MAX)):
            one.end(seq)
        for each in waiting:
            self.successResultOf(each)
        self.assertEqual(one.mark, ANSWERS_MAX + 4000)

    def test_expired(self) -> None:
        """When a session expires, the writes that wait for room in it no longer wait."""
        one = session()
        for _ in range(ANSWERS_MAX):
            one.try_reserve_seq()
        waiting = [one.reserve_seqs(1) for _ in range(2)]
        one.expire()
        self.assertEqual([self.successResultOf(each) for each in waiting], [None, None])
        self.assertIsNone(self.successResultOf(one.reserve_seqs(1)))

    @examples(80)
    @given(st.lists(st.integers(0, 9), max_size=200))
    def test_any_order(self, steps: list[int]) -> None:
        """The invariant: the mark is the lowest unanswered seq, whatever the order of answers."""
        one, open_ones, seqs = session(), list[int](), list[int]()
        for step in steps:
            if step < 6 or not open_ones:
                seq = one.try_reserve_seq()
                assert seq is not None
                open_ones.append(seq)
                seqs.append(seq)
            else:
                one.end(open_ones.pop(step % len(open_ones)))
            self.assertEqual(one.mark, min(open_ones, default=len(seqs)))
        self.assertEqual(len({*seqs}), len(seqs))


class ErrorTests(SynchronousTestCase):
    """What the error of one attempt means, considering the earlier attempts."""

    def setUp(self) -> None:
        self.sessions = ClientSessions(Clock(), lambda key, deadline: Deferred(), lambda: 0.0)
        self.sessions.set_cluster(1, True)

    def attempts(self, is_unknown: bool) -> WriteAttempts:
        """A write that was sent once already."""
        self.session = self.sessions.by_partition[0].session = session()
        seq = self.session.try_reserve_seq()
        assert seq is not None
        attempts = WriteAttempts(self.sessions, self.session, seq)
        if is_unknown:
            attempts.classify_error(Put, NoAnswer())
        return attempts

    def meaning(self, error: KvtwistError, is_unknown: bool) -> Any:
        """The error that is raised, or how the write is sent again."""
        attempts = self.attempts(is_unknown)
        before = attempts.request_id()
        try:
            attempts.classify_error(Put, error)
        except KvtwistError as raised:
            return type(raised)
        if attempts.request_id() is None:
            return "anew"
        return "again" if attempts.request_id() == before else "changed"

    def test_sent_again(self) -> None:
        """The client sends the write again with the same seq."""
        for error in (
            NotSent(),
            Unavailable(),
            Overloaded(),
            NotLeader(),
            DiskFull(),
            NoAnswer(),
            NodeFault(),
            OutcomeUnknown(),
            SessionRefused(reason="too_many_answers"),
        ):
            for is_unknown in (False, True):
                self.assertEqual(self.meaning(error, is_unknown), "again", error)

    def test_session_gone(self) -> None:
        """C6: the session is gone. If an earlier attempt may still be carried out, the write does
        not start again, because it could be done twice. Otherwise it starts again in a new
        session."""
        for error in GONE:
            self.assertEqual(self.meaning(error, is_unknown=False), "anew")
            self.assertEqual(self.meaning(error, is_unknown=True), OutcomeUnknown)

    def test_a_session_that_is_gone_is_left(self) -> None:
        """The client leaves an expired session once. Late errors of its writes do not end the next
        session."""
        attempts = self.attempts(is_unknown=False)
        attempts.classify_error(Put, GONE[0])
        self.assertIsNone(self.sessions.by_partition[0].session)
        late, first = self.attempts(is_unknown=False), self.session
        later = self.sessions.by_partition[0].session = session()
        late.classify_error(Put, GONE[0])
        self.assertIsNot(first, later)
        self.assertIs(self.sessions.by_partition[0].session, later)

    def test_generation(self) -> None:
        """After a change of the membership, the client sends the write again with the same seq."""
        for is_unknown in (False, True):
            attempts = self.attempts(is_unknown)
            attempts.classify_error(Put, WrongGeneration(generation=9))
            self.assertEqual(unpack_request_id(attempts.request_id() or b""), (9, 7, 0, 0))

    def test_invalid_generation(self) -> None:
        """An invalid generation from a node does not lead to an unexpected exception."""
        for wrong in ("x", -1, 1 << 64, None, True):
            error = WrongGeneration()
            error.generation = wrong  # type: ignore[assignment]
            self.assertEqual(self.meaning(error, is_unknown=False), "again")

    def test_final_errors(self) -> None:
        """The partition's own answer is final, also for earlier attempts. If a node refuses the
        write without the partition, an earlier attempt may still have been done."""
        for error in (VersionMismatch(), NotANumber(), OutOfRange()):
            for is_unknown in (False, True):
                self.assertEqual(self.meaning(error, is_unknown), type(error))
        for refused in (Refused(), TooLarge()):
            self.assertEqual(self.meaning(refused, is_unknown=False), type(refused))
            self.assertEqual(self.meaning(refused, is_unknown=True), OutcomeUnknown)

    def test_without_a_session(self) -> None:
        """C3: a write without a session is not sent again if it may have been done."""
        attempts = WriteAttempts(self.sessions)
        for error in (NoAnswer(), NodeFault(), TooLarge(), VersionMismatch()):
            self.assertRaises(type(error), attempts.classify_error, Put, error)
        for again in (NotSent(), NotLeader(), WrongGeneration(generation=9)):
            self.assertIs(attempts.classify_error(Put, again), again)

    def test_end(self) -> None:
        """When a write is over, the mark can pass it."""
        attempts = self.attempts(is_unknown=False)
        for _ in range(2):
            attempts.end()
        self.assertEqual(self.session.mark, 1)


class OpeningTests(SynchronousTestCase):
    """The client opens one session in each partition, when it needs it."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.asked: list[tuple[bytes, Deferred[Values]]] = []
        self.sessions = ClientSessions(self.clock, self.ask, self.clock.seconds)
        self.sessions.set_cluster(2, True)

    def ask(self, key: bytes, deadline: float) -> Deferred[Values]:
        answer: Deferred[Values] = Deferred()
        self.asked.append((key, answer))
        return answer

    def begun(self, key: bytes, deadline: float = 5.0) -> Deferred[Any]:
        """A write to partition 0."""
        return Deferred.fromCoroutine(self.sessions.reserve(0, key, 1, deadline))

    def answer(self, session: int = 7) -> None:
        """Answer the last request for a session."""
        self.asked[-1][1].callback({"session": session, "generation": 3})
        self.clock.advance(0)

    def test_shared(self) -> None:
        """Several first writes share one session, and start in their order."""
        writes = [self.begun(b"%d" % number) for number in range(3)]
        self.assertEqual([key for key, _ in self.asked], [b"0"])
        self.answer()
        begun = [self.successResultOf(write) for write in writes]
        self.assertEqual([seq for _, seq in begun], [0, 1, 2])
        self.assertEqual({(one.id, one.generation) for one, _ in begun}, {(7, 3)})
        self.successResultOf(self.begun(b"later"))
        self.assertEqual(len(self.asked), 1)

    def test_one_for_each_partition(self) -> None:
        """Each partition has its own session."""
        self.begun(b"0")
        Deferred.fromCoroutine(self.sessions.reserve(1, b"1", 1, 5.0))
        self.assertEqual([key for key, _ in self.asked], [b"0", b"1"])
        for number, (_, answer) in enumerate(self.asked):
            answer.callback({"session": 10 + number, "generation": 1})
        self.clock.advance(0)
        ids = [slot.session and slot.session.id for slot in self.sessions.by_partition]
        self.assertEqual(ids, [10, 11])

    def test_opening_fails(self) -> None:
        """If the write that opens the session fails, the next one tries. The others do not fail."""
        for fail in (
            lambda answer: answer.errback(TooLarge("the key has 5,000 bytes")),
            lambda answer: answer.cancel(),
        ):
            self.sessions.by_partition[0].session = None
            first, *others = [self.begun(b"%d" % number) for number in range(3)]
            before = len(self.asked)
            fail(self.asked[-1][1])
            self.clock.advance(0)
            self.failureResultOf(first, TooLarge, CancelledError)
            self.assertEqual([key for key, _ in self.asked[before:]], [b"1"])
            self.answer()
            for other in others:
                self.successResultOf(other)

    def fail_first_of(self, *deadlines: float) -> list[Deferred[Any]]:
        """Return the other writes."""
        first, *others = [self.begun(b"%d" % at, each) for at, each in enumerate(deadlines)]
        self.asked[0][1].errback(NotSent("its time is up"))
        self.clock.advance(0)
        self.failureResultOf(first, NotSent)
        return others

    def test_the_latest_deadline_opens_for_all_in_their_order(self) -> None:
        writes = self.fail_first_of(1.0, 1.1, 5.0, 4.0)
        self.assertEqual([key for key, _ in self.asked], [b"0", b"1", b"2"])
        self.asked[1][1].errback(NotSent("its time is up"))
        self.clock.advance(0)
        self.failureResultOf(writes.pop(0), NotSent)
        writes.append(self.begun(b"4", 6.0))
        self.asked[2][1].callback({"session": 7, "generation": 3})
        self.clock.advance(0)
        begun = [self.successResultOf(each) for each in writes]
        self.assertEqual(
            [(it.id, it.key, seq) for it, seq in begun], [(7, b"2", n) for n in range(3)]
        )
        self.assertTrue(self.asked[-1][1].called)

    def test_only_one_long_opening_runs_and_its_error_fails_no_write(self) -> None:
        hasty, *others = self.fail_first_of(1.0, 1.1, 1.2, 5.0)
        self.asked[1][1].errback(NotSent("its time is up"))
        self.clock.advance(0)
        self.failureResultOf(hasty, NotSent)
        self.assertEqual([key for key, _ in self.asked], [b"0", b"1", b"3", b"2"])
        self.asked[2][1].errback(TooLarge("the key has 5,000 bytes"))
        self.answer()
        self.assertEqual([self.successResultOf(each)[1] for each in others], [0, 1])

    def test_a_late_answer_to_the_long_opening_is_dropped(self) -> None:
        writes = self.fail_first_of(1.0, 1.1, 5.0)
        self.asked[1][1].callback({"session": 7, "generation": 3})
        self.answer(8)
        writes.append(self.begun(b"3"))
        self.assertEqual([self.successResultOf(each)[0].id for each in writes], [7] * 3)

    def test_the_long_opening_ends_with_the_last_write(self) -> None:
        for write in self.fail_first_of(1.0, 1.1, 5.0):
            self.assertFalse(self.asked[2][1].called)
            write.cancel()
            self.failureResultOf(write, CancelledError)
        self.clock.advance(0)
        self.assertEqual([answer.called for _, answer in self.asked], [True] * 3)

    def test_deadline_while_opening(self) -> None:
        """Promise 5: a write that waits for a session ends by its own deadline."""
        first, hasty = self.begun(b"0", deadline=60.0), self.begun(b"1", deadline=2.0)
        self.clock.advance(2.0)
        self.failureResultOf(hasty, NotSent)
        cancelled = self.begun(b"2", deadline=60.0)
        cancelled.cancel()
        self.failureResultOf(cancelled, CancelledError)
        self.answer()
        self.assertEqual(self.successResultOf(first)[1], 0)

    def test_deadline_while_waiting_for_room(self) -> None:
        """So does a write that waits for room in a session."""
        self.begun(b"0")
        self.answer()
        one = self.sessions.by_partition[0].session
        assert one is not None
        while one.try_reserve_seq() is not None:
            pass
        waiting = self.begun(b"1")
        self.clock.advance(5.0)
        self.failureResultOf(waiting, NotSent)
        one.end(0)
        self.assertEqual(one.try_reserve_seq(), ANSWERS_MAX)

    def test_a_session_that_ends_while_writes_wait(self) -> None:
        """If the session expires while writes wait for room, they continue in a new one."""
        self.begun(b"0")
        self.answer(session=7)
        first = self.sessions.by_partition[0].session
        assert first is not None
        while first.try_reserve_seq() is not None:
            pass
        waiting = self.begun(b"1")
        self.sessions.forget(first)
        self.answer(session=8)
        self.assertEqual(self.successResultOf(waiting)[0].id, 8)

    def test_memory(self) -> None:
        """In a cluster in memory, a `put` has no session. All other writes have one."""
        memory = ClientSessions(self.clock, self.ask, self.clock.seconds)
        memory.set_cluster(1, False)
        for command, asks in ((Put, 0), (Increment, 1)):
            self.assertEqual(WriteAttempts(memory).try_begin(command, 0), not asks)
            Deferred.fromCoroutine(WriteAttempts(memory).begin(command, 0, b"0", 5.0))
            self.assertEqual(len(self.asked), asks)
