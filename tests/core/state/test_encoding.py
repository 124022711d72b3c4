"""Byte formats of commands, answers and records: each value has exactly one encoding."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, get_args

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.state.answers import (
    NotWritten,
    WriteAnswer,
    Written,
    decode_answer,
    encode_answer,
)
from kvtwist.core.state.commands import (
    OPERATIONS_MAX,
    Advance,
    BulkWrite,
    Command,
    Expire,
    OpenSession,
    SetGeneration,
    SinglePut,
    VersionCondition,
    Write,
    decode,
    encode,
)
from kvtwist.core.state.fields import KEY_BYTES_MAX, MalformedBytes, UnknownKind
from kvtwist.core.state.operations import Delete, Get, Increment, Operation, Put, Touch
from kvtwist.core.state.outcomes import (
    Changed,
    Counted,
    Found,
    FoundTooMuch,
    Mismatch,
    NotNumeric,
    Outcome,
    SumOutOfRange,
    Unchanged,
)
from kvtwist.core.state.records import StateRecord, decode_record, encode_record
from kvtwist.core.state.steps import Begin, Commit, Decide, Forget, Part, Prepare, Resolve
from tests.core.state import strategies
from tests.wire.properties import examples

# All later releases must read these bytes. So you can add examples, but never change them.
PART = Part((VersionCondition(b"c", 5),), (Get(b"k"),), (0, 3))
PART_TEXT = "0001 0001 0001 0000000000000005 63 06 0001 6b 0000 0003"
COMMANDS = {
    Write(
        1, 2, 3, 5, 4, (Put(b"k", b"v", 6), Put(b"k", b"", 0, 7)), (VersionCondition(b"c", 8),)
    ): "0102 0000000000000001 0000000000000002 0000000000000003 0000000000000005"
    "0000000000000004 01 02 0001 0000000000000008 63"
    "01 0001 00000001 0000000000000006 6b 76"
    "02 0001 00000000 0000000000000000 0000000000000007 6b",
    Write(
        0, 0, 0, 0, 0, (Delete(b"k"), Delete(b"k", 1), Increment(b"k", -1), Get(b""))
    ): "0102 0000000000000000 0000000000000000 0000000000000000 0000000000000000"
    "0000000000000000 00 04 03 0001 6b  04 0001 0000000000000001 6b"
    "05 0001 ffffffffffffffff 6b  06 0000",
    Write(
        0, 0, 0, 0, 0, (Touch(b"k", 1), Touch(b"k", 1, 2), Increment(b"k", -1, 3))
    ): "0102 0000000000000000 0000000000000000 0000000000000000 0000000000000000"
    "0000000000000000 00 03 07 0001 0000000000000001 6b"
    "08 0001 0000000000000001 0000000000000002 6b"
    "09 0001 ffffffffffffffff 0000000000000003 6b",
    BulkWrite(
        1, (SinglePut(1, 2, 3, 5, 4, b"k", b"v", 6), Write(1, 2, 3, 7, 4, (Delete(b"k"),)))
    ): (
        "0f01 0000000000000001 02"
        "0000000000000002 0000000000000003 0000000000000005 0000000000000004"
        "01 0001 00000001 0000000000000006 6b 76"
        "0000000000000002 0000000000000003 0000000000000007 0000000000000004 03 0001 6b"
    ),
    OpenSession(1, 2, 3): "0201 0000000000000001 0000000000000002 0000000000000003",
    Expire(1, 2, 3): "0401 0000000000000001 0000000000000002 00000003",
    Advance(1): "0501 0000000000000001",
    SetGeneration(1, 2, 3): "0601 0000000000000001 0000000000000002 0000000000000003",
    Begin(1, 2, 3, 5, 4, 6, (7,), PART, True): "0701 0000000000000001 0000000000000002"
    "0000000000000003 0000000000000005 0000000000000004 00000006 01 0001 0000000000000007"
    + PART_TEXT,
    Prepare(1, 6, 2, PART): "0801 0000000000000001 00000006 0000000000000002" + PART_TEXT,
    Prepare(1, 6, 2, PART, True, True): "0802 0000000000000001 00000006 0000000000000002 01"
    + PART_TEXT,
    Commit(1, 2, 3, 5, 4, PART, 9, 6, 10, (7,), (8,), Written(()), (11,)): "0c01 0000000000000001"
    "0000000000000002 0000000000000003 0000000000000005 0000000000000004 0009 00000006"
    "000000000000000a 00000003 010100 0001 0000000000000007 0001 0000000000000008"
    "0001 000000000000000b" + PART_TEXT,
    Decide(1, 2): "0901 0000000000000001 0000000000000002 0000 00000000 0000",
    Decide(1, 2, Written(()), (3,), 7): "0901 0000000000000001 0000000000000002 0007"
    "00000003 010100 0001 0000000000000003",
    Resolve(1, 6, 2, 3): "0a01 0000000000000001 00000006 0000000000000002 0000000000000003",
    Forget(1, (2, 3)): "0b01 0000000000000001 0002 0000000000000002 0000000000000003",
}
ANSWERS: dict[WriteAnswer, str] = {
    Written(
        (Changed(1), Unchanged(), Counted(2, -1), Found(3, b"v"), Found(4, None), Found(0, None))
    ): "0101 06 01 0000000000000001 02 03 0000000000000002 ffffffffffffffff"
    "04 0000000000000003 01 00000001 76 04 0000000000000004 00 04 0000000000000000 00",
    NotWritten(
        (Mismatch(1, 2, b"v"), Mismatch(1, 2, None), NotNumeric(3, 4), SumOutOfRange(5, 6))
    ): "0201 0004 11 0001 0000000000000002 01 00000001 76 11 0001 0000000000000002 00"
    "12 0003 0000000000000004 13 0005 0000000000000006",
    NotWritten((FoundTooMuch(7, 8),)): "0201 0001 14 0007 0000000000000008",
}
RECORDS = {
    StateRecord(b"v", 2, 3): "02 0000000000000002 0000000000000003 76",
}

Codec = tuple[Callable[[Any], bytes], Callable[[bytes], Any]]
COMMAND: Codec = (encode, decode)
ANSWER: Codec = (encode_answer, decode_answer)
RECORD: Codec = (encode_record, decode_record)

records = st.builds(StateRecord, strategies.data, st.integers(1, 2**63 - 1), strategies.u64)


class EncodingTests(SynchronousTestCase):
    """All formats."""

    def assert_read_or_refused(self, codec: Codec, data: bytes) -> None:
        """*data* is refused, or it is the only encoding of the value that is read."""
        to_bytes, of_bytes = codec
        try:
            value = of_bytes(data)
        except MalformedBytes, UnknownKind:
            return
        self.assertEqual(to_bytes(value), data, value)

    def assert_survives_damage(self, codec: Codec, value: Any, change: int) -> None:
        """The value is read back. Incomplete or changed bytes never give the same value."""
        to_bytes, of_bytes = codec
        data = to_bytes(value)
        self.assertEqual(of_bytes(data), value)
        for length in range(len(data)):
            self.assert_read_or_refused(codec, data[:length])
        for at in range(len(data)):
            damaged = bytearray(data)
            damaged[at] ^= change
            self.assert_read_or_refused(codec, bytes(damaged))
        self.assert_read_or_refused(codec, data + b"\0")

    def test_vectors(self) -> None:
        """The encodings are the same in all releases."""
        for codec, vectors in ((COMMAND, COMMANDS), (ANSWER, ANSWERS), (RECORD, RECORDS)):
            to_bytes, of_bytes = codec
            for value, digits in vectors.items():
                data = bytes.fromhex(digits)
                self.assertEqual(to_bytes(value).hex(" "), data.hex(" "), value)
                self.assertEqual(of_bytes(data), value)

    def test_vectors_have_every_kind(self) -> None:
        """Each kind has a fixed example."""
        outcomes = [
            outcome
            for answer in ANSWERS
            for outcome in (answer.results if isinstance(answer, Written) else answer.failures)
        ]
        operations = [each for one in COMMANDS if isinstance(one, Write) for each in one.operations]
        for vectors, every in (
            (COMMANDS, Command),
            (ANSWERS, WriteAnswer),
            (operations, Operation),
            (outcomes, Outcome),
        ):
            self.assertEqual({type(value) for value in vectors}, set(get_args(every)))

    @examples(150)
    @given(strategies.commands, st.integers(1, 255))
    def test_commands(self, command: object, change: int) -> None:
        """Commands are read as they were written."""
        self.assert_survives_damage(COMMAND, command, change)

    @examples(150)
    @given(strategies.answers, st.integers(1, 255))
    def test_answers(self, answer: object, change: int) -> None:
        """Answers are read as they were written."""
        self.assert_survives_damage(ANSWER, answer, change)

    @examples(50)
    @given(records, st.integers(1, 255))
    def test_records(self, record: StateRecord, change: int) -> None:
        """Records are read as they were written."""
        self.assert_survives_damage(RECORD, record, change)

    @examples(300)
    @given(st.binary(max_size=80))
    def test_anything(self, data: bytes) -> None:
        """Any bytes give a value or one of the two documented errors."""
        for codec in (COMMAND, ANSWER, RECORD):
            self.assert_read_or_refused(codec, data)
        for kind in range(8):
            self.assert_read_or_refused(COMMAND, bytes([kind, 1 + (kind == 1)]) + data)
            self.assert_read_or_refused(ANSWER, bytes([kind, 1]) + data)

    def test_unknown_kind(self) -> None:
        """An entry of another release stops the replica. The error names its kind and version."""
        others = [b"\x0d\x01", b"\x00\x01", b"\xff\xff", b"\x01\x01", b"\x01\x03", b"\x05\xff"]
        for data in others:
            with self.assertRaises(UnknownKind) as raised:
                decode(data + b"whatever follows")
            self.assertEqual((raised.exception.kind, raised.exception.version), tuple(data))
            self.assertIn("another one wrote it", str(raised.exception))

    def test_unknown_operation(self) -> None:
        """A batch with one unknown operation stops the replica, too."""
        data = encode(Write(0, 0, 0, 0, 0, (Get(b""),)))
        self.assertEqual(data[-3:], b"\x06\0\0")
        for kind in (0, 200, 255):
            self.assertRaises(UnknownKind, decode, data[:-3] + bytes([kind]) + b"\0\0")

    def test_unknown_record_format(self) -> None:
        """A record of another release is refused."""
        data = encode_record(StateRecord(b"", 1))
        for form in (b"\x01", b"\x03"):
            self.assertRaises(UnknownKind, decode_record, form + data[1:])

    def test_out_of_bounds(self) -> None:
        """Values that do not fit are refused before they are proposed."""
        long = bytes(KEY_BYTES_MAX + 1)
        many = (Get(b""),) * (OPERATIONS_MAX + 1)
        for command in (
            Write(0, 0, 0, 0, 0, (Get(long),)),
            Write(0, 0, 0, 0, 0, (), (VersionCondition(long, 0),)),
            Write(0, 0, 0, 0, 0, many),
            Write(0, 0, 0, 0, 0, (), (VersionCondition(b"", 0),) * (OPERATIONS_MAX + 1)),
            Write(0, 0, 0, 0, 0, (Increment(b"", 2**63),)),
            Write(0, 0, 0, 0, 0, (Put(b"", b"", -1),)),
            Write(-1, 0, 0, 0, 0, ()),
            Advance(2**64),
            SetGeneration(0, 5, 5),
        ):
            self.assertRaises(ValueError, encode, command)
        at_most = Write(0, 0, 0, 0, 0, (Get(long[1:]), *many[2:]))
        self.assertEqual(decode(encode(at_most)), at_most)

    def test_too_many_parts(self) -> None:
        """An entry with too many operations is malformed."""
        data = bytearray(encode(Write(0, 0, 0, 0, 0, (Get(b""),) * OPERATIONS_MAX)))
        at = data.index(bytes([0, OPERATIONS_MAX, 6]))
        for parts in (data[:at] + b"\0\x81", data[:at] + b"\x81\0"):
            self.assertRaisesRegex(MalformedBytes, "129", decode, bytes(parts + data[at + 2 :]))

    def test_impossible_records(self) -> None:
        """A record with an impossible version is damaged (S3)."""
        for record in (StateRecord(b"", 0), StateRecord(b"", 2**63)):
            self.assertRaises(MalformedBytes, decode_record, encode_record(record))

    def test_generation_must_grow(self) -> None:
        """An entry that lowers the generation is malformed."""
        data = encode(SetGeneration(0, 5, 6))
        self.assertRaises(MalformedBytes, decode, data[:-1] + b"\x05")
