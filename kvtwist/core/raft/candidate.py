"""What a candidate or pre-candidate does (paper, 5.2; dissertation, 9.6)."""

from __future__ import annotations

from kvtwist.core.raft import elections
from kvtwist.core.raft.messages import (
    AppendRequest,
    Heartbeat,
    InstallSnapshot,
    PreVoteResponse,
    VoteResponse,
)
from kvtwist.core.raft.state import Cause, State


def tick(state: State) -> None:
    """After a split vote, the election timer starts another election."""
    state.elapsed_ticks += 1
    if state.elapsed_ticks >= state.timeout_ticks + state.delay_ticks:
        elections.campaign(state)


def on_pre_vote(state: State, response: PreVoteResponse) -> None:
    if response.granted and response.term != state.term + 1:
        return  # an answer to an earlier request
    state.votes.setdefault(response.sender, response.granted)
    elections.check_result(state)


def on_vote(state: State, response: VoteResponse) -> None:
    state.votes.setdefault(response.sender, response.granted)
    elections.check_result(state)


def on_leader(state: State, message: AppendRequest | Heartbeat | InstallSnapshot) -> None:
    """Another replica was elected in this term: follow it, and then process the message."""
    elections.become_follower(state, message.term, message.sender, Cause.OTHER_LEADER)
