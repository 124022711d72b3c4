"""Whose turn it is."""

from random import Random

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.errors import KeyLocked
from kvtwist.node.replication.serving.lock_queue import LockQueue, QueueEntry


class LockQueueTests(SynchronousTestCase):
    def setUp(self):
        self.queue, self.queue_entries = LockQueue(), {}
        self.turns, self.wounded, self.refused = [], [], []

    def add(self, age, keys, holds=True, ticks=9):
        """Upper case is exclusive."""

        def resume(error):
            (self.turns if error is None else self.refused).append(age)

        wanted = {key.lower().encode(): key.isupper() for key in keys}
        wound = (lambda _: self.wounded.append(age)) if holds else None
        self.queue_entries[age] = QueueEntry(wanted, age, (0, age), resume, wound)
        self.queue.add(self.queue_entries[age], ticks)

    def after(self, age):
        """The turns that follow its release."""
        self.turns.clear()
        self.queue.release(self.queue_entries.pop(age))
        return [*self.turns]

    def test_oldest_first_and_one_at_a_time(self):
        for age in (1, 4, 2, 3):
            self.add(age, "A")
        self.assertEqual([self.after(age) for age in (1, 2, 3)], [[2], [3], [4]])
        self.assertEqual(self.wounded, [])

    def test_no_sharer_passes_a_writer(self):
        for age, keys in enumerate("aaAaa"):
            self.add(age, keys, holds=keys == "a")
        self.assertEqual(self.turns, [0, 1])
        self.assertEqual([self.after(0), self.after(1)], [[], [2, 3, 4]])

    def test_a_single_entry_waits_only_for_holders(self):
        self.add(1, "A")
        self.add(2, "AB")
        self.assertIsNone(self.queue.refusal({b"b": True}))
        self.assertIsInstance(self.queue.refusal({b"a": False}), KeyLocked)
        self.add(3, "A", holds=False)
        self.assertEqual(self.after(1), [3, 2])

    def test_only_younger_holders_in_the_way_are_wounded(self):
        for age, keys in ((1, "a"), (5, "a"), (6, "b"), (3, "Ab")):
            self.add(age, keys)
        self.assertEqual(self.wounded, [5])

    def test_a_wait_that_ends_makes_way(self):
        self.add(1, "a")
        self.add(2, "A", ticks=1)
        self.add(3, "a")
        self.queue.tick(())
        self.assertEqual((self.refused, self.turns), ([2], [1, 3]))

    def test_a_long_queue_of_failures_needs_no_stack(self):
        self.add(0, "A")
        for age in range(1, 1200):
            self.add(age, "A")
            self.queue_entries[age].resume = lambda _, age=age: self.after(age)
        self.after(0)
        self.assertEqual((self.queue_entries, self.queue.held), ({}, {}))

    def test_random(self):
        """Nobody waits needlessly, and no exclusive holder has company."""
        random, queue = Random(1), self.queue
        for age in random.sample(range(1000), 1000):
            self.add(age, random.sample("abcdABCD", random.randint(1, 3)), random.random() < 0.7)
            while self.queue_entries and random.random() < len(self.queue_entries) / 20:
                self.after(random.choice([*self.queue_entries]))
                self.assertTrue(all(map(queue._obstacle, queue._waiting)))
            for holders in queue.held.values():
                self.assertTrue(len(holders) == 1 or not any(holders.values()))
