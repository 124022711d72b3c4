"""Writes that share an entry behave as in entries of their own."""

from dataclasses import replace
from random import Random

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.state.answers import Locked, Written, has_written
from kvtwist.core.state.commands import OPERATIONS_MAX, BulkWrite, Write, decode, encode
from kvtwist.core.state.fields import MalformedBytes
from kvtwist.core.state.operations import Delete, Put, VersionCondition
from kvtwist.core.state.outcomes import Changed
from kvtwist.core.state.records import ABSENT, KEEP_TTL
from kvtwist.core.state.steps import Part, Prepare
from tests.core.state.machines import GENERATION, new
from tests.seeds import seeds


def write(operation, session=0, seq=0, stamp_ms=0):
    return Write(stamp_ms, GENERATION, session, seq, max(0, seq - 4), (operation,))


def random_write(random, session, seq, stamp_ms):
    """Some are retries, or have an old generation or no session."""
    key, ttl_ms = bytes([random.randrange(5)]), random.choice([0, 3, KEEP_TTL])
    operation = random.choice(
        [Put(key, b"%d" % seq, ttl_ms), Put(key, b"", 0, ABSENT), Delete(key)]
    )
    seq = max(0, seq - random.choice([0, 0, 0, 2, 9]))
    made = write(operation, random.choice([session] * 8 + [0, 99]), seq, stamp_ms)
    return replace(made, generation=1) if random.random() < 0.05 else made


class BulkWriteTests(SynchronousTestCase):
    def test_the_same_answers_and_state_as_single_writes(self):
        for seed in seeds(20):
            random, joined, alone = Random(seed), new(), new()
            session = joined.open()
            alone.open()
            for now_ms in range(1, 20):
                seqs = range(8 * now_ms, 8 * now_ms + random.randint(1, 8))
                writes = tuple(random_write(random, session, seq, now_ms) for seq in seqs)
                expected = tuple(map(alone.apply_next, writes))
                joined.skip(alone.applied_index - 1)
                self.assertEqual(joined.apply_next(BulkWrite(now_ms, writes)).answers, expected)
                self.assertEqual(joined.digest(), alone.digest())

    def test_either_command_retries_the_other(self):
        machine = new()
        session = machine.open()
        first, second = (write(Put(b"k", b"%d" % seq), session, seq) for seq in (1, 2))
        answers = machine.apply_next(first), Written((Changed(2),))
        self.assertEqual(machine.apply_next(BulkWrite(0, (first, second))).answers, answers)
        self.assertEqual(machine.restored().apply_next(second), answers[1])
        self.assertEqual((machine.revision, machine.get(b"k")[0]), (2, b"2"))

    def test_a_locked_key_is_refused_alone(self):
        machine = new()
        machine.apply_next(Prepare(0, 1, 9, Part((), (Put(b"held", b""),), (0,)), True))
        held, free = write(Put(b"held", b"v")), write(Put(b"free", b"v"))
        self.assertFalse(has_written(machine.apply_next(BulkWrite(0, (held, held)))))
        answer = machine.apply_next(BulkWrite(0, (held, free)))
        self.assertEqual([*map(type, answer.answers)], [Locked, Written])
        self.assertTrue(has_written(answer))

    def test_limits(self):
        one = write(Delete(b"k"))
        full = encode(BulkWrite(0, (one,) * OPERATIONS_MAX))
        self.assertEqual(len(decode(full).writes), OPERATIONS_MAX)
        self.assertRaises(MalformedBytes, decode, full[:10] + b"\x81" + full[11:] + full[-36:])
        for writes in (
            (one,) * (OPERATIONS_MAX + 1),
            (replace(one, operations=one.operations * 2),),
            (replace(one, conditions=(VersionCondition(b"k", 1),)),),
        ):
            self.assertRaises(ValueError, encode, BulkWrite(0, writes))
