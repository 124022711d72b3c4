"""How a replica changes its role, and how it votes.

::

    FOLLOWER --timeout--> PRE_CANDIDATE --majority--> CANDIDATE --majority--> LEADER
    FOLLOWER --TimeoutNow-------------------------->  CANDIDATE
    any --a later term, or its leader--> FOLLOWER
    LEADER --no active majority, a stalled disk, removal, or the caller--> FOLLOWER

Source: the paper, sections 5.2 and 5.4.1; the dissertation, 4.2.3, 6.2, 9.6, 10.2.1.
"""

from __future__ import annotations

from typing import Final

from kvtwist.core.raft import reads, replication
from kvtwist.core.raft.log import EntryKind, total_bytes
from kvtwist.core.raft.messages import (
    PreVoteRequest,
    PreVoteResponse,
    VoteRequest,
    VoteResponse,
)
from kvtwist.core.raft.quorum import Election, election
from kvtwist.core.raft.state import NO_REPLICA, Cause, Leading, RoleChange, State
from kvtwist.core.raft_terms import Role

_PASSIVE: Final = (Role.FOLLOWER, Role.PRE_CANDIDATE)


def become_follower(state: State, term: int, leader: int, cause: Cause) -> None:
    """Follow *leader* in *term*. `NO_REPLICA` means that there is no leader yet.

    A later term alone does not restart a follower's election timer. Otherwise a replica that cannot
    win would keep others from starting an election (paper, figure 2, "Followers").
    """
    keeps_timer = state.role is Role.FOLLOWER and term > state.term
    if state.leading is not None and state.leading.transfer_to != NO_REPLICA:
        cause = Cause.HAND_OVER
    if term > state.term:
        state.set_term(term)
    reads.drop_all(state)
    _enter(state, Role.FOLLOWER, leader, cause)
    if not keeps_timer:
        state.restart_election_timer()


def campaign(state: State) -> None:
    """The election timer has run out: start an election, if this replica may."""
    if not may_campaign(state):
        become_follower(state, state.term, NO_REPLICA, Cause.REMOVED)
    elif state.settings.pre_vote:
        _become_pre_candidate(state)
    else:
        become_candidate(state)


def may_campaign(state: State) -> bool:
    """Whether this replica is a voter. It also may if it was removed, but that change is perhaps
    not committed (4.2.2)."""
    committed = state.log.committed_configuration
    return state.is_voter or state.replica in committed.voters


def _become_pre_candidate(state: State) -> None:
    reads.drop_all(state)
    _enter(state, Role.PRE_CANDIDATE, NO_REPLICA, Cause.SPLIT)
    state.restart_election_timer()
    state.votes = {state.replica: True}
    last_index, last_term = state.log.last_index, state.log.last_term
    for voter in _other_voters(state):
        state.send_when_voted(
            PreVoteRequest(state.replica, voter, state.term + 1, last_index, last_term)
        )
    check_result(state)


def become_candidate(state: State, transfer: bool = False) -> None:
    """Start an election in a new term.

    The requests, and this replica's own vote, count only when term and vote are on disk (R1).
    """
    reads.drop_all(state)
    state.set_term(state.term + 1)
    state.set_vote(state.replica)
    _enter(state, Role.CANDIDATE, NO_REPLICA, Cause.HAND_OVER if transfer else Cause.TIMEOUT)
    state.restart_election_timer()
    state.votes = {}
    last_index, last_term = state.log.last_index, state.log.last_term
    for voter in _other_voters(state):
        state.send_when_voted(
            VoteRequest(state.replica, voter, state.term, last_index, last_term, transfer)
        )
    state.send_when_voted(VoteResponse(state.replica, state.replica, state.term, granted=True))


def check_result(state: State) -> None:
    """Act if the election is decided."""
    match election(state.configuration.voters, state.votes):
        case Election.WON if state.role is Role.PRE_CANDIDATE:
            become_candidate(state)
        case Election.WON:
            _become_leader(state)
        case Election.LOST:
            become_follower(state, state.term, NO_REPLICA, Cause.REFUSED)
        case Election.UNDECIDED:
            pass


def _become_leader(state: State) -> None:
    """A new leader starts with an entry of its own term. When that is committed, it knows that all
    earlier entries are committed (R4)."""
    _enter(state, Role.LEADER, state.replica, state.role_cause)
    state.restart_election_timer()
    inherited = state.log.entries(state.log.commit_index + 1, state.log.last_index)
    noop_index = state.log.last_index + 1
    leading = Leading(
        term_began_index=noop_index,
        noted_index=noop_index,
        caught_up_index=noop_index,
        uncommitted_bytes=total_bytes(inherited),
        sent_commit=state.log.commit_index,
    )
    state.leading = leading
    replication.reconfigure(state, leading)
    replication.append(state, leading, EntryKind.NOOP, [b""])


def _enter(state: State, role: Role, leader: int, cause: Cause) -> None:
    _note_change(state, role, cause)
    state.role, state.leader = role, leader
    state.leading = None
    state.votes = {}
    state.is_quiescent = False


def _note_change(state: State, role: Role, cause: Cause) -> None:
    """Add a `RoleChange`, unless a follower or pre-candidate stays one of these two."""
    if role in _PASSIVE:
        if state.role in _PASSIVE:
            return
        role = Role.FOLLOWER
    votes = state.votes if role is Role.LEADER else {}
    voters = tuple(sorted(voter for voter, granted in votes.items() if granted))
    state.role_cause = cause
    state.role_changes.append(RoleChange(role, state.term, cause, voters))


def _other_voters(state: State) -> tuple[int, ...]:
    return tuple(voter for voter in state.configuration.voters if voter != state.replica)


# -- votes ------------------------------------------------------------------------------------


def answer_pre_vote(state: State, request: PreVoteRequest) -> None:
    """Say whether this replica would vote for the sender. This changes nothing (R7)."""
    granted = request.term > state.term and state.log.is_up_to_date(
        request.last_index, request.last_term
    )
    term = request.term if granted else state.term
    state.send_when_voted(PreVoteResponse(state.replica, request.sender, term, granted))


def answer_vote(state: State, request: VoteRequest) -> None:
    """Vote at most once in a term, and only for a log that is up to date (paper, 5.2 and 5.4.1)."""
    can_vote = state.vote == request.sender or (
        state.vote == NO_REPLICA and state.leader == NO_REPLICA
    )
    granted = can_vote and state.log.is_up_to_date(request.last_index, request.last_term)
    if granted:
        state.set_vote(request.sender)
        state.restart_election_timer()
    state.send_when_voted(VoteResponse(state.replica, request.sender, state.term, granted))
