"""Bugs in membership changes."""

from __future__ import annotations

from typing import Any

from kvtwist.core.raft import elections, leader, replication
from kvtwist.core.raft.configuration import Promote, changed
from kvtwist.core.raft.log import Log
from kvtwist.core.raft.state import NO_REPLICA, Dropped, Leading, Proposed, Reason, State
from tests.simulation.planting import Patch, instead
from tests.simulation.raft.mutants.registry import mutant


def _propose(
    state: State,
    leading: Leading,
    change: Any,
    *,
    own_commit: bool = True,
    one_at_a_time: bool = True,
    catch_up: bool = True,
) -> Proposed | Dropped:
    """`leader.propose_membership`, with optional checks."""
    log = state.log
    if leading.transfer_to != NO_REPLICA:
        return Dropped(Reason.TRANSFER, leading.transfer_to)
    if own_commit and log.commit_index < leading.term_began_index:
        return Dropped(Reason.NO_OWN_COMMIT, state.replica)
    if one_at_a_time and log.configuration_index > log.commit_index:
        return Dropped(Reason.CHANGE_PENDING, state.replica)
    configuration = changed(state.configuration, change)
    if configuration is None:
        return Dropped(Reason.INVALID, state.replica)
    must_wait = isinstance(change, Promote) and not leader.has_caught_up(
        state, leading, change.replica
    )
    if catch_up and must_wait:
        return Dropped(Reason.NOT_CAUGHT_UP, state.replica)
    index = replication.append_configuration(state, leading, configuration)
    return Proposed(state.term, index)


@mutant
def two_changes_at_once(patch: Patch) -> None:
    """A membership change begins before the last one is committed (R10)."""
    patch.replace(
        leader, "propose_membership", instead(lambda *given: _propose(*given, one_at_a_time=False))
    )


@mutant
def change_before_own_commit(patch: Patch) -> None:
    """A new leader changes the membership before it has committed an entry of its own term (Ongaro
    2015; R10)."""
    patch.replace(
        leader, "propose_membership", instead(lambda *given: _propose(*given, own_commit=False))
    )


@mutant
def promotion_without_catch_up(patch: Patch) -> None:
    """A learner becomes a voter although it lacks many entries (R10)."""
    patch.replace(
        leader, "propose_membership", instead(lambda *given: _propose(*given, catch_up=False))
    )


@mutant
def configuration_outlives_its_entry(patch: Patch) -> None:
    """A configuration is still used after its entry was truncated (4.1)."""

    def made(before: Any) -> Any:
        def _truncate(self: Log, index: int) -> None:
            kept = list(self._configurations)
            before(self, index)
            self._configurations = kept

        return _truncate

    patch.replace(Log, "_truncate", made)


@mutant
def configuration_waits_for_its_commit(patch: Patch) -> None:
    """A configuration is used only when it is committed."""
    patch.replace(
        Log, "configuration", instead(property(lambda self: self.committed_configuration))
    )


@mutant
def removed_leader_stays(patch: Patch) -> None:
    """A leader continues after its own removal is committed."""

    def committed(state: State, leading: Leading) -> None:
        replication.maybe_commit(state, leading)

    patch.replace(leader, "committed", instead(committed))


@mutant
def learners_stand_for_election(patch: Patch) -> None:
    """A learner without a leader starts an election."""
    patch.replace(
        elections, "may_campaign", instead(lambda state: bool(state.configuration.voters))
    )
