"""The entries of transactions, applied by hand."""

from __future__ import annotations

from dataclasses import replace
from random import Random

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.ring import partition_of
from kvtwist.core.state import transactions
from kvtwist.core.state.answers import (
    Crowded,
    Expired,
    Locked,
    NotWritten,
    Settled,
    Voted,
    Written,
    decode_answer,
    encode_answer,
)
from kvtwist.core.state.changes import PUT, NodeHistory
from kvtwist.core.state.commands import NO_SESSION, Expire, VersionCondition, decode, encode
from kvtwist.core.state.fields import MalformedBytes
from kvtwist.core.state.operations import Delete, Get, Increment, Put, Touch
from kvtwist.core.state.outcomes import Changed, Counted, Found, FoundTooMuch, Mismatch
from kvtwist.core.state.records import ABSENT, EXISTS, KEEP_TTL, UNASSIGNED
from kvtwist.core.state.steps import (
    ABORT,
    PARTS_MAX,
    Begin,
    Commit,
    Decide,
    Forget,
    Part,
    Prepare,
    Resolve,
)
from kvtwist.core.state.transaction_plan import join, split
from tests.core.state.machines import GENERATION, new

DONE = Written((Changed(UNASSIGNED),))


def part(*operations, conditions=()):
    return Part(tuple(conditions), operations, tuple(range(len(conditions) + len(operations))))


def begin(own, session=NO_SESSION, others=(1,), home=0, **more):
    return Begin(0, GENERATION, session, 0, 0, home, others, own, **more)


def joined(parts, votes, conditions):
    answers = [(parts[each].operation_positions(), vote.answer) for each, vote in votes.items()]
    return join(answers, len(conditions))


def run(machines, conditions, operations):
    """A whole transaction. Each entry meets a machine that came from a snapshot."""

    def apply(number, step):
        machines[number] = machines[number].restored()
        return machines[number].apply_next(step)

    parts = split(conditions, operations, len(machines))
    *others, home = parts
    votes = {each: apply(each, Prepare(0, home, 9, parts[each], True)) for each in others}
    voted = (
        (*others,),
        tuple(each.index for each in votes.values()),
        joined(parts, votes, conditions),
    )
    whose = GENERATION, NO_SESSION, 0, 0
    answer = apply(home, Commit(0, *whose, parts[home], len(conditions), home, 9, *voted))
    is_committed = 9 in machines[home].transactions.coordinated
    for each in others:
        apply(each, Resolve(0, home, 9, votes[each].index if is_committed else ABORT))
    apply(home, Forget(0, (9,)))
    return answer


def run_at_version_3(machines, conditions, operations):
    """A whole transaction. Each entry meets a machine that came from a snapshot."""

    def apply(number, step):
        machines[number] = machines[number].restored()
        return machines[number].apply_next(step)

    parts = split(conditions, operations, len(machines))
    home, *others = parts
    first = apply(home, begin(parts[home], others=tuple(others), home=home))
    if not others:
        return first
    votes = {each: apply(each, Prepare(0, home, first.index, parts[each])) for each in others}
    answer = joined(parts, {home: first} | votes, conditions)
    indexes = {each: votes[each].index for each in others if isinstance(answer, Written)}
    decide = Decide(0, first.index, answer, (*indexes.values(),), len(conditions))
    answer = apply(home, decide).answer
    for each in others:
        apply(each, Resolve(0, home, first.index, indexes.get(each, ABORT)))
    apply(home, Forget(0, (first.index,)))
    return answer


class LikeABatchTests(SynchronousTestCase):
    def test_version_3(self):
        self.test_random(run_at_version_3)

    def test_random(self, run=run):
        """Three partitions do what one does with a batch. Only the versions differ."""
        random, keys = Random(1), [b"%d" % number for number in range(6)]
        machines, one, outcomes = [new() for _ in range(3)], new(), set()

        def operation():
            key, version = random.choice(keys), random.choice([None] * 4 + [ABSENT, EXISTS])
            value, ttl_ms = random.choice([b"1", b"7", b"x"]), random.choice([0, 50, KEEP_TTL])
            kinds = Delete(key, version), Increment(key), Get(key), Touch(key, 9, version)
            return random.choice([Put(key, value, ttl_ms, version), *kinds])

        def plain(answer):
            parts = answer.results if isinstance(answer, Written) else answer.failures
            return [
                replace(each, version=min(each.version, 1)) if hasattr(each, "version") else each
                for each in parts
            ]

        def record(machine, key):
            found = machine.get(key)
            return found and (found[0], found[2])

        for _ in range(600):
            conditions = [
                VersionCondition(random.choice(keys), random.choice([ABSENT, EXISTS, EXISTS]))
                for _ in range(random.choice([0, 0, 1, 3]))
            ]
            operations = [operation() for _ in range(random.randint(1, 5))]
            wanted = one.write_once(*operations, conditions=conditions)
            self.assertEqual(plain(run(machines, conditions, operations)), plain(wanted))
            for key in keys:
                self.assertEqual(record(machines[partition_of(key, 3)], key), record(one, key))
            self.assertEqual(sum(each.revision for each in machines), one.revision)
            outcomes.add(type(wanted))
        self.assertEqual(outcomes, {Written, NotWritten})
        for machine in machines:
            self.assertEqual((machine.locks, machine.transactions.coordinated), ({}, {}))

    def test_the_read_limit_is_for_all_parts(self):
        found = Written((Found(3, bytes(20_000)),))
        self.assertEqual(join([([1], found), ([0], found)], 0), NotWritten((FoundTooMuch(1, 3),)))


class ParticipantTests(SynchronousTestCase):
    def setUp(self):
        self.machine = new()
        self.machine.write_once(Put(b"n", b"5", ttl_ms=100))

    def prepare(self, *operations, conditions=(), index=9):
        return self.machine.apply_next(
            Prepare(0, 3, index, part(*operations, conditions=conditions))
        )

    def test_all_keys_are_locked(self):
        """Also absent ones, and those of a part that has failed."""
        voted = self.prepare(Get(b"read"), Put(b"put", b""), conditions=[VersionCondition(b"n", 7)])
        self.assertEqual(voted.answer, NotWritten((Mismatch(0, 1, b"5"),)))
        for key in (b"n", b"read", b"put"):
            locked = Locked(key, (3, 9))
            self.assertEqual(self.machine.write_once(Put(key, b"1")), locked)
            self.assertEqual(self.machine.write_once(Get(b"free"), Delete(key)), locked)
            self.assertEqual(self.prepare(Get(key), index=10), locked)
            self.assertEqual(self.machine.apply_next(begin(part(Get(key)), others=())), locked)
        self.assertEqual(self.machine.revision, 1)

    def test_a_session_comes_before_the_lock_and_does_not_store_it(self):
        session = self.machine.open()
        done = self.machine.write(session, 0, 0, Put(b"n", b"6"))
        self.prepare(Get(b"n"))
        self.assertEqual(self.machine.write(session, 0, 0, Put(b"n", b"6")), done)
        self.assertIsInstance(self.machine.write(session, 1, 0, Put(b"n", b"7")), Locked)
        self.machine.apply_next(Resolve(0, 3, 9, ABORT))
        self.assertIsInstance(self.machine.write(session, 1, 0, Put(b"n", b"7")), Written)

    def test_versions_are_assigned_at_the_end(self):
        history = self.machine.history = NodeHistory(10_000).begin(0, 1)
        voted = self.prepare(Increment(b"n"))
        self.assertEqual(voted.answer, Written((Counted(UNASSIGNED, 6),)))
        self.machine.write_once(Put(b"other", b""))
        self.machine.apply_next(Resolve(0, 3, 9, voted.index))
        self.assertEqual(history.after(1, 9), [(2, PUT, b"other", b""), (3, PUT, b"n", b"6")])
        self.assertEqual(self.machine.get(b"n"), (b"6", 3, 100))

    def test_a_prepare_that_comes_again(self):
        voted = self.prepare(Increment(b"n"))
        self.assertEqual(self.prepare(Increment(b"n")), voted)
        for _ in range(2):
            self.machine.apply_next(Resolve(0, 3, 9, voted.index))
            self.assertEqual((self.machine.get(b"n")[0], self.machine.locks), (b"6", {}))
            self.assertNotEqual(self.prepare(Increment(b"n")).index, voted.index)

    def test_a_locked_key_does_not_expire(self):
        voted = self.prepare(Touch(b"n", 1000), Increment(b"n"))
        self.assertIsNone(self.machine.next_expiry_ms())
        self.assertEqual(self.machine.apply_next(Expire(500, 500)), Expired(0, 0, False))
        self.machine.apply_next(Resolve(500, 3, 9, voted.index))
        self.assertEqual(self.machine.get(b"n"), (b"6", 2, 1000))

    def test_it_expires_after_an_abort(self):
        self.prepare(Touch(b"n", 1000))
        self.machine.apply_next(Resolve(500, 3, 9, ABORT))
        self.assertEqual(self.machine.apply_next(Expire(500, 500)), Expired(0, 1, False))

    def test_limits(self):
        for name, limit in (("OPEN_MAX", 1), ("INTENT_BYTES_MAX", 300)):
            patch = self.patch(transactions, name, limit)
            voted = self.prepare(Put(b"a", bytes(100)))
            self.assertEqual(self.prepare(Get(b"b"), index=10), Crowded())
            self.assertEqual(self.machine.apply_next(begin(part(Get(b"b")))), Crowded())
            self.assertIsInstance(
                self.machine.apply_next(begin(part(Get(b"b")), others=())), Written
            )
            self.assertEqual(self.machine.apply_next(Resolve(0, 3, 9, voted.index)), Settled(True))
            self.assertFalse(self.machine.transactions.is_crowded)
            patch.restore()


class SharingTests(SynchronousTestCase):
    def setUp(self):
        self.machine = new()
        self.machine.write_once(Put(b"n", b"5", ttl_ms=100))

    def check(self, index, *operations, stamp_ms=0, version=EXISTS, fails_early=False):
        own = part(*operations, conditions=[VersionCondition(b"n", version)])
        self.machine = self.machine.restored()
        return self.machine.apply_next(Prepare(stamp_ms, 3, index, own, True, fails_early))

    def test_only_writers_are_refused(self):
        self.assertEqual([self.check(9).index, self.check(8, Get(b"n")).index], [2, 3])
        self.assertIsInstance(self.machine.write_once(Get(b"n"), Put(b"m", b"")), Written)
        self.assertFalse(self.machine.is_in_doubt(b"n", 9))
        for index in (8, 9):
            self.assertEqual(self.check(7, Touch(b"n", 1)), Locked(b"n", (3, index)))
            self.assertEqual(self.machine.write_once(Put(b"n", b"")), Locked(b"n", (3, index)))
            self.machine.apply_next(Resolve(0, 3, index, ABORT))
        self.assertIsInstance(self.check(7, Touch(b"n", 1), Get(b"n")), Voted)
        self.assertEqual(self.check(6), Locked(b"n", (3, 7)))

    def test_no_expiry_for_anybody_while_a_holder_has_found_it(self):
        self.check(9)
        self.assertEqual(self.check(8, stamp_ms=100), Locked(b"n", (3, 9)))
        self.assertTrue(self.machine.is_in_doubt(b"n", 0))
        self.assertEqual(self.machine.apply_next(Expire(500, 500)), Expired(0, 0, False))

    def test_later_sharers_do_not_keep_it(self):
        voted = [self.check(index, stamp_ms=100, version=ABSENT) for index in (8, 9)]
        self.assertEqual(self.machine.apply_next(Expire(500, 500)), Expired(0, 1, False))
        self.assertEqual([self.check(index, version=ABSENT) for index in (8, 9)], voted)

    def test_only_a_condition_fails_early(self):
        """A failed operation counts only if the conditions in all partitions hold."""
        self.assertEqual(self.check(9, version=7, fails_early=True).index, ABORT)
        self.assertEqual(self.machine.locks, {})
        self.assertEqual(self.check(9, Delete(b"n", 7), fails_early=True).index, 3)

    def test_resolve_raises_latest(self):
        """Otherwise this state could stand in for a backup's view from before the commit."""
        vote = self.check(9, Put(b"m", b"")).index
        self.machine.apply_next(Resolve(0, 3, 9, vote))
        self.assertEqual(self.machine.restored().transactions.latest, vote + 1)


class CommitTests(SynchronousTestCase):
    def setUp(self):
        self.machine = new()
        whose = GENERATION, self.machine.open(), 0, 0
        self.commit = Commit(0, *whose, part(Put(b"a", b"1")), 0, 0, 9, (1,), (4,), DONE)
        self.failed = replace(self.commit, index=8, rest=NotWritten((Mismatch(1, 0, None),)))

    def test_a_retry_gets_the_first_answer_and_is_not_committed(self):
        for each in (self.commit, replace(self.commit, index=10), self.failed):
            self.assertEqual(self.machine.apply_next(each), Written((Changed(1), *DONE.results)))
        held = self.machine.restored().transactions
        self.assertEqual(([*held.coordinated], held.locks, held.latest), ([9], {}, 2))

    def test_a_failure_is_final(self):
        for each in (self.failed, self.commit):
            self.assertEqual(self.machine.apply_next(each), self.failed.rest)
        self.assertEqual((self.machine.revision, self.machine.transactions.items()), (0, []))

    def test_it_forgets_even_if_it_is_refused(self):
        self.machine.apply_next(self.commit)
        self.machine.apply_next(Prepare(0, 3, 1, part(Get(b"a")), True))
        later = replace(self.commit, seq=1, index=10, forgotten=(9,))
        self.assertEqual(self.machine.apply_next(later), Locked(b"a", (3, 1)))
        self.assertEqual(self.machine.transactions.coordinated, {})


class HomeTests(SynchronousTestCase):
    """At cluster version 3."""

    def setUp(self):
        self.machine = new()
        self.session = self.machine.open()
        self.begin = begin(part(Put(b"a", b"1")), self.session)
        self.index = self.machine.apply_next(self.begin).index
        self.commit = Decide(0, self.index, DONE, (4,))

    def test_a_retry_waits_for_the_answer(self):
        self.assertEqual(self.machine.apply_next(self.begin), Locked(b"a", (0, self.index)))
        frozen = self.machine.snapshot()
        before = frozen.digest()
        answer = Written((Changed(1),))
        self.assertEqual(self.machine.apply_next(self.commit), Settled(True, answer))
        self.assertEqual(self.machine.apply_next(self.begin), answer)
        self.assertEqual((self.machine.revision, frozen.digest()), (1, before))

    def test_a_retry_at_version_4_waits_too(self):
        failed = NotWritten((Mismatch(0, 0, None),))
        early = Commit(0, GENERATION, self.session, 0, 0, part(), 1, rest=failed)
        self.assertEqual(self.machine.apply_next(early), Locked(b"a", (0, self.index)))

    def test_the_first_decision_wins(self):
        self.machine.apply_next(Decide(0, self.index))
        self.assertEqual(self.machine.apply_next(self.commit), Settled(False))
        self.assertEqual((self.machine.revision, self.machine.transactions.coordinated), (0, {}))
        index = self.machine.apply_next(self.begin).index  # the same seq runs again
        self.machine.apply_next(replace(self.commit, index=index))
        self.assertEqual(self.machine.apply_next(Decide(0, index)), Settled(False))
        self.assertEqual(self.machine.transactions.coordinated[index].votes, (4,))

    def test_an_undecided_one_is_not_forgotten(self):
        self.machine.apply_next(Forget(0, (self.index,)))
        self.assertTrue(self.machine.apply_next(self.commit).had_effect)

    def test_a_session_that_is_past_it(self):
        """A snapshot with an answer below the window could not be read."""
        self.machine.write(self.session, 5, 5, Put(b"b", b""))
        self.machine.apply_next(self.commit)
        self.assertEqual(self.machine.restored().get(b"a"), (b"1", 2, 0))

    def test_a_session_that_has_ended(self):
        self.machine.apply_next(Expire(5000, 5000))
        self.assertTrue(self.machine.apply_next(self.commit).had_effect)
        self.assertEqual(self.machine.session_count, 0)

    def test_failing_early(self):
        failing = Part((VersionCondition(b"b", 3),), (), (2,))
        answer = NotWritten((Mismatch(2, 0, None),))
        self.assertEqual(self.machine.apply_next(begin(failing, fails_early=True)), answer)
        self.assertNotIn(b"b", self.machine.locks)
        self.assertEqual(self.machine.apply_next(begin(failing)), Voted(4, answer))


class BytesTests(SynchronousTestCase):
    def test_only_a_commit_has_votes(self):
        for decide in (Decide(0, 1, DONE), Decide(0, 1, None, (2,))):
            self.assertRaises(MalformedBytes, decode, encode(decide))

    def test_the_largest_answers_fit_into_a_snapshot(self):
        value = bytes(32)
        found = Written((*[Found(1, bytes(32 << 10))], *[Counted(1, 1)] * (PARTS_MAX - 1)))
        failed = NotWritten(tuple(Mismatch(at, 1, value) for at in range(PARTS_MAX)))
        for answer in (found, failed):
            self.assertEqual(decode_answer(encode_answer(answer)), answer)
            machine = new()
            first = begin(part(conditions=[VersionCondition(b"a", 0)]), machine.open())
            index = machine.apply_next(first).index
            machine.apply_next(Decide(0, index, answer, (1,) * isinstance(answer, Written), 1))
            self.assertEqual(machine.restored().apply_next(first), answer)

    def test_a_snapshot(self):
        """It has version 2 until the partition takes part in a transaction."""
        machine = new()
        machine.apply_next(begin(part(Put(b"a", b"1")), others=()))
        self.assertEqual(next(machine.snapshot().chunks())[13:15], b"\1\2")
        machine.apply_next(begin(part(Get(b"a"))))
        self.assertEqual(next(machine.snapshot().chunks())[13:15], b"\1\3")
        self.assertEqual(
            [(name.hex(), data.hex()) for name, data in machine.restored().transactions.items()],
            [
                (f"69{0:08x}{2:016x}", f"{2:016x}{1:016x}{0:016x}00000001060001610000"),
                ("6c", f"{2:016x}"),
                (f"72{2:016x}", f"{0:048x}0001{1:016x}0000"),
            ],
        )
