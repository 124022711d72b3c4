"""The simulator or a directed test finds each planted bug (X4)."""

from __future__ import annotations

from unittest import TestResult, defaultTestLoader

from twisted.trial.unittest import SynchronousTestCase

from tests.run import load
from tests.simulation.case import SimulatorCase
from tests.simulation.nodes.identity_mutants import FOUND_BY as OF_IDENTITY
from tests.simulation.nodes.layout_mutants import FOUND_BY as OF_LAYOUTS
from tests.simulation.nodes.mutants import MUTANTS
from tests.simulation.nodes.simulator import SIMULATOR


class QuickTests(SimulatorCase):
    """Some bugs, to notice quickly if the simulator finds nothing any more."""

    def test_found(self) -> None:
        """Each bug is found by one of a few seeds (X4)."""
        self.assert_caught(SIMULATOR, SIMULATOR.hunted)


FOUND_BY = {
    "answered_by_index_alone": (
        "node.replication.test_multiraft.OrderTests.test_another_entry_at_the_same_index"
    ),
    "applied_during_a_fetch": "simulation.nodes.test_accidents.AccidentTests.test_late_reads",
    "applied_index_in_another_batch": (
        "node.replication.test_raft_partitions.RestartTests.test_a_killed_node_has_everything"
    ),
    "cancelled_move_waits": (
        "core.controller.test_reconfiguration.ExampleTests.test_a_move_is_cancelled"
    ),
    "change_noted_when_proposed": "node.requests.test_watches.LeaderTests.test_not_committed",
    "client_keeps_old_map": "node.controller.test_moves.MoveTests.test_a_running_client",
    "clock_alone_decides_expiry": (
        "node.partitions.test_time_to_live.ReplicatedTests.test_an_expired_key_never_comes_back"
    ),
    "condition_protects_its_own_key_only": (
        "core.state.test_operations.BatchTests.test_one_failure_undoes_all"
    ),
    "copy_never_ends": "node.snapshots.test_snapshots.LogTests.test_a_learner_needs_one_copy",
    "deleted_log_returns": (
        "node.replication.test_multiraft.OrderTests.test_no_write_follows_the_deletion"
    ),
    "dropped_before_committed": "node.replication.test_generations.GenerationTests.test_reached",
    "ended_replica_returns": "node.controller.test_moves.EndedReplicaTests.test_a_crash",
    "expire_ends_at_the_horizon": "storage.test_expiries.ExpiryIndexTests.test_random_steps",
    "expiry_page_misses_a_commit": "storage.test_expiries.ExpiryIndexTests.test_random_steps",
    "failed_sync_ignored": "storage.test_store.FailureTests.test_a_failed_sync_is_final",
    "fetched_is_never_out_of_date": (
        "storage.test_states.StoredStateTests.test_what_was_fetched_is_forgotten_when_it_is_changed"
    ),
    "forwarded_again": (
        "node.requests.test_router.RoutingTests.test_a_write_whose_answer_is_lost_is_not_sent_again"
    ),
    "generation_unchecked": "core.state.test_sessions.GenerationTests.test_wrong_generation",
    "history_survives_a_snapshot": "node.requests.test_watches.LeaderTests.test_snapshot",
    "kept_answer_loses_its_value": (
        "client.test_operations.OnDisk.test_a_lost_answer_loses_no_value"
    ),
    "late_is_not_done": "node.requests.test_requests.OutcomeTests.test_a_disk_that_stands_still",
    "leader_removes_itself": (
        "core.controller.test_reconfiguration.ExampleTests.test_the_leader_moves"
    ),
    "learner_answers_stale_reads": "node.requests.test_stale_reads.OtherNodesTests.test_a_learner",
    "lease_begins_with_the_answer": "client.recipes.test_locks.TakeTests.test_late_answer",
    "lock_deleted_without_version": "client.recipes.test_locks.HeldTests.test_another_holder",
    "lost_by_one_opinion": "core.controller.test_planner.LostMemberTests.test_others_hear_it",
    "lost_proposals_are_not_done": "node.requests.test_requests.OutcomeTests.test_deposed",
    "lost_session_begins_anew": (
        "client.sending.test_exactly_once.FrozenTests.test_the_session_expires_between_attempts"
    ),
    "map_used_before_saved": "node.controller.test_moves.EndedReplicaTests.test_a_crash",
    "map_written_without_epoch": (
        "node.controller.test_meta_group.TopologyRecordTests.test_two_leaders_write"
    ),
    "member_joins_twice": "core.controller.test_members.JoinTests.test_repeated",
    "memory_outlives_a_full_disk": (
        "node.replication.test_raft_partitions.DiskTests.test_a_reloaded_replica_has_new_read_numbers"
    ),
    "moved_member_is_lost": "node.membership.test_moved_members.MovedMemberTests.test_one_member",
    "never_synced": (
        "node.replication.test_raft_partitions.RestartTests.test_nothing_is_answered_before_its_sync"
    ),
    "old_log_kept": "node.controller.test_moves.EndedReplicaTests.test_a_crash",
    "old_map_followed": "node.replication.test_generations.GenerationTests.test_old_map",
    "present_voter_removed_first": (
        "core.controller.test_reconfiguration.ExampleTests.test_an_absent_voter_goes_first"
    ),
    "promoted_before_all_caught_up": (
        "core.controller.test_reconfiguration.ExampleTests.test_a_copy_is_not_complete"
    ),
    "proposal_overwritten": "simulation.nodes.test_accidents.AccidentTests.test_a_quick_reelection",
    "range_cached_after_a_later_commit": "storage.test_range_cache.RangeCacheTests.test_old_page",
    "read_answered_before_applied": (
        "node.replication.test_multiraft.OrderTests.test_a_read_waits_for_its_index"
    ),
    "read_before_own_commit": "core.raft.test_paper_reads.LeaderTests.test_own_entry_first",
    "read_without_confirmation": "core.raft.test_paper_reads.DeposedTests.test_no_stale_read",
    "recent_is_never_out_of_date": "storage.test_states.RecordCacheTests.test_what_was_changed",
    "recent_outlives_a_snapshot": (
        "node.snapshots.test_snapshots.CatchUpTests.test_records_in_memory"
    ),
    "read_window_never_ends": (
        "simulation.nodes.test_accidents.AccidentTests.test_recent_reads_at_frozen_leaders"
    ),
    "refused_batch_is_not_done": (
        "simulation.nodes.test_accidents.AccidentTests.test_lone_replicas_on_disks_that_fill"
    ),
    "replaced_expiry_stays": "storage.test_expiries.ExpiryIndexTests.test_random_steps",
    "replaced_identity_accepted": (
        "node.controller.test_membership.LeavingTests.test_a_lost_disk_is_found"
    ),
    "replaced_records_are_not_counted": (
        "node.replication.test_fetcher.FetcherTests.test_single_puts"
    ),
    "replica_id_reused": "core.controller.test_members.MoveTests.test_move",
    "replica_made_by_message": "node.controller.test_moves.EndedReplicaTests.test_a_late_message",
    "retry_carried_out_again": "core.state.test_sessions.SessionTests.test_duplicate",
    "sessions_left_behind": "node.snapshots.test_snapshots.CatchUpTests.test_a_retry_after_it",
    "sessions_of_each_node": "client.sending.test_exactly_once.RestartTests.test_increments",
    "silent_group_never_wakes": "core.raft.test_quiescence.WakingTests.test_suspicion",
    "slow_leader_stays": (
        "simulation.nodes.test_accidents.AccidentTests.test_a_disk_that_stays_slow"
    ),
    "stale_name_is_kept": (
        "simulation.nodes.test_accidents.AccidentTests.test_a_name_server_that_lags"
    ),
    "state_ahead_of_its_log": (
        "node.replication.test_raft_partitions.RestartTests.test_nothing_is_answered_before_its_sync"
    ),
    "status_ignores_links": "simulation.nodes.test_accidents.AccidentTests.test_one_way",
    "stock_client_sees_generation": "node.controller.test_moves.MoveTests.test_two_maps_at_once",
    "stopped_new_replica_awaited": "core.controller.test_planner.NewReplicaTests.test_stopped",
    "unknown_nodes_are_heard": (
        "node.replication.test_transport.SenderTests.test_messages_of_unknown_nodes"
    ),
    "told_before_synced": (
        "node.replication.test_raft_partitions.RestartTests.test_nothing_is_answered_before_its_sync"
    ),
    "touch_raises_the_version": "core.state.test_expiry.RecordTests.test_touch",
    "vote_forgotten": "storage.test_logs.SavingTests.test_everything_comes_back",
    "wrong_batch_is_committed": (
        "storage.test_store.GroupCommitTests.test_what_comes_meanwhile_goes_together"
    ),
    **OF_IDENTITY,
} | {mutant: f"node.controller.test_layouts.{test}" for mutant, test in OF_LAYOUTS.items()}
"""Bugs, and the test in `tests` that finds each."""


def result_of(test: str, bug: str) -> TestResult:
    # Import first. Otherwise the module could import a planted function, and keep it.
    suite = defaultTestLoader.loadTestsFromName(f"tests.{test}")
    with MUTANTS.planted(bug):
        return suite.run(TestResult())


class NamedTests(SynchronousTestCase):
    """Most bugs have a test of their own."""

    def test_found(self) -> None:
        """With the bug, a check of the test fails (X4). Another exception does not count, because
        the planted code itself may be broken."""
        for bug, test in FOUND_BY.items():
            result = result_of(test, bug)
            self.assertEqual(result.errors, [], f"{test} with {bug}: {result.errors}")
            self.assertTrue(result.failures, f"{test} does not find {bug}")

    def test_nothing_without(self) -> None:
        """The suite runs the same tests without the bugs."""
        names = {f"tests.{test}" for test in FOUND_BY.values()}
        suite = load({name.rsplit(".", 2)[0] for name in names})
        self.assertEqual(names - {test.id() for test in suite}, set())

    def test_none_is_left_out(self) -> None:
        """Each planted bug is hunted, or in `FOUND_BY`."""
        self.assertEqual({*SIMULATOR.hunted, *FOUND_BY}, {*MUTANTS})
