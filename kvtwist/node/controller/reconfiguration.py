"""Changes the configurations of Raft groups until they equal their rows in the map.

The leader of each group does that. `kvtwist.core.controller.reconfiguration` decides each step.
This module supplies what a leader knows, and proposes the result.

**Order** (M4). A leader follows only a row of its group's own generation. If the row is newer, the
leader first proposes that generation, and waits until the entry is applied. If the row is older,
the leader does nothing. It must have applied an entry of its own term: until then it may not know
the latest generation.

**Who is present.** A new leader, and a group that wakes up, take all replicas for present. So a
leader changes votes only after `TRUST_TICKS`, and keeps the group awake until it has finished.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass
from typing import Final, Protocol

from kvtwist.core.cluster.groups import Group
from kvtwist.core.controller.reconfiguration import HandOverFirst, WaitFor, next_step
from kvtwist.core.controller.succession import STABLE_TICKS, Facts, successors
from kvtwist.errors import KvtwistError
from kvtwist.node.events import NodeEvents
from kvtwist.node.replication.driving.replica import Replica

TRUST_TICKS: Final = 20
"""Two election timeouts. After that a leader knows which replicas answer."""
HAND_OVER_TICKS: Final = 20
"""The pause between two attempts to hand over a group. Meanwhile it accepts writes."""


class Liveness(Protocol):
    """Which members are alive: `kvtwist.node.membership.liveness.NodeLiveness`."""

    def alive_ticks(self, name: str) -> int:
        """For how long *name* has been alive without a pause; 0 if it is silent, or cannot
        lead."""

    def is_alive(self, name: str) -> bool:
        """Whether *name* is not silent."""


@dataclass(slots=True)
class _Work:
    """A group whose configuration differs from its row.

    :ivar term: the term of the leader here.
    :ivar began_tick: when this leader has begun.
    :ivar hand_over_tick: the next attempt to hand over comes at this tick or later.
    """

    group: Group
    replica: Replica
    term: int
    began_tick: int
    hand_over_tick: int = 0


class Reconfiguration:
    """The groups of one node that differ from their rows.

    :ivar reached: pairs of a group and a generation. The group has committed a configuration that
        equals its row of this generation, and the controller does not know that yet.
    :ivar voters: pairs of a group whose replicas change, and the id of a voter that it has now.
    """

    def __init__(
        self,
        liveness: Liveness,
        events: NodeEvents,
        facts: Callable[[Group, Replica], Facts],
    ) -> None:
        self._facts = facts
        self._liveness = liveness
        self._events = events
        self._tick = 0
        self._work: dict[int, _Work] = {}
        self.reached: tuple[tuple[int, int], ...] = ()
        self.voters: tuple[tuple[int, int], ...] = ()

    @property
    def changing(self) -> Collection[int]:
        """The groups whose replicas change now."""
        return self._work.keys()

    def look(self, led: Iterable[tuple[Group, Replica]]) -> None:
        """Compare the groups that this node leads with their rows. Called regularly."""
        before, self._work = self._work, {}
        reached = []
        voters: list[tuple[int, int]] = []
        for group, replica in led:
            if group.is_under_way:
                voters += ((group.id, voter) for voter in replica.raft.configuration.voters)
            if not _equals_row(group, replica):
                term = replica.raft.term
                work = before.get(group.id)
                if work is None or work.replica is not replica or work.term != term:
                    work = _Work(group, replica, term, self._tick)
                work.group = group
                self._work[group.id] = work
            elif group.is_under_way:
                reached.append((group.id, group.generation))
        self.reached, self.voters = tuple(reached), tuple(voters)

    def tick(self) -> None:
        """Take the next step of each group."""
        self._tick += 1
        for work in self._work.values():
            replica = work.replica
            if replica.leads and replica.raft.term == work.term:
                replica.wake()
                self._advance(work)

    def _advance(self, work: _Work) -> None:
        group, replica = work.group, work.replica
        raft = replica.raft
        if raft.log.term_at(replica.applied_index) != raft.term:
            return
        if replica.log.generation < group.generation:
            _propose_generation(replica, group.generation)
        if replica.log.applied_generation != group.generation:
            return
        step = next_step(
            group.voters,
            raft.configuration,
            self._present(work),
            self._ready(work),
            raft.replica,
        )
        if isinstance(step, HandOverFirst):
            self._hand_over(work, step)
        elif step is not None and not isinstance(step, WaitFor) and replica.change_membership(step):
            self._events.membership_changed(group.id, step)

    def _present(self, work: _Work) -> set[int]:
        """The voters that answer this leader and have caught up, itself included."""
        group, raft = work.group, work.replica.raft
        present = {raft.replica}
        if self._tick - work.began_tick >= TRUST_TICKS:
            for voter, progress in raft.progress().items():
                name = group.member_of(voter)
                is_alive = name is not None and self._liveness.is_alive(name)
                if is_alive and progress.is_alive and raft.has_caught_up(voter):
                    present.add(voter)
        return present

    def _ready(self, work: _Work) -> set[int]:
        """The learners that can become voters."""
        return {
            learner
            for learner in work.replica.raft.configuration.learners
            if work.replica.raft.has_caught_up(learner)
            and self._liveness.alive_ticks(work.group.member_of(learner) or "") >= STABLE_TICKS
        }

    def _hand_over(self, work: _Work, step: HandOverFirst) -> None:
        """Only to the best successor. Any other would soon hand over to it, and each time the
        group accepts no writes for a moment. A running copy ends first."""
        if self._tick < work.hand_over_tick or work.replica.followers.is_copying:
            return
        group, replica = work.group, work.replica
        for name, follower in successors(group, self._facts(group, replica), "move"):
            if follower in step.to:
                work.hand_over_tick = self._tick + HAND_OVER_TICKS
                if replica.hand_over(follower):
                    self._events.leadership_handed_over(group.id, name, "move")
                return


def _equals_row(group: Group, replica: Replica) -> bool:
    """Whether the committed configuration is that of the row, at the row's generation."""
    raft = replica.raft
    configuration = raft.configuration
    return (
        configuration.voters == group.voters
        and not configuration.learners
        and raft.log.configuration_index <= raft.commit_index
        and replica.log.applied_generation >= group.generation
    )


def _propose_generation(replica: Replica, after: int) -> None:
    """If the entry is lost, the next step proposes it again.

    The log may have another one that is not applied yet: this one follows it.
    """
    replica.propose_generation(after).addErrback(lambda failure: failure.trap(KvtwistError))
