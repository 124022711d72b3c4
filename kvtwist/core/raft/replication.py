"""How a leader sends its log to the others, and when an entry is committed.

Source: the paper, sections 5.3 and 5.4.2; the dissertation, 10.2.
"""

from __future__ import annotations

from collections.abc import Sequence

from kvtwist.core.raft.configuration import Configuration
from kvtwist.core.raft.log import ENTRY_OVERHEAD_BYTES, Entry, EntryKind, total_bytes
from kvtwist.core.raft.messages import AppendRequest
from kvtwist.core.raft.progress import Progress
from kvtwist.core.raft.quorum import reached_by_majority
from kvtwist.core.raft.state import Leading, State
from kvtwist.core.raft_terms import SendMode


def append(state: State, leading: Leading, kind: EntryKind, payloads: Sequence[bytes]) -> int:
    """Append entries of the leader's own term. Returns the index of the first one."""
    first = index = state.log.last_index + 1
    entries: list[Entry] = []
    for data in payloads:
        entries.append(Entry(index, state.term, kind, data))
        leading.uncommitted_bytes += ENTRY_OVERHEAD_BYTES + len(data)
        index += 1
    state.log.append(entries)
    leading.idle_ticks = 0
    return first


def reconfigure(state: State, leading: Leading) -> None:
    """Create or remove `Progress` objects, so that there is one for each other replica."""
    settings = state.settings
    known = leading.progress
    leading.progress = {
        replica: known.get(replica)
        or Progress(
            state.log.last_index + 1, settings.inflight_messages_max, settings.inflight_bytes_max
        )
        for replica in state.others
    }


def append_configuration(state: State, leading: Leading, configuration: Configuration) -> int:
    """Append a configuration, which is valid at once. Returns its index."""
    index = append(state, leading, EntryKind.CONFIGURATION, [configuration.encode()])
    reconfigure(state, leading)
    return index


def broadcast(state: State, leading: Leading, send_commit: bool = True) -> None:
    """Send new entries to each replica. If there are none, send the new commit index.

    :param send_commit: whether a new commit index alone is worth a message.
    """
    commit = state.log.commit_index
    if send_commit:
        leading.sent_commit = commit
    for replica, progress in leading.progress.items():
        is_sent = progress.next <= state.log.last_index and replicate(state, leading, replica)
        is_current = is_sent or progress.sent_commit >= commit
        if send_commit and not is_current and progress.may_send:
            _send_append(state, replica, progress, ())


def replicate(state: State, leading: Leading, replica: int, probe: bool = False) -> bool:
    """Send *replica* the entries that it lacks, up to the limits. Returns whether any message was
    sent.

    :param probe: send a message in any case, because an answer is needed. If the limit for messages
        in flight is reached, this message has no entries. So it finds out whether messages were
        lost, and does not add to them (R16).
    """
    progress = leading.progress[replica]
    if progress.next > state.log.last_index and not probe:
        return False  # it has everything
    is_full = progress.is_full
    sent = False
    while (probe or progress.next <= state.log.last_index) and (
        progress.may_send or (is_full and probe)
    ):
        if progress.next <= state.log.compacted_index:
            progress.need_snapshot()
            state.snapshots_wanted.append(replica)
            return sent
        last = progress.next - 1 if is_full else state.log.last_index
        entries = state.log.entries(progress.next, last, state.settings.append_bytes_max)
        _send_append(state, replica, progress, entries)
        probe, sent = False, True
    return sent


def _send_append(
    state: State, replica: int, progress: Progress, entries: tuple[Entry, ...]
) -> None:
    prev_index = progress.next - 1
    prev_term = state.log.term_at(prev_index)
    assert prev_term is not None, "what is compacted needs a snapshot"
    commit = state.log.commit_index
    state.send(
        AppendRequest(state.replica, replica, state.term, prev_index, prev_term, entries, commit)
    )
    progress.sent(prev_index + len(entries), total_bytes(entries))
    progress.sent_commit = commit


def maybe_commit(state: State, leading: Leading) -> bool:
    """Commit the entries that a majority has on disk. Returns whether any are new.

    The leader only counts replicas for entries of its own term. Earlier entries are committed
    together with them (paper, 5.4.2; R3). The leader counts itself up to the entries on its own
    disk, and only if it is a voter.
    """
    log = state.log
    if log.commit_index == log.last_index:
        return False
    me, progress = state.replica, leading.progress
    voters = log.configuration.voters
    reached = reached_by_majority(
        [log.durable_index if voter == me else progress[voter].match for voter in voters]
    )
    if reached <= log.commit_index or log.term_at(reached) != state.term:
        return False
    leading.uncommitted_bytes -= total_bytes(log.entries(log.commit_index + 1, reached))
    return log.commit(reached)


def is_replicated(state: State, leading: Leading) -> bool:
    """Whether all replicas have the whole log, and know that it is committed."""
    last = state.log.last_index
    return (
        state.log.commit_index == leading.sent_commit == last
        and state.log.durable_index == last
        and all(
            progress.match == last and progress.sending is SendMode.REPLICATE
            for progress in leading.progress.values()
        )
    )
