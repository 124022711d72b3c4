"""The tests that every storage engine must pass."""

from __future__ import annotations

from itertools import product
from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st

from kvtwist.storage.engine import NOT_CACHED, Batch, Engine
from tests.seeds import scaled

_keys = st.binary(min_size=1, max_size=3)
_operations = st.one_of(
    st.tuples(st.just("put"), _keys, st.binary(max_size=4)),
    st.tuples(st.just("delete"), _keys, st.just(b"")),
    st.tuples(st.just("delete_range"), _keys, _keys),
)
_batches = st.lists(st.lists(_operations, max_size=6), max_size=6)

END = b"\xff" * 8


def batch_of(*operations: tuple[str, bytes, bytes]) -> Batch:
    """Return a batch of operations. Each is a method's name, a key, and a value or the end of a
    range."""
    batch = Batch()
    for name, key, other in operations:
        if name == "delete":
            batch.delete(key)
        else:
            getattr(batch, name)(key, other)
    return batch


def perform(model: dict[bytes, bytes], operations: list[tuple[str, bytes, bytes]]) -> None:
    """Apply the same operations to a dictionary, in the simplest way."""
    for name, key, other in operations:
        if name == "put":
            model[key] = other
        elif name == "delete":
            model.pop(key, None)
        else:
            for each in [each for each in model if key <= each < other]:
                del model[each]


class ReadContract:
    """The tests that write only before they read. Mix this into a case that has `make_engine`."""

    def make_engine(self) -> Engine:
        raise NotImplementedError

    def filled(self: Any, *pairs: tuple[bytes, bytes]) -> Engine:
        engine: Engine = self.make_engine()
        batch = Batch()
        for key, value in pairs:
            batch.put(key, value)
        engine.commit(batch, sync=True)
        return self.for_reads(engine)

    def for_reads(self, engine: Engine) -> Engine:
        """Return the engine that reads what *engine* has written."""
        return engine

    def test_put_and_get(self: Any) -> None:
        """Every written value can be read, also empty and binary ones."""
        engine = self.filled((b"a", b"1"), (b"b", b""), (b"\0\xff", b"\0" * 100_000))
        self.assertEqual(engine.get(b"a"), b"1")
        self.assertEqual(engine.get(b"b"), b"")
        self.assertEqual(engine.get(b"\0\xff"), b"\0" * 100_000)
        self.assertIsNone(engine.get(b"c"))

    def test_many_at_once(self: Any) -> None:
        """`get_many` returns the values in the order of the keys, and ``None`` for missing keys."""
        engine = self.filled((b"a", b"1"), (b"b", b""), (b"c", b"3"))
        self.assertEqual(
            engine.get_many([b"c", b"absent", b"b", b"a", b"c"]), [b"3", None, b"", b"1", b"3"]
        )
        self.assertEqual(engine.get_many([]), [])

    def test_scans_are_in_byte_order(self: Any) -> None:
        """Scans return keys in the order of their bytes."""
        keys = [b"", b"\0", b"a", b"a\0", b"aa", b"b", b"\x7f", b"\x80", b"\xff"]
        engine = self.filled(*((b"k" + key, b"v") for key in reversed(keys)))
        found = [key for key, _ in engine.scan(b"k", b"l")]
        self.assertEqual(found, sorted(b"k" + key for key in keys))
        self.assertEqual([key for key, _ in engine.scan(b"ka", b"kb")], [b"ka", b"ka\0", b"kaa"])

    def test_reverse_scans(self: Any) -> None:
        """They have the same bounds, whether a view was made for them or not."""
        keys = [b"a", b"b", b"b\0", b"bb", b"c", b"d\xff"]
        engine = self.filled(*((key, key) for key in keys))
        for start, end in product([b"", *keys, b"ba", b"e"], repeat=2):
            expected = [(key, key) for key in reversed(keys) if start <= key < end]
            self.assertEqual([*engine.scan(start, end, reverse=True)], expected)
            for ends in ([], [end], [b"c"]):
                with engine.view(*ends) as view:
                    self.assertEqual([*view.scan(start, end, reverse=True)], expected)
                    self.assertEqual(view.get(b"a"), b"a")

    def test_no_read_is_wrong(self: Any) -> None:
        """After random batches, each kind of read agrees with a dictionary."""

        @settings(max_examples=scaled(10), deadline=None)
        @given(_batches)
        def check(batches: list[list[tuple[str, bytes, bytes]]]) -> None:
            model = {b"first": b"1", b"empty": b""}
            engine: Engine = self.make_engine()
            engine.commit(batch_of(*(("put", *pair) for pair in model.items())), sync=False)
            keys = [*model, b"absent", *(key for each in batches for _, key, _ in each)]
            for operations in batches:
                engine.commit(batch_of(*operations), sync=False)
                perform(model, operations)
            engine = self.for_reads(engine)
            for key in keys:  # first, while no other read has filled a cache
                self.assertIn(engine.get_cached(key), (model.get(key), NOT_CACHED))
            self.assertEqual(engine.get_many(keys), [*map(model.get, keys)])
            self.assertEqual(dict(engine.scan(b"", END)), model)
            self.assertEqual(dict(engine.scan_uncached(b"", END)), model)
            engine.close()

        check()


class EngineContract(ReadContract):
    """Those, and the tests of writes."""

    def test_an_empty_batch(self: Any) -> None:
        """An empty batch changes nothing, but syncs the earlier commits."""
        engine = self.filled((b"a", b"1"))
        engine.commit(batch_of(), sync=True)
        self.assertEqual(list(engine.scan(b"", END)), [(b"a", b"1")])

    def test_get_cached(self: Any) -> None:
        """`get_cached` returns recent values, so frequent reads need no thread."""
        engine = self.filled((b"a", b"1"), (b"empty", b""))
        self.assertEqual(engine.get_cached(b"a"), b"1")
        self.assertEqual(engine.get_cached(b"empty"), b"")
        self.assertIn(engine.get_cached(b"absent"), (None, NOT_CACHED))

    def test_delete(self: Any) -> None:
        """A deleted key is gone, and deleting a missing key is no error."""
        engine = self.filled((b"a", b"1"))
        engine.commit(batch_of(("delete", b"a", b""), ("delete", b"absent", b"")), sync=False)
        self.assertIsNone(engine.get(b"a"))

    def test_the_end_of_a_range_stays(self: Any) -> None:
        """`delete_range` does not delete the end of the range."""
        engine = self.filled((b"a", b"1"), (b"b", b"2"), (b"b\0", b"3"), (b"c", b"4"))
        engine.commit(batch_of(("delete_range", b"b", b"c")), sync=False)
        self.assertEqual(list(engine.scan(b"", END)), [(b"a", b"1"), (b"c", b"4")])

    def test_an_empty_range_removes_nothing(self: Any) -> None:
        """A range whose end is before its start is empty."""
        engine = self.filled((b"a", b"1"), (b"b", b"2"))
        engine.commit(batch_of(("delete_range", b"b", b"a")), sync=False)
        self.assertEqual(len(list(engine.scan(b"", END))), 2)

    def test_the_last_operation_on_a_key_counts(self: Any) -> None:
        """The operations of a batch are applied in order. A log that is cut and rewritten depends
        on it."""
        engine = self.filled()
        engine.commit(
            batch_of(
                ("put", b"a", b"1"),
                ("delete_range", b"a", b"b"),
                ("put", b"a", b"2"),
                ("put", b"b", b"3"),
                ("delete", b"b", b""),
            ),
            sync=True,
        )
        self.assertEqual(list(engine.scan(b"", END)), [(b"a", b"2")])

    def test_a_view_stays_as_it_was(self: Any) -> None:
        """A view does not show later commits, so a snapshot shows one moment."""
        engine = self.filled((b"a", b"1"), (b"b", b"2"))
        with engine.view() as view:
            engine.commit(
                batch_of(("put", b"a", b"9"), ("delete", b"b", b""), ("put", b"c", b"3")),
                sync=False,
            )
            self.assertEqual(list(view.scan(b"", END)), [(b"a", b"1"), (b"b", b"2")])
            self.assertEqual(view.get(b"a"), b"1")
            self.assertIsNone(view.get(b"c"))
        self.assertEqual(list(engine.scan(b"", END)), [(b"a", b"9"), (b"c", b"3")])

    def test_a_scan_goes_on_while_others_write(self: Any) -> None:
        """A scan during writes returns each key once, and no later keys."""
        engine = self.filled(*((b"%03d" % number, b"v") for number in range(100)))
        seen = []
        for key, _ in engine.scan(b"", END):
            seen.append(key)
            engine.commit(batch_of(("delete", key, b""), ("put", b"x" + key, b"v")), sync=False)
            if len(seen) == 50:
                break
        self.assertEqual(seen, [b"%03d" % number for number in range(50)])

    def test_size_and_compaction(self: Any) -> None:
        """`size_bytes` and `compact` work at any time, and lose no data."""
        engine = self.filled((b"a", b"1" * 1000))
        self.assertGreater(engine.size_bytes(), 0)
        engine.compact(b"", END)
        engine.reopen()
        self.assertEqual(engine.get(b"a"), b"1" * 1000)

    def test_it_is_a_dictionary(self: Any) -> None:
        """Random batches have the same result in an engine and in a dictionary."""

        @settings(max_examples=scaled(40), deadline=None)
        @given(_batches)
        def check(batches: list[list[tuple[str, bytes, bytes]]]) -> None:
            engine: Engine = self.make_engine()
            model: dict[bytes, bytes] = {}
            for operations in batches:
                engine.commit(batch_of(*operations), sync=False)
                perform(model, operations)
                self.assertEqual(list(engine.scan(b"", END)), sorted(model.items()))
                for _, key, _ in operations:
                    self.assertEqual(engine.get(key), model.get(key))
                    self.assertIn(engine.get_cached(key), (model.get(key), NOT_CACHED))
            engine.close()

        check()
