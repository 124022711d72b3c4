"""The entries that a home partition has at cluster version 3, in the place of `Commit`.

::

    home      Begin -------------> Decide ----------------> Forget
                     \\           /        \\              /
    others            +- Prepare +          +- Resolve --+

`Begin` passes the session, and prepares the home's part. Nothing refuses `Decide`, and the first
one wins. All locks are exclusive. The rest is as in `kvtwist.core.state.two_phase`.
"""

from __future__ import annotations

from kvtwist.core.state import two_phase
from kvtwist.core.state.answers import (
    Answer,
    NotWritten,
    Settled,
    Voted,
    Written,
)
from kvtwist.core.state.changes import ChangeHistory
from kvtwist.core.state.execution import admit, store_changes
from kvtwist.core.state.partition_state import PartitionState
from kvtwist.core.state.sessions import Session
from kvtwist.core.state.steps import (
    Begin,
    Decide,
)
from kvtwist.core.state.transactions import Coordinated, Intent
from kvtwist.core.state.two_phase import carry_out, execute_intent, refusal, renumbered, vote_of


def keys_of(state: PartitionState, decide: Decide) -> list[bytes]:
    pending = state.transactions.coordinated.get(decide.index)
    return [] if pending is None else two_phase.keys_of(state, (pending.home, decide.index))


def apply_step(
    state: PartitionState, history: ChangeHistory | None, step: Begin | Decide
) -> Answer:
    """Apply the entry at ``state.applied_index``."""
    return (
        _begin(state, history, step) if isinstance(step, Begin) else _decide(state, history, step)
    )


def _begin(state: PartitionState, history: ChangeHistory | None, begin: Begin) -> Answer:
    """A retry of an undecided transaction meets the locks of its own first attempt. When they go,
    the session has its answer, or it was aborted."""
    session = admit(state, begin)
    if session is not None and not isinstance(session, Session):
        return session
    index = state.applied_index
    intent = Intent(index, state.revision, state.log_time_ms, begin.part)
    if refused := refusal(state, intent.locks(), needs_room=bool(begin.others)):
        return refused
    executed = execute_intent(state, intent)
    answer = vote_of(begin.part, intent.revision, executed[0])
    if begin.others and not (begin.fails_early and isinstance(answer, NotWritten)):
        state.transactions.lock((begin.home, index), intent)
        coordinated = Coordinated(begin.home, begin.session, begin.seq, begin.others)
        state.transactions.coordinate(index, coordinated)
        return Voted(index, answer)
    if isinstance(answer, Written):
        answer = executed[0]
    store_changes(state, history, executed[1], executed[2])
    if session is not None:
        state.sessions.store_answer(session, begin.seq, answer)
    return answer


def _decide(state: PartitionState, history: ChangeHistory | None, decide: Decide) -> Answer:
    transactions, index = state.transactions, decide.index
    pending = transactions.coordinated.get(index)
    if pending is None or pending.votes:
        return Settled(False)
    transactions.coordinate(index, pending._replace(votes=decide.votes) if decide.votes else None)
    answer, intent = decide.answer, transactions.intents[pending.home, index]
    transactions.unlock((pending.home, index))
    if isinstance(answer, Written):
        part, results = intent.part, dict(enumerate(answer.results, decide.condition_count))
        later = state.revision - intent.revision
        done = carry_out(state, history, intent)
        own = done.results if isinstance(done, Written) else ()
        own = renumbered(own, intent.revision, lambda version: version + later)
        results.update(zip(part.operation_positions(), own, strict=False))
        answer = Written(tuple(results.values()))
    if answer is not None:
        state.sessions.store_late_answer(pending.session, pending.seq, answer)
    return Settled(True, answer)
