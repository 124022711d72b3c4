"""Who should lead a group next, whatever makes its leader hand over.

Replicas that replay come last, before them slow members, then distant ones, and then the replicas
that must go. A *current* replica does not replay. The cause decides who is eligible, and the order
among equals::

    cause       the leader               eligible voters                     among equals
    owner       is not the best one      better, stable, fast, near, current preference
    slow        has a slow disk          wanted, stable, fast and current    preference
    starved     lacks CPU time           wanted, stable, fast and current    preference
    replay      is replaying             wanted, stable, known to be current preference
    link        has a slow link          can lead, fast and current          the longest log
    move        must leave the group     wanted, can lead                    preference
    stopping    is on a node that stops  can lead                            the longest log
    disk        cannot write             can lead                            the longest log
    unreadable  cannot read a snapshot   can lead                            the longest log
    failed      has stopped by an error  all; those that can lead first      the longest log

Without need, a leadership only moves up the order of preference, so never in a circle. Nor does it
go to a *distant* member while the leader has a majority nearby. Each majority of that member would
include one of those, so not even a client beside it would gain. Nor does it go to a
*flapping* member, which would soon lose it in an election.
"""

from __future__ import annotations

from collections.abc import Container, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import takewhile
from typing import Final, Literal, TypeAlias

from kvtwist.core.cluster.groups import Group
from kvtwist.core.raft_terms import majority

STABLE_TICKS: Final = 40
"""A stable member has been alive and able to lead for so long."""
DISTANT_SECONDS: Final = 0.05
DISTANT_FACTOR: Final = 10
"""A distant member has a longer round trip than that, and so many times that of a majority."""

Cause: TypeAlias = Literal[
    "owner", "slow", "starved", "replay", "link", "move", "stopping", "disk", "unreadable", "failed"
]


@dataclass(frozen=True, slots=True)
class Facts:
    """What the leader of a group knows. All strings are names of members.

    :ivar candidates: who should lead by the map, the best first.
    :ivar followers: the ids of the other voters, the longest log first.
    :ivar alive_ticks: for how long each has been alive; 0 if it is silent, or cannot lead.
    :ivar round_trips: the seconds of the last pings to each, the oldest first.
    :ivar slow: those with slow disks or links, and those that are starved of CPU time.
    :ivar is_starved: whether the leader is.
    :ivar has_slow_link: whether the leader has.
    :ivar replays: whether the replica of each replays. A member that has not reported is missing.
    :ivar flapping: those that have lately become silent again and again.
    """

    leader: str
    candidates: Sequence[str]
    followers: Sequence[int]
    alive_ticks: Mapping[str, int]
    round_trips: Mapping[str, Sequence[float]]
    slow: Container[str]
    is_starved: bool = False
    has_slow_link: bool = False
    replays: Mapping[str, bool] = field(default_factory=dict)
    flapping: Container[str] = ()


def successors(group: Group, facts: Facts, cause: Cause) -> list[tuple[str, int]]:
    """The members that may take over, each with the id of its replica, the best first."""
    found = _eligible(group, facts, cause)
    alive = [id for id in facts.followers if facts.alive_ticks.get(group.member_of(id) or "")]
    if cause == "link" and len(alive) < majority(len(group.members)):
        return []  # they would need the vote of this leader, whose log is longer
    distant = {name for name in found if _is_distant(name, group, facts)}

    def drawbacks(name: str) -> tuple[bool, ...]:
        is_leaving = name not in group.members
        is_silent, replays = not facts.alive_ticks.get(name), facts.replays.get(name, False)
        return is_silent, replays, name in facts.slow, name in distant, is_leaving

    ranked = sorted(found, key=drawbacks)
    if cause == "owner":
        ranked = [name for name in ranked if name not in distant and name not in facts.flapping]
    return [(name, found[name]) for name in ranked]


def too_distant(group: Group, facts: Facts) -> list[str]:
    """The members that would be better leaders, but for their distance."""
    return [name for name in _eligible(group, facts, "owner") if _is_distant(name, group, facts)]


def flapping_owners(facts: Facts) -> list[str]:
    """The members that would be better leaders, if they did not flap."""
    better = takewhile(facts.leader.__ne__, facts.candidates)
    return [name for name in better if name in facts.flapping]


def _eligible(group: Group, facts: Facts, cause: Cause) -> dict[str, int]:
    """In their order among equals."""
    voters = {name: id for id in facts.followers if (name := group.member_of(id))}
    names, ticks_min = [*voters], int(cause != "failed")
    if cause == "owner":
        names = [*takewhile(facts.leader.__ne__, facts.candidates)]
    elif cause in ("slow", "starved", "replay", "move"):
        names = [*facts.candidates, *group.members]
    if cause == "replay":  # even a slow member answers sooner
        names, ticks_min = [n for n in names if facts.replays.get(n) is False], STABLE_TICKS
    elif cause in ("owner", "slow", "starved", "link"):  # this leader can also stay
        names = [name for name in names if name not in facts.slow and not facts.replays.get(name)]
        ticks_min = 1 if cause == "link" else STABLE_TICKS  # its link makes others look unstable
    return {
        name: voters[name]
        for name in names
        if name in voters and facts.alive_ticks.get(name, 0) >= ticks_min
    }


def _is_distant(name: str, group: Group, facts: Facts) -> bool:
    """Its last ping counts, and the best of each other member: a mistake must only delay a
    handover, because none is taken back. If its own pings have risen too, the leader may have
    moved, and the others must also be near by their last three.
    """
    pings = facts.round_trips.get(name) or [0.0]
    seconds = pings[-1]
    others = [facts.round_trips.get(each, ()) for each in group.members if each != name]
    near = [each for each in others if each and DISTANT_FACTOR * min(each) < seconds]
    if 2 * min(pings) < min(pings[-3:]):
        near = [each for each in near if 2 * min(each[-3:]) < seconds]
    return seconds > DISTANT_SECONDS and len(near) + 1 >= majority(len(group.members))
