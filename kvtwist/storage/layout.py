"""The keys of a node's database. Each value is in a frame (`kvtwist.storage.checksums`).

The first byte of a key is its kind. Keys of a Raft group continue with the group's id, in eight
bytes, big-endian::

    F                                    the format of the database
    N                                    the node: its name, identity and number of starts
    T                                    the map of the cluster: its epoch, then
                                         `kvtwist.core.cluster.meta`
    h group                              hard state
    b group                              base of the log: the last entry that was compacted
    l group index                        an entry of the log
    s group                              the state machine, without what follows
    e group data_version session         a session
    a group data_version session seq     answers that the session keeps
                                         (`kvtwist.storage.answers`)
    d group data_version key             a record
    x group data_version time key        a record that expires at that time
    t group data_version name            an item of `kvtwist.core.state.transactions`
    0xFF L identity                      the sync history of a data directory
                                         (`kvtwist.core.cluster.sync_history`)
    0xFF M identity                      that member has diverged from this node, and why
    0xFF M ! identity                    that member's rollback evidence keeps this node from voting
    0xFF R                               the directory is an old copy, and waits to be replaced

If the partitions share a log, only the first of them has ``h``, ``b`` and ``l``. Each keeps the
other kinds under its own id, and all their states are at one index.

Only a group whose state has version 2 has items.

Keys that begin with 0xFF are optional.

The *data version* changes when a snapshot replaces the group's data (R13). Each replica counts its
own. It has nothing to do with the partition's generation, which all replicas share.

This format never changes while `FORMAT` stays the same.
"""

from __future__ import annotations

from struct import Struct
from typing import Final

FORMAT: Final = 5
"""A node refuses a database of another format."""

STORE: Final = b"F"
NODE: Final = b"N"
MAP: Final = b"T"
HARD: Final = b"h"
BASE: Final = b"b"
ENTRY: Final = b"l"
STATE: Final = b"s"
SESSION: Final = b"e"
ANSWER: Final = b"a"
RECORD: Final = b"d"
DUE: Final = b"x"
TRANSACTION: Final = b"t"
SYNC_HISTORY: Final = b"\xffL"
DIVERGED: Final = b"\xffM"
ROLLBACK_EVIDENCE: Final = DIVERGED + b"!"
ROLLED_BACK: Final = b"\xffR"
END: Final = b"\xff\xff"
"""All keys come before this one."""

VERSIONED_KINDS: Final = (SESSION, ANSWER, RECORD, DUE, TRANSACTION)
"""The kinds that a snapshot replaces; their keys have a data version."""

DATA_PREFIX_BYTES: Final = 17
"""The length of a `data_prefix`."""

_OF_GROUP: Final = Struct(">cQ")
_OF_GROUP_AND: Final = Struct(">cQQ")


def group_key(kind: bytes, group: int) -> bytes:
    """Return the only key of its kind in *group*."""
    return _OF_GROUP.pack(kind, group)


def entry_key(group: int, index: int) -> bytes:
    """Return the key of a log entry. It also ends the range of all entries before it."""
    return _OF_GROUP_AND.pack(ENTRY, group, index)


def data_prefix(kind: bytes, group: int, data_version: int) -> bytes:
    """Return the beginning of all keys of this kind in one data version."""
    return _OF_GROUP_AND.pack(kind, group, data_version)


def data_range(kind: bytes, group: int, data_version: int) -> tuple[bytes, bytes]:
    """Return start and end of the range of all keys of this kind in one data version."""
    return (
        data_prefix(kind, group, data_version),
        data_prefix(kind, group, data_version + 1),
    )


def groups_range(kind: bytes) -> tuple[bytes, bytes]:
    """Return start and end of the range of all keys of this kind, of all groups."""
    return kind, bytes((kind[0] + 1,))


def group_of(key: bytes) -> int:
    return int.from_bytes(key[1:9], "big")


def data_version_of(key: bytes) -> int:
    """Return the data version of a key whose kind is in `VERSIONED_KINDS`."""
    return int.from_bytes(key[9:DATA_PREFIX_BYTES], "big")
