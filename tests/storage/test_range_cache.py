"""Cached ranges have the records of the state machine, within the record cache's memory."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.state.scan import ScanRange, scan_page
from kvtwist.storage.range_cache import UNREAD_WRITES_MAX
from kvtwist.storage.record_cache import OVERHEAD_BYTES
from kvtwist.storage.states import new_state, scan_group
from kvtwist.testing.memory_engine import MemoryEngine
from tests.wire.properties import examples

BYTES_MAX = 24_000
WANTED = ScanRange(b"a", b"c")

_keys = st.sampled_from([b"", b"a", b"a\0", b"b", b"c", b"\xff"])
_ranges = st.builds(
    ScanRange,
    _keys,
    st.none() | _keys,
    st.sampled_from([9, 9, 1]),
    st.sampled_from([9999, 9999, 3]),
    st.booleans(),
)
_records = st.tuples(st.sampled_from([b"", b"v", bytes(900)]), st.integers(1, 9), st.integers(0, 1))
_steps = st.one_of(
    st.tuples(st.just("write"), _keys, st.none() | _records),
    st.tuples(st.sampled_from(["read", "scan"]), _ranges),
    st.tuples(st.sampled_from(["offer", "save", "report"])),
)


class Owner:
    """Takes the steps of a replica, one at a time."""

    def __init__(self):
        self.engine = MemoryEngine()
        self.state = new_state(1, self.engine, self.engine.get, 1, 0, BYTES_MAX)
        self.records, self.model, self.reads = self.state.records, {}, []
        self.save()

    def write(self, key, record=(b"v", 1, 0)):
        self.records.missing([key])
        if record is not None:
            self.records.put(key, record)
            self.model[key] = record
        elif self.model.pop(key, None):
            self.records.remove(key)

    def save(self):
        batch, self.saved = self.state.take_batch()
        self.engine.commit(batch, sync=False)

    def report(self):
        self.state.committed(self.saved)

    def read(self, wanted):
        self.reads.append((wanted, scan_group(self.engine, 1, wanted), self.records.commit_count))

    def offer(self):
        if self.reads:
            self.records.cache_range(*self.reads.pop())

    def scan(self, wanted):
        self.read(wanted)
        self.offer()

    def page(self, wanted):
        return self.records.ranges.page(wanted, 0, 0)


class RangeCacheTests(SynchronousTestCase):
    @examples(60)
    @given(st.lists(_steps, min_size=20, max_size=40))
    def test_pages_are_current(self, steps):
        owner = Owner()
        ranges = [step[1] for step in steps if step[0] in ("read", "scan")]
        for name, *arguments in steps:
            getattr(owner, name)(*arguments)
            for wanted in ranges:
                items = sorted(owner.model.items(), reverse=wanted.reverse)
                inside = [each for each in items if wanted.contains(each[0])]
                self.assertIn(owner.page(wanted), (None, scan_page(inside, wanted, 0, 0)))

    def test_write_during_the_read(self):
        owner = Owner()
        owner.read(WANTED)
        owner.write(b"b")
        owner.offer()
        self.assertEqual(dict(owner.page(WANTED).records), owner.model)

    def test_old_page(self):
        """Neither the page nor the uncommitted records have the write."""
        owner = Owner()
        owner.read(WANTED)
        owner.write(b"b")
        owner.save()
        owner.report()
        owner.offer()
        self.assertIsNone(owner.page(WANTED))

    def test_nested_ranges_do_not_evict_each_other(self):
        owner, inner = Owner(), ScanRange(b"b", b"bb")
        for wanted in (inner, WANTED, inner):
            owner.scan(wanted)
        self.assertNotIn(None, [owner.page(inner), owner.page(WANTED)])

    def test_memory(self):
        """Records and ranges share one budget, and a range that is in use stays."""
        owner = Owner()
        owner.scan(WANTED)
        cache, ranges = owner.records._cache, owner.records.ranges._ranges
        for number in range(200):
            key = b"k%03d" % number
            owner.write(key)
            owner.save()
            owner.report()
            if number > 70:
                owner.scan(ScanRange(key, key + b"z"))
            used = (len(cache._newer) + len(cache._older)) * (OVERHEAD_BYTES + 5)
            self.assertLessEqual(used + sum(r.size_bytes() for r in ranges.values()), BYTES_MAX)
            self.assertIsNotNone(owner.page(WANTED))
        self.assertGreater(len(ranges), 10)

    def test_large_or_unread_ranges_go(self):
        for values in ([bytes(BYTES_MAX // 8)], [b""] * (UNREAD_WRITES_MAX + 1)):
            owner = Owner()
            owner.scan(WANTED)
            for value in values:
                self.assertEqual(owner.records.ranges.starts, [b"a"])
                owner.write(b"b", (value, 1, 0))
            self.assertIsNone(owner.page(WANTED))
