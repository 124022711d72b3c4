"""Fuzzes what reads bytes from unauthenticated clients: the box reader, the codecs, a whole
connection.

    python -m tests.fuzz.wire [seconds]

Guided by coverage where atheris is installed (``pip install atheris``), else by random changes of
valid streams. Four things must hold for any bytes, cut into any chunks:

* the reader gives the same boxes as a naive second reader, or `FramingError` where that one does;
* what it holds is no more than its limits and the chunk;
* a connection of a node answers, or drops itself, and raises nothing;
* what Raft messages are read from is refused, or is exactly what these messages are written as.
"""

from __future__ import annotations

import random
import sys
import time
from collections.abc import Iterator
from typing import Any
from zlib import crc32

from twisted.internet.testing import StringTransport
from twisted.logger import ILogObserver, LogLevel, globalLogPublisher
from zope.interface import implementer

from kvtwist.core.raft import Configuration, Entry, EntryKind, SnapshotMetadata
from kvtwist.core.raft.messages import AppendRequest, AppendResponse, Heartbeat, InstallSnapshot
from kvtwist.core.state import operations
from kvtwist.core.state.commands import VersionCondition, encode
from kvtwist.core.state.steps import Resolve
from kvtwist.errors import MalformedRequest
from kvtwist.wire.amp.boxes import (
    COMMAND,
    BoxLimits,
    BoxReader,
    FramingError,
    OversizedBox,
    write_box,
)
from kvtwist.wire.amp.codec import codec_of
from kvtwist.wire.codecs.raft_codec import read_messages, write_messages
from kvtwist.wire.commands import COMMANDS, Get, Put, RaftMessages
from tests.cluster import MemoryCluster
from tests.wire.boxes import request_box

_SNAPSHOT = SnapshotMetadata(7, 3, Configuration((1, 2), (3,)), b"state")
_ENTRIES = (Entry(7, 3, data=b"d" * 20), Entry(8, 4, EntryKind.NOOP))
(RAFT,) = write_messages(
    [
        (2, Heartbeat(1, 2, 4, 6)),
        (3, AppendRequest(1, 2, 4, 6, 3, _ENTRIES, 6)),
        (4, InstallSnapshot(1, 2, 4, _SNAPSHOT)),
        (5, AppendResponse(2, 1, 4, 8)),
    ]
)
LIMITS = BoxLimits(box_bytes_max=4096, box_pairs_max=32)
SECONDS_DEFAULT = 600.0


def naive_boxes(data: bytes) -> tuple[list[dict[bytes, bytes]], bool]:
    """The boxes in *data*, and whether the format is wrong after them."""
    boxes: list[dict[bytes, bytes]] = []
    box: dict[bytes, bytes] = {}
    while len(data) >= 2:
        size = int.from_bytes(data[:2], "big")
        if size > 255:
            return boxes, True
        if size == 0:
            boxes.append(box)
            box, data = {}, data[2:]
            continue
        key, rest = data[2 : 2 + size], data[2 + size :]
        length = int.from_bytes(rest[:2], "big")
        if len(key) < size or len(rest) < 2 + length:
            break
        box[key] = rest[2 : 2 + length]
        data = rest[2 + length :]
    return boxes, False


def check_reader(data: bytes, cuts: list[int]) -> None:
    """Compare the reader with the naive one."""
    reader = BoxReader(LIMITS)
    boxes: list[dict[bytes, bytes]] = []
    broken = False
    try:
        for start, end in zip([0, *cuts], [*cuts, len(data)], strict=True):
            boxes += reader.feed(data[start:end])
    except FramingError:
        broken = True
    expected, expected_broken = naive_boxes(data)
    assert broken == expected_broken, (data, cuts)
    if not broken:
        assert len(boxes) == len(expected), (data, cuts)
    for seen, wanted in zip(boxes, expected, strict=False):
        if isinstance(seen, OversizedBox):
            assert seen.items() <= wanted.items()
            assert len(seen) <= 6
        else:
            assert seen == wanted, (data, cuts)


def check_messages(payload: bytes) -> None:
    """Read Raft messages as they are, and with a correct checksum."""
    for data in (payload, crc32(payload[4:]).to_bytes(4, "big") + payload[4:]):
        try:
            messages = read_messages(data)
        except MalformedRequest:
            continue
        assert b"".join(write_messages(messages)) == data, data


@implementer(ILogObserver)
class _BugObserver:
    """Collects critical log events. The log has one for each bug in a responder."""

    def __init__(self, bugs: list[Any]) -> None:
        self._bugs = bugs

    def __call__(self, event: dict[str, Any]) -> None:
        if event["log_level"] is LogLevel.critical:
            self._bugs.append(event)


class FuzzedNode:
    """A node of a cluster of one, in memory; each input goes to a connection of its own."""

    def __init__(self) -> None:
        cluster = MemoryCluster(1)
        cluster.found()
        self.network = cluster.network
        self.server = cluster.nodes[1].server
        self.bugs: list[Any] = []
        globalLogPublisher.addObserver(_BugObserver(self.bugs))

    def check(self, data: bytes, cuts: list[int]) -> None:
        """Raise an error if there was an exception or a bug in the log."""
        connection = self.server.buildProtocol(None)
        assert connection is not None
        transport = StringTransport()
        connection.makeConnection(transport)
        for start, end in zip([0, *cuts], [*cuts, len(data)], strict=True):
            if transport.disconnecting or transport.disconnected:
                break
            connection.dataReceived(data[start:end])
            transport.clear()
        connection.connectionLost()
        self.network.run(1.0)
        assert not self.bugs, (data, cuts, self.bugs)


def valid_streams(rng: random.Random) -> Iterator[bytes]:
    """Requests that make sense, to start from."""
    values: dict[str, Any] = {
        "key": b"k", "value": b"v" * 40, "version": 3, "timeout_ms": 1000, "forwarded": False,
        "keys": [b"a", b"b"], "values": [b"1", b"2"], "version_min": 1, "version_max": 1,
        "cluster_id": "", "name": "n", "identity": "i", "address": ":1", "zone": "",
        "started_ms": 1, "features": ["x"], "trace": b"t", "keyspace": 0, "after": 0,
        "partition": 0, "backup": 1, "key_count": 1, "number": 0, "last": True,
        "cluster": b"c" * 16, "messages": RAFT, "willing": True, "epoch": 1,
        "first": 2, "count": 5, "transfer": 1,
        "delta": -3, "idle_ms": 1000, "request_id": bytes(32), "request_ids": bytes(64),
        "group": 2, "sender": 1, "to": 2, "term": 3, "index": 9, "snapshot_term": 2,
        "configuration": Configuration((1, 2, 3)).encode(),
        "reached": (2, 1), "voters": (2, 1), "stopped": (2, 3), "liveness": b"",
        "change": "remove", "subjects": ["n"], "ttl_ms": 1000,
        "watched": (0,), "revisions": (0,), "prefix": b"k",
        "conditions": (VersionCondition(b"k", 3),), "operations": (operations.Put(b"k", b"v"),),
        "entry": encode(Resolve(1, 1, 2, 3)), "numbers": (0,), "paused": False, "pin": 1,
        "confirmed": True, "member": "node-1", "tag": b"1", "wanted": 1,
        "times": (0,), "starts": [b"a"], "ends": [b"l"], "hold": 1, "bytes_max": 999,
        "separator": b"/", "passes_locks": False, "takes_turns": True, "limit": 5,
        "piece": write_box({COMMAND: b"Get", b"key": b"k"}),
    }  # fmt: skip
    frequent = {name: values[name] for name in ("key", "value", "timeout_ms")}
    told = {name: values[name] for name in ("cluster", "messages", "willing")}
    while True:
        kind, count = rng.randrange(5), rng.randint(1, 4)
        if kind == 0:
            yield bytes(codec_of(RaftMessages).one_way_request(told)) * count
            continue
        if kind < 3:
            commands, said = rng.choices(COMMANDS, k=count), values
        else:
            commands, said = rng.choices((Get, Put), k=count), frequent
        yield b"".join(request_box(each, b"1", said) for each in commands)


def changed(data: bytes, rng: random.Random) -> bytes:
    """*data* with some bytes changed, removed, repeated or added."""
    changing = bytearray(data)
    for _ in range(rng.randint(0, 6)):
        at = rng.randrange(len(changing) + 1)
        kind = rng.randrange(4)
        if kind == 0 and at < len(changing):
            changing[at] = rng.choice((0, 1, 255, rng.randrange(256)))
        elif kind == 1:
            del changing[at : at + rng.randint(1, 8)]
        elif kind == 2:
            changing[at:at] = changing[at : at + rng.randint(1, 64)]
        else:
            extra = write_box({bytes([rng.randrange(1, 256)]): rng.randbytes(rng.randrange(99))})
            changing[at:at] = extra
    return bytes(changing)


def cuts_in(data: bytes, rng: random.Random) -> list[int]:
    """Positions at which the stream is cut into chunks."""
    return sorted(rng.randrange(len(data) + 1) for _ in range(rng.randint(0, 8)))


def run_random(seconds: float, seed: int, inputs_max: float = float("inf")) -> int:
    """Try random inputs for *seconds*, or a given number of them. Returns how many."""
    rng = random.Random(seed)
    node = FuzzedNode()
    streams = valid_streams(rng)
    end = time.monotonic() + seconds
    inputs = 0
    while time.monotonic() < end and inputs < inputs_max:
        data = changed(next(streams), rng) if rng.random() < 0.9 else rng.randbytes(200)
        cuts = cuts_in(data, rng)
        check_reader(data, cuts)
        check_messages(changed(RAFT, rng))
        node.check(data, cuts)
        inputs += 1
    return inputs


def run_guided(seconds: float) -> None:
    """Try inputs that are guided by coverage. At the end, atheris ends the process."""
    import atheris  # type: ignore[import-untyped, import-not-found, unused-ignore]

    node = FuzzedNode()

    def one(raw: bytes) -> None:
        rng = random.Random(len(raw))
        cuts = cuts_in(raw, rng)
        check_reader(raw, cuts)
        check_messages(raw)
        node.check(raw, cuts)

    atheris.instrument_all()
    atheris.Setup([sys.argv[0], f"-max_total_time={int(seconds)}", "-max_len=4096"], one)
    atheris.Fuzz()


def main() -> None:
    seconds = float(sys.argv[1]) if len(sys.argv) > 1 else SECONDS_DEFAULT
    try:
        import atheris  # type: ignore[import-untyped, import-not-found, unused-ignore] # noqa: F401
    except ImportError:
        seed = int(time.time())
        print(f"no atheris here: random changes for {seconds:g} s, seed {seed}")
        print(f"{run_random(seconds, seed):,} inputs, none escaped")
    else:
        run_guided(seconds)


if __name__ == "__main__":
    main()
