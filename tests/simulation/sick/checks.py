"""What must hold in each kind of cell."""

import re
from itertools import pairwise
from math import inf

from tests.simulation.sick.sicknesses import EQUAL, HEALTHY, LINK, RETURN, ROWS, SICK, UNCURED

GRACE_SECONDS = {SICK: 5.0, LINK: 10.0, UNCURED: 5.0}
"""Calls that begin so soon after the onset may fail."""
MOVES_MAX = {HEALTHY: 0, EQUAL: 4}
"""Of each group."""
USUAL_MOVES = 2
RETURN_SECONDS = 30.0
"""With equal disks or links, status may name the first leader until the leadership returns."""
BURST_SECONDS = 30.0
FAILED_PART_MAX = 0.05
"""Of the calls in an `UNCURED` cell, unless it has a limit below."""
FAILED_PARTS_MAX = {
    "overloaded-slower-core/leader/one": 0.3,
    "overloaded-slower-core/leader/each": 0.3,
    "wrong-mtu/leader/one": 0.85,
}
LATENESS = {"calls succeed", "locks are kept", "few calls fail", "leaders settle soon"}
"""The checks that are judged by their rate (`tests.simulation.sick.rates`)."""

_BLAME = re.compile(r"slow disk|starved|slow link|the (link|disk|syncs) of node|a read of node")

_LATE_PINGS = r"(?<!'s )pings to NODE take"
_POINTERS = (
    "--advertise of NODE",
    "firewall rules of NODE",
    r"and node-\d+ cannot reach NODE",
    r"NODE (cannot reach|has no contact with) node-\d+(,| and)",
    "NODE has a broken link to another replica",
    r"NODE does not answer its leader(?! node)",
    "replicas on NODE may be out of date(?!, because node)",
    r"NODE answers, but stores no new entries(?! from node)",
    "NODE gets no leaderships, because it falls silent again and again(?!, as node)",
    _LATE_PINGS,
)
"""The phrases that point at one node. Status uses them only if two other members agree, which takes
two bad links. One sick node gives each healthy node only one."""
_LEADER_POINTERS = (
    "NODE has a slow link",
    "the link of NODE",
    "NODE sends its log to the other replicas too slowly",
    r"NODE is too far from a majority to get leaderships from node-\d+(,| and)",
)
"""These take two slow links too, but load or distance can make them true without a sick node."""
_SICK_FOLLOWERS = ("followers-pause-in-turn", "followers-are-cut-off-in-turn")
"""In these `HEALTHY` rows, only the leader is healthy. The result calls it the sick node."""
_LOADED = ("equal-overload", "bulk-load", "huge-values", "backup")
"""In these `HEALTHY` rows, the load can really delay the pings of two leaders to one follower."""


def late_failures(plan, result):
    grace_seconds = GRACE_SECONDS.get(ROWS[plan.row].kind, 0)
    return sum(each >= grace_seconds for each in result.failures)


def has_few_failures(plan, result, since_seconds):
    """Whether the calls succeed that begin after a sickness should have been cured."""
    row = ROWS[plan.row]
    may_stay = plan.place == "leader" and result.severity < row.noticed_from
    calls = row.calls_per_second * max(0, (plan.seconds or row.seconds) - since_seconds)
    failures = sum(each >= since_seconds for each in result.failures)
    return failures <= (FAILED_PART_MAX * calls if may_stay else 0)


def failed_checks(plan, result):
    """Return the names of the rules that *result* breaks."""
    row, checks = ROWS[plan.row], {}
    if row.kind in (SICK, LINK):
        first_seconds = GRACE_SECONDS[LINK] if row.kind == LINK else 0
        checks["calls succeed"] = has_few_failures(plan, result, GRACE_SECONDS[row.kind])
        checks["locks are kept"] = all(each < first_seconds for each in result.lost_locks)
        checks["status names the cause"] = _names_cause(plan, result)
    elif row.kind == UNCURED:
        part_max = FAILED_PARTS_MAX.get(str(plan), FAILED_PART_MAX)
        checks["few calls fail"] = late_failures(plan, result) <= part_max * result.calls
    elif row.kind == RETURN:
        is_blamed = bool(_BLAME.search(result.statuses[-1][2]))
        checks["leaders move as planned"] = _handovers(result) == row.handovers
        checks["the blame ends with the return"] = is_blamed == bool(row.handovers % 2)
    else:
        most = max(map(len, result.moves.values()), default=0)
        checks["leaders stay"] = most <= MOVES_MAX[row.kind]
        checks["leaders settle soon"] = most <= USUAL_MOVES
        first_seconds = RETURN_SECONDS if row.kind == EQUAL else 0
        texts = (text for seconds, _, text in result.statuses if seconds >= first_seconds)
        checks["nobody is blamed"] = not any(map(_BLAME.search, texts))
    if row.kind in (LINK, HEALTHY):
        checks["status points at no healthy node"] = not _points_at_healthy_node(plan, result)
    return [name for name, holds in checks.items() if not holds]


def _handovers(result):
    """Count the bursts of moves. After an election, the healthy nodes may pass a group on."""
    times = sorted(each for of_group in result.moves.values() for each in of_group)
    return sum(later - earlier > BURST_SECONDS for earlier, later in pairwise([-inf, *times]))


def _points_at_healthy_node(plan, result):
    phrases, healthy = _POINTERS, r"node-\d+"
    if ROWS[plan.row].kind == LINK:
        phrases, healthy = phrases + _LEADER_POINTERS, rf"(?!{result.sick}\b)node-\d+"
    elif plan.row in _SICK_FOLLOWERS:
        healthy = result.sick
    elif plan.row in _LOADED:
        phrases = [each for each in phrases if each != _LATE_PINGS]
    pointer = re.compile("|".join(phrases).replace("NODE", healthy))
    return any(pointer.search(text) for _, _, text in result.statuses)


def _names_cause(plan, result):
    """A follower's link holds up nobody, so it is not judged."""
    row = ROWS[plan.row]
    if not row.cause or result.severity < row.severe:
        return True
    if row.kind == LINK and plan.place == "follower":
        return True
    cause = re.compile(row.cause.replace("NODE", result.sick))
    return any(cause.search(text) for _, _, text in result.statuses)
