"""The fast codec: it has the same bytes as the general codec, and reads a box only if both
agree."""

from __future__ import annotations

from typing import Any

from hypothesis import example, given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.wire.amp.arguments import NATURAL_MAX
from kvtwist.wire.amp.boxes import (
    ANSWER,
    ASK,
    COMMAND,
    VALUE_BYTES_MAX,
    Box,
    BoxReader,
    size_bytes,
    write_box,
)
from kvtwist.wire.amp.codec import codec_of
from kvtwist.wire.codecs import fast_codec
from kvtwist.wire.codecs.fast_codec import CLUSTER_ID_BYTES
from kvtwist.wire.commands import RECENT, STALE, Get, Put, RaftMessages
from kvtwist.wire.request_id import REQUEST_ID_BYTES
from tests.wire.boxes import answer_box, request_box
from tests.wire.loopback import WIDE_OPEN
from tests.wire.properties import examples

TAG, KEY, VALUE = b"1a", b"key", b"value"
ONCE = b"o" * REQUEST_ID_BYTES
CLUSTER, MESSAGES = b"c" * CLUSTER_ID_BYTES, b"messages of replicas"

quickly = examples(60)
tags = st.binary(max_size=255)
blobs = st.binary(max_size=40) | st.sampled_from(
    [size * b"x" for size in (255, 256, 257, VALUE_BYTES_MAX)]
)
versions = st.integers(0, NATURAL_MAX) | st.sampled_from([0, 10**18 - 1, 10**18, NATURAL_MAX])
ttls_ms = st.none() | st.integers(0, 10**18 - 1)
consistencies = st.none() | st.integers(0, 2)
request_ids = st.binary(min_size=REQUEST_ID_BYTES, max_size=REQUEST_ID_BYTES)
junk = st.binary(max_size=30)

Pairs = list[tuple[bytes, bytes]]

REQUESTS: list[Pairs] = [
    [(ASK, TAG), (COMMAND, b"Get"), (b"key", KEY), (b"timeout_ms", b"50")],
    [
        (ASK, TAG),
        (COMMAND, b"Get"),
        (b"key", KEY),
        (b"timeout_ms", b"50"),
        (b"consistency", b"1"),
    ],
    [(ASK, TAG), (COMMAND, b"Put"), (b"key", KEY), (b"value", VALUE), (b"timeout_ms", b"50")],
    [
        (ASK, TAG),
        (COMMAND, b"Put"),
        (b"key", KEY),
        (b"value", VALUE),
        (b"request_id", ONCE),
        (b"timeout_ms", b"50"),
    ],
    [
        (ASK, TAG),
        (COMMAND, b"Put"),
        (b"key", KEY),
        (b"value", VALUE),
        (b"timeout_ms", b"50"),
        (b"ttl_ms", b"9"),
    ],
]
ANSWERS: list[Pairs] = [
    [(ANSWER, TAG), (b"version", b"7")],
    [(ANSWER, TAG), (b"version", b"7"), (b"value", VALUE)],
    [(ANSWER, TAG), (b"version", b"7"), (b"value", VALUE), (b"ttl_ms", b"9")],
]
TOLD: list[Pairs] = [
    [
        (COMMAND, b"RaftMessages"),
        (b"cluster", CLUSTER),
        (b"messages", MESSAGES),
        (b"willing", willing),
        *more,
    ]
    for willing in (b"True", b"False")
    for more in ([], [(b"lineages", b"table")])
]
FORMS = REQUESTS + ANSWERS + TOLD
KEYS = sorted(
    {key for form in FORMS for key, _ in form} | {b"value.2", b"messages.2", b"forwarded"}
)
VALUES = [
    b"",
    TAG,
    KEY,
    ONCE,
    ONCE[1:],
    CLUSTER,
    CLUSTER[1:],
    b"RaftMessages",
    b"True",
    b"False",
    b"Get",
    b"Put",
    b"Delete",
    b"-1",
    b"1",
    b"1 ",
    b"9" * 18,
    b"9" * 19,
    b"0" * 20,
    b"x" * VALUE_BYTES_MAX,
]

any_pair = st.tuples(st.sampled_from(KEYS), st.sampled_from(VALUES))


@st.composite
def nearly(draw: st.DrawFn, forms: list[Pairs]) -> bytes:
    """A frequent box in which one pair or one byte may be different."""
    pairs = list(draw(st.sampled_from(forms)))
    at = draw(st.integers(0, len(pairs)))
    change = draw(st.sampled_from(["none", "another", "new", "gone", "swapped", "twice", "byte"]))
    if change == "another" and at < len(pairs):
        pairs[at] = (pairs[at][0], draw(st.sampled_from(VALUES)))
    elif change == "new":
        pairs.insert(at, draw(any_pair))
    elif change == "gone":
        del pairs[at : at + 1]
    elif change == "swapped":
        pairs[at:] = reversed(pairs[at:])
    elif change == "twice":
        pairs[at:at] = pairs[at : at + 1]
    data = bytearray(b"".join(write_box({key: value})[:-2] for key, value in pairs) + b"\0\0")
    if change == "byte":
        data[draw(st.integers(0, len(data) - 1))] = draw(st.integers(0, 255))
    return bytes(data)


def one_box(data: bytes) -> Box:
    """The only box in *data*."""
    (box,) = BoxReader(WIDE_OPEN).feed(data)
    return box


class WritingTests(SynchronousTestCase):
    """What the fast codec writes."""

    @given(
        tags,
        blobs,
        blobs,
        st.none() | request_ids,
        st.integers(0, NATURAL_MAX),
        ttls_ms,
        consistencies,
    )
    @quickly
    def test_requests(
        self,
        tag: bytes,
        key: bytes,
        value: bytes,
        request_id: bytes | None,
        timeout_ms: int,
        ttl_ms: int | None,
        consistency: int | None,
    ) -> None:
        """A frequent request has the bytes of the general codec."""
        wanted: dict[str, Any] = {"key": key, "value": value, "request_id": request_id}
        wanted |= {"timeout_ms": timeout_ms, "ttl_ms": ttl_ms, "consistency": consistency}
        for command in (Get, Put):
            data = fast_codec.write_request(command.commandName, tag, wanted)
            is_rare = command is Get and consistency not in (None, STALE, RECENT)
            self.assertEqual(data is None, timeout_ms == 0 or is_rare)
            if data is not None:
                self.assertEqual(data, request_box(command, tag, wanted))

    def test_other_requests(self) -> None:
        """The general codec writes large and forwarded requests, and other commands."""
        usual = {"key": b"k", "value": b"v", "timeout_ms": 1}
        for command, change in (
            (b"Delete", {}),
            (b"Put", {"value": b"v" * (VALUE_BYTES_MAX + 1)}),
            (b"Get", {"key": b"k" * (VALUE_BYTES_MAX + 1)}),
            (b"Get", {"forwarded": True}),
            (b"Put", {"request_id": b"short"}),
        ):
            self.assertIsNone(fast_codec.write_request(command, b"1", usual | change))

    @given(tags, versions, blobs, st.integers(0, NATURAL_MAX))
    @quickly
    def test_answers(self, tag: bytes, version: int, value: bytes, ttl_ms: int) -> None:
        """An answer has the bytes of the general codec."""
        head = fast_codec.ANSWER_HEADS[len(tag)] + tag
        seen: dict[str, Any] = {"version": version}
        put = answer_box(Put, tag, seen)
        self.assertEqual(head + fast_codec.put_answer(version), put)
        found = answer_box(Get, tag, {"version": version, "value": value} | seen)
        self.assertEqual(head + fast_codec.get_answer(version, value), found)
        found = answer_box(Get, tag, {"version": version, "value": value, "ttl_ms": ttl_ms})
        self.assertEqual(head + fast_codec.expiring_answer(version, value, ttl_ms), found)
        nothing = answer_box(Get, tag, seen | {"version": 0, "value": None})
        self.assertEqual(head + fast_codec.NOT_FOUND, nothing)


class ReadingTests(SynchronousTestCase):
    """What the fast codec reads."""

    @given(
        junk,
        tags,
        blobs,
        st.none() | blobs,
        st.none() | request_ids,
        ttls_ms,
        st.sampled_from([None, STALE]),
        junk,
    )
    @quickly
    def test_requests(
        self,
        before: bytes,
        tag: bytes,
        key: bytes,
        value: bytes | None,
        request_id: bytes | None,
        ttl_ms: int | None,
        consistency: int | None,
        after: bytes,
    ) -> None:
        """It reads the requests of our client."""
        command = Get if value is None else Put
        wanted: dict[str, Any] = {"key": key, "value": value, "request_id": request_id}
        wanted |= {"timeout_ms": 5000, "ttl_ms": ttl_ms, "consistency": consistency}
        request = fast_codec.write_request(command.commandName, tag, wanted)
        assert request is not None
        stream = before + request
        read = fast_codec.read_request(stream + after, len(before))
        box = one_box(stream[len(before) :])
        arguments = codec_of(command).read_arguments(box)
        expected = (command.commandName, tag, arguments, size_bytes(box), len(stream))
        self.assertEqual(read, expected)

    @given(junk, tags, versions, st.none() | blobs, ttls_ms, junk)
    @quickly
    def test_answers(
        self,
        before: bytes,
        tag: bytes,
        version: int,
        value: bytes | None,
        ttl_ms: int | None,
        after: bytes,
    ) -> None:
        """It reads the answers of our node."""
        if value is None:
            ttl_ms, body = None, fast_codec.put_answer(version)
        elif ttl_ms is not None:
            body = fast_codec.expiring_answer(version, value, ttl_ms)
        else:
            body = fast_codec.get_answer(version, value)
        stream = before + fast_codec.ANSWER_HEADS[len(tag)] + tag + body
        read = fast_codec.read_answer(stream + after, len(before))
        if version < 10**18:
            seen = {"version": version, "value": value, "leader": None, "ttl_ms": ttl_ms}
            self.assertEqual(read, (tag, seen, len(stream)))
        else:
            self.assertIsNone(read, "so long a number has to be checked")

    @given(junk, blobs, st.booleans(), junk)
    @quickly
    def test_messages(self, before: bytes, messages: bytes, willing: bool, after: bytes) -> None:
        """It reads the Raft messages of our nodes, also those with exactly one full piece."""
        for sync_histories in (None, b"", messages):
            arguments = {"cluster": CLUSTER, "messages": messages, "willing": willing}
            arguments |= {
                "lineages": sync_histories,
                "room": None,
                "busy": None,
                "cleanup_room": None,
            }
            stream = before + bytes(codec_of(RaftMessages).one_way_request(arguments))
            read = fast_codec.read_request(stream + after, len(before))
            self.assertEqual(read, (b"RaftMessages", None, arguments, len(messages), len(stream)))

    def test_messages_in_pieces(self) -> None:
        """It does not read messages with several pieces."""
        arguments = {"cluster": CLUSTER, "messages": b"m" * (VALUE_BYTES_MAX + 1), "willing": True}
        self.assertIsNone(
            fast_codec.read_request(bytes(codec_of(RaftMessages).one_way_request(arguments)), 0)
        )

    @given(st.sampled_from(FORMS), st.data())
    @quickly
    def test_half_a_box(self, form: Pairs, data: st.DataObject) -> None:
        """It does not read an incomplete box."""
        whole = write_box(dict(form))
        cut = whole[: data.draw(st.integers(0, len(whole) - 1))]
        self.assertIsNone(fast_codec.read_request(cut, 0))
        self.assertIsNone(fast_codec.read_answer(cut, 0))

    @given(nearly(REQUESTS + TOLD))
    @example(write_box(dict(REQUESTS[0])))
    @example(write_box(dict(REQUESTS[1])))
    @example(write_box(dict(REQUESTS[2])))
    @example(write_box(dict(REQUESTS[3])))
    @example(write_box(dict(REQUESTS[4])))
    @example(write_box(dict(TOLD[0])))
    @example(write_box(dict(TOLD[1])))
    @examples(300)
    def test_whatever_is_taken_as_a_request(self, data: bytes) -> None:
        """If it reads a request, the general codec reads the same values."""
        read = fast_codec.read_request(data, 0)
        if read is None:
            return
        name, tag, arguments, _, end = read
        box = one_box(data[:end])
        command = {b"Get": Get, b"Put": Put, b"RaftMessages": RaftMessages}[name]
        self.assertEqual((box.pop(ASK, None), box.pop(COMMAND)), (tag, name))
        self.assertEqual(codec_of(command).read_arguments(box), arguments)

    @given(nearly(ANSWERS))
    @example(write_box(dict(ANSWERS[0])))
    @example(write_box(dict(ANSWERS[1])))
    @example(write_box(dict(ANSWERS[2])))
    @examples(200)
    def test_whatever_is_taken_as_an_answer(self, data: bytes) -> None:
        """If it reads an answer, the general codec reads the same values."""
        read = fast_codec.read_answer(data, 0)
        if read is None:
            return
        tag, answer, end = read
        box = one_box(data[:end])
        self.assertEqual(box.pop(ANSWER), tag)
        self.assertEqual(codec_of(Get).read_answer(box), answer)
