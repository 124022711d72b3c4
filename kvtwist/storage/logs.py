"""The logs and hard states of Raft groups in a node's store.

`save` puts into a batch what a `Ready` asks to persist. `load` returns what a replica needs after a
restart. One batch may contain the changes of many groups.
"""

from __future__ import annotations

import struct
from typing import Final

from kvtwist.core.raft import (
    Configuration,
    Entry,
    EntryKind,
    HardState,
    Ready,
    Restored,
    SnapshotMetadata,
)
from kvtwist.errors import StoreDamaged
from kvtwist.storage.checksums import decode_frame, encode_frame
from kvtwist.storage.engine import Batch, EngineView
from kvtwist.storage.layout import BASE, HARD, entry_key, group_key, group_of

_HARD: Final = struct.Struct(">BQQQ")
_ENTRY: Final = struct.Struct(">BQB")
_BASE: Final = struct.Struct(">BQQ")
_VERSION: Final = 1
_INDEX_END: Final = (1 << 64) - 1


def save(batch: Batch, group: int, ready: Ready, last_written: int) -> int:
    """Put the hard state and the entries of *ready* into *batch*, but not its snapshot: see
    `save_base`.

    :param last_written: the last index that was ever put into a batch; 0 if there is none.
    :returns: the new value of *last_written*.
    """
    if ready.hard_state is not None:
        _put_hard_state(batch, group, ready.hard_state)
    if not ready.entries:
        return last_written
    first = ready.entries[0].index
    if first <= last_written:
        batch.delete_range(entry_key(group, first), entry_key(group, _INDEX_END))
    for entry in ready.entries:
        key = entry_key(group, entry.index)
        head = _ENTRY.pack(_VERSION, entry.term, entry.kind)
        batch.put(key, encode_frame(key, head + entry.data))
    return ready.entries[-1].index


def save_base(batch: Batch, group: int, base: SnapshotMetadata) -> None:
    """Make the log begin after *base*, and delete the entries before."""
    batch.delete_range(entry_key(group, 0), entry_key(group, base.index + 1))
    key = group_key(BASE, group)
    head = _BASE.pack(_VERSION, base.index, base.term)
    batch.put(key, encode_frame(key, head + base.configuration.encode()))


def save_replaced(batch: Batch, group: int, base: SnapshotMetadata) -> None:
    """Replace the whole log by a snapshot at *base*."""
    batch.delete_range(entry_key(group, 0), entry_key(group, _INDEX_END))
    save_base(batch, group, base)


def begin(batch: Batch, group: int, base: SnapshotMetadata) -> None:
    """Make an empty log that goes on after the committed entry *base*."""
    save_base(batch, group, base)
    _put_hard_state(batch, group, HardState(base.term, 0, base.index))


def load(view: EngineView, group: int, applied: int) -> Restored | None:
    """Return the state from which the replica starts. ``None`` if the store does not know the
    group.

    :param applied: the last index that the state machine has applied, according to its own part of
        the store.
    :raises StoreDamaged: some data is damaged or entries are missing (S3).
    """
    key = group_key(BASE, group)
    frame = view.get(key)
    if frame is None:
        return None
    base = read_base(key, frame)
    return Restored(
        configuration=base.configuration,
        hard_state=_load_hard_state(view, group),
        compacted_index=base.index,
        compacted_term=base.term,
        entries=_load_entries(view, group, base.index),
        applied=applied,
    )


def read_base(key: bytes, frame: bytes) -> SnapshotMetadata:
    """Decode the base of a log.

    :raises StoreDamaged: it is damaged. `read_hard_state` and `read_entry` do the
        same.
    """
    payload = decode_frame(key, frame)
    what = f"the base of group {group_of(key)}'s log"
    version, index, term = _unpack(_BASE, payload, what)
    _check_version(version, what)
    try:
        return SnapshotMetadata(index, term, Configuration.decode(payload[_BASE.size :]))
    except ValueError as error:
        raise StoreDamaged(f"the configuration in {what}: {error}") from error


def read_hard_state(key: bytes, frame: bytes) -> HardState:
    version, term, vote, commit = _unpack(_HARD, decode_frame(key, frame), "a hard state")
    _check_version(version, "a hard state")
    return HardState(term, vote, commit)


def read_entry(key: bytes, frame: bytes) -> Entry:
    payload, index = decode_frame(key, frame), int.from_bytes(key[9:], "big")
    version, term, kind = _unpack(_ENTRY, payload, "an entry")
    _check_version(version, "an entry")
    if kind not in EntryKind.__members__.values():
        raise StoreDamaged(f"entry {index} of group {group_of(key)} has the unknown kind {kind}")
    return Entry(index, term, EntryKind(kind), payload[_ENTRY.size :])


def _put_hard_state(batch: Batch, group: int, hard_state: HardState) -> None:
    key = group_key(HARD, group)
    packed = _HARD.pack(_VERSION, hard_state.term, hard_state.vote, hard_state.commit)
    batch.put(key, encode_frame(key, packed))


def _load_hard_state(view: EngineView, group: int) -> HardState:
    key = group_key(HARD, group)
    frame = view.get(key)
    return HardState() if frame is None else read_hard_state(key, frame)


def _load_entries(view: EngineView, group: int, base: int) -> tuple[Entry, ...]:
    entries: list[Entry] = []
    expected = base + 1
    for key, frame in view.scan(entry_key(group, base + 1), entry_key(group, _INDEX_END)):
        if key != entry_key(group, expected):
            raise StoreDamaged(f"entry {expected} of group {group} is missing")
        entries.append(read_entry(key, frame))
        expected += 1
    return tuple(entries)


def _unpack(form: struct.Struct, payload: bytes, what: str) -> tuple[int, ...]:
    if len(payload) < form.size:
        raise StoreDamaged(f"{what} is cut off")
    return form.unpack_from(payload)


def _check_version(version: int, what: str) -> None:
    if version != _VERSION:
        raise StoreDamaged(f"{what} has format {version}; this release knows only {_VERSION}")
