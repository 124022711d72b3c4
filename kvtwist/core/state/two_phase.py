"""Two-phase commit: what each entry of a transaction does to a partition.

::

    home      Begin -------------> Decide ----------------> Forget
                     \\           /        \\              /
    others            +- Prepare +          +- Resolve --+

1. **A part locks all its keys**, also those that it only reads, that are absent, or whose condition
   fails. All locks are held at `Decide`, which is the moment at which the transaction takes place.
2. **Only `Decide` and `Resolve` unlock.** No time limit does, and a locked record is not removed
   when it expires.
3. **The home partition keeps a committed transaction until all have resolved it.** So one that it
   does not have, although it has begun, is aborted or over: its intents are discarded.
4. **A commit names the entry of each vote.** A `Prepare` that arrives again after `Resolve` makes
   another intent, which can only be discarded.
5. **Nothing refuses `Decide`, `Resolve` or `Forget`.**
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from kvtwist.core.state.answers import (
    Answer,
    Crowded,
    GenerationMismatch,
    Locked,
    NotWritten,
    Settled,
    TransactionId,
    Voted,
    WriteAnswer,
    Written,
)
from kvtwist.core.state.changes import ChangeHistory
from kvtwist.core.state.commands import NO_SESSION
from kvtwist.core.state.execution import Execution, execute, locked, store_changes
from kvtwist.core.state.outcomes import Result, Unchanged, without_large_values
from kvtwist.core.state.partition_state import PartitionState
from kvtwist.core.state.records import UNASSIGNED, StateRecord
from kvtwist.core.state.sessions import Session
from kvtwist.core.state.steps import Begin, Decide, Forget, Part, Prepare, Resolve, Step
from kvtwist.core.state.transactions import Coordinated, Intent


def keys_of(state: PartitionState, step: Step) -> list[bytes]:
    """The keys whose records *step* reads or changes."""
    transactions = state.transactions
    if isinstance(step, (Begin, Prepare)):
        return step.part.unique_keys()
    intent = None
    if isinstance(step, Resolve):
        intent = transactions.intents.get((step.home, step.index))
    elif isinstance(step, Decide) and (each := transactions.coordinated.get(step.index)):
        intent = transactions.intents.get((each.home, step.index))
    return [] if intent is None else intent.part.unique_keys()


def apply_step(state: PartitionState, history: ChangeHistory | None, step: Step) -> Answer:
    """Apply the entry at ``state.applied_index``."""
    if isinstance(step, Begin):
        return _begin(state, history, step)
    if isinstance(step, Prepare):
        return _prepare(state, step)
    if isinstance(step, Decide):
        return _decide(state, history, step)
    if isinstance(step, Resolve):
        return _resolve(state, history, (step.home, step.index), step.vote)
    return _forget(state, step)


def _begin(state: PartitionState, history: ChangeHistory | None, begin: Begin) -> Answer:
    """A retry of an undecided transaction meets the locks of its own first attempt. When they go,
    the session has its answer, or it was aborted."""
    if begin.generation != state.generation:
        return GenerationMismatch(begin.generation, state.generation)
    session = None
    if begin.session != NO_SESSION:
        admitted = state.sessions.admit(
            begin.session, begin.seq, begin.lowest_unanswered, state.log_time_ms
        )
        if not isinstance(admitted, Session):
            return admitted
        session = admitted
    if refusal := _refusal(state, begin.part, needs_room=bool(begin.others)):
        return refusal
    index, intent = state.applied_index, _intent(state, begin.part)
    executed = _execute(state, intent)
    answer = _answer(intent, executed[0])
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


def _prepare(state: PartitionState, prepare: Prepare) -> Answer:
    id = prepare.home, prepare.index
    intent = state.transactions.intents.get(id)
    if intent is None:
        if refusal := _refusal(state, prepare.part, needs_room=True):
            return refusal
        intent = _intent(state, prepare.part)
        state.transactions.lock(id, intent)
    elif intent.part != prepare.part:  # its records were not loaded; no correct node sends this
        return Settled(False)
    return Voted(intent.vote, _answer(intent, _execute(state, intent)[0]))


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
        own = _carry_out(state, history, intent)
        results.update(zip(part.positions[len(part.conditions) :], own, strict=False))
        answer = Written(tuple(results.values()))
    if answer is not None:
        state.sessions.store_late_answer(pending.session, pending.seq, answer)
    return Settled(True, answer)


def _resolve(
    state: PartitionState, history: ChangeHistory | None, id: TransactionId, vote: int
) -> Answer:
    intent = state.transactions.intents.get(id)
    if intent is None:
        return Settled(False)
    state.transactions.unlock(id)
    if vote == intent.vote:
        _carry_out(state, history, intent)
    return Settled(True)


def _forget(state: PartitionState, forget: Forget) -> Answer:
    transactions = state.transactions
    for index in forget.indexes:
        if (each := transactions.coordinated.get(index)) and each.votes:
            transactions.coordinate(index, None)
    return Settled(True)


def _refusal(state: PartitionState, part: Part, needs_room: bool) -> Locked | Crowded | None:
    if needs_room and state.transactions.is_crowded:
        return Crowded()
    return locked(state, part.unique_keys())


def _intent(state: PartitionState, part: Part) -> Intent:
    return Intent(state.applied_index, state.revision, state.log_time_ms, part)


def _execute(state: PartitionState, intent: Intent) -> Execution:
    def get(key: bytes) -> StateRecord | None:
        return state.get_at(key, intent.log_time_ms)

    return execute(intent.part, get, intent.revision, intent.log_time_ms)


def _carry_out(
    state: PartitionState, history: ChangeHistory | None, intent: Intent
) -> tuple[Result, ...]:
    """Other keys may have changed since it was prepared, so its changes get later versions."""
    answer, changes, noted = _execute(state, intent)
    later = state.revision - intent.revision
    for key, record in changes.items():
        if record is not None and record.version > intent.revision:
            changes[key] = record._replace(version=record.version + later)
    store_changes(state, history, changes, [(at + later, key, new) for at, key, new in noted])
    results = answer.results if isinstance(answer, Written) else ()
    return _renumbered(results, intent, lambda version: version + later)


def _answer(intent: Intent, answer: WriteAnswer) -> WriteAnswer:
    """With the positions of the whole transaction, and without versions that are not final."""
    if isinstance(answer, Written):
        return Written(_renumbered(answer.results, intent, lambda _: UNASSIGNED))
    positions = intent.part.positions
    failures = [replace(each, index=positions[each.index]) for each in answer.failures]
    return NotWritten(without_large_values(tuple(failures)))


def _renumbered(
    results: tuple[Result, ...], intent: Intent, new: Callable[[int], int]
) -> tuple[Result, ...]:
    """With other versions for the changes that *intent* makes."""

    def renumbered(result: Any) -> Any:
        if isinstance(result, Unchanged) or result.version <= intent.revision:
            return result
        return replace(result, version=new(result.version))

    return tuple([renumbered(each) for each in results])
