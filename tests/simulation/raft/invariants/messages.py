"""Invariants of messages, checked before they leave."""

from __future__ import annotations

from kvtwist.core.raft import Role
from kvtwist.core.raft.messages import (
    AppendRequest,
    AppendResponse,
    Heartbeat,
    InstallSnapshot,
    Message,
    PreVoteRequest,
    PreVoteResponse,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from tests.simulation.raft.invariants.registry import holds
from tests.simulation.raft.ledger import Ledger, View


@holds("Message")
def nobody_is_impersonated(ledger: Ledger, view: View, message: Message) -> str | None:
    """A replica sends messages only in its own name, to others, and in a term that it has reached
    (R11)."""
    raft = view.member.raft
    assert raft is not None
    if message.sender != view.member.replica or message.to == message.sender:
        return f"{message} was sent by {view.member.replica}"
    # A pre-vote has the next term, and so has its answer.
    ahead = isinstance(message, PreVoteRequest | PreVoteResponse)
    if message.term > raft.term and not ahead:
        return f"{message} is of a later term than its sender's, {raft.term}"
    return None


@holds("VoteResponse")
def vote_is_durable(ledger: Ledger, view: View, message: VoteResponse) -> str | None:
    """A vote leaves when it is on disk (paper, 5.1, "persistent state"; R1)."""
    if not message.granted:
        return None
    hard = view.member.disk.durable.hard_state
    if hard.term > message.term or (hard.term == message.term and hard.vote == message.to):
        return None
    return f"{message}, but the disk has {hard}"


@holds("VoteResponse")
def one_vote_in_a_term(ledger: Ledger, view: View, message: VoteResponse) -> str | None:
    """A replica has one vote in a term, however often it crashes (paper, 5.2)."""
    if not message.granted:
        return None
    voted = ledger.votes.setdefault((message.sender, message.term), message.to)
    return None if voted == message.to else f"{message}, after one for {voted}"


@holds("VoteRequest")
def candidacy_is_durable(ledger: Ledger, view: View, message: VoteRequest) -> str | None:
    """A candidate asks for votes when its term and own vote are on disk (R1, R2)."""
    hard = view.member.disk.durable.hard_state
    ledger_vote = ledger.votes.setdefault((message.sender, message.term), message.sender)
    if ledger_vote != message.sender:
        return f"{message}, after a vote for {ledger_vote}"
    if hard.term > message.term or (hard.term == message.term and hard.vote == message.sender):
        return None
    return f"{message}, but the disk has {hard}"


@holds("VoteRequest")
def candidacy_claims_what_is_durable(
    ledger: Ledger, view: View, message: VoteRequest
) -> str | None:
    """The log that a candidate claims to have is on its disk (R2)."""
    image, raft = view.member.disk.durable, view.member.raft
    assert raft is not None
    if raft.role is not Role.CANDIDATE:
        return None  # its candidacy is over, and its log may have changed
    if message.last_index <= image.compacted_index:
        return None
    if image.term_at(message.last_index) == message.last_term:
        return None
    return f"{message}, but the disk ends at {image.last_index}"


@holds("AppendResponse")
def acknowledged_is_durable(ledger: Ledger, view: View, message: AppendResponse) -> str | None:
    """The entries that a follower acknowledges are on its disk, and equal to the leader's (figure
    2; R1, R2)."""
    if message.rejected or ledger.agrees(view.member.disk.durable, message.index, message.term):
        return None
    return f"{message}, but the disk has {_log(view)}"


def _log(view: View) -> str:
    image = view.member.disk.durable
    terms = [entry.term for entry in image.entries]
    return f"{terms} after {image.compacted_index}"


@holds("AppendRequest")
def leader_sends_its_own_log(ledger: Ledger, view: View, message: AppendRequest) -> str | None:
    """Entries are sent by the leader of the term, from its own log (figure 2)."""
    raft, log = view.member.raft, ledger.leader_logs.get(message.term)
    assert raft is not None
    if log is None:
        return None  # it was elected and entered a later term in the same step
    index, term = message.prev_index, message.prev_term
    if index >= len(log) or log[index] != term:
        return f"{message}: the entry before is another one"
    for entry in message.entries:
        index += 1
        if index == len(log) and raft.term > message.term:
            log.append(entry.term)  # the same, before the entry was on its own disk
        if entry.index != index or index >= len(log) or log[index] != entry.term:
            return f"{message}: {entry} is not in the leader's log"
    return None


@holds("AppendRequest")
@holds("Heartbeat")
@holds("InstallSnapshot")
@holds("TimeoutNow")
def one_leader_in_a_term(
    ledger: Ledger,
    view: View,
    message: AppendRequest | Heartbeat | InstallSnapshot | TimeoutNow,
) -> str | None:
    """There is at most one leader in a term (figure 3: Election Safety)."""
    leader = ledger.leaders.setdefault(message.term, message.sender)
    return None if leader == message.sender else f"{message}: the leader is {leader}"


@holds("AppendRequest")
def commit_told_is_committed(ledger: Ledger, view: View, message: AppendRequest) -> str | None:
    """The commit index in a message covers only committed entries (figure 2)."""
    if message.commit > ledger.commit_index:
        return f"{message}, but only {ledger.commit_index} entries are committed"
    return None


@holds("Heartbeat")
def heartbeat_commits_what_matches(ledger: Ledger, view: View, message: Heartbeat) -> str | None:
    """The commit index in a heartbeat is at most the receiver's known log (figure 2, 5.3)."""
    disk = ledger.disk(message.to)
    if message.commit == 0 or disk is None:
        return None
    if message.commit > ledger.commit_index:
        return f"{message}, but only {ledger.commit_index} entries are committed"
    if ledger.agrees(disk.durable, message.commit, message.term):
        return None
    return f"{message}, but the receiver has another log"


@holds("InstallSnapshot")
def snapshot_is_of_the_log(ledger: Ledger, view: View, message: InstallSnapshot) -> str | None:
    """A snapshot has the term and the configuration of its last entry (paper, section 7)."""
    snapshot = message.snapshot
    if snapshot.index > ledger.commit_index:
        return f"a snapshot at {snapshot.index}, which is not committed"
    term = ledger.committed[snapshot.index].term
    configuration = ledger.configuration_at(snapshot.index)
    if (snapshot.term, snapshot.configuration) == (term, configuration):
        return None
    return f"{snapshot.term}, {snapshot.configuration} instead of {term}, {configuration}"


@holds("TimeoutNow")
def successor_has_the_log(ledger: Ledger, view: View, message: TimeoutNow) -> str | None:
    """Leadership is transferred only to a voter that has the whole log (dissertation, 3.10;
    R15)."""
    raft, disk = view.member.raft, ledger.disk(message.to)
    assert raft is not None
    if message.term != raft.term or disk is None:
        return None
    if message.to not in raft.configuration.voters:
        return f"{message}, who is no voter"
    # The next leader need not have entries that were proposed later in the same step.
    last_index = view.emitted_index if view.member.gathers else raft.last_index
    if disk.written.hard_state.term > message.term:
        return None  # it is a candidate already
    if not ledger.agrees(disk.durable, last_index, message.term):
        return f"{message}, who lacks {last_index}"
    return None
