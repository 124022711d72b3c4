"""Boxes: the format is the same as stock AMP's, and no stream takes unlimited memory."""

from __future__ import annotations

import tracemalloc
from collections.abc import Iterable

from hypothesis import example, given
from hypothesis import strategies as st
from twisted.protocols import amp
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.wire.amp.boxes import (
    ANSWER,
    ASK,
    COMMAND,
    ERROR,
    ERROR_CODE,
    ERROR_DESCRIPTION,
    KEY_BYTES_MAX,
    VALUE_BYTES_MAX,
    Box,
    BoxLimits,
    BoxReader,
    FramingError,
    OversizedBox,
    write_box,
)
from tests.wire.loopback import WIDE_OPEN, cut_at, pieces
from tests.wire.properties import examples

MIB = 1 << 20
END = b"\0\0"

keys = st.binary(min_size=1, max_size=12) | st.binary(min_size=250, max_size=KEY_BYTES_MAX)
values = st.binary(max_size=40) | st.integers(VALUE_BYTES_MAX - 2, VALUE_BYTES_MAX).map(
    lambda size: b"v" * size
)
any_box = st.dictionaries(keys, values, min_size=1, max_size=5)
any_boxes = st.lists(any_box, max_size=4)
places = st.lists(st.integers(0, 1 << 20), max_size=12)
amp_like = st.lists(
    st.sampled_from([b"\0\0", b"\0\1", b"\0\2", b"\0", b"\1", b"\xff", b"a", b"_ask", b"\1\0"]),
    max_size=40,
).map(b"".join)

thoroughly = examples(80)


def pair(key: bytes, value: bytes) -> bytes:
    """The bytes of one pair."""
    return len(key).to_bytes(2, "big") + key + len(value).to_bytes(2, "big") + value


def pair_of(size: int) -> bytes:
    """A pair that takes *size* bytes in a box, 5 or more."""
    return pair(b"k", b"v" * (size - 5))


class StockReader:
    """Reads with ``twisted.protocols.amp``, and stops when it closes the connection."""

    def __init__(self) -> None:
        self.boxes: list[dict[bytes, bytes]] = []
        self.hung_up = False
        self._protocol = amp.BinaryBoxProtocol(self)
        self._protocol.makeConnection(self)

    def feed(self, chunks: Iterable[bytes]) -> None:
        for chunk in chunks:
            if not self.hung_up:
                self._protocol.dataReceived(chunk)

    # IBoxReceiver, and as much of a transport as is used

    def startReceivingBoxes(self, _: object) -> None: ...

    def ampBoxReceived(self, box: amp.AmpBox) -> None:
        self.boxes.append(dict(box))

    def loseConnection(self) -> None:
        self.hung_up = True


def read(chunks: Iterable[bytes], limits: BoxLimits = WIDE_OPEN) -> list[Box]:
    """The boxes in a stream."""
    reader = BoxReader(limits)
    return [box for chunk in chunks for box in reader.feed(chunk)]


class StockTests(SynchronousTestCase):
    """Our code and Twisted's read what the other one writes."""

    @thoroughly
    @given(any_boxes, places)
    def test_stock_reads_ours(self, boxes: list[dict[bytes, bytes]], cuts: list[int]) -> None:
        """Stock AMP reads our boxes."""
        stream = b"".join(write_box(box) for box in boxes)
        self.assertEqual(amp.parseString(stream), boxes)
        stock = StockReader()
        stock.feed(cut_at(stream, cuts))
        self.assertEqual(stock.boxes, boxes)

    @thoroughly
    @given(any_boxes, places)
    def test_we_read_stock(self, boxes: list[dict[bytes, bytes]], cuts: list[int]) -> None:
        """We read the boxes of stock AMP, in chunks of any size."""
        stream = b"".join(amp.AmpBox(box).serialize() for box in boxes)
        self.assertEqual(read(cut_at(stream, cuts)), boxes)

    @thoroughly
    @given(any_boxes, st.integers(1, 9))
    def test_we_read_ours_in_small_chunks(self, boxes: list[dict[bytes, bytes]], size: int) -> None:
        """We read our own boxes in very small chunks."""
        small = [{key: value[:40] for key, value in box.items()} for box in boxes]
        stream = b"".join(write_box(box) for box in small)
        self.assertEqual(read(pieces(size)(stream)), small)

    @examples(200)
    @given(amp_like | st.binary(max_size=64))
    @example(b"\0\1a\0\0\0\1a\0\1b\0\0\1\0")
    def test_any_stream_means_the_same_to_both(self, stream: bytes) -> None:
        """Our reader and stock AMP find the same boxes in any stream."""
        stock = StockReader()
        stock.feed(pieces(1)(stream))
        boxes: list[Box] = []
        reader = BoxReader(WIDE_OPEN)
        try:
            for byte in pieces(1)(stream):
                boxes += reader.feed(byte)
        except FramingError:
            self.assertTrue(stock.hung_up)
        else:
            self.assertFalse(stock.hung_up)
        self.assertEqual(boxes, stock.boxes)


class LengthTests(SynchronousTestCase):
    """The limits of AMP's lengths."""

    def test_keys(self) -> None:
        """The longest key is accepted, and a longer one is refused."""
        for size in (1, KEY_BYTES_MAX):
            box = {b"k" * size: b"v"}
            self.assertEqual(read([write_box(box)]), [box])
        for size in (0, KEY_BYTES_MAX + 1):
            self.assertRaises(ValueError, write_box, {b"k" * size: b"v"})

    def test_values(self) -> None:
        """An empty value and the longest value are accepted, and a longer one is refused."""
        for size in (0, 1, 255, 256, VALUE_BYTES_MAX):
            box = {b"k": b"v" * size}
            self.assertEqual(read([write_box(box)]), [box])
        self.assertRaises(ValueError, write_box, {b"k": b"v" * (VALUE_BYTES_MAX + 1)})

    def test_key_that_stands_twice(self) -> None:
        """If a key comes twice, the last value counts, as in stock AMP."""
        stream = pair(b"k", b"first") + pair(b"j", b"") + pair(b"k", b"last") + END
        self.assertEqual(read([stream]), [{b"k": b"last", b"j": b""}])
        self.assertEqual(read([stream]), amp.parseString(stream))

    def test_empty_box(self) -> None:
        """T4: we read an empty box, and never write one."""
        stream = END + pair(b"k", b"v") + END + END
        self.assertEqual(read([stream]), [{}, {b"k": b"v"}, {}])
        self.assertEqual(read(pieces(1)(stream)), [{}, {b"k": b"v"}, {}])
        self.assertRaises(ValueError, write_box, {})

    def test_incomplete_box(self) -> None:
        """An incomplete box is never returned."""
        stream = write_box({b"a": b"1", b"b": b"2"})
        for end in range(len(stream)):
            self.assertEqual(read([stream[:end]]), [])


class FramingTests(SynchronousTestCase):
    """Streams that are not AMP."""

    def test_long_key(self) -> None:
        """A key that is too long ends the stream, and the error says that this is not AMP."""
        for stream in (b"\1\0", b"\xff\xff", b"GET / HTTP/1.1\r\n", b"SSH-2.0-OpenSSH_9.2\r\n"):
            error = self.assertRaises(FramingError, BoxReader(WIDE_OPEN).feed, stream)
            self.assertIn("AMP", str(error))
            self.assertNotIn("\n", str(error))

    def test_long_key_in_a_box(self) -> None:
        """The same holds within a box, and within one beyond the limits."""
        for limits in (WIDE_OPEN, BoxLimits(5, 1)):
            reader = BoxReader(limits)
            self.assertEqual(reader.feed(pair(b"k", b"v" * 99)), [])
            self.assertEqual(reader.feed(b"\1"), [])
            self.assertRaises(FramingError, reader.feed, b"\0")

    def test_nothing_is_taken_after_it(self) -> None:
        """After such an error the reader accepts nothing."""
        for start in (b"", pair(b"k", b"v")):
            reader = BoxReader(WIDE_OPEN)
            reader.feed(start)
            self.assertRaises(FramingError, reader.feed, b"\xff\xff" * 9)
            taken: list[Box] = []
            for _ in range(3):
                try:
                    taken += reader.feed(END + write_box({COMMAND: b"Put"}))
                except FramingError:
                    continue
            self.assertEqual(taken, [])

    @examples(80)
    @given(amp_like | st.binary(max_size=600), places, st.integers(0, 40), st.integers(0, 4))
    def test_random_bytes(
        self, stream: bytes, cuts: list[int], bytes_max: int, pairs_max: int
    ) -> None:
        """Random bytes lead to boxes or to a `FramingError`."""
        reader = BoxReader(BoxLimits(bytes_max, pairs_max))
        for chunk in cut_at(stream, cuts):
            try:
                reader.feed(chunk)
            except FramingError:
                return


class LimitTests(SynchronousTestCase):
    """T5: boxes that are too large."""

    def over(self, stream: bytes, limits: BoxLimits, cut: int = 1 << 20) -> OversizedBox:
        """The `OversizedBox` in a stream. The box after it must be read correctly."""
        over, after = read(pieces(cut)(stream + pair(b"in", b"step") + END), limits)
        assert isinstance(over, OversizedBox)
        self.assertEqual(after, {b"in": b"step"})
        self.assertNotIsInstance(after, OversizedBox)
        return over

    def test_bytes(self) -> None:
        """The size of a box may reach the limit, but not exceed it."""
        limits = BoxLimits(box_bytes_max=100, box_pairs_max=10)
        for size in (99, 100):
            (box,) = read([pair_of(40) + pair_of(size - 40) + END], limits)
            self.assertNotIsInstance(box, OversizedBox)
        over = self.over(pair_of(40) + pair_of(61) + END, limits)
        self.assertEqual((over.setting, over.limit, over.actual), ("box_bytes_max", 100, 101))

    def test_pairs(self) -> None:
        """The number of pairs may reach the limit, but not exceed it."""
        limits = BoxLimits(box_bytes_max=1000, box_pairs_max=3)
        for number in (2, 3):
            (box,) = read([pair_of(9) * number + END], limits)
            self.assertNotIsInstance(box, OversizedBox)
        over = self.over(pair_of(9) * 4 + END, limits)
        self.assertEqual((over.setting, over.limit, over.actual), ("box_pairs_max", 3, 4))

    def test_limits_are_for_each_box(self) -> None:
        """The limits hold for each box separately."""
        limits = BoxLimits(box_bytes_max=20, box_pairs_max=2)
        box = pair_of(10) + pair_of(10) + END
        for stream in (box * 50, (pair_of(21) + END + box) * 50):
            boxes = read([stream], limits)
            self.assertEqual(
                [isinstance(box, OversizedBox) for box in boxes],
                [False] * 50 if len(boxes) == 50 else [True, False] * 50,
            )

    def test_envelope_is_kept(self) -> None:
        """The reader keeps command and tag of a too large box, so that its sender gets an error.
        Their position in the box does not matter."""
        limits = BoxLimits(box_bytes_max=120, box_pairs_max=50)
        envelope = {COMMAND: b"Put", ASK: b"1f"}
        parts = [pair(key, value) for key, value in envelope.items()]
        filler = pair(b"value", b"x" * 100)
        for stream in (
            parts[0] + parts[1] + filler + filler,
            filler + filler + parts[0] + parts[1],
            parts[1] + filler + parts[0] + filler,
            filler + parts[0] + filler + parts[1],
            filler + parts[1] + parts[0] + filler,
        ):
            for cut in (1, 7, 1 << 20):
                self.assertEqual(self.over(stream + END, limits, cut), envelope)

    def test_envelope_key_that_crosses_the_limit(self) -> None:
        """It also keeps the tag if just this pair exceeds the limit."""
        ask = pair(ASK, b"7")
        for limits in (
            BoxLimits(box_bytes_max=30 + len(ask) - 1, box_pairs_max=9),
            BoxLimits(box_bytes_max=900, box_pairs_max=1),
        ):
            self.assertEqual(self.over(pair_of(30) + ask + END, limits), {ASK: b"7"})

    def test_envelope_of_answers(self) -> None:
        """It also keeps the tag of an answer."""
        limits = BoxLimits(box_bytes_max=20, box_pairs_max=50)
        for envelope in ({ANSWER: b"2"}, {ERROR: b"2", ERROR_CODE: b"REFUSED"}):
            parts = b"".join(pair(key, value) for key, value in envelope.items())
            self.assertEqual(self.over(pair_of(50) + parts + END, limits), envelope)

    def test_nothing_else_is_kept(self) -> None:
        """It keeps nothing else of such a box, and no long values."""
        limits = BoxLimits(box_bytes_max=70_000, box_pairs_max=50)
        long = b"x" * 256
        for early, late in ((long, b""), (b"", long)):
            stream = b"".join(
                (
                    pair(COMMAND, early) + pair(ERROR_DESCRIPTION, b"1") + pair(b"key", b"1"),
                    pair_of(65_000) * 2,
                    pair(ASK, late) + pair(ERROR_DESCRIPTION, b"2") + pair(b"trace", b"2"),
                )
            )
            self.assertEqual(
                self.over(stream + END, limits), {ASK: b""} if early else {COMMAND: b""}
            )

    @thoroughly
    @given(
        st.lists(st.tuples(st.sampled_from([b"a", ASK, COMMAND]), st.binary(max_size=9))),
        places,
        st.integers(0, 60),
        st.integers(0, 6),
    )
    def test_chunks_do_not_matter(
        self, pairs: list[tuple[bytes, bytes]], cuts: list[int], bytes_max: int, pairs_max: int
    ) -> None:
        """The result does not depend on the size of the chunks."""
        limits = BoxLimits(bytes_max, pairs_max)
        content = b"".join(pair(key, value) for key, value in pairs)
        stream = content + END + pair_of(5) + END
        at_once, cut = read([stream], limits), read(cut_at(stream, cuts), limits)
        self.assertEqual(at_once, cut)
        self.assertEqual([type(box) for box in at_once], [type(box) for box in cut])
        self.assertEqual(
            isinstance(at_once[0], OversizedBox),
            len(content) > bytes_max or len(pairs) > pairs_max,
        )

    def test_limits_for_values(self) -> None:
        """A value at the configured limit is accepted. For one that is a little longer, the error
        names this limit, and not the limit of the box."""
        for value_bytes_max in (0, 1, 1000, MIB, 16 * MIB):
            sizes = [VALUE_BYTES_MAX] * (value_bytes_max // VALUE_BYTES_MAX)
            sizes.append(value_bytes_max % VALUE_BYTES_MAX)
            values = b"".join(
                pair(b"%s.%d" % (name, number), b"v" * size)
                for name in (b"value", b"trace")
                for number, size in enumerate(sizes)
            )
            rest = pair(COMMAND, b"CompareAndSet") + pair(ASK, b"1") + pair(b"key", b"k" * 4096)
            (box,) = read([rest + values + END], BoxLimits.for_values_of(value_bytes_max))
            self.assertNotIsInstance(box, OversizedBox)
            over = [values * 2 + pair_of(60_000) * 5 + END]
            (box,) = read(over, BoxLimits.for_values_of(value_bytes_max))
            self.assertIsInstance(box, OversizedBox)


class MemoryTests(SynchronousTestCase):
    """T5: the memory for a box that never ends. A stock server took 878 MiB."""

    limits = BoxLimits(box_bytes_max=200_000, box_pairs_max=1000)

    def peak_bytes(self, chunks: Iterable[bytes]) -> int:
        """The maximum memory of the reader while it gets the *chunks* of a single box."""
        reader = BoxReader(self.limits)
        tracemalloc.start()
        self.addCleanup(tracemalloc.stop)
        for chunk in chunks:
            self.assertEqual(reader.feed(chunk), [])
        _, peak = tracemalloc.get_traced_memory()
        return peak

    def test_endless_box(self) -> None:
        """The memory stays limited."""
        chunk = pair(b"k", b"v" * 65_531)
        self.assertEqual(len(chunk), 64 << 10)
        self.assertLess(self.peak_bytes([chunk] * 1024), MIB)

    def test_endless_box_in_odd_chunks(self) -> None:
        """It also does so if each chunk ends within a pair."""
        stream = pair(b"key", b"v" * 40_000) * 100
        self.assertLess(self.peak_bytes(pieces(65_536)(stream)), MIB)

    def test_endless_box_of_tiny_pairs(self) -> None:
        """It also does so with very short pairs, which take more memory than their bytes."""
        chunk = b"".join(pair(b"%x" % number, b"") for number in range(2048))
        self.assertLess(self.peak_bytes([chunk] * 8), MIB)

    def test_endless_envelope(self) -> None:
        """It also does so with the keys that the reader keeps."""
        chunk = b"".join(
            pair(key, b"%d" % number * size)
            for number in range(10)
            for key in (ASK, COMMAND, ANSWER, ERROR, ERROR_CODE, ERROR_DESCRIPTION)
            for size in (1, 255, 9999)
        )
        self.assertLess(self.peak_bytes([chunk] * 40), 3 * MIB // 2)

    def test_what_is_left_is_small(self) -> None:
        """An unfinished box beyond the limits takes little memory."""
        readers = [BoxReader(self.limits) for _ in range(50)]
        chunk = pair(b"k", b"v" * 65_531) * 4
        tracemalloc.start()
        self.addCleanup(tracemalloc.stop)
        for reader in readers:
            reader.feed(chunk)
        held, _ = tracemalloc.get_traced_memory()
        self.assertLess(held, 50 * 4096)
