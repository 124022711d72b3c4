"""Bugs in the shared log, and in the switch between the layouts. They are added to `MUTANTS`."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from twisted.internet.defer import succeed

from kvtwist.core.cluster.groups import SHARED, is_seal
from kvtwist.core.controller import layout
from kvtwist.core.state import entries, one_phase
from kvtwist.core.state.joint import JointCommit
from kvtwist.core.state.sessions import Sessions
from kvtwist.node.controller.reconfiguration import Reconfiguration
from kvtwist.node.replication.driving.applier import Applier
from kvtwist.node.replication.driving.multiraft import MultiRaft
from kvtwist.node.replication.driving.recovery import ReplicaRecovery
from kvtwist.node.replication.host import ReplicaHost
from kvtwist.node.replication.serving import group_log
from kvtwist.node.requests.transaction_request import TransactionRequest
from kvtwist.storage.engine import Batch
from kvtwist.storage.states import StoredState
from tests.simulation.nodes.mutants import MUTANTS, mutant
from tests.simulation.planting import Patch, instead

__all__ = ["FOUND_BY", "MUTANTS"]

FOUND_BY = {
    "write_follows_a_seal": "CancelTests.test_all_must_report",
    "reported_before_synced": "SwitchTests.test_a_report_is_durable",
    "majority_decides_a_switch": "CancelTests.test_all_must_report",
    "cancelled_seal_counts": "CancelTests.test_the_report_of_a_cancelled_seal",
    "timer_ends_a_seal": "CancelTests.test_without_the_meta_group",
    "layout_successors_reuse_ids": "SwitchTests.test_numbers_rise",
    "map_in_its_own_batch": "SwitchTests.test_the_map_and_the_logs_are_one_batch",
    "layout_successors_begin_at_index_1": "SwitchTests.test_numbers_rise",
    "layout_successors_begin_in_term_1": "SwitchTests.test_numbers_rise",
    "one_stamp_for_all": "SharedTests.test_each_has_its_own_log_time",
    "partitions_saved_apart": "SharedTests.test_all_are_saved_at_one_index",
    "latest_stays": "SharedTests.test_a_backup_sees_transactions",
    "only_the_home_has_locks": "SwitchTests.test_an_open_transaction",
    "layout_successors_drop_intents": "SwitchTests.test_an_open_transaction",
    "layout_successors_load_their_states": "SwitchTests.test_a_watch_goes_on",
    "layout_successors_drop_sessions": "SwitchTests.test_sessions_stay",
    "seal_never_cancelled": "CancelTests.test_all_must_report",
    "switch_begins_again_at_once": "CancelTests.test_all_must_report",
}
"""The test in `tests.node.controller.test_layouts` that finds each."""


@mutant
def write_follows_a_seal(patch: Patch) -> None:
    """A leader goes on proposing commands after its seal."""
    patch.replace(group_log, "SEAL", instead(1 << 61))


@mutant
def reported_before_synced(patch: Patch) -> None:
    """A node reports states that a crash would take back."""
    patch.replace(MultiRaft, "sync", instead(lambda _, is_numbered=True: succeed(None)))


def _with_reports(patch: Patch, changed: Any) -> None:
    """:param changed: gets the map and the reports, and returns those that count."""

    def made(before: Any) -> Any:
        return lambda topology, seen: before(
            topology, replace(seen, sealed=changed(topology, seen.sealed))
        )

    patch.replace(layout, "_decided", made)


@mutant
def majority_decides_a_switch(patch: Patch) -> None:
    """The reports of a majority are enough."""

    def changed(topology: Any, reports: Any) -> Any:
        names = topology.groups[SHARED].members
        current = [each for each in reports.values() if each.generation == topology.seal]
        missing = [name for name in names if reports.get(name) not in current]
        is_enough = 2 * len(missing) < len(names)
        return reports | dict.fromkeys(missing, current[0]) if is_enough else reports

    _with_reports(patch, changed)


@mutant
def cancelled_seal_counts(patch: Patch) -> None:
    """The report of any seal counts."""
    _with_reports(
        patch, lambda at, told: {name: replace(e, generation=at.seal) for name, e in told.items()}
    )


@mutant
def timer_ends_a_seal(patch: Patch) -> None:
    """A leader that has waited for three seconds unseals its group."""

    def made(before: Any) -> Any:
        def look(self: Reconfiguration, led: Any) -> None:
            led, since = [*led], self.__dict__.setdefault("since", {})
            for _, replica in led:
                seal = replica.log.generation
                if is_seal(seal) and self._tick - since.setdefault(seal, self._tick) > 60:
                    replica.propose_generation(seal + 1).addErrback(lambda _: None)
            before(self, led)

        return look

    patch.replace(Reconfiguration, "look", made)


@mutant
def layout_successors_reuse_ids(patch: Patch) -> None:
    """A layout successor gets the id of an earlier replica, whose messages may still be under
    way."""

    def made(before: Any) -> Any:
        def _switched(topology: Any, *rest: Any) -> Any:
            rows = (replace(e, next_replica=e.next_replica - 1) for e in layout._rows(topology))
            return before(topology.with_groups(*rows), *rest)

        return _switched

    patch.replace(layout, "_switched", made)


@mutant
def map_in_its_own_batch(patch: Patch) -> None:
    """A crash can come between the new logs and the map that has them."""

    def made(before: Any) -> Any:
        def change_replicas(self: ReplicaHost, topology: Any, _: Batch) -> Any:
            added = before(self, topology, own := Batch())
            self._store.write(own, at_once=True).addErrback(lambda _: None)
            return added

        return change_replicas

    patch.replace(ReplicaHost, "change_replicas", made)


@mutant
def layout_successors_begin_at_index_1(patch: Patch) -> None:
    """New sessions get the ids of old ones."""
    patch.replace(layout, "_switched", lambda before: lambda at, _, *rest: before(at, 1, *rest))


@mutant
def layout_successors_begin_in_term_1(patch: Patch) -> None:
    """New transactions get the ids of old ones."""
    patch.replace(
        layout, "_switched", lambda before: lambda at, index, _, empty: before(at, index, 1, empty)
    )


@mutant
def one_stamp_for_all(patch: Patch) -> None:
    """A transaction brings the log time of its home to all its partitions."""

    def made(before: Any) -> Any:
        def entry(self: TransactionRequest, stamp_ms: int, generation: int) -> Any:
            self.stamps = dict.fromkeys(self.stamps, stamp_ms)
            return before(self, stamp_ms, generation)

        return entry

    patch.replace(TransactionRequest, "entry", made)


@mutant
def partitions_saved_apart(patch: Patch) -> None:
    """The changes of the last partition wait for the next batch."""

    def made(before: Any) -> Any:
        def collect_changes(self: Applier, batch: Batch) -> Any:
            if len(self._partitions) == 1 or not self.unsaved_bytes:
                return before(self, batch)
            batch.extend(self.__dict__.get("late", Batch()))
            last = self._partitions[-1].state
            self.__dict__["late"], number = last.take_batch()
            last.__dict__["take_batch"] = lambda: (Batch(), number - 1)
            receipt = before(self, batch)
            del last.__dict__["take_batch"]
            return receipt

        return collect_changes

    patch.replace(Applier, "collect_changes", made)


@mutant
def latest_stays(patch: Patch) -> None:
    """A backup cannot tell that a transaction came between two of its views."""

    def made(before: Any) -> Any:
        def commit_jointly(partitions: Any, commit: JointCommit) -> Any:
            latest = [state.transactions.latest for state, _ in partitions]
            answer = before(partitions, commit)
            for (state, _), each in zip(partitions, latest, strict=True):
                state.transactions.latest = each
            return answer

        return commit_jointly

    patch.replace(entries, "commit_jointly", made)


@mutant
def only_the_home_has_locks(patch: Patch) -> None:
    """A transaction in one entry overwrites the intents in its other partitions."""
    home: list[Any] = []

    def made_admit(before: Any) -> Any:
        def admit(state: Any, commit: JointCommit) -> Any:
            home[:] = [state]
            return before(state, commit)

        return admit

    def made_locked(before: Any) -> Any:
        return lambda state, uses: before(state, uses) if state is home[0] else None

    patch.replace(one_phase, "admit", made_admit)
    patch.replace(one_phase, "locked", made_locked)


def _at_the_switch(patch: Patch, spoil: Any) -> None:
    def made(before: Any) -> Any:
        def follow_log(self: StoredState, generation: int, index: int) -> None:
            before(self, generation, index)
            spoil(self._contents)

        return follow_log

    patch.replace(StoredState, "follow_log", made)


@mutant
def layout_successors_drop_intents(patch: Patch) -> None:
    """A transaction that is open at the switch loses some of its parts."""
    _at_the_switch(patch, lambda e: [*map(e.transactions.unlock, [*e.transactions.intents])])


@mutant
def layout_successors_drop_sessions(patch: Patch) -> None:
    """A write that is sent again after the switch has an unknown outcome."""
    _at_the_switch(patch, lambda state: setattr(state, "sessions", Sessions()))


@mutant
def layout_successors_load_their_states(patch: Patch) -> None:
    """The states come from the disk, which has no history of changes."""

    def made(before: Any) -> Any:
        return lambda self, batch, topology, group, _: before(self, batch, topology, group, {})

    patch.replace(ReplicaRecovery, "_inherit", made)


@mutant
def seal_never_cancelled(patch: Patch) -> None:
    """Writes wait for as long as one member does not report."""
    patch.replace(layout, "SEALED_SECONDS_MAX", instead(float("inf")))


@mutant
def switch_begins_again_at_once(patch: Patch) -> None:
    """After a cancelled switch, the next one pauses writes again."""
    patch.replace(layout, "backoff", instead(lambda *_: 0.0))
