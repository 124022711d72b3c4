"""Bugs by which one misconfigured host misleads clients or stops members."""

from __future__ import annotations

from kvtwist.client.connections import cluster_choice
from kvtwist.client.connections.links import Links
from kvtwist.core.cluster import rollback_evidence
from kvtwist.core.cluster.rollback_evidence import History
from kvtwist.node.membership import clones
from kvtwist.node.membership.bootstrap import Bootstrap
from kvtwist.node.membership.clones import CloneCheck
from kvtwist.node.replication.driving.multiraft import MultiRaft
from tests.simulation.nodes.layout_mutants import MUTANTS
from tests.simulation.planting import Patch, instead

mutant = MUTANTS.add
_NEVER = instead(lambda *_: False)
_SIMULATED = "simulation.nodes.test_accidents.AccidentTests"
_CLONES = "node.membership.test_clones"
_COPIES = "simulation.test_copies.CopiesTests"

FOUND_BY = {
    "first_answer_decides": f"{_SIMULATED}.test_a_lone_host",
    "expected_id_ignored": f"{_SIMULATED}.test_a_lone_host",
    "clone_is_believed": f"{_SIMULATED}.test_a_clone",
    "old_copy_is_a_witness": f"{_CLONES}.CloneTests.test_at_the_address_of_its_namesake",
    "one_witness_stops_a_majority": f"{_CLONES}.CloneTests.test_its_namesake_has_not_run_since",
    "one_moved_witness_suffices": f"{_CLONES}.CloneTests.test_no_member_has_run_since",
    "new_member_admits_a_clone": f"{_CLONES}.CloneTests.test_a_member_that_has_joined_since",
    "moved_witnesses_never_count": f"{_CLONES}.RealRollbackTests.test_all_witnesses_have_moved",
    "longer_run_is_no_proof": f"{_CLONES}.RealRollbackTests.test_one_moved_witness_of_a_snapshot",
    "accused_node_votes": f"{_COPIES}.test_a_moved_witness",
    "rollback_evidence_is_forgotten": f"{_COPIES}.test_an_old_majority",
    "own_syncs_are_work": f"{_COPIES}.test_an_old_majority",
    "refusal_is_no_evidence": f"{_COPIES}.test_old_copies_that_have_moved",
    "sync_histories_are_not_persisted": f"{_COPIES}.test_a_power_cut_keeps_the_evidence",
    "join_address_decides": f"{_CLONES}.JoinLineTests.test_it_returns_as_a_cluster_of_its_own",
}


@mutant
def first_answer_decides(patch: Patch) -> None:
    """A new client waits for no second answer."""
    patch.replace(cluster_choice, "WAIT_SECONDS", instead(0.0))


@mutant
def expected_id_ignored(patch: Patch) -> None:
    """A client accepts a node of any cluster until it has a map."""

    def made(before):
        return lambda self, theirs: before(self, theirs) if self.cluster_id else None

    patch.replace(Links, "_check_peer", made)


@mutant
def clone_is_believed(patch: Patch) -> None:
    """Any node with a member's identity is a witness."""
    patch.replace(CloneCheck, "refusal", instead(lambda *_: None))


@mutant
def old_copy_is_a_witness(patch: Patch) -> None:
    """An accuser is believed although its own directory is an old copy."""
    patch.replace(History, "disputes", instead(lambda self, by: self.is_majority(self.forked(by))))


@mutant
def one_witness_stops_a_majority(patch: Patch) -> None:
    """An accuser stops a majority that has worked since."""
    patch.replace(History, "is_majority", _NEVER)


@mutant
def one_moved_witness_suffices(patch: Patch) -> None:
    """A single accuser at an unknown address is believed."""
    patch.replace(CloneCheck, "_is_credible", instead(lambda *_: True))


@mutant
def new_member_admits_a_clone(patch: Patch) -> None:
    """A member that a clone does not accuse takes it for its namesake."""
    patch.replace(CloneCheck, "_has_moved", _NEVER)


@mutant
def moved_witnesses_never_count(patch: Patch) -> None:
    """A rollback is not found after the other members have moved."""
    patch.replace(CloneCheck, "_is_credible", instead(lambda self, _, by: not self._has_moved(by)))


@mutant
def longer_run_is_no_proof(patch: Patch) -> None:
    """A snapshot of a running node takes its witness for a clone."""
    patch.replace(rollback_evidence, "is_cut_short", _NEVER)


@mutant
def accused_node_votes(patch: Patch) -> None:
    """A node refuses a witness that it cannot refute, and goes on."""
    patch.replace(CloneCheck, "_quarantine", _NEVER)


@mutant
def rollback_evidence_is_forgotten(patch: Patch) -> None:
    """A restart drops the rollback evidence."""
    patch.replace(clones, "put_rollback_evidence", _NEVER)


@mutant
def own_syncs_are_work(patch: Patch) -> None:
    """A majority of old copies refuses its witness, although no client has written."""
    patch.replace(rollback_evidence, "has_worked_since_fork", instead(lambda *_: True))


@mutant
def refusal_is_no_evidence(patch: Patch) -> None:
    """Old copies at new addresses learn nothing from the witness that refuses them."""
    patch.replace(CloneCheck, "link_changed", _NEVER)


@mutant
def sync_histories_are_not_persisted(patch: Patch) -> None:
    """A power cut in a quiet cluster erases what the members know of each other."""
    patch.replace(MultiRaft, "_persist_sync_histories", _NEVER)


@mutant
def join_address_decides(patch: Patch) -> None:
    """A member stops as soon as another cluster answers at an address in ``--join``."""
    patch.replace(
        Bootstrap, "_has_wrong_directory", instead(lambda self, at, _: at in self._joined)
    )
