"""Two-phase commit: what each entry of a transaction does to a partition.

::

    home                  Commit ----------------> Forget
                         /      \\              /
    others    Prepare --+        +- Resolve --+

1. **A prepared part locks all its keys**, also those that are absent, or whose condition fails.
   Keys that it only checks or reads have shared locks. All locks are held at `Commit`, which is the
   moment at which the transaction takes place. So the home partition locks nothing.
2. **Only `Resolve` unlocks.** No time limit does, and a record does not expire for anybody while a
   holder has found it alive.
3. **The home partition keeps a committed transaction until all have resolved it.** So one that it
   does not have, and that its leader does not run, is aborted or over: its intents are discarded.
4. **A commit names the entry of each vote.** A `Prepare` that arrives again after `Resolve` makes
   another intent, which can only be discarded.
5. **Each answer passes the session at `Commit`**, also a failure. A retry that begins before the
   first `Commit` is applied is prepared like a new transaction, and may fail because of its own
   first attempt: the stored answer wins.
6. **Nothing refuses `Resolve` or `Forget`.**
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from kvtwist.core.state.answers import (
    Answer,
    Crowded,
    Locked,
    NotWritten,
    Settled,
    TransactionId,
    Voted,
    WriteAnswer,
    Written,
)
from kvtwist.core.state.changes import ChangeHistory
from kvtwist.core.state.execution import Execution, admit, execute, locked, store_changes
from kvtwist.core.state.outcomes import Changed, Result, Unchanged, without_large_values
from kvtwist.core.state.partition_state import PartitionState
from kvtwist.core.state.records import UNASSIGNED, RecordTuple
from kvtwist.core.state.sessions import Session
from kvtwist.core.state.steps import (
    ABORT,
    Commit,
    Forget,
    Part,
    Prepare,
    Resolve,
)
from kvtwist.core.state.transaction_plan import join
from kvtwist.core.state.transactions import Coordinated, Intent


def keys_of(state: PartitionState, id: TransactionId) -> list[bytes]:
    """The keys that a transaction has locked."""
    intent = state.transactions.intents.get(id)
    return [] if intent is None else intent.part.unique_keys()


def apply_step(
    state: PartitionState, history: ChangeHistory | None, step: Prepare | Commit | Resolve | Forget
) -> Answer:
    """Apply the entry at ``state.applied_index``."""
    if isinstance(step, Prepare):
        return _prepare(state, step)
    if isinstance(step, Commit):
        _forget(state, step.forgotten)
        return _commit(state, history, step)
    if isinstance(step, Resolve):
        return _resolve(state, history, (step.home, step.index), step.vote)
    _forget(state, step.indexes)
    return Settled(True)


def _prepare(state: PartitionState, prepare: Prepare) -> Answer:
    id, part = (prepare.home, prepare.index), prepare.part
    intent = state.transactions.intents.get(id)
    if intent is not None:
        if intent.part != part:  # its records were not loaded; no correct node sends this
            return Settled(False)
        return Voted(intent.vote, vote_of(part, intent.revision, execute_intent(state, intent)[0]))
    intent = Intent(state.applied_index, state.revision, state.log_time_ms, part, prepare.shares)
    if refused := refusal(state, intent.locks(), needs_room=True):
        return refused
    answer = execute_intent(state, intent)[0]
    is_false = isinstance(answer, NotWritten) and answer.failures[0].index < len(part.conditions)
    if is_false and prepare.fails_early:
        return Voted(ABORT, vote_of(part, intent.revision, answer))
    state.transactions.lock(id, intent)
    return Voted(intent.vote, vote_of(part, intent.revision, answer))


def _commit(state: PartitionState, history: ChangeHistory | None, commit: Commit) -> Answer:
    """The answer may be that of an earlier attempt. This one is committed only if the partition
    coordinates it afterwards."""
    session = admit(state, commit)
    if session is not None and not isinstance(session, Session):
        return session
    if refused := refusal(state, commit.part.uses(), needs_room=bool(commit.others)):
        return refused
    if not commit.part.positions and (undecided := _undecided(state, commit)):
        return undecided
    own, changes, noted = execute(commit.part, state.find, state.revision, state.log_time_ms)
    answer = _joined(commit, placed(commit.part, own))
    if isinstance(answer, Written):
        store_changes(state, history, changes, noted)
        if commit.others:
            kept = Coordinated(commit.home, commit.session, commit.seq, commit.others, commit.votes)
            state.transactions.coordinate(commit.index, kept)
            state.transactions.raise_latest(state.applied_index)
    if session is not None:
        state.sessions.store_answer(session, commit.seq, answer)
    return answer


def _undecided(state: PartitionState, commit: Commit) -> Locked | None:
    """An earlier attempt from cluster version 3. A `Commit` with a part meets its locks anyway."""
    for index, each in sorted(state.transactions.coordinated.items()):
        if not each.votes and (each.session, each.seq) == (commit.session, commit.seq):
            return Locked(keys_of(state, (each.home, index))[0], (each.home, index))
    return None


def _joined(commit: Commit, own: WriteAnswer) -> WriteAnswer:
    first, rest, here = commit.condition_count, commit.rest, commit.part.operation_positions()
    count = len(here) + len(rest.results) if isinstance(rest, Written) else 0
    taken = {*here}
    elsewhere = [at for at in range(first, first + count) if at not in taken]
    return join([(here, own), (elsewhere, rest)], first)


def _resolve(
    state: PartitionState, history: ChangeHistory | None, id: TransactionId, vote: int
) -> Answer:
    intent = state.transactions.intents.get(id)
    if intent is None:
        return Settled(False)
    state.transactions.unlock(id)
    if vote == intent.vote:
        carry_out(state, history, intent)
        if intent.shares:  # a backup may have seen its `Prepare`, and nothing yet at its home
            state.transactions.raise_latest(state.applied_index)
    return Settled(True)


def _forget(state: PartitionState, indexes: tuple[int, ...]) -> None:
    transactions = state.transactions
    for index in indexes:
        if (each := transactions.coordinated.get(index)) and each.votes:
            transactions.coordinate(index, None)


def refusal(
    state: PartitionState, uses: dict[bytes, bool], needs_room: bool
) -> Locked | Crowded | None:
    if needs_room and state.transactions.is_crowded:
        return Crowded()
    return locked(state, uses)


def execute_intent(state: PartitionState, intent: Intent) -> Execution:
    def get(key: bytes) -> RecordTuple | None:
        return state.find_at(key, intent.log_time_ms)

    return execute(intent.part, get, intent.revision, intent.log_time_ms)


def carry_out(state: PartitionState, history: ChangeHistory | None, intent: Intent) -> WriteAnswer:
    """Other keys may have changed since it was prepared, so its changes get later versions. The
    answer has the earlier ones."""
    answer, changes, noted = execute_intent(state, intent)
    later = state.revision - intent.revision
    for key, record in changes.items():
        if later and record is not None and record[1] > intent.revision:
            changes[key] = record[0], record[1] + later, record[2]
    store_changes(state, history, changes, [(at + later, key, new) for at, key, new in noted])
    return answer


def vote_of(part: Part, revision: int, answer: WriteAnswer) -> WriteAnswer:
    """`placed`, and without the versions after *revision*, which are not final."""
    if isinstance(answer, Written):
        return Written(renumbered(answer.results, revision, lambda _: UNASSIGNED))
    return placed(part, answer)


def placed(part: Part, answer: WriteAnswer) -> WriteAnswer:
    """With the positions of the whole transaction."""
    if isinstance(answer, Written):
        return answer
    failures = [replace(each, index=part.positions[each.index]) for each in answer.failures]
    return NotWritten(without_large_values(tuple(failures)))


def renumbered(
    results: tuple[Result, ...], revision: int, new: Callable[[int], int]
) -> tuple[Result, ...]:
    """With other versions for the changes after *revision*."""
    made: list[Result] = []
    for each in results:
        if isinstance(each, Unchanged) or each.version <= revision:
            made.append(each)
        elif isinstance(each, Changed):  # most results, and `replace` is slow
            made.append(Changed(new(each.version)))
        else:
            made.append(replace(each, version=new(each.version)))
    return tuple(made)
