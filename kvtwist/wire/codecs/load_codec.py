"""The answer to `kvtwist.wire.commands.SampleLoad`: three lists in JSON.

Each row has the fields of its subject, then requests, bytes in and bytes out. Keys are in
hexadecimal digits.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from kvtwist.core.status.busiest import Load
from kvtwist.wire.amp.codec import Values

KEY_BYTES_MAX: Final = 128
"""A longer key is cut after one more byte, which shows that it was longer."""


class Caller(NamedTuple):
    """All connections from one host with the same certificate and library.

    :ivar name: such as "client web". It is empty without a certificate, like *serial*.
    :ivar serial: of the certificate, in hexadecimal digits.
    :ivar end_seconds: when the certificate expires, since 1970; or 0.
    :ivar library: as in its `Hello`; empty if it has named none.
    """

    name: str
    serial: str
    end_seconds: int
    address: str
    library: str


class Sample(NamedTuple):
    """What a node has counted.

    :ivar connections: of each caller, at the end. Idle ones are among *callers*, too.
    :ivar keys: by kind and key. The kind is "key", or "scan" or "watch" with a prefix.
    """

    seconds: float
    total: Load
    callers: Mapping[Caller, Load]
    connections: Mapping[Caller, int]
    keys: Mapping[tuple[str, bytes], Load]
    partitions: Mapping[int, Load]


def write_sample(sample: Sample) -> Values:
    connections = sample.connections
    return {
        "elapsed_ms": round(sample.seconds * 1000),
        "sums": [*sample.total],
        "by_caller": _write(
            (*each, connections.get(each, 0), *load) for each, load in sample.callers.items()
        ),
        "by_key": _write((kind, key.hex(), *load) for (kind, key), load in sample.keys.items()),
        "by_partition": _write((number, *load) for number, load in sample.partitions.items()),
    }


def read_sample(answer: Values) -> Sample:
    """:raises ValueError: when a node with a bug has written it."""
    try:
        callers = _read(answer["by_caller"], (str, str, int, str, str, int))
        keys = _read(answer["by_key"], (str, str))
        return Sample(
            answer["elapsed_ms"] / 1000,
            Load(*answer["sums"]),
            {Caller(*row[:5]): load for row, load in callers},
            {Caller(*row[:5]): row[5] for row, _ in callers},
            {(kind, bytes.fromhex(key)): load for (kind, key), load in keys},
            {number: load for (number,), load in _read(answer["by_partition"], (int,))},
        )
    except (TypeError, ValueError, RecursionError) as error:
        raise ValueError(f"its answer cannot be read: {error}") from error


def _write(rows: Iterable[Sequence[object]]) -> bytes:
    return json.dumps([*rows], separators=(",", ":")).encode()


def _read(data: bytes, types: Sequence[type]) -> list[tuple[list[Any], Load]]:
    rows = json.loads(data)
    if any([*map(type, row)] != [*types, int, int, int] for row in rows):
        raise ValueError("a value has the wrong type")
    return [(row[:-3], Load(*row[-3:])) for row in rows]
