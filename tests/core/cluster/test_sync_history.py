"""Sync histories show every rollback of a directory, and nothing else."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.cluster.sync_history import (
    RUNS_MAX,
    SYNC_HISTORIES_MAX,
    Run,
    SyncHistory,
    contradicts,
    decode,
    encode,
    has_worked_since_fork,
    is_behind,
    last_sync,
    merged,
)
from tests.wire.properties import examples

LENGTHS = st.lists(st.integers(1, 5), min_size=1, max_size=RUNS_MAX // 2)


def continued(sync_history: SyncHistory, lengths: list[int], nonce: int) -> SyncHistory:
    """The sync history after more processes have made so many syncs each."""
    for at, length in enumerate(lengths):
        last = last_sync(sync_history)
        sync_history = (*sync_history, Run(nonce + at, last + 1, last + length))
    return sync_history


def until(sync_history: SyncHistory, sync: int) -> SyncHistory:
    """The sync history as it was after this sync."""
    return tuple(
        run._replace(last=min(run.last, sync)) for run in sync_history if run.first <= sync
    )


class SyncHistoryTests(SynchronousTestCase):
    @examples(200)
    @given(LENGTHS, st.integers(0, 20), st.integers(0, 20))
    def test_earlier_views_fit(self, lengths: list[int], one: int, other: int) -> None:
        """What members have seen at different times never counts as a rollback."""
        whole = continued((), lengths, 100)
        self.assertFalse(is_behind(whole, until(whole, one)))
        self.assertFalse(contradicts(until(whole, one), until(whole, other)))
        both = merged(until(whole, one), until(whole, other))
        self.assertEqual(both, until(whole, max(one, other)))

    @examples(200)
    @given(LENGTHS, LENGTHS, st.data())
    def test_a_rollback(self, before: list[int], after: list[int], data: st.DataObject) -> None:
        """A member that has seen any later sync shows it, however far the copy has run since."""
        whole = continued((), before, 100)
        copied = data.draw(st.integers(0, last_sync(whole) - 1))
        seen = until(whole, data.draw(st.integers(copied + 1, last_sync(whole))))
        self.assertTrue(is_behind(until(whole, copied), seen))
        forked = continued(until(whole, copied), after, 200)
        self.assertTrue(is_behind(forked, seen))
        self.assertTrue(contradicts(forked, seen))
        self.assertFalse(is_behind(forked, until(whole, copied)))

    def test_work_outlasts_the_latest_runs(self) -> None:
        common = continued((), [5], 100)
        whole = continued(common, [2] * (RUNS_MAX + 2), 200)
        own = whole[-RUNS_MAX:]
        for lengths in ([50], [2, 50]):
            clone = continued(common, lengths, 300)
            self.assertTrue(has_worked_since_fork(own, whole[:2], clone))
            self.assertFalse(has_worked_since_fork(own, common, clone))

    def test_a_copy_inherits_no_work(self) -> None:
        """It was made during a run that had served, and has restarted often."""
        original = continued((), [50], 100)
        copied = until(original, 5)
        own = continued(copied, [2] * (RUNS_MAX + 2), 200)[-RUNS_MAX:]
        self.assertFalse(has_worked_since_fork(own, copied, original))

    def test_only_the_latest_runs(self) -> None:
        whole = continued((), [1] * (RUNS_MAX + 2), 100)
        self.assertEqual(merged(whole[:RUNS_MAX], whole[-3:]), whole[2:])


class TableTests(SynchronousTestCase):
    def test_fixed_bytes(self) -> None:
        """Other nodes and data directories depend on them."""
        table = {"ab" * 16: (Run(7, 1, 2), Run(9, 3, 258))}
        data = b"\xab" * 16 + b"\2" + b"".join(each.to_bytes(8) for each in (7, 1, 2, 9, 3, 258))
        self.assertEqual((encode(table), decode(data)), (data, table))

    def test_wrong_bytes(self) -> None:
        one = encode({"ab" * 16: (Run(7, 1, 2),)})
        for data in (
            one[:-1],
            one + b"\0",
            one[:16] + b"\0",
            one * (SYNC_HISTORIES_MAX + 1),
            encode({"ab" * 16: continued((), [1] * (RUNS_MAX + 1), 0)}),
            encode({"ab" * 16: (Run(7, 2, 1),)}),
            encode({"ab" * 16: (Run(7, 1, 2), Run(8, 2, 3))}),
        ):
            self.assertRaises(ValueError, decode, data)
