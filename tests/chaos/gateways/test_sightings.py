"""Wrong watches are recognized as wrong (X2)."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client.kv.watching.watch import Change
from tests.chaos.gateways.sightings import wrong_with_watch
from tests.linearizability.history import Kind, Outcome
from tests.linearizability.written import KEY, ended, got, put, removed, unknown

HISTORY = [
    put("a", (1, 2), b"one", 1),
    put("a", (3, 4), b"two", 2),
    removed("a", (5, 6), None),
    unknown("a", Kind.PUT, 7, value=b"perhaps"),
    ended(Outcome.NOT_DONE, "a", Kind.PUT, 8, value=b"refused"),
]


def saw(value: bytes, version: int) -> Change:
    return Change("put", KEY, value, version)


class SightingsTests(SynchronousTestCase):
    def assert_wrong(self, said: str, *changes: Change) -> None:
        (wrong,) = wrong_with_watch(changes, HISTORY)
        self.assertIn(said, wrong)

    def test_gaps_and_duplicates_are_right(self) -> None:
        changes = [saw(b"one", 1), saw(b"one", 1), Change("deleted", KEY, b"", 3)]
        self.assertEqual(wrong_with_watch([*changes, saw(b"perhaps", 4)], HISTORY), [])

    def test_a_missed_change(self) -> None:
        changes = [saw(b"one", 1), saw(b"two", 2)]
        self.assertEqual(wrong_with_watch(changes, HISTORY[:2], {KEY}), [])
        (wrong,) = wrong_with_watch(changes[1:], HISTORY[:2], {KEY})
        self.assertIn("missed version 1", wrong)

    def test_a_change_that_was_overwritten_in_its_commit(self) -> None:
        for later in (put("b", (1.5, 4), b"two", 2), unknown("b", Kind.PUT, 1.5, value=b"two")):
            history = [HISTORY[0], later]
            self.assertEqual(wrong_with_watch([saw(b"two", 2)], history, {KEY}), [])
            (wrong,) = wrong_with_watch([], history, {KEY})
            self.assertIn("missed version 1", wrong)
            history.append(got("c", (1, 2), 1, b"one"))
            (wrong,) = wrong_with_watch([saw(b"two", 2)], history, {KEY})
            self.assertIn("missed version 1", wrong)

    def test_out_of_order(self) -> None:
        self.assert_wrong("came after", saw(b"two", 2), saw(b"one", 1))

    def test_changes_that_nobody_made(self) -> None:
        self.assert_wrong("no client has made", saw(b"refused", 5))
        self.assert_wrong("no client has made", saw(b"perhaps", 2))
        self.assert_wrong("no client has made", Change("deleted", KEY, b"", 2))
        self.assert_wrong("no client has made", Change("expired", KEY, b"", 3))

    def test_a_write_that_was_done_twice(self) -> None:
        self.assert_wrong("no client has made", saw(b"two", 3))
        self.assert_wrong("no client has made", saw(b"perhaps", 4), saw(b"perhaps", 5))
