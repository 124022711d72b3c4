"""Refuses messages that no correct replica sends.

`check` takes a message before it has any effect, and raises `InvalidMessage` if it must not be
accepted. Then the caller drops it, as if the network had lost it. Otherwise the replica could break
a promise, or fail later. Any other exception while a message is processed is a bug of this program.
Do not use the replica after that.

Some wrong messages look correct, such as an acknowledgement of entries that were never written. The
caller must check that a message really comes from its sender.
"""

from __future__ import annotations

from typing import Final

from kvtwist.core.raft.configuration import Configuration
from kvtwist.core.raft.log import EntryKind
from kvtwist.core.raft.messages import AppendRequest, Heartbeat, InstallSnapshot, Message
from kvtwist.core.raft.state import NO_REPLICA, State

TERMS_AHEAD_MAX: Final = 1 << 20
"""The term of a message can exceed the replica's own by this number, and not more.

If a replica accepted the highest possible term, there could never be another election. A fixed
limit does not help, because the term after it would exceed it. A replica that knows no leader
approaches a later term in steps of this size (`kvtwist.core.raft.raft`).
"""

_CONFIGURATION: Final = EntryKind.CONFIGURATION
_LEADER_MESSAGES: Final = frozenset((AppendRequest, Heartbeat, InstallSnapshot))


class InvalidMessage(ValueError):
    """A message that must not be accepted. It had no effect."""


class LostEntries(InvalidMessage):
    """The message shows that this replica has lost entries that it had acknowledged (S7)."""


def check(state: State, message: Message) -> None:
    """Check a message of the replica's own term, or of a later one.

    :raises InvalidMessage: when the replica must not accept it.
    """
    if message.term > state.term + TERMS_AHEAD_MAX:
        raise InvalidMessage(
            f"term {message.term} is too far above {state.term}, the replica's own"
        )
    kind = type(message)
    if kind not in _LEADER_MESSAGES:
        return
    if message.term == state.term and state.leading is not None:
        return  # a leader ignores these messages anyway
    if message.term == state.term and state.leader not in (NO_REPLICA, message.sender):
        raise InvalidMessage(
            f"replica {message.sender} and replica {state.leader} both lead term {state.term} "
            "(paper, 5.2: Election Safety)"
        )
    if isinstance(message, AppendRequest):
        _check_append(state, message)
    elif isinstance(message, InstallSnapshot):
        _check_term(message.snapshot.term, message.term)
    elif isinstance(message, Heartbeat) and message.commit > state.log.last_index:
        # A heartbeat commits only what its receiver has acknowledged.
        raise LostEntries(
            f"it has acknowledged entry {message.commit}, and its log ends at "
            f"{state.log.last_index}"
        )


def _check_append(state: State, request: AppendRequest) -> None:
    """Committed entries are in the log of every later leader (paper, 5.4: Leader Completeness). All
    entries must follow each other."""
    index, term = request.prev_index, request.prev_term
    log = state.log
    if index <= log.commit_index:
        _check_committed(state, index, term)
    for entry in request.entries:
        index += 1
        if entry.index != index or entry.term < term:
            raise InvalidMessage(
                f"entry {entry.index} of term {entry.term} follows one of term {term}"
            )
        term = entry.term
        if entry.kind is _CONFIGURATION:
            _check_configuration(index, entry.data)
        if index <= log.commit_index:
            _check_committed(state, index, term)
    _check_term(term, request.term)


def _check_term(term: int, leader_term: int) -> None:
    """No log has entries of a later term than its leader's. A replica would refuse to start with
    such a log."""
    if term > leader_term:
        raise InvalidMessage(f"an entry of term {term} from a leader of term {leader_term}")


def _check_configuration(index: int, data: bytes) -> None:
    try:
        Configuration.decode(data)
    except ValueError as problem:
        raise InvalidMessage(f"entry {index} is not a valid configuration: {problem}") from None


def _check_committed(state: State, index: int, term: int) -> None:
    log = state.log
    if log.compacted_index <= index <= log.commit_index and not log.has(index, term):
        raise InvalidMessage(f"entry {index} is of term {log.term_at(index)} here, and committed")
