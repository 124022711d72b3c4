"""One-phase commit: a transaction whose partitions share a log is one entry, and locks nothing.

Its answer is the one that `kvtwist.core.state.two_phase` would give, so that no program comes to
depend on the layout. Locks from before the partitions shared the log refuse it, like any write.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeAlias

from kvtwist.core.state.answers import Answer, WriteAnswer, Written
from kvtwist.core.state.changes import ChangeHistory
from kvtwist.core.state.execution import admit, execute, locked, store_changes
from kvtwist.core.state.joint import JointCommit
from kvtwist.core.state.partition_state import PartitionState
from kvtwist.core.state.sessions import Session
from kvtwist.core.state.transaction_plan import join
from kvtwist.core.state.two_phase import placed, vote_of

Entered: TypeAlias = tuple[PartitionState, ChangeHistory | None]
"""A partition whose index and log time are those of the entry."""


def commit_jointly(partitions: Sequence[Entered], commit: JointCommit) -> Answer:
    """:param partitions: one for each of its shares."""
    home = partitions[0][0]
    session = admit(home, commit)
    if session is not None and not isinstance(session, Session):
        return session
    executions = []
    votes: list[tuple[Sequence[int], WriteAnswer]] = []
    for at, (state, _) in enumerate(partitions):
        part = commit.shares[at][2]
        if state.transactions.locks and (refusal := locked(state, part.uses())):
            return refusal
        own, changes, noted = execute(part, state.find, state.revision, state.log_time_ms)
        executions.append((changes, noted))
        vote = placed(part, own) if state is home else vote_of(part, state.revision, own)
        votes.append((part.operation_positions(), vote))
    answer = join(votes, commit.condition_count)
    if isinstance(answer, Written):
        for at, (state, history) in enumerate(partitions):
            changes, noted = executions[at]
            store_changes(state, history, changes, noted)
            state.transactions.raise_latest(state.applied_index)  # a backup compares these
    if session is not None:
        home.sessions.store_answer(session, commit.seq, answer)
    return answer
