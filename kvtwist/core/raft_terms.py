"""What Raft shares with those who only report on it, and need not import `kvtwist.core.raft`."""

from __future__ import annotations

from enum import Enum


class Role(Enum):
    """The paper's roles (figure 4), and the one before a candidacy (dissertation, 9.6)."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class SendMode(Enum):
    """How the leader sends entries to a replica: see `kvtwist.core.raft.progress`."""

    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


def majority(voters: int) -> int:
    """The smallest number that is more than half of *voters*.

    :raises ValueError: when there are no voters.
    """
    if voters < 1:
        raise ValueError("a majority needs at least one voter")
    return voters // 2 + 1
