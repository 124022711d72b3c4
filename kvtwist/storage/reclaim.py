"""Decides which key ranges to compact, so that the disk gets the space of deleted data back.

RocksDB compacts only when new writes push it, so a store that shrinks keeps its files. The store
takes a `Measurement` now and then, and compacts what `Reclaimer.plan` returns:

1. **Partitions that have lost a quarter of their data**, to deletes, expiry, smaller values, a
   snapshot or a move. This costs in proportion to what was freed, however large the store is.
2. **Everything, if the files are twice as large as the data.** This finds what the first rule
   cannot see: old log entries, the write-ahead log, data that came and went between two
   measurements, and garbage from before a restart.

While the disk is low (`kvtwist.storage.disk_reserve`), writes wait for this space. Then the first
rule takes partitions that have lost anything, and the second applies whenever there may be new
garbage.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping
from typing import Final, NamedTuple, TypeAlias

from kvtwist.storage.disk_reserve import compaction_bytes_max
from kvtwist.storage.engine import Engine
from kvtwist.storage.layout import (
    DUE,
    ENTRY,
    RECORD,
    STATE,
    data_range,
    group_of,
    groups_range,
)
from kvtwist.storage.states import read_header

MEASURE_SECONDS: Final = 15.0
FREED_BYTES_MIN: Final = 16 << 20
"""Partitions are compacted once they have lost this much together."""
SLACK_BYTES: Final = 4 << 20
"""So much garbage is not worth a compaction of everything."""
BUSY_FACTOR: Final = 4
"""Nor is the garbage that the present writes would make again within so many measurements."""
SPARE_BYTES: Final = 16 << 20
"""A compaction needs this much free space, besides that for the output of one step."""
EVERYTHING: Final = b"", b"\xff"

_KEY_BYTES: Final = 64
"""What a record takes besides its key and value."""
_FILE_BYTES: Final = 64 << 20
"""RocksDB rewrites whole files, so ranges that are closer than this are compacted as one."""
_PAUSE_SECONDS_MIN: Final = 60.0
_PAUSE_FACTOR: Final = 100
_LOW_PAUSE_FACTOR: Final = 10
_LOW_BYTES_MIN: Final = 256 << 10
"""On a low disk, so much garbage is worth a compaction."""

Range: TypeAlias = tuple[bytes, bytes]
Data: TypeAlias = tuple[int, int]
"""A group and its data version."""


class Measurement(NamedTuple):
    """The sizes of a store.

    :ivar live: the uncompressed size of each partition's records.
    """

    live: Mapping[Data, int]
    size_bytes: int
    free_bytes: int
    capacity_bytes: int = 0


def measure(engine: Engine) -> Measurement:
    """Waits for the disk."""
    live = {}
    for key, frame in engine.scan(*groups_range(STATE)):
        header = read_header(key, frame)
        live[group_of(key), header.data_version] = header.data_bytes + header.key_count * _KEY_BYTES
    return Measurement(live, engine.size_bytes(), engine.free_bytes(), engine.capacity_bytes())


class Reclaimer:
    """The plan of one store. It does no I/O."""

    def __init__(self) -> None:
        self._peaks: dict[Data, int] = {}
        self._written_bytes = 0
        # Logs and unfinished snapshots are in no measurement. They survive a compaction, and must
        # not cause the next one. Only the deletion of a range can turn them into garbage.
        self._survived_bytes = 0
        self._has_deleted_range = False
        self._pause_until = self._low_pause_until = 0.0
        self._garbage_bytes = _LOW_BYTES_MIN  # at most, since everything was compacted

    def note_commit(self, size_bytes: int, deletes_range: bool) -> None:
        self._written_bytes += size_bytes
        self._garbage_bytes += _LOW_BYTES_MIN if deletes_range else size_bytes
        self._has_deleted_range = self._has_deleted_range or deletes_range

    def plan(self, found: Measurement, now: float, is_low: bool = False) -> list[Range]:
        """The ranges to compact now."""
        written_bytes, self._written_bytes = self._written_bytes, 0
        for data, size_bytes in found.live.items():
            self._peaks[data] = max(size_bytes, self._peaks.get(data, 0))
        self._survived_bytes = min(self._survived_bytes, found.size_bytes)
        if self._has_deleted_range and now >= self._pause_until:
            self._survived_bytes = 0
        needed_bytes = max(sum(found.live.values()), self._survived_bytes)
        allowed_bytes = 2 * needed_bytes + SLACK_BYTES + BUSY_FACTOR * written_bytes
        if found.size_bytes > allowed_bytes and _has_free_space(found, needed_bytes):
            return self._plan_everything(found)
        ranges = self._plan_partitions(found, is_low)
        is_due = self._garbage_bytes >= _LOW_BYTES_MIN and now >= self._low_pause_until
        if is_low and is_due and not ranges and _has_free_space(found, sum(found.live.values())):
            return self._plan_everything(found)
        return ranges

    def _plan_everything(self, found: Measurement) -> list[Range]:
        self._peaks, self._has_deleted_range, self._garbage_bytes = dict(found.live), False, 0
        return [EVERYTHING]

    def compacted_everything(self, size_bytes: int, began: float, now: float) -> None:
        """:param size_bytes: of the store afterwards."""
        self._survived_bytes = size_bytes
        self._pause_until = now + max(_PAUSE_SECONDS_MIN, _PAUSE_FACTOR * (now - began))
        self._low_pause_until = now + _LOW_PAUSE_FACTOR * (now - began)

    def _plan_partitions(self, found: Measurement, is_low: bool) -> list[Range]:
        live = found.live
        shrunk = {
            data: peak - live.get(data, 0)
            for data, peak in self._peaks.items()
            if is_low or 4 * live.get(data, 0) <= 3 * peak
        }
        if sum(shrunk.values()) < (_LOW_BYTES_MIN if is_low else FREED_BYTES_MIN):
            return []
        runs: list[tuple[Data, Data]] = []
        between_bytes = _FILE_BYTES
        gap_bytes = 1 if is_low else _FILE_BYTES  # what lies between would need free space, too
        for data in sorted(self._peaks):
            if shrunk.get(data):
                first = runs.pop()[0] if between_bytes < gap_bytes else data
                runs.append((first, data))
                between_bytes = 0
            else:
                between_bytes += live.get(data, 0)
        ranges: list[Range] = []
        for first, last in runs:
            inside = [data for data in self._peaks if first <= data <= last]
            if _has_free_space(found, sum(live.get(data, 0) for data in inside)):
                for data in inside:
                    del self._peaks[data]
                self._peaks.update({data: live[data] for data in inside if data in live})
                for kind in (RECORD, DUE):
                    ranges.append((data_range(kind, *first)[0], data_range(kind, *last)[1]))
        return [*ranges, groups_range(ENTRY)] if ranges else []


def _has_free_space(found: Measurement, kept_bytes: int) -> bool:
    """A compaction that fills the disk would stop all writes."""
    step_bytes = compaction_bytes_max(found.capacity_bytes or sys.maxsize)
    needed_bytes = min(kept_bytes, found.size_bytes, step_bytes) + min(SPARE_BYTES, step_bytes // 4)
    return found.free_bytes >= needed_bytes
