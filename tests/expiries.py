"""Shrinks the pages of the expiry index, and compares the index with its records."""

from __future__ import annotations

from collections.abc import Iterable
from random import Random

from kvtwist.core.state.partition_state import EXPIRY_BYTES, expiry_key, expiry_of
from kvtwist.core.state.records import RecordTuple
from kvtwist.storage import expiries
from kvtwist.storage.layout import DATA_PREFIX_BYTES, END
from kvtwist.storage.records import StoredRecords, read_record
from tests.simulation.planting import Patch, instead


def draw_pages(patch: Patch, seed: int) -> None:
    """Give most seeds so little memory that a few keys reach beyond the horizon."""
    random = Random(f"expiry pages {seed}")
    if random.random() < 0.8:
        page, kept = random.choice(((1, 0), (1, 0), (1, 0), (1, 1), (2, 3)))
        patch.replace(expiries, "PAGE_ENTRIES", instead(page))
        patch.replace(expiries, "KEPT_ENTRIES", instead(kept))
        patch.replace(expiries, "SEARCHED_ENTRIES", instead(random.choice((8, 1000))))


def index_problem(records: StoredRecords) -> str:
    """Say how the index differs from the records, on disk or in memory; empty if it does not."""
    index, engine = records.expiries, records._view
    rows = engine.scan(records._prefix, records._end)
    wanted = _entries((key[DATA_PREFIX_BYTES:], read_record(key, frame)) for key, frame in rows)
    found = [key[DATA_PREFIX_BYTES:] for key, _ in engine.scan(index._prefix, index._prefix + END)]
    if found != wanted:
        return f"the disk has {found}, not {wanted}"
    entries = _entries(records.items())
    for window in filter(None, (index._first, index._current)):
        wanted = [entry for entry in entries if window.start <= entry < window.horizon]
        by_key = {entry[EXPIRY_BYTES:]: expiry_of(entry) for entry in wanted}
        found = [entry for entry, _ in window.entries.items()]
        if (found, window.by_key) != (wanted, by_key):
            return f"memory has {found} and {window.by_key}, not {wanted}"
    return ""


def _entries(records: Iterable[tuple[bytes, RecordTuple]]) -> list[bytes]:
    return sorted(expiry_key(record[2], key) for key, record in records if record[2])
