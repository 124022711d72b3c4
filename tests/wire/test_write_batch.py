"""Write batches: boxes that are sent during one read leave together at its end."""

from __future__ import annotations

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.wire.write_batch import WriteBatch


class WriteBatchTests(SynchronousTestCase):
    """The rules of `WriteBatch` that `kvtwist.wire.connection.connection` relies on."""

    def setUp(self) -> None:
        self.batch = WriteBatch()
        self.sent: list[str] = []

    def recorder(self, name: str) -> Recorder:
        return Recorder(name, self.sent, self.batch)

    def test_flushes_when_it_closes(self) -> None:
        """All objects are flushed when the batch closes."""
        self.assertIs(self.batch.open(), True)
        self.batch.add(self.recorder("a"))
        self.batch.add(self.recorder("b"))
        self.assertEqual(self.sent, [])
        self.batch.close()
        self.assertEqual(self.sent, ["a", "b"])

    def test_one_iteration_of_an_event_loop(self) -> None:
        self.assertFalse(self.batch.open_for_iteration())
        soon = []
        self.batch = WriteBatch(soon.append)
        self.assertTrue(self.batch.open_for_iteration())
        self.batch.run(lambda: self.batch.add(self.recorder("a")))
        self.assertEqual(self.sent, [])
        soon.pop()()
        self.assertEqual((self.sent, self.batch.is_open, soon), (["a"], False, []))

    def test_flushes_once(self) -> None:
        """The next batch does not flush them again."""
        for _ in range(2):
            self.batch.open()
            self.batch.close()
        self.batch.open()
        self.batch.add(self.recorder("a"))
        self.batch.close()
        self.batch.open()
        self.batch.close()
        self.assertEqual(self.sent, ["a"])

    def test_one_that_fails(self) -> None:
        """If one object fails, the others are flushed anyway."""
        self.batch.open()
        bad = self.recorder("bad")
        self.patch(bad, "flush", lambda: 1 / 0)
        self.batch.add(bad)
        self.batch.add(self.recorder("a"))
        self.batch.close()
        self.assertEqual(self.sent, ["a"])
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 1)

    def test_has_one_opener(self) -> None:
        """Only the opener of a batch closes it."""
        self.assertIs(self.batch.open(), True)
        self.assertIs(self.batch.open(), False)
        self.batch.close()
        self.assertIs(self.batch.open(), True)

    def test_is_closed_when_it_flushes(self) -> None:
        """The batch is closed before it flushes, so that boxes which are sent meanwhile leave at
        once."""
        self.batch.open()
        one = self.recorder("a")
        self.batch.add(one)
        self.batch.close()
        self.assertIs(one.was_open, False)


class Recorder:
    """Records that it was flushed, and whether the batch was open."""

    was_open: bool | None = None

    def __init__(self, name: str, sent: list[str], turn: WriteBatch) -> None:
        self._name = name
        self._sent = sent
        self._turn = turn

    def flush(self) -> None:
        self._sent.append(self._name)
        self.was_open = self._turn.is_open
