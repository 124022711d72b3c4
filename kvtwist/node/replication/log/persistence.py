"""What the store has of one replica besides its state: entries, the start of the log, the
watermark.

In: what the Raft core must save, and how far the state in the store is. Out: what goes into the
next batch.

* An entry is removed only when the state in the store has its changes.
* A watermark is never ahead of the batch that it follows, and does not go back while the replica
  is loaded.
"""

from __future__ import annotations

from collections import deque

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvtwist.core.raft import Raft, Ready, SnapshotMetadata
from kvtwist.errors import KvtwistError, Unavailable
from kvtwist.node.replication.log.compaction import Compaction
from kvtwist.storage import logs
from kvtwist.storage.engine import Batch
from kvtwist.storage.watermarks import Watermark


class ReplicaPersistence:
    """The stored log of one replica.

    :param last_written: the index of the last entry in the stored log.
    :param saved_index: the state in the store has the changes of all entries up to here.

    :ivar waiting: the calls of `when_saved` that have not fired yet, each with its index.
    """

    def __init__(
        self, group: int, raft: Raft, compaction: Compaction, last_written: int, saved_index: int
    ) -> None:
        self._group = group
        self._raft = raft
        self._compaction = compaction
        self._last_written = last_written
        self._log_start: SnapshotMetadata | None = None
        self._watermark = Watermark(raft.replica, *raft.written_vote, 0)
        self._saved_index = saved_index
        self.waiting: deque[tuple[int, Deferred[None]]] = deque()

    # -- the log --------------------------------------------------------------------------------

    def add_entries(self, ready: Ready, batch: Batch) -> None:
        """Put term, vote and entries into *batch*."""
        is_replacing = bool(ready.entries) and ready.entries[0].index <= self._last_written
        self._last_written = logs.save(batch, self._group, ready, self._last_written)
        if is_replacing:
            self._compaction.measure()
        else:
            self._compaction.appended(ready.entries)

    def add_log_start(self, batch: Batch) -> None:
        """Put the new start of the log into *batch*, if compaction has moved it."""
        if self._log_start is not None:
            logs.save_base(batch, self._group, self._log_start)
            self._log_start = None

    def compact(self, saved_index: int) -> bool:
        """Drop entries whose changes are in the store, which has all up to *saved_index*.

        Returns whether the batch needs a new start of the log.
        """
        log_start = self._compaction.compact(saved_index)
        if log_start is not None:
            self._log_start = log_start
        return log_start is not None

    def log_replaced(self, last_written: int) -> None:
        """A snapshot has replaced the log."""
        self._last_written = last_written
        self._log_start = None
        self._compaction.measure()

    # -- the watermark (S7) ---------------------------------------------------------------------

    def new_watermark(self) -> Watermark | None:
        """The watermark of a new term or vote; ``None`` if they are the same as before.

        It detects a store that was replaced by an older copy, which has forgotten the vote.
        """
        if self._raft.written_vote == (self._watermark.term, self._watermark.vote):
            return None
        return self.raise_watermark()

    def raise_watermark(self) -> Watermark:
        """How far the replica is. That is saved in a file beside the store."""
        # While a snapshot replaces the log, no entry of the log counts as durable.
        committed = max(self._watermark.committed, self._committed())
        term, vote = self._raft.written_vote  # no batch has later ones yet
        self._watermark = Watermark(self._raft.replica, term, vote, committed)
        return self._watermark

    @property
    def is_past_watermark(self) -> bool:
        """Whether more entries are committed than the watermark says."""
        return self._committed() > self._watermark.committed

    def _committed(self) -> int:
        return min(self._raft.commit_index, self._raft.log.durable_index)

    # -- the state ------------------------------------------------------------------------------

    @property
    def saved_index(self) -> int:
        return self._saved_index

    def state_saved(self, index: int) -> None:
        """The state in the store has the changes of all entries up to *index*."""
        self._saved_index = index
        while self.waiting and self.waiting[0][0] <= index:
            self.waiting.popleft()[1].callback(None)

    def when_saved(self, index: int) -> Deferred[None]:
        """Fires when the state in the store has the changes of all entries up to *index*."""
        saved: Deferred[None] = Deferred()
        if self._saved_index >= index:
            saved.callback(None)
        else:
            self.waiting.append((index, saved))
        return saved

    def give_up(self, why: KvtwistError) -> None:
        """The replica has stopped."""
        waiting, self.waiting = self.waiting, deque()
        for _, saved in waiting:
            saved.errback(Failure(Unavailable(str(why))))
