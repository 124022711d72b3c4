"""The expiry index of one partition: all of it in the database, and its beginning in memory.

An *entry* is an expiry time followed by a record's key. Memory has one or two windows of entries:

* The *first* has those that an `Expire` removes next.
* The *current* one has those around the present log time, which `kvtwist.core.state.range_changes`
  searches. Only a leader has it, and only while too many keys expire for the first to reach so far.

A change outside them goes only to the database. The end of a window, its *horizon*, moves back when
the window has too many entries, and forward when the caller reads a page:

1. Call `StoredExpiries.begin_read`, and run its result on a thread. Log entries may be applied and
   committed meanwhile.
2. Pass the page to `kvtwist.storage.records.StoredRecords.add_expiries`.

Horizons differ between replicas. So an `Expire` is applied only when memory has all that it can
remove (`kvtwist.core.state.machine.StateMachine.lacks_expiries_for`).
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from itertools import islice
from typing import Final

from kvtwist.core.state.partition_state import expiry_key, expiry_of
from kvtwist.core.state.range_changes import EXPIRIES_MAX
from kvtwist.core.state.records import NEVER, RecordTuple
from kvtwist.storage.checksums import encode_frame
from kvtwist.storage.engine import Batch, Engine, EngineView
from kvtwist.storage.expiry_window import ExpiryPage, ExpiryWindow
from kvtwist.storage.layout import DATA_PREFIX_BYTES, DUE, data_prefix

PAGE_ENTRIES = 1024
"""So many entries are read, or dropped from memory, together."""
KEPT_ENTRIES = 2 * PAGE_ENTRIES
SEARCHED_ENTRIES = EXPIRIES_MAX + PAGE_ENTRIES
"""The sizes of the first window and the current one. Each may differ by a page."""
LOOKAHEAD_MS: Final = 2000
"""Entries are read so long before they expire. A hold of a range looks one second ahead."""
LOOKBACK_MS: Final = 1000
"""A full current window keeps so much of the past, for the next round of a snapshot."""
TOMBSTONES_MAX = 4096
"""RocksDB holds the GIL for about a millisecond while it steps over so many deleted entries."""

_END_MS: Final = 1 << 64
_END: Final = expiry_key(_END_MS, b"")


class StoredExpiries:
    """`kvtwist.core.state.partition_state.ExpiryIndex` for one data version of a group.

    :param view: the first page is read from it, which waits for the disk.

    :ivar is_reading: whether a page is on its way.
    """

    def __init__(self, view: EngineView, group: int, data_version: int) -> None:
        self._prefix = prefix = data_prefix(DUE, group, data_version)
        self._first = ExpiryWindow(b"")
        self._current: ExpiryWindow | None = None
        self._unsaved: dict[bytes, bool] = {}  # false for a removed entry
        self.is_reading = False
        self._is_read_for_expire = False
        self._committed_during_read: dict[bytes, int] = {}
        rows = islice(view.scan(prefix, prefix + _END), PAGE_ENTRIES)
        db_keys = [db_key for db_key, _ in rows]
        self.add_page(_page(b"", _END, db_keys, len(db_keys) < PAGE_ENTRIES), {})

    # -- for the state machine ----------------------------------------------------------------

    def put(self, key: bytes, value: bool) -> None:
        self._unsaved[key] = True
        self._first.put(key, KEPT_ENTRIES, PAGE_ENTRIES)
        if self._current is not None:
            self._current.put(key, SEARCHED_ENTRIES, PAGE_ENTRIES)

    def remove(self, key: bytes) -> bool:
        self._unsaved[key] = False
        self._first.remove(key)
        if self._current is not None:
            self._current.remove(key)
        return True

    def items(self, start: bytes = b"", end: bytes | None = None) -> Iterator[tuple[bytes, bool]]:
        return self._window_at(start).entries.items(start, end)

    def horizon_ms(self, start: bytes = b"") -> int | None:
        horizon = self._window_at(start).horizon
        return None if horizon == _END else expiry_of(horizon)

    def _window_at(self, start: bytes) -> ExpiryWindow:
        current = self._current
        if current is not None and current.start <= start and current.horizon > self._first.horizon:
            return current
        return self._first

    # -- for the replica ----------------------------------------------------------------------

    @property
    def is_in_memory(self) -> bool:
        """Whether one window has all entries, so that `look_ahead` has nothing to do."""
        return self._first.horizon == _END and self._current is None

    def look_ahead(self, now_ms: int, leads: bool, may_refill: bool = False) -> bytes | None:
        """Move the current window, and return the start of a page that will soon be needed.

        :param may_refill: whether an empty first window gets a page, however late that expires.
        """
        first, wanted = self._first, expiry_key(now_ms + LOOKAHEAD_MS, b"")
        if first.horizon >= wanted:
            self._current = None
            is_empty = first.horizon != _END and not first.by_key
            return first.horizon if may_refill and is_empty else None
        has_room = self._first_has_room()
        if not leads:
            self._current = None
        elif self._current is not None or not has_room:
            start = self._move_current(now_ms, wanted)
            if start is not None:
                return start
        return first.horizon if has_room else None

    def _first_has_room(self) -> bool:
        return len(self._first.by_key) <= max(0, KEPT_ENTRIES - PAGE_ENTRIES)

    def _move_current(self, now_ms: int, wanted: bytes) -> bytes | None:
        past, future = expiry_key(max(0, now_ms - LOOKBACK_MS), b""), expiry_key(now_ms + 1, b"")
        if self._current is None:
            self._current = self._new_current(past)
        current, count_max = self._current, SEARCHED_ENTRIES - PAGE_ENTRIES
        if current.horizon >= wanted:
            return None
        if len(current.by_key) > count_max:
            current.drop_before(past if current.horizon >= future else future)
        return current.horizon if len(current.by_key) <= count_max else None

    def _new_current(self, past: bytes) -> ExpiryWindow:
        """Continue the first window if it reaches *past*, so that a search may begin at any time.

        The copy starts above the empty key, so an `Expire` still uses the first window.
        """
        first = self._first
        if first.horizon < past:
            return ExpiryWindow(past)
        current = ExpiryWindow(expiry_key(0, b""))
        entries = [entry for entry, _ in first.entries.items()]
        current.extend(ExpiryPage(current.start, first.horizon, entries), {})
        return current

    def begin_read(self, start: bytes | None = None) -> Callable[[Engine], ExpiryPage]:
        """Return the job that reads a page. `add_page` or `end_read` must follow.

        :param start: from `look_ahead`; by default that of the page that an `Expire` needs next.
        """
        assert not self.is_reading, "one page at a time"
        self.is_reading, self._is_read_for_expire = True, start is None
        return partial(_read_page, self._prefix, self._first.horizon if start is None else start)

    def end_read(self) -> None:
        self.is_reading, self._committed_during_read = False, {}

    # -- for the records ----------------------------------------------------------------------

    def expiry_in_memory(self, key: bytes) -> int:
        """Return when the record of *key* expires; `NEVER` if no window has its entry."""
        found = self._first.by_key.get(key, NEVER)
        return found if self._current is None else self._current.by_key.get(key, found)

    def add_page(self, page: ExpiryPage, uncommitted: Mapping[bytes, RecordTuple | None]) -> None:
        """Extend a window by *page*, unless its horizon has moved during the read.

        The page may be out of date for records that were uncommitted at any time of the read. Their
        entries come from the records themselves.
        """
        changed = self._committed_during_read | _expiries_of(uncommitted)
        self.end_read()
        if self._is_read_for_expire or self._first_has_room():  # both may have the same horizon
            self._first.extend(page, changed)
        if self._current is not None:
            self._current.extend(page, changed)

    def save(self, batch: Batch) -> None:
        """Put all changes since the last call into the *batch* that has their records."""
        for entry, exists in self._unsaved.items():
            db_key = self._prefix + entry
            if exists:
                batch.put(db_key, encode_frame(db_key, b""))
            else:
                batch.delete(db_key)
        self._unsaved.clear()

    def committed(self, records: Mapping[bytes, RecordTuple | None]) -> None:
        """Note that a batch with these *records* is committed."""
        if self.is_reading:
            self._committed_during_read.update(_expiries_of(records))


def _expiries_of(records: Mapping[bytes, RecordTuple | None]) -> dict[bytes, int]:
    return {key: NEVER if record is None else record[2] for key, record in records.items()}


def _read_page(prefix: bytes, start: bytes, engine: Engine) -> ExpiryPage:
    """Read the page that begins at *start*. It may be empty, but it always ends after *start*.

    Refreshed TTLs leave long runs of tombstones. The engine gives up in such a run, and cannot say
    where. The page then covers doubling spans of time, until one has too many again.
    """
    db_keys, is_all = engine.first_keys(prefix + start, prefix + _END, PAGE_ENTRIES, TOMBSTONES_MAX)
    if db_keys or is_all:
        return _page(start, _END, db_keys, is_all)
    reached, span_ms = start, 1
    while reached != _END:
        time.sleep(0)  # lets the reactor have the GIL
        end = expiry_key(min(expiry_of(reached) + span_ms, _END_MS), b"")
        limit = 0 if span_ms == 1 else TOMBSTONES_MAX  # the shortest span must succeed
        db_keys, is_all = engine.first_keys(prefix + reached, prefix + end, PAGE_ENTRIES, limit)
        if db_keys:
            return _page(start, end, db_keys, is_all)
        if not is_all:
            break
        reached, span_ms = end, span_ms + span_ms  # see "Compiled code" in CONTRIBUTING.md
    return ExpiryPage(start, reached, [])


def _page(start: bytes, end: bytes, db_keys: list[bytes], is_all: bool) -> ExpiryPage:
    entries = [db_key[DATA_PREFIX_BYTES:] for db_key in db_keys]
    return ExpiryPage(start, end if is_all else entries[-1] + b"\0", entries)
