from math import inf

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.state.changes import EXAMINED_MAX, PUT
from kvtwist.core.waiting_line import LONG_PATIENCE_SECONDS, PATIENCE_SECONDS, Line


def puts(*revisions):
    return [(each, PUT, b"k%d" % each, b"v") for each in revisions]


class LineTests(SynchronousTestCase):
    def setUp(self):
        self.line = Line(5)
        for waiter in range(12):
            self.line.arrive(waiter, 5)

    def test_the_keys_of_one_job_are_one_subject(self):
        self.line.learn([(6, PUT, b"job:a", b""), (7, PUT, b"job:b", b"")], 7)
        self.assertEqual(
            (self.line.take_due(0), self.line.due_seconds), ([11], LONG_PATIENCE_SECONDS)
        )

    def test_other_keys_wake_nobody(self):
        self.line.learn([], 9)
        self.assertEqual((self.line.take_due(0), self.line.due_seconds), ([], inf))
        self.assertEqual((self.line.settled, self.line.reached), (5, 9))

    def test_the_latest_first_then_twice_as_many(self):
        self.line.learn(puts(7), 7)
        self.assertEqual(self.line.take_due(0), [11])
        self.line.learn(puts(*range(8, 30)), 30)
        self.assertEqual(self.line.take_due(PATIENCE_SECONDS / 2), [])
        rounds = [self.line.take_due(PATIENCE_SECONDS * 1.01 * at) for at in range(1, 5)]
        self.assertEqual(rounds, [[10], [9, 8], [7, 6, 5, 4], [3, 2, 1, 0]])

    def test_more_waiters_than_changes_hear_slowly(self):
        self.line.learn(puts(7, 8, 9), 9)
        rounds = [self.line.take_due(seconds) for seconds in (0, 0.03, 0.06, 0.3)]
        self.assertEqual(rounds, [[11], [10], [9], []])
        self.assertEqual(self.line.due_seconds, 0.06 + LONG_PATIENCE_SECONDS)
        rounds = [self.line.take_due(self.line.due_seconds) for _ in range(3)]
        self.assertEqual(rounds, [[8], [7, 6], [5, 4, 3, 2]])

    def test_a_cursor_settles_changes(self):
        self.line.learn(puts(7), 7)
        self.line.take_due(0)
        self.line.arrive("back", 9)
        self.line.learn(puts(8, 9), 9)  # late news of what it has seen
        self.assertEqual((self.line.take_due(1, True), self.line.due_seconds), ([], inf))

    def test_later_changes_begin_again_with_one(self):
        self.line.learn(puts(7), 7)
        for seconds in range(3):
            self.line.take_due(seconds)
        self.line.learn(puts(8), 8)
        self.line.arrive("back", 7)
        self.assertEqual((self.line.take_due(9, True), self.line.unsettled()), (["back"], puts(8)))
        self.assertEqual(self.line.take_due(self.line.due_seconds), [7])

    def test_a_newcomer_behind_is_answered_and_delays_nobody(self):
        self.line.learn(puts(7, 8, 9, 10), 10)
        self.line.take_due(0)
        self.line.arrive("new", 7)
        self.assertEqual(self.line.take_due(0.01, True), ["new"])
        self.assertEqual(self.line.due_seconds, PATIENCE_SECONDS)

    def test_it_says_when_it_is_full(self):
        self.line.learn(puts(*range(6, 6 + EXAMINED_MAX)), 6 + EXAMINED_MAX)
        self.assertTrue(self.line.is_full)
