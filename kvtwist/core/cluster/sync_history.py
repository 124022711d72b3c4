"""The sync history of a data directory: which process made which of its syncs.

Raft needs disks that never forget a vote or an acknowledged entry. A directory that is put back
from a copy or a VM snapshot has forgotten, and looks sound in itself (S7). Only other members can
know.

So a node numbers the syncs of its logs, and stores the number in the same batch. Each process draws
a nonce, and its syncs are one `Run`. Members remember each other's runs. After a rollback,

* the directory is behind what others have seen of it (`is_behind`), until it syncs again;
* from then on, two runs have the same numbers (`contradicts`).

Sync histories travel and are stored as a *table*: for each directory its identity (16 bytes), the
number of its runs (1 byte), and the runs, oldest first. A run is three numbers of 8 bytes,
big-endian.

Under `served_id`, a table also has the runs in which a directory has *served*: it has applied a
write that a client made during that run. Such a run has only its first sync, until the next process
enters its end.
"""

from __future__ import annotations

from collections.abc import Mapping
from struct import Struct
from typing import Final, NamedTuple, TypeAlias

RUNS_MAX: Final = 8
"""A sync history has only the latest runs. A member that has missed more restarts has no
evidence."""
SYNC_HISTORIES_MAX: Final = 320
"""A table has room for all members, and for some former ones."""
NUMBER_BYTES: Final = 8
"""A table ends with the number of the last sync of its last run, in so many bytes."""

_HEAD: Final = Struct(">16sB")
_RUN: Final = Struct(">QQQ")


class Run(NamedTuple):
    """The syncs from *first* to *last*, which one process has made."""

    nonce: int
    first: int
    last: int


SyncHistory: TypeAlias = tuple[Run, ...]
"""Oldest first. Runs may be missing."""


def served_id(identity: str) -> str:
    """The key of the runs in which a directory has served: its identity, with all bits inverted."""
    return bytes(byte ^ 0xFF for byte in bytes.fromhex(identity)).hex()


def last_sync(sync_history: SyncHistory) -> int:
    return sync_history[-1].last if sync_history else 0


def contradicts(one: SyncHistory, other: SyncHistory) -> bool:
    """Whether two processes have made a sync with the same number."""
    return any(
        a.first <= b.last and b.first <= a.last and (a.nonce, a.first) != (b.nonce, b.first)
        for a in one
        for b in other
    )


def is_behind(own: SyncHistory, seen: SyncHistory) -> bool:
    """Whether a directory lacks a sync that another member has *seen* it make."""
    return last_sync(own) < last_sync(seen) or contradicts(own, seen)


def is_cut_short(own: SyncHistory, seen: SyncHistory) -> bool:
    """Whether a directory was copied while its process ran, which was then *seen* to go on."""
    return any(
        (a.nonce, a.first) == (b.nonce, b.first) and a.last < b.last for a in own for b in seen
    )


def is_known(run: Run, sync_history: SyncHistory) -> bool:
    """Whether *sync_history* has a run of the same process, however long."""
    return any((run.nonce, run.first) == (each.nonce, each.first) for each in sync_history)


def has_worked_since_fork(own: SyncHistory, served: SyncHistory, other: SyncHistory) -> bool:
    """Whether a directory has served since *other* began to contradict it, or whether *other* comes
    from a copy that was made while this directory's process ran on.

    Restarts without a write push the fork out of *own*, but not out of *served*.
    """
    fork = next((run for run in (*served, *own) if contradicts((run,), other)), None)
    if fork is None:
        return False
    return is_known(fork, other) or last_sync(served) >= fork.first


def merged(one: SyncHistory, other: SyncHistory) -> SyncHistory:
    """All that is known from two sync histories that do not contradict each other."""
    longest = {run.first: run for run in sorted((*one, *other), key=lambda run: run[1:])}
    return tuple(longest.values())[-RUNS_MAX:]


def encode(table: Mapping[str, SyncHistory]) -> bytes:
    """:param table: by the identity of the directory."""
    return b"".join(
        _HEAD.pack(bytes.fromhex(identity), len(sync_history))
        + b"".join(_RUN.pack(*run) for run in sync_history)
        for identity, sync_history in table.items()
        if sync_history
    )


def decode(data: bytes) -> dict[str, SyncHistory]:
    """:raises ValueError: when *data* is not a table."""
    table: dict[str, SyncHistory] = {}
    at = 0
    for _ in range(SYNC_HISTORIES_MAX):
        if len(data) - at < _HEAD.size:
            break
        identity, count = _HEAD.unpack_from(data, at)
        start = at + _HEAD.size
        at = start + count * _RUN.size
        if not 1 <= count <= RUNS_MAX or at > len(data):
            raise ValueError("a lineage is cut off, or has a wrong number of runs")
        table[identity.hex()] = _checked(tuple(map(Run._make, _RUN.iter_unpack(data[start:at]))))
    if at != len(data):
        raise ValueError("a table of lineages is cut off, or too long")
    return table


def _checked(sync_history: SyncHistory) -> SyncHistory:
    before = 0
    for run in sync_history:
        if not before < run.first <= run.last:
            raise ValueError("the runs of a lineage are not in order")
        before = run.last
    return sync_history
