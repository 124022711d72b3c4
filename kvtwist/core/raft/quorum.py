"""Majorities: how many voters are needed, and what they have reached.

All such arithmetic builds on `majority`, and is here, so that tests can compare it with a second,
simple implementation.

Source: D. Ongaro, J. Ousterhout, "In Search of an Understandable Consensus Algorithm", 2014 ("the
paper"), sections 5.2 and 5.3.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from enum import Enum

from kvtwist.core.raft_terms import majority


class Election(Enum):
    """The result of an election."""

    WON = "won"
    LOST = "lost"
    UNDECIDED = "undecided"


def reached_by_majority(reached: Iterable[int]) -> int:
    """The highest number that more than half of the voters have reached.

    Used for log indexes ("matchIndex[i] >= N for a majority of i") and for rounds of heartbeats.

    :param reached: one number for each voter.
    :raises ValueError: when there are no voters.
    """
    ordered = sorted(reached)
    return ordered[len(ordered) - majority(len(ordered))]


def election(voters: Collection[int], votes: Mapping[int, bool]) -> Election:
    """The result of an election. Only the votes of *voters* count.

    :param votes: the answers so far.
    :raises ValueError: when there are no voters.
    """
    needed = majority(len(voters))
    granted = sum(votes.get(voter) is True for voter in voters)
    if granted >= needed:
        return Election.WON
    refused = sum(votes.get(voter) is False for voter in voters)
    return Election.LOST if len(voters) - refused < needed else Election.UNDECIDED
