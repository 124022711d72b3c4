"""Bugs in transactions that the simulator must find."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from kvtwist.cli.files.backup_cut import Cut
from kvtwist.client.kv import hot_transactions
from kvtwist.client.kv.snapshots import copy
from kvtwist.client.sending.seen_revisions import SeenRevisions
from kvtwist.core.state import two_phase
from kvtwist.core.state.answers import NotWritten
from kvtwist.core.state.machine import StateMachine
from kvtwist.core.state.partition_state import PartitionState
from kvtwist.core.state.steps import ABORT, Forget
from kvtwist.core.state.transactions import Intent, Transactions
from kvtwist.errors import KvtwistError
from kvtwist.node.replication.raft_partitions import RaftPartitions
from kvtwist.node.replication.serving import range_reads, reads
from kvtwist.node.replication.serving.lock_queue import LockQueue
from kvtwist.node.replication.serving.partition import Partition
from kvtwist.node.requests import range_changes
from kvtwist.node.transactions.attempt import Attempt
from kvtwist.node.transactions.leaderships import Leadership
from kvtwist.node.transactions.participant import Participants
from kvtwist.node.transactions.recovery import Recovery
from kvtwist.runtime import group_commit
from kvtwist.storage import snapshots
from tests.simulation.planting import Mutants, Patch, instead, planted

MUTANTS = Mutants()


def _without_queue(patch: Patch) -> None:
    """Safety must not depend on the lock queue, which hides most bugs in the locks."""
    patch.replace(LockQueue, "_holder_before", instead(lambda *_: None))


@MUTANTS.add
def get_ignores_locks(patch: Patch) -> None:
    """A read does not wait for the lock on its key."""
    patch.replace(reads, "_must_wait", instead(lambda *_: False))


@MUTANTS.add
def put_ignores_locks(patch: Patch) -> None:
    """The fast path of a put writes a locked key."""

    def made(before: Any) -> Any:
        def _single_put(self: StateMachine, put: Any) -> Any:
            locks, self.locks = self.locks, {}
            answer = before(self, put)
            self.locks = locks
            return answer

        return _single_put

    patch.replace(StateMachine, "_single_put", made)
    _without_queue(patch)


@MUTANTS.add
def conditions_unlocked(patch: Patch) -> None:
    """A key that has only a condition is not locked."""

    def made(before: Any) -> Any:
        return lambda intent: before(intent._replace(part=replace(intent.part, conditions=())))

    patch.replace(Intent, "locks", made)
    _without_queue(patch)


@MUTANTS.add
def no_index_check(patch: Patch) -> None:
    """A commit carries out any intent of its transaction, also that of a late `Prepare`."""

    def made(before: Any) -> Any:
        def _resolve(state: Any, history: Any, id: Any, vote: int) -> Any:
            intent = state.transactions.intents.get(id)
            return before(state, history, id, intent.vote if intent and vote != ABORT else vote)

        return _resolve

    patch.replace(two_phase, "_resolve", made)


@MUTANTS.add
def early_forget(patch: Patch) -> None:
    """The home partition forgets a commit without waiting for the others."""

    def made(before: Any) -> Any:
        def look(recovery: Recovery, led: Any, _: bool) -> None:
            if indexes := tuple(led.replica.transactions.coordinated):
                recovery.run(forget(recovery, led.number, indexes))
            before(recovery, led, True)

        return look

    async def forget(recovery: Recovery, number: int, indexes: tuple[int, ...]) -> None:
        await recovery._participants.propose(number, Forget(0, indexes))

    patch.replace(Recovery, "look", made)


@MUTANTS.add
def participant_times_out(patch: Patch) -> None:
    """An old intent is discarded without asking its home partition."""

    async def open_in(*_: object) -> set[int]:
        return set()

    patch.replace(Participants, "open_in", instead(open_in))


@MUTANTS.add
def snapshot_omits_intents(patch: Patch) -> None:
    """The snapshot that a replica sends has no intents."""

    def made(before: Any) -> Any:
        def load_transactions(*arguments: Any) -> Transactions:
            transactions: Transactions = before(*arguments)
            transactions.intents.clear()
            return transactions

        return load_transactions

    patch.replace(snapshots, "load_transactions", made)


@MUTANTS.add
def orphans_stay(patch: Patch) -> None:
    """Nobody asks about an old intent."""

    async def _ask_home(*_: object) -> None:
        pass

    patch.replace(Recovery, "_ask_home", instead(_ask_home))


@MUTANTS.add
def backup_of_any_moment(patch: Patch) -> None:
    """A backup pins its views while transactions go on."""

    async def _survey(_: Cut, led: Any) -> Any:
        return {}, {}

    patch.replace(Cut, "_survey", instead(_survey))
    patch.replace(Cut, "_pause", instead(lambda *_: None))


@MUTANTS.add
def commit_ignores_locks(patch: Patch) -> None:
    """The home partition carries out its part on keys that another transaction has locked."""

    def made(before: Any) -> Any:
        def _commit(*arguments: Any) -> Any:
            with planted(
                lambda inner: inner.replace(two_phase, "locked", instead(lambda *_: None))
            ):
                return before(*arguments)

        return _commit

    patch.replace(two_phase, "_commit", made)
    _without_queue(patch)


@MUTANTS.add
def writers_share(patch: Patch) -> None:
    """All locks are shared."""
    patch.replace(Intent, "locks", lambda locks: lambda each: dict.fromkeys(locks(each), False))


@MUTANTS.add
def shared_keys_expire(patch: Patch) -> None:
    """A record expires although a holder of its lock has found it alive."""
    patch.replace(PartitionState, "is_kept_alive", instead(lambda *_: False))


@MUTANTS.add
def running_is_not_open(patch: Patch) -> None:
    """The home partition tells only of committed transactions."""
    patch.replace(Leadership, "open", instead(lambda led: [*led.replica.transactions.coordinated]))


@MUTANTS.add
def commit_in_a_later_term(patch: Patch) -> None:
    """A leader that was elected again finishes the attempts of its earlier term."""
    patch.replace(Leadership, "check_current", instead(lambda _: None))


@MUTANTS.add
def unknown_is_aborted(patch: Patch) -> None:
    """A `Commit` with an unknown outcome counts as lost."""

    def made(before: Any) -> Any:
        def _propose(attempt: Attempt, decision: Any) -> Any:
            deciding = before(attempt, decision)
            attempt._is_proposed = False
            return deciding

        return _propose

    patch.replace(Attempt, "_propose", made)


@MUTANTS.add
def failure_skips_the_session(patch: Patch) -> None:
    """A retry reports a condition that its own first attempt has made false."""

    def made(before: Any) -> Any:
        def _commit(state: Any, history: Any, commit: Any) -> Any:
            is_failure = isinstance(commit.rest, NotWritten)
            return before(state, history, replace(commit, session=0) if is_failure else commit)

        return _commit

    patch.replace(two_phase, "_commit", made)
    patch.replace(Partition, "stored_answer", instead(lambda *_: None))  # it is only a short cut


@MUTANTS.add
def round_without_barrier(patch: Patch) -> None:
    """A leader answers the round of a snapshot without asking a quorum."""

    def made(_: Any) -> Any:
        def settled(self: RaftPartitions, number: int, *arguments: Any) -> Any:
            settling = range_reads.Settling(self.leading_replica(number), *arguments)
            settling.found(None)
            return settling

        return settled

    patch.replace(RaftPartitions, "settled", made)


@MUTANTS.add
def round_ignores_intents(patch: Patch) -> None:
    """The round of a snapshot does not wait for the transactions in its range."""
    patch.replace(range_reads, "in_doubt", instead(lambda *_: None))


@MUTANTS.add
def round_ignores_expiry(patch: Patch) -> None:
    """The round of a snapshot reports only the expiries that the history has."""
    patch.replace(range_changes, "expiring", instead(lambda *_: []))


@MUTANTS.add
def only_one_round(patch: Patch) -> None:
    """A snapshot of several partitions ends after one complete answer of each."""

    def made(before: Any) -> Any:
        return lambda note, _: before(note, False)

    patch.replace(copy, "_is_settled", made)


@MUTANTS.add
def shared_results_are_mixed_up(patch: Patch) -> None:
    """The callers of a shared commit get each other's results."""

    def made(before: Any) -> Any:
        return lambda batch, results: before(batch, [*results][::-1])

    patch.replace(group_commit.Batch, "end", made)


@MUTANTS.add
def shared_unknown_is_repeated(patch: Patch) -> None:
    """A shared commit without an answer counts as not done, and its calls wait again."""
    patch.replace(group_commit, "NotDone", instead(KvtwistError))


@MUTANTS.add
def shared_unknown_is_sent_apart(patch: Patch) -> None:
    """A shared transaction without an answer counts as not done, and its calls go separately."""
    patch.replace(hot_transactions, "NotDone", instead(KvtwistError))


@MUTANTS.add
def all_count_as_unchanged(patch: Patch) -> None:
    """An atomic read ends after one round, whatever versions it has found."""
    patch.replace(SeenRevisions, "note", instead(lambda *_: True))


@MUTANTS.add
def later_revisions_count(patch: Patch) -> None:
    """A round relies on revisions that other reads have seen after it began."""
    patch.replace(SeenRevisions, "snapshot", instead(lambda seen: seen.by_partition))
