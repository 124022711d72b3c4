"""Replaces the state of a replica by a snapshot from the leader.

::

    NOTHING --install--> ARRIVED --the core accepts it--> SWITCHING --durable, loaded--> NOTHING
                         ARRIVED --the core refuses it--> NOTHING

A replica installs one snapshot at a time. While it is SWITCHING, it applies and reads nothing,
because the data of its state in memory is being removed from the store.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

from twisted.internet.defer import Deferred

from kvtwist.core.raft import InvalidMessage, Raft, Ready
from kvtwist.core.raft.messages import InstallSnapshot
from kvtwist.errors import KvtwistError, Unavailable
from kvtwist.storage.engine import Batch
from kvtwist.storage.group_snapshots import GroupWriter
from kvtwist.storage.states import StoredState


@dataclass(slots=True)
class _Pending:
    """A snapshot whose data is completely in the store.

    :ivar accepted: fires with whether the core has accepted it. If not, the data must be removed.
    :ivar is_durable: the batch that makes it the state of the group is durable. The state is not
        loaded yet.
    """

    incoming: GroupWriter
    accepted: Deferred[bool]
    is_durable: bool = False


class SnapshotInstall:
    """The snapshot of one replica.

    :ivar is_switching: the core has accepted it, so the state in memory is outdated.
    """

    def __init__(self, raft: Raft) -> None:
        self._raft = raft
        self._pending: _Pending | None = None
        self.is_switching = False

    @property
    def is_free(self) -> bool:
        """Whether there is no snapshot to install."""
        return self._pending is None

    @property
    def is_durable(self) -> bool:
        """Whether the new state must be loaded now."""
        return self._pending is not None and self._pending.is_durable

    def is_wanted(self, message: InstallSnapshot) -> bool:
        """Whether the Raft core would accept this snapshot, as far as that is known before its data
        is here (R13).

        :raises InvalidMessage: when the message breaks the rules of Raft.
        """
        self._raft.check(message)
        snapshot, log = message.snapshot, self._raft.log
        return (
            message.term >= self._raft.term
            and snapshot.index > log.commit_index
            and not log.has(snapshot.index, snapshot.term)
        )

    def install(self, message: InstallSnapshot, incoming: GroupWriter) -> Deferred[bool]:
        """All data is in the store: give the message to the core. The caller must call `collect`
        next."""
        assert self._pending is None, "one at a time"
        accepted: Deferred[bool] = Deferred()
        self._pending = _Pending(incoming, accepted)
        with suppress(InvalidMessage):  # then `collect` finds that the core has not accepted it
            self._raft.step(message)
        return accepted

    def collect(
        self, batch: Batch, ready: Ready | None, replaced: Sequence[StoredState]
    ) -> int | None:
        """If the core has accepted the snapshot, put into *batch* what makes it the state of the
        group, with all of *ready*. If not, report that.

        :returns: the index of the last entry in the snapshot; ``None`` if there is none, or it was
            not accepted.
        """
        pending = self._pending
        if ready is not None and ready.snapshot is not None:
            assert pending is not None and not self.is_switching, "a snapshot without its data"
            self.is_switching = True
            return pending.incoming.install(batch, ready, replaced)
        if pending is not None and not self.is_switching:
            self._pending = None
            pending.accepted.callback(False)
        return None

    def mark_durable(self) -> None:
        """The batch from `collect` is durable."""
        assert self._pending is not None
        self._pending.is_durable = True

    def state_loaded(self) -> None:
        """The new state has replaced the old one in memory."""
        pending, self._pending, self.is_switching = self._pending, None, False
        assert pending is not None and pending.is_durable
        pending.accepted.callback(True)

    def give_up(self, error: KvtwistError) -> None:
        """The replica has stopped. The next start shows whether the snapshot has become its
        state."""
        pending, self._pending, self.is_switching = self._pending, None, False
        if pending is not None:
            pending.accepted.errback(Unavailable(str(error)))
