"""Reads and writes the most frequent boxes directly in the stream, without a dictionary of their
pairs.

Most requests to a cluster are `Get` and `Put`, and most boxes between its nodes are `RaftMessages`.
Nearly all of these boxes have the same form: the pairs that our client and node write, in their
order. The functions here only cut and join bytes, so they cost a fraction of the general way. The
bytes are the same as those of `kvtwist.wire.amp.codec`. Property tests compare the two.

The rule: a reader here accepts only a box that is complete, valid, and has *exactly* this form.
Otherwise it returns ``None``. Then `kvtwist.wire.amp.boxes.BoxReader` and the general codec read
the box, and make the error if there is one.

In a box, each key and each value has its length before it, in two bytes. ``\\0\\0`` ends the box. A
value here takes one pair, so it has up to `kvtwist.wire.amp.boxes.VALUE_BYTES_MAX` bytes.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache
from struct import Struct
from typing import Any, Final, TypeAlias

from kvtwist.wire.amp.boxes import ANSWER, ASK, COMMAND, VALUE_BYTES_MAX
from kvtwist.wire.commands import RECENT, STALE, Get, Put, RaftMessages
from kvtwist.wire.request_id import REQUEST_ID_BYTES

PAIRS_MAX: Final = 7
"""The number of pairs in the longest of these boxes."""
CLUSTER_ID_BYTES: Final = 16

GET: Final[bytes] = Get.commandName
PUT: Final[bytes] = Put.commandName
RAFT: Final[bytes] = RaftMessages.commandName
ANSWERED: Final = frozenset((GET, PUT))
"""The commands whose answers `read_answer` reads."""

_DIGITS_MAX: Final = 18
"""A number with so few digits is always a valid `kvtwist.wire.amp.arguments.Natural`."""

Values: TypeAlias = dict[str, Any]
Request: TypeAlias = tuple[bytes, "bytes | None", Values, int, int]
"""The command's name, the tag, the arguments, the size, and the position after the box.

Arguments and size are the same as from `kvtwist.wire.amp.codec` and
`kvtwist.wire.amp.boxes.size_bytes`."""
Answer: TypeAlias = tuple[bytes, Values, int]
"""The tag, the values as `kvtwist.wire.amp.codec` reads them, and the position after the box."""


def _name(name: bytes) -> bytes:
    """The key of a pair, with its length before it."""
    return bytes((0, len(name))) + name


def _heads(name: bytes) -> list[bytes]:
    """The bytes before a short value, by its length. To look them up is faster than to make
    them."""
    return [_name(name) + bytes((0, size)) for size in range(256)]


ASK_HEADS: Final = _heads(ASK)
ANSWER_HEADS: Final = _heads(ANSWER)
_TIMEOUT_HEADS: Final = _heads(b"timeout_ms")
_VERSION_HEADS: Final = _heads(b"version")
_TTL_HEADS: Final = _heads(b"ttl_ms")
_GET: Final = _name(COMMAND) + _name(GET) + _name(b"key")
_PUT: Final = _name(COMMAND) + _name(PUT) + _name(b"key")
_VALUE: Final = _name(b"value")
_REQUEST_ID: Final = _name(b"request_id") + bytes((0, REQUEST_ID_BYTES))
_END: Final = b"\0\0"
_size: Final = Struct(">H").pack
_CONSISTENCY_AND_END: Final = {
    each: _name(b"consistency") + _name(b"%d" % each) + _END for each in (STALE, RECENT)
}
_CONSISTENCIES: Final = {pair: each for each, pair in _CONSISTENCY_AND_END.items()}
_CONSISTENCY_BYTES: Final = len(_CONSISTENCY_AND_END[STALE])
_RAFT: Final = _name(COMMAND) + _name(RAFT) + _name(b"cluster") + bytes((0, CLUSTER_ID_BYTES))
_MESSAGES: Final = _name(b"messages")
_CAN_LEAD: Final = _name(b"willing") + _name(b"True")
_CANNOT_LEAD: Final = _name(b"willing") + _name(b"False")
_SYNC_HISTORIES: Final = _name(b"lineages")

# The length of a short value is below 256. So its first byte is 0, and is compared with the name.
_ASK_SHORT: Final = _name(ASK) + b"\0"
_ANSWER_SHORT: Final = _name(ANSWER) + b"\0"
_VERSION_SHORT: Final = _name(b"version") + b"\0"
_TIMEOUT_SHORT: Final = _name(b"timeout_ms") + b"\0"
_TTL_SHORT: Final = _name(b"ttl_ms") + b"\0"

# The distance from the start of a pair to its value.
_TO_ASK_TAG: Final = len(_ASK_SHORT) + 1
_TO_ANSWER_TAG: Final = len(_ANSWER_SHORT) + 1
_TO_VERSION: Final = len(_VERSION_SHORT) + 1
_TO_TIMEOUT: Final = len(_TIMEOUT_SHORT) + 1
_TO_TTL: Final = len(_TTL_SHORT) + 1
_TO_KEY: Final = len(_GET) + 2
_TO_VALUE: Final = len(_VALUE) + 2
_TO_REQUEST_ID: Final = len(_REQUEST_ID)
_TO_CLUSTER: Final = len(_RAFT)
_TO_MESSAGES: Final = len(_MESSAGES) + 2
_TO_SYNC_HISTORIES: Final = len(_SYNC_HISTORIES) + 2
assert len(_GET) == len(_PUT)
_NAME_BYTES: Final = len(GET)


# -- the end that sends requests ------------------------------------------------------------------


def write_request(name: bytes, tag: bytes, arguments: Mapping[str, Any]) -> bytes | None:
    """The box of a request, or ``None`` if it does not have the frequent form."""
    if name not in ANSWERED:
        return None
    key, timeout_ms = arguments["key"], arguments.get("timeout_ms")
    if not timeout_ms or arguments.get("forwarded") or len(key) > VALUE_BYTES_MAX:
        return None
    pieces = [ASK_HEADS[len(tag)], tag, _GET, _size(len(key)), key]
    ttl_ms = None
    consistency = None
    if name == GET:
        consistency = arguments.get("consistency")
        if consistency not in (None, STALE, RECENT):
            return None
    else:
        value, request_id = arguments["value"], arguments.get("request_id")
        ttl_ms = arguments.get("ttl_ms")
        if len(value) > VALUE_BYTES_MAX:
            return None
        pieces[2] = _PUT
        pieces += (_VALUE, _size(len(value)), value)
        if request_id is not None:
            if len(request_id) != REQUEST_ID_BYTES:
                return None
            pieces += (_REQUEST_ID, request_id)
    pieces += (_timeout_pair(timeout_ms), _END)
    if ttl_ms is not None:
        pieces[-1] = _ttl_and_end(ttl_ms)
    elif consistency is not None:
        pieces[-1] = _CONSISTENCY_AND_END[consistency]
    return b"".join(pieces)


@lru_cache(16)  # first attempts have the same timeout
def _timeout_pair(timeout_ms: int) -> bytes:
    digits = b"%d" % timeout_ms
    return _TIMEOUT_HEADS[len(digits)] + digits


def read_answer(stream: bytes, at: int) -> Answer | None:
    """Read the answer to a `Get` or `Put` at position *at*."""
    value, ttl_ms = None, None
    try:
        tag_at = at + _TO_ANSWER_TAG
        tag_end = tag_at + stream[tag_at - 1]
        version_at = tag_end + _TO_VERSION
        version_end = value_end = version_at + stream[version_at - 1]
        if stream[version_end + 1]:  # another pair follows
            value_at = version_end + _TO_VALUE
            value_end = value_at + (stream[value_at - 2] << 8 | stream[value_at - 1])
            if stream[version_end : value_at - 2] != _VALUE:
                return None
            value = stream[value_at:value_end]
        end = value_end
        if stream[end] or stream[end + 1]:
            ttl = _read_ttl(stream, end)
            if ttl is None:
                return None
            ttl_ms, end = ttl
    except IndexError:  # the box is not complete, or has another form
        return None
    digits = stream[version_at:version_end]
    if (
        stream[at : tag_at - 1] != _ANSWER_SHORT
        or stream[tag_end : version_at - 1] != _VERSION_SHORT
        or not digits.isdigit()
        or len(digits) > _DIGITS_MAX
    ):
        return None
    answer: Values = {"version": int(digits), "value": value, "leader": None, "ttl_ms": ttl_ms}
    return stream[tag_at:tag_end], answer, end + 2


def _read_ttl(stream: bytes, at: int) -> tuple[int, int] | None:
    """Read the time to live in the last pair of a box. The pair begins at *at*.

    Returns the number and the position after it; ``None`` if the pair has another form.

    :raises IndexError: when the box is not complete.
    """
    digits_at = at + _TO_TTL
    digits_end = digits_at + stream[digits_at - 1]
    digits = stream[digits_at:digits_end]
    if (
        stream[digits_end]
        or stream[digits_end + 1]
        or stream[at : digits_at - 1] != _TTL_SHORT
        or not digits.isdigit()
        or len(digits) > _DIGITS_MAX
    ):
        return None
    return int(digits), digits_end


def _read_consistency(stream: bytes, at: int) -> tuple[int, int] | None:
    """The same for the ``consistency`` of a read."""
    end = at + _CONSISTENCY_BYTES
    consistency = _CONSISTENCIES.get(stream[at:end])
    return None if consistency is None else (consistency, end - 2)


# -- the end that answers -------------------------------------------------------------------------


def read_request(stream: bytes, at: int) -> Request | None:
    """Read the request at position *at*."""
    tag_at = at + _TO_ASK_TAG
    if stream[at : tag_at - 1] != _ASK_SHORT:
        return _read_messages(stream, at)
    value, request_id, last = None, None, None
    try:
        tag_end = tag_at + stream[tag_at - 1]
        key_at = tag_end + _TO_KEY
        key_end = value_end = key_at + (stream[key_at - 2] << 8 | stream[key_at - 1])
        command = stream[tag_end : key_at - 2]
        if command != _GET:
            value_at = key_end + _TO_VALUE
            if command != _PUT or stream[key_end : value_at - 2] != _VALUE:
                return None
            value_end = value_at + (stream[value_at - 2] << 8 | stream[value_at - 1])
            value = stream[value_at:value_end]
            request_id_at = value_end + _TO_REQUEST_ID
            if stream[value_end:request_id_at] == _REQUEST_ID:
                value_end = request_id_at + REQUEST_ID_BYTES
                request_id = stream[request_id_at:value_end]
        digits_at = value_end + _TO_TIMEOUT
        end = digits_end = digits_at + stream[digits_at - 1]
        if stream[end] or stream[end + 1]:
            pair = (_read_consistency if value is None else _read_ttl)(stream, end)
            if pair is None:
                return None
            last, end = pair
    except IndexError:  # the box is not complete, or has another form
        return None
    digits = stream[digits_at:digits_end]
    if (
        stream[value_end : digits_at - 1] != _TIMEOUT_SHORT
        or not digits.isdigit()
        or len(digits) > _DIGITS_MAX
    ):
        return None
    key, tag, end = stream[key_at:key_end], stream[tag_at:tag_end], end + 2
    arguments: Values = {"key": key, "timeout_ms": int(digits), "forwarded": None}
    size_bytes = len(tag) + _NAME_BYTES + len(key) + len(digits)
    if value is None:
        arguments["consistency"] = last
        return GET, tag, arguments, size_bytes + (last is not None), end
    arguments["value"], arguments["request_id"], arguments["ttl_ms"] = value, request_id, last
    size_bytes += len(value) + (0 if request_id is None else REQUEST_ID_BYTES)
    size_bytes += 0 if last is None else end - 2 - digits_end - _TO_TTL
    return PUT, tag, arguments, size_bytes, end


def _read_messages(stream: bytes, at: int) -> Request | None:
    cluster_at = at + _TO_CLUSTER
    cluster_end = cluster_at + CLUSTER_ID_BYTES
    messages_at = cluster_end + _TO_MESSAGES
    if (
        len(stream) < messages_at
        or stream[at:cluster_at] != _RAFT
        or stream[cluster_end : messages_at - 2] != _MESSAGES
    ):
        return None
    messages_end = messages_at + (stream[messages_at - 2] << 8 | stream[messages_at - 1])
    end = messages_end + len(_CAN_LEAD)
    can_lead = stream[messages_end:end] == _CAN_LEAD
    if not can_lead:
        end = messages_end + len(_CANNOT_LEAD)
        if stream[messages_end:end] != _CANNOT_LEAD:
            return None
    sync_histories, sync_histories_at = None, end + _TO_SYNC_HISTORIES
    if stream[end : sync_histories_at - 2] == _SYNC_HISTORIES and sync_histories_at <= len(stream):
        end = sync_histories_at + (
            stream[sync_histories_at - 2] << 8 | stream[sync_histories_at - 1]
        )
        sync_histories = stream[sync_histories_at:end]
    if stream[end : end + 2] != _END:
        return None
    messages = stream[messages_at:messages_end]
    arguments: Values = {
        "cluster": stream[cluster_at:cluster_end],
        "messages": messages,
        "willing": can_lead,
        "lineages": sync_histories,
        "room": None,
        "busy": None,
        "cleanup_room": None,
    }
    return RAFT, None, arguments, len(messages), end + 2


def put_answer(version: int) -> bytes:
    """The answer to a `Put`, without its beginning up to the tag."""
    digits = b"%d" % version
    return b"".join((_VERSION_HEADS[len(digits)], digits, _END))


def get_answer(version: int, value: bytes) -> bytes:
    """The answer to a `Get` with a value, without its beginning up to the tag."""
    digits, size = b"%d" % version, _size(len(value))
    return b"".join((_VERSION_HEADS[len(digits)], digits, _VALUE, size, value, _END))


def expiring_answer(version: int, value: bytes, ttl_ms: int) -> bytes:
    """The same for a key that expires."""
    return get_answer(version, value)[:-2] + _ttl_and_end(ttl_ms)


def _ttl_and_end(ttl_ms: int) -> bytes:
    """The last pair of a box with a time to live, and the end of the box."""
    digits = b"%d" % ttl_ms
    return b"".join((_TTL_HEADS[len(digits)], digits, _END))


NOT_FOUND: Final = put_answer(0)
"""The answer to a `Get` of a key that does not exist, without its beginning up to the tag."""
