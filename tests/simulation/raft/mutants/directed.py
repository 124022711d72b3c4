"""Rare situations, each for a bug that random runs hardly ever find.

Each function controls one replica step by step, and raises `Violation` if it makes a mistake.
"""

from __future__ import annotations

from collections.abc import Callable

from kvtwist.core.raft import Configuration, Entry, HardState, Raft, RaftSettings, Restored
from kvtwist.core.raft.messages import AppendRequest, AppendResponse, Heartbeat
from tests.core.raft.test_quiescence import quiescent_group
from tests.simulation.raft.invariants import Violation

_GROUP = Configuration((1, 2, 3))


def _follower(*terms: int) -> Raft:
    """Replica 2, with entries of these terms on disk."""
    entries = tuple(Entry(index, term) for index, term in enumerate(terms, start=1))
    hard = HardState(term=max(terms, default=0))
    restored = Restored(_GROUP, hard, entries=entries)
    return Raft(2, RaftSettings(), restored, lambda: 0.5)


def _append(
    leader: int, term: int, prev: tuple[int, int], terms: list[int], commit: int
) -> AppendRequest:
    entries = tuple(Entry(index, each) for index, each in enumerate(terms, start=prev[0] + 1))
    return AppendRequest(leader, 2, term, prev[0], prev[1], entries, commit)


def replaced_before_it_is_durable() -> None:
    """Entries are still being written when the next leader replaces and commits them."""
    raft = _follower()
    raft.step(_append(1, 1, (0, 0), [1, 1, 1], commit=0))
    first = raft.ready()
    raft.step(_append(3, 2, (1, 1), [2, 2], commit=3))
    second = raft.ready()
    raft.persisted(first.number)
    handed = list(second.committed)
    while raft.has_ready():
        handed += raft.ready().committed
    if any(entry.index > 1 for entry in handed):
        raise Violation("applied_is_durable", f"{handed} are not on the disk yet")


def stale_tail_behind_a_match() -> None:
    """A follower has old entries after those of a message."""
    raft = _follower(1, 1, 1, 1)
    raft.step(_append(1, 2, (1, 1), [1], commit=4))
    if raft.commit_index > 2:
        raise Violation("commit_told_is_committed", f"{raft.commit_index} are committed, not 2")
    ready = raft.ready()
    raft.persisted(ready.number)
    messages = list(ready.messages)
    while raft.has_ready():
        messages += raft.ready().messages
    for message in messages:
        if isinstance(message, AppendResponse) and message.index > 2:
            raise Violation("acknowledged_is_durable", f"{message}: only 2 are the leader's")


def two_heartbeats_of_a_new_term() -> None:
    """The second one arrives while the term is being written."""
    raft = _follower(1)
    raft.step(Heartbeat(1, 2, 2, 0))
    raft.ready()
    if answer := raft.answer_heartbeat(Heartbeat(1, 2, 2, 0)):
        raise Violation("term_is_durable", f"{answer}, but its term is not on the disk yet")


def read_at_a_quiescent_leader_that_is_cut_off() -> None:
    """The others may have elected a leader meanwhile."""
    group = quiescent_group()
    group.isolate(1)
    group[1].read_index(b"r")
    group.deliver()
    if reads := group.members[1].reads:
        raise Violation("read_is_fresh", f"{reads}, which nobody has confirmed")


DIRECTED: dict[str, Callable[[], None]] = {
    "ack_covers_a_replaced_tail": replaced_before_it_is_durable,
    "acknowledged_the_whole_log": stale_tail_behind_a_match,
    "commit_past_the_matched_prefix": stale_tail_behind_a_match,
    "heartbeat_answered_before_the_term_is_durable": two_heartbeats_of_a_new_term,
    "quiescent_leader_reads_alone": read_at_a_quiescent_leader_that_is_cut_off,
}
"""The situation for each bug."""
