"""Hands leaderships over: to the owner of each partition, or to any other replica when this node
stops.

The load is spread evenly, and clients find the leader at once, when each partition is led by its
owner. So a leader that is not the owner hands over (Raft dissertation, 3.10). It waits until the
owner has been alive for a while, is willing to lead, and has caught up. A node with a slow disk
gets no leaderships, and hands each of its own to the next member of the row.

The map can prefer other members to the owner. Leaderships only move up that order, so never in a
circle.

A *distant* member gets none while this node has a majority nearby. Each of its majorities would
include one of those members, so not even a client beside it would gain.

Only a few groups are handed over at a time. If that fails, or the leadership comes back, the next
attempt waits longer each time. So a node that restarts again and again does not interrupt its
partitions each time.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Sequence
from functools import partial
from itertools import takewhile
from typing import Final, Protocol

from kvtwist.core.backoff import backoff
from kvtwist.core.cluster.groups import Group
from kvtwist.core.raft.quorum import majority
from kvtwist.node.events import NodeEvents
from kvtwist.node.replication.replica import Replica

BALANCE_TICKS: Final = 10
STABLE_TICKS: Final = 40
"""The owner must have been alive for so long."""
HANDOVERS_MAX: Final = 8
"""Groups handed over in one round."""
DELAY_ROUNDS_MAX: Final = 128
DISTANT_SECONDS: Final = 0.05
DISTANT_FACTOR: Final = 10
"""A distant member has a longer round trip than that, and so many times that of a majority."""


class Liveness(Protocol):
    """Which members are alive: `kvtwist.node.membership.liveness.NodeLiveness`."""

    def alive_ticks(self, name: str) -> int:
        """For how long *name* has been alive without a pause; 0 if it is silent, or not willing to
        lead."""

    def is_alive(self, name: str) -> bool:
        """Whether *name* is not silent."""


class LeaderBalancer:
    """Decides which leaderships this node hands over.

    :param name: of this node.
    :param round_trips: the seconds of the last pings to a member.

    :ivar distant: the members that got no leadership in the last round because of their distance.
    """

    def __init__(
        self,
        name: str,
        liveness: Liveness,
        events: NodeEvents,
        round_trips: Callable[[str], list[float]],
    ) -> None:
        self._round_trips = round_trips
        self._name = name
        self._events = events
        self._liveness = liveness
        self.distant: set[str] = set()
        self._rounds = 0
        self._next_round: dict[int, int] = {}
        self._attempts: dict[int, int] = {}

    def balance(
        self,
        led: Iterable[tuple[Group, Replica]],
        candidates: Callable[[Group], Sequence[str]],
        slow: Container[str] = (),
    ) -> None:
        """Hand groups over to their owners. Called every `BALANCE_TICKS`.

        :param candidates: who should lead a group, the best first.
        :param slow: the members with slow disks, which may include this one.
        """
        self._rounds += 1
        self.distant.clear()
        handovers_left = HANDOVERS_MAX
        is_slow = self._name in slow
        for group, replica in led:
            better = [*takewhile(self._name.__ne__, candidates(group))]
            if not better and not is_slow:
                self._attempts.pop(group.id, None)
                continue
            if not handovers_left or self._rounds < self._next_round.get(group.id, 0):
                continue
            for name in dict.fromkeys((*candidates(group), *group.members) if is_slow else better):
                if name in slow or self._liveness.alive_ticks(name) < STABLE_TICKS:
                    continue
                if not is_slow and self._is_distant(name, group):
                    self.distant.add(name)
                    continue
                to = group.replica_of(name)
                if to is not None and replica.hand_over(to):
                    self._events.leadership_handed_over(
                        group.id, name, "slow" if is_slow else "owner"
                    )
                    handovers_left -= not is_slow
                    attempt = self._attempts.get(group.id, 0)
                    delay = int(backoff(attempt, 2, DELAY_ROUNDS_MAX))
                    self._next_round[group.id] = self._rounds + delay
                    self._attempts[group.id] = attempt + 1
                    break

    def _is_distant(self, name: str, group: Group) -> bool:
        """Its last ping counts, and the best of each other member: a mistake must only delay a
        handover, because none is taken back. If its own pings have risen too, this node may have
        moved, and the others must also be near by their last three.
        """
        pings = self._round_trips(name) or [0.0]
        seconds = pings[-1]
        others = [self._round_trips(each) for each in group.members if each != name]
        near = [each for each in others if each and DISTANT_FACTOR * min(each) < seconds]
        if 2 * min(pings) < min(pings[-3:]):
            near = [each for each in near if 2 * min(each[-3:]) < seconds]
        return seconds > DISTANT_SECONDS and len(near) + 1 >= majority(len(group.members))

    def hand_over_all(self, led: Iterable[tuple[Group, Replica]], cause: str) -> None:
        """Hand all groups over to the replicas with the most complete logs, distant ones last.

        :param cause: "stopping" if this node is stopping (T11), "disk" if it cannot write (S2).
        """
        self.distant.clear()
        for group, replica in led:
            followers = {group.member_of(each) or "": each for each in replica.closest_followers()}
            for name in sorted(followers, key=partial(self._is_distant, group=group)):
                if self._liveness.alive_ticks(name) and replica.hand_over(followers[name]):
                    self._events.leadership_handed_over(group.id, name, cause)
                    break
