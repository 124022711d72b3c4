"""Compares what ``kvcli status`` says with the true state of the cluster.

The real `Survey` asks the real responders, but all at one instant and without the network. So
looking does not change a run.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from itertools import permutations
from typing import Any

from twisted.internet.defer import Deferred, fail, maybeDeferred

from kvtwist.core.cluster.target import Target, address_of
from kvtwist.core.cluster.topology import Member
from kvtwist.core.raft import Raft
from kvtwist.core.status.health import Verdict
from kvtwist.errors import NotSent
from kvtwist.storage.store import StoreCondition
from kvtwist.testing.network import Network
from kvtwist.wire.survey import Survey
from tests.inside import asker_of, partitions_of
from tests.simulation.nodes.invariants import Inspector
from tests.simulation.nodes.ledger import Violation
from tests.simulation.nodes.supervised import SupervisedMachine

LOOK_SECONDS = 0.7
NOTICE_SECONDS = 1.0
"""No node can know of a broken link at once. It counts after both ends have run for so long."""


class StatusCheck:
    """A partition that status calls complete survives the loss of any one node."""

    def __init__(
        self, network: Network, machines: Sequence[SupervisedMachine], inspector: Inspector
    ) -> None:
        self._network = network
        self._machines = machines
        self._inspector = inspector
        self._broken_since: dict[tuple[str, str, int, int], float] = {}
        self._next_look = 0.0
        self.counts: Counter[str] = Counter()

    def survey(self) -> Survey:
        """The answers of all nodes that run."""
        survey, ended = Survey(self._ask), list[Any]()
        asking = survey.ask_everything([each.address for each in self._running()])
        Deferred.fromCoroutine(asking).addBoth(ended.append)
        assert ended == [None], ended
        return survey

    def _running(self) -> list[SupervisedMachine]:
        return [
            each
            for each in self._machines
            if each.is_up and not (each.is_frozen or each.is_stopping or each.error)
        ]

    def _ask(self, target: Target, *request: Any) -> Deferred[Any]:
        for machine in self._running():
            if (
                machine.name == target.name
                if isinstance(target, Member)
                else machine.address == target
            ):
                node = machine.node
                return maybeDeferred(asker_of(node).ask, node.cluster.me.address, *request)
        return fail(NotSent(f"{address_of(target)} cannot be reached: no answer"))

    def look(self) -> None:
        """Called after each step of time."""
        self._note_links()
        if self._network.clock.now < self._next_look:
            return
        self._next_look = self._network.clock.now + LOOK_SECONDS
        survey = self.survey()
        if survey.partition_map is None:
            return
        verdicts = survey.verdicts(range(survey.partition_map.settings.partitions))
        level = survey.summary(verdicts).level
        self.counts[f"status: {level}"] += 1
        for verdict in verdicts:
            is_complete = verdict.is_available and not verdict.replica_problems
            # With fewer copies, status says that no node may fail.
            if (is_complete or level == "good") and verdict.voters >= 3:
                self.counts["status: complete partitions"] += 1
                self._must_survive(verdict)

    # -- the truth --------------------------------------------------------------------------------

    def _note_links(self) -> None:
        now, before = self._network.clock.now, self._broken_since
        network, is_advertised = self._network, any(one.config.advertise for one in self._machines)
        if not (network.cuts or network.walls or is_advertised):
            self._broken_since = {}
            return
        steady = [each for each in self._running() if not each.host.slow_seconds]
        keys = (_key(*pair) for pair in permutations(steady, 2) if not self._reaches(*pair))
        self._broken_since = {key: before.get(key, now) for key in keys}

    def _reaches(self, sender: SupervisedMachine, to: SupervisedMachine) -> bool:
        network, topology = self._network, sender.node.cluster.topology
        if not network.passes(sender.ip, to.ip) or (sender.ip, to.ip) in network.walls:
            return False
        if to.config.advertise is None or topology is None:
            return True
        return any(each.address == to.address for each in topology.members)

    def _are_linked(self, one: SupervisedMachine, other: SupervisedMachine) -> bool:
        now = self._network.clock.now
        return all(
            now - self._broken_since.get(key, now) < NOTICE_SECONDS
            for key in (_key(one, other), _key(other, one))
        )

    def _must_survive(self, verdict: Verdict) -> None:
        usable = {
            machine: replica.raft
            for machine in self._running()
            for replica in self._inspector.present(machine.name)
            if any(each.stored_id == verdict.group for each in replica.partitions)
            and _can_write(machine)
        }
        for lost in (None, *usable):
            left = {machine: raft for machine, raft in usable.items() if machine is not lost}
            if not any(self._can_lead(machine, left) for machine in left):
                has = {each.name: raft.configuration for each, raft in usable.items()}
                raise Violation(
                    "healthy_survives_any_loss",
                    f"partition {verdict.partition} has no leader without {lost and lost.name}: "
                    f"usable are {has}, broken are {[*self._broken_since]}, status has {verdict}",
                )

    def _can_lead(self, machine: SupervisedMachine, left: dict[SupervisedMachine, Raft]) -> bool:
        """Whether a majority of its voters would elect this replica, and can store its entries."""
        candidate = left[machine]
        voters = candidate.configuration.voters
        votes = sum(
            raft.replica in voters
            and _last(raft) <= _last(candidate)
            and self._are_linked(machine, other)
            for other, raft in left.items()
        )
        return candidate.replica in voters and 2 * votes > len(voters)


def _key(sender: SupervisedMachine, to: SupervisedMachine) -> tuple[str, str, int, int]:
    return sender.name, to.name, sender.start_count, to.start_count


def _last(raft: Raft) -> tuple[int, int]:
    return raft.log.last_term, raft.last_index


def _can_write(machine: SupervisedMachine) -> bool:
    """A full disk counts from its first failed write on."""
    return partitions_of(machine.node)._store.condition is StoreCondition.OPEN
