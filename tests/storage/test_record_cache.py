"""The cache of records: it has the current record or none, and a limited size."""

from __future__ import annotations

import sys
import tracemalloc

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.state.records import RecordTuple
from kvtwist.storage.engine import NOT_CACHED
from kvtwist.storage.record_cache import (
    GROUP_BYTES_MAX,
    NODE_BYTES_MAX,
    OVERHEAD_BYTES,
    RECORD_BYTES_MAX,
    Outline,
    RecordCache,
    cache_bytes_of_group,
)
from tests.wire.properties import examples

FEW = 8 * (OVERHEAD_BYTES + 2)
"""A cache with room for four records of two bytes in each half."""

_keys = st.sampled_from([b"%d" % number for number in range(9)])
_sizes = st.one_of(
    st.none(), st.sampled_from([0, 1, 1, 1, 300, RECORD_BYTES_MAX, RECORD_BYTES_MAX + 1])
)
_steps = st.lists(st.tuples(_keys, st.one_of(st.just("find"), _sizes)), max_size=60)


def record(version: int, size: int = 1) -> RecordTuple:
    return bytes(size), version, 0


def kept(recent: RecordCache) -> dict[bytes, RecordTuple | None]:
    return {**recent._older, **recent._newer}


class RecordCacheTests(SynchronousTestCase):
    @examples(300)
    @given(_steps, st.sampled_from([0, 1, 700, FEW, 20_000]))
    def test_only_current_records(self, steps: list[tuple[bytes, object]], bytes_max: int) -> None:
        """After any puts, the cache returns only current records, and never exceeds its size."""
        recent, now = RecordCache(bytes_max), dict[bytes, RecordTuple | None]()
        for version, (key, what) in enumerate(steps, start=1):
            if what == "find":
                found = recent.find(key)
                found = found.stand_in() if isinstance(found, Outline) else found
                self.assertTrue(found is NOT_CACHED or found == now[key])
            else:
                assert what is None or isinstance(what, int)
                now[key] = None if what is None else record(version, what)
                recent.put(key, now[key])
            sizes = [
                OVERHEAD_BYTES + len(key) + len(stored[0] if isinstance(stored, tuple) else b"")
                for key, stored in kept(recent).items()
            ]
            self.assertLessEqual(sum(sizes), bytes_max)
            self.assertEqual(len(sizes), len(recent._older) + len(recent._newer))
            self.assertLess(max(sizes, default=0), RECORD_BYTES_MAX + 1)

    def test_used_records_stay(self) -> None:
        """Records that are read often stay in the cache while many others are written."""
        recent = RecordCache(FEW)
        recent.put(b"used", record(1))
        for number in range(100):
            recent.put(b"%d" % (number % 50), record(number + 2))
            self.assertEqual(recent.find(b"used"), record(1))
        self.assertIs(recent.find(b"1"), NOT_CACHED)

    def test_the_cache_is_used(self) -> None:
        """At least half of the cache is used."""
        recent = RecordCache(FEW)
        for number in range(100):
            recent.put(b"%d" % (number % 4), record(number + 1))
        self.assertEqual(len(kept(recent)), 4)
        for number in range(5):
            recent.put(b"%d" % number, record(200 + number))
        self.assertEqual(len(kept(recent)), 5)

    def test_a_large_value_takes_the_place_of_a_small_one(self) -> None:
        """A value that is too large for the cache removes the previous value of its key."""
        for others in (0, 4):
            recent = RecordCache(FEW)
            recent.put(b"k", record(1))
            for number in range(others):
                recent.put(b"%d" % number, record(number + 2))
            self.assertIs(b"k" in recent._older, others == 4)
            recent.put(b"k", record(9, RECORD_BYTES_MAX))
            self.assertEqual(recent.find(b"k").stand_in(), record(9, RECORD_BYTES_MAX))

    def test_all_groups_of_a_node(self) -> None:
        """The caches of all partitions of a node together have a limited size."""
        for groups in (1, 2, 16, 17, 256, 5000):
            self.assertLessEqual(groups * cache_bytes_of_group(groups), NODE_BYTES_MAX)
            self.assertLessEqual(cache_bytes_of_group(groups), GROUP_BYTES_MAX)
        self.assertGreater(cache_bytes_of_group(256), 500 * OVERHEAD_BYTES)
        self.assertEqual(cache_bytes_of_group(0), GROUP_BYTES_MAX)

    def test_the_size_of_a_record(self) -> None:
        """A record needs no more memory than is counted for it, and not much less."""
        recent, count = RecordCache(1 << 24), 10_000
        tracemalloc.start()
        try:
            for number in range(count):
                key = b"key-%012d" % number
                # New integer objects, as for records that were read from the database.
                recent.put(key, (bytes(100), 1 << 40 | number, 1 << 41 | number))
            taken, _ = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        self.assertEqual(len(recent._newer), count)
        self.assertLess(taken / count, OVERHEAD_BYTES + 16 + 100)
        self.assertGreater(taken / count, OVERHEAD_BYTES / 2, sys.version)
