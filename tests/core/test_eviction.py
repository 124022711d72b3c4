"""The rules of eviction, beside a model that knows all keys."""

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.eviction import EVICTABLE_PREFIX, SMALL_BYTES, Inventory, Sizes
from tests.wire.properties import examples

SIZES = Sizes(4000, record_bytes=64, memory_bytes=1200, memory_part=0.125, memory_bytes_max=3000)
CHANGES = st.lists(st.tuples(st.integers(0, 24), st.sampled_from([None, 0, 200, 300, 900])))


class Model:
    def __init__(self):
        self.records, self.revision, self.inventory = {}, 0, Inventory(SIZES, 0)

    def change(self, changes):
        for number, value_bytes in changes:
            key, self.revision = EVICTABLE_PREFIX + b"%d" % number, self.revision + 1
            self.records.pop(key, None)
            if value_bytes is not None:
                self.records[key] = self.revision, value_bytes
            self.inventory.note(self.revision, key, value_bytes)

    def scan(self, meanwhile=()):
        survey = self.inventory.begin_scan(self.revision)
        found = [(version, key, size) for key, (version, size) in sorted(self.records.items())]
        self.change(meanwhile)
        survey.add([(1, b"session", 300), *found])
        self.inventory.end_scan(True)

    def size_bytes(self):
        return sum(SIZES.of(key, size) for key, (_, size) in self.records.items())


class InventoryTests(SynchronousTestCase):
    def test_a_large_cache_lists_a_bounded_number_of_keys(self):
        model = Model()
        model.change((number, 900) for number in range(1000))
        model.scan()
        model.scan()  # the first has spared the oldest keys
        listed = model.inventory.take_victims(0, 1000, lambda key: False)
        self.assertIn(len(listed), range(8, 13))

    @examples(200)
    @given(CHANGES, CHANGES, CHANGES)
    def test_the_size_is_never_too_low_and_exact_after_a_scan(self, before, meanwhile, after):
        (model := Model()).change(before)
        model.scan(meanwhile)
        model.change(after)
        self.assertGreaterEqual(model.inventory.size_bytes, model.size_bytes())
        model.scan()
        self.assertEqual(model.inventory.size_bytes, model.size_bytes())

    @examples(200)
    @given(CHANGES, CHANGES)
    def test_no_victim_is_newer_than_a_large_value_that_stays(self, before, after):
        (model := Model()).scan()  # a first scan spares the older half
        model.change(before)
        model.scan()
        model.change(after)
        victims = dict(model.inventory.take_victims(0, 99, lambda _: False))
        self.assertEqual(victims, {key: model.records[key][0] for key in victims})
        for key, (version, size) in model.records.items():
            if key not in victims and size > SMALL_BYTES:
                self.assertGreater(version, max(victims.values(), default=0))
