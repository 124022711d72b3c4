"""Hands leaderships over: to the owner of each partition, or to any other replica when this node
stops.

The load is spread evenly, and clients find the leader at once, when each partition is led by its
owner. So a leader that is not the owner hands over (Raft dissertation, 3.10). So does one that
is slow or starved, or replays. This module decides when, and `kvtwist.core.controller.succession`
to whom.

Both wait while the leader sends a snapshot, because the next leader would begin it again. But a
leader that cannot read its snapshot hands over, so that another replica sends it.

Behind a slow link no follower catches up, so such a leader steps down, and asks for an election.

Only a few groups are handed over at a time. If that fails, or the leadership comes back, the next
attempt waits longer each time. So a node that restarts again and again does not interrupt its
partitions each time.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Iterator
from itertools import cycle
from typing import Final

from kvtwist.core.backoff import backoff
from kvtwist.core.cluster.groups import Group
from kvtwist.core.controller.succession import (
    Cause,
    Facts,
    flapping_owners,
    successors,
    too_distant,
)
from kvtwist.node.events import NodeEvents
from kvtwist.node.replication.driving.replica import Replica

BALANCE_TICKS: Final = 10
"""The length of a round of balancing."""
HANDOVERS_MAX: Final = 8
"""So many groups are handed back to their owners in one round. Each transfer pauses writes, so more
would interrupt more partitions at once."""
DELAY_ROUNDS_MAX: Final = 128
"""The longest backoff between two hand-overs of a group. With less, a node that restarts again and
again interrupts its partitions more often."""


class LeaderBalancer:
    """Decides which leaderships this node hands over.

    :ivar distant: the members that got no leadership in the last round because of their distance.
    :ivar flapping: the same because they flap.
    """

    def __init__(self, facts: Callable[[Group, Replica], Facts], events: NodeEvents) -> None:
        self._facts = facts
        self._events = events
        self.distant: set[str] = set()
        self.flapping: set[str] = set()
        self._rounds = 0
        self._stepped_down: dict[Replica, tuple[int, Iterator[int]]] = {}
        self._asked: dict[int, int] = {}
        self._next_round: dict[int, int] = {}
        self._attempts: dict[int, int] = {}

    @property
    def awaits_election(self) -> bool:
        """Whether a leader here has stepped down, and has not heard of a later term since."""
        return any(each.raft.term == term for each, (term, _) in self._stepped_down.items())

    def balance(
        self,
        led: Iterable[tuple[Group, Replica]],
        busy: Container[int] = (),
        is_very_slow: bool = False,
    ) -> None:
        """Decide which of the groups that this node leads to hand over. Called every
        `BALANCE_TICKS`.

        The first of these reasons that applies keeps a group here:

        1. This node is its best leader (`_cause`).
        2. The round has had its `HANDOVERS_MAX`, or the group backs off after an earlier hand-over.
        3. The leader is sending a snapshot, and the cause can wait.
        4. The only cause is balance, and the group is *busy*.

        Any other group is handed over if it has a successor, and its backoff then doubles.

        :param busy: the groups that stay, unless this node is slow.
        :param is_very_slow: whether this node is so slow that a copy is no reason to stay.
        """
        self._rounds += 1
        self.distant.clear()
        self.flapping.clear()
        self._ask_successors()
        handovers_left = HANDOVERS_MAX
        for group, replica in led:
            facts = self._facts(group, replica)
            cause = _cause(group, replica, facts)
            if cause is None:
                # The leadership is where it belongs, so the next backoff starts short again.
                self._attempts.pop(group.id, None)
                continue
            if not handovers_left or self._rounds < self._next_round.get(group.id, 0):
                continue
            # The next leader would begin the copy again. But this leader must not stay if it cannot
            # read the snapshot, or can hardly serve requests.
            may_stay = cause not in ("unreadable", "replay", "link") and not is_very_slow
            if may_stay and replica.followers.is_copying:
                continue
            if cause == "owner":
                # A change of replicas, or a pause of writes on slow disks, outweighs an even load.
                if group.id in busy:
                    continue
                # Note the members that are passed over, so that status can say why.
                self.distant.update(too_distant(group, facts))
                self.flapping.update(flapping_owners(facts))
            if self._hand_over(group, replica, facts, cause):
                # Only hand-overs for balance count. An impaired node should give up all groups.
                handovers_left -= cause == "owner"
                attempt = self._attempts.get(group.id, 0)
                # The transfer may fail, or the leadership may come back. A first delay under two
                # rounds would be none; a longer one would repeat a failed transfer later.
                delay = int(backoff(attempt, 2, DELAY_ROUNDS_MAX))
                self._next_round[group.id] = self._rounds + delay
                self._attempts[group.id] = attempt + 1

    def hand_over_all(self, led: Iterable[tuple[Group, Replica]], cause: Cause) -> None:
        """:param cause: "stopping" if this node stops (T11), "disk" if it cannot write (S2)."""
        self.distant.clear()
        self.flapping.clear()
        for group, replica in led:
            self._hand_over(group, replica, self._facts(group, replica), cause)

    def _hand_over(self, group: Group, replica: Replica, facts: Facts, cause: Cause) -> bool:
        ranked = successors(group, facts, cause)
        if ranked and cause == "link":
            self._events.leadership_handed_over(group.id, ranked[0][0], cause)
            self._stepped_down[replica] = replica.raft.term, cycle([to for _, to in ranked])
            replica.step_down()
            return True
        for name, to in ranked:
            if replica.hand_over(to):
                self._events.leadership_handed_over(group.id, name, cause)
                return True
        return False

    def _ask_successors(self) -> None:
        """Ask the followers in turn, until a later term has begun. They may not notice for long
        that their leader has stepped down: its earlier messages still arrive."""
        for replica, (term, followers) in [*self._stepped_down.items()]:
            if replica.stop_reason is None and replica.raft.term == term:
                replica.ask_for_election(next(followers))
            else:
                del self._stepped_down[replica]

    def ask_for_elections(self, failed: Iterable[tuple[Group, Replica]]) -> None:
        """These leaders have stopped by an error. Called regularly, until elections have begun.

        Followers of a quiescent group notice only when the whole node is silent. Each call asks the
        next of them, because some may be gone too.
        """
        before, self._asked = self._asked, {}
        for group, replica in failed:
            attempt = self._asked[group.id] = before.get(group.id, -1) + 1
            if ranked := successors(group, self._facts(group, replica), "failed"):
                replica.ask_for_election(ranked[attempt % len(ranked)][1])


def _cause(group: Group, replica: Replica, facts: Facts) -> Cause | None:
    """Why another member should lead the group; ``None`` if this one is the best."""
    if replica.followers.is_unreadable:
        return "unreadable"
    if facts.has_slow_link:
        return "link"
    # A member that is no successor for this cause may be one for the next causes.
    if facts.replays.get(facts.leader) and successors(group, facts, "replay"):
        return "replay"
    if facts.leader in facts.slow:
        return "starved" if facts.is_starved else "slow"
    return None if facts.candidates[0] == facts.leader else "owner"
