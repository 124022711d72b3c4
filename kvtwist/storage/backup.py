"""The file format of a backup: `BackupWriter` writes it, `BackupReader` reads and verifies it.

``docs/internals/formats.md`` has the format. It never changes while `FORMAT` stays the same::

    file  =  magic  format  h  c?  (p  d*  e)*  t
    piece =  kind (1 byte), CRC-32 of kind, length and payload (4), length (4), payload

* *h* is the header, as JSON.
* *c* has revocations and settings (`kvtwist.core.cluster.policy`), if *h* has no room for them.
* *p* begins a partition. Each *d* has a part of its stream (`kvtwist.core.state.snapshot`). *e*
  ends the partition.
* *t* is the last piece. It has counts, and a digest of everything before it.

The digest also identifies the backup: founders compare it (S6).
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from dataclasses import asdict, astuple, dataclass, replace
from hashlib import blake2b
from struct import Struct
from typing import Protocol
from zlib import crc32

from kvtwist.core.cluster.policy import Policy
from kvtwist.core.cluster.topology import ClusterSettings
from kvtwist.errors import ConfigurationError, StoreDamaged

FORMAT = 2
POLICY_FORMAT = 3
"""Only for a file with the piece *c*."""
OLD_FORMAT = 1
"""It differs only in the streams of the partitions (`kvtwist.storage.offline.legacy.records`)."""
PIECE_BYTES_MAX = 1 << 20
HEADER_BYTES_MAX = 4096

_MAGIC = b"kvtwist backup\n"
_HEAD = Struct(">cII")
_PARTITION = Struct(">IQ")
_END = Struct(">Q")
_TRAILER = Struct(">IQ32s")
_HEADER, _BEGIN, _DATA, _END_PARTITION, _LAST = b"h", b"p", b"d", b"e", b"t"
_POLICY = b"c"
_POLICY_MARK = " policy="
"""The policy is the end of ``software``."""
_CHECKSUM_BYTES = 32


@dataclass(frozen=True, slots=True)
class BackupHeader:
    """The description of a backup.

    :ivar cluster_id: the cluster that was backed up.
    :ivar replicas: a restored cluster may have another number, and another ``tokens_per_member``.
    :ivar created_ms: when the backup began, by the wall clock, in ms since 1970.
    :ivar software: the kvtwist version that wrote it.
    :ivar policy: ``None`` if the backup does not say.
    """

    cluster_id: str
    partitions: int
    replicas: int
    tokens_per_member: int
    created_ms: int
    software: str
    policy: Policy | None = None

    def settings(self) -> ClusterSettings:
        """Return the cluster's settings.

        :raises ConfigurationError: the settings are invalid.
        """
        return ClusterSettings(self.partitions, self.replicas, self.tokens_per_member, durable=True)


class Writable(Protocol):
    """The part of a binary file's interface that `BackupWriter` needs."""

    def write(self, data: bytes, /) -> object: ...

    def seek(self, place: int, /) -> object: ...

    def truncate(self) -> object: ...


class BackupWriter:
    """Writes a backup: first the header, then all partitions in order from 0, then `finish`.

    :param stream: at its start.

    :ivar stream_bytes: the size of all partitions so far.
    :ivar written_bytes: all that was written so far.
    """

    def __init__(self, stream: Writable, header: BackupHeader) -> None:
        self.stream_bytes = self.written_bytes = 0
        self._stream = stream
        self._header = header
        self._digest = _digest()
        self._partitions = 0
        self._check = _StreamCheck()
        fields, policy = asdict(header), header.policy
        del fields["policy"]
        if policy:
            longer = fields | {
                "software": header.software + _POLICY_MARK + policy.encode().decode()
            }
            if len(json.dumps(longer)) <= HEADER_BYTES_MAX:
                fields, policy = longer, None
        self.format = POLICY_FORMAT if policy else FORMAT
        self._write(_MAGIC + bytes((self.format,)))
        self._piece(_HEADER, json.dumps(fields, sort_keys=True).encode())
        if policy:
            self._piece(_POLICY, policy.encode())
        self._complete = self.written_bytes, self._digest.copy()

    def begin(self, number: int, applied_index: int) -> None:
        assert number == self._partitions, (number, self._partitions)
        self._check = _StreamCheck()
        self._piece(_BEGIN, _PARTITION.pack(number, applied_index))

    def add(self, chunk: bytes) -> None:
        self._check.feed(chunk)
        for at in range(0, len(chunk), PIECE_BYTES_MAX):
            self._piece(_DATA, chunk[at : at + PIECE_BYTES_MAX])

    def end(self) -> None:
        """End a partition.

        :raises StoreDamaged: its stream is incomplete.
        """
        if not self._check.is_complete:
            raise StoreDamaged(f"the stream of partition {self._partitions} is cut off or damaged")
        self._piece(_END_PARTITION, _END.pack(self._check.stream_bytes))
        self.stream_bytes += self._check.stream_bytes
        self._partitions += 1
        self._complete = self.written_bytes, self._digest.copy()

    def take_back(self) -> None:
        """Remove the partition that has not ended, so that it can begin again."""
        place, digest = self._complete
        self._stream.seek(place)
        self._stream.truncate()
        self.written_bytes, self._digest = place, digest.copy()

    def write(self, number: int, applied_index: int, chunks: Iterable[bytes]) -> None:
        """Write a whole partition.

        If *chunks* raises an error, the backup has nothing of this partition. So the caller can
        write it again from another disk.
        """
        try:
            self.begin(number, applied_index)
            for chunk in chunks:
                self.add(chunk)
            self.end()
        except Exception:
            self.take_back()
            raise

    def finish(self) -> str:
        """End the backup after its last partition. Return the digest, in hexadecimal."""
        assert self._partitions == self._header.partitions, self._partitions
        digest = self._digest.digest()
        self._piece(_LAST, _TRAILER.pack(self._partitions, self.stream_bytes, digest))
        return digest.hex()

    def _piece(self, kind: bytes, payload: bytes) -> None:
        self._write(_HEAD.pack(kind, _crc(kind, payload), len(payload)) + payload)

    def _write(self, data: bytes) -> None:
        self._digest.update(data)
        self._stream.write(data)
        self.written_bytes += len(data)


class Readable(Protocol):
    """The part of a binary file's interface that `BackupReader` needs."""

    def read(self, count: int, /) -> bytes:
        """Return the next *count* bytes, and fewer only at the end of the file."""


class BackupReader:
    """Reads and verifies a backup.

    :raises ConfigurationError: the file is not a backup, or has another format.
    :raises StoreDamaged: the file is damaged. All methods can raise this.

    :ivar digest: empty until everything was read.
    """

    def __init__(self, stream: Readable) -> None:
        self.digest = ""
        self._stream = stream
        self._stream_bytes = 0
        self._hash = _digest()
        start = stream.read(len(_MAGIC) + 1)
        if not start or not _MAGIC.startswith(start[: len(_MAGIC)]):
            what = "not a kvtwist backup; unpack a compressed one first" if start else "empty"
            raise ConfigurationError(f"this file is {what}")
        self._hash.update(start)
        start += self._read(len(_MAGIC) + 1 - len(start))
        self.format = start[-1]
        if self.format not in (OLD_FORMAT, FORMAT, POLICY_FORMAT):
            which = "a later kvtwist" if start[-1] > FORMAT else "the kvtwist that made it"
            raise ConfigurationError(
                f"this backup has format {start[-1]}; this release knows {POLICY_FORMAT}: "
                f"use {which}"
            )
        self.header = _header(self._expect(_HEADER))
        if self.format == POLICY_FORMAT:
            self.header = replace(self.header, policy=Policy.decode(self._expect(_POLICY)))

    def partitions(self) -> Iterator[tuple[int, int, Iterator[bytes]]]:
        """Yield the number, the applied index and the stream of each partition. Read each stream
        before you ask for the next one. The data is verified only when this iterator ends."""
        for number in range(self.header.partitions):
            begun = self._unpack(_PARTITION, self._expect(_BEGIN))
            if begun[0] != number:
                raise StoreDamaged(f"the backup has partition {begun[0]} in the place of {number}")
            yield number, begun[1], self._chunks(number)
        digest = self._hash.digest()
        if self._expect(_LAST) != _TRAILER.pack(self.header.partitions, self._stream_bytes, digest):
            raise StoreDamaged("the digest of the backup does not match its content")
        if self._stream.read(1):
            raise StoreDamaged("the backup has more data after its end")
        self.digest = digest.hex()

    def _chunks(self, number: int) -> Iterator[bytes]:
        stream_bytes = 0
        while True:
            kind, payload = self._next()
            if kind == _DATA:
                stream_bytes += len(payload)
                yield payload
            elif kind == _END_PARTITION and self._unpack(_END, payload) == (stream_bytes,):
                self._stream_bytes += stream_bytes
                return
            else:
                raise StoreDamaged(f"the stream of partition {number} is cut off")

    def _expect(self, kind: bytes) -> bytes:
        found, payload = self._next()
        if found != kind:
            raise StoreDamaged(f"the backup has a piece {found!r} in the place of {kind!r}")
        return payload

    def _next(self) -> tuple[bytes, bytes]:
        kind, checksum, length = _HEAD.unpack(self._read(_HEAD.size))
        if length > PIECE_BYTES_MAX:
            raise StoreDamaged(f"the backup has a piece of {length:,} bytes: it is damaged")
        payload = self._read(length)
        if checksum != _crc(kind, payload):
            raise StoreDamaged("a piece of the backup has a wrong checksum: it is damaged")
        return kind, payload

    def _read(self, count: int) -> bytes:
        data = self._stream.read(count)
        if len(data) != count:
            raise StoreDamaged("the backup is cut off")
        self._hash.update(data)
        return data

    @staticmethod
    def _unpack(form: Struct, payload: bytes) -> tuple[int, ...]:
        if len(payload) != form.size:
            raise StoreDamaged("a piece of the backup has the wrong length")
        return form.unpack(payload)


class _StreamCheck:
    """Verifies the stream of a partition, which ends in its own checksum.

    :ivar stream_bytes: the length of the stream so far.
    """

    def __init__(self) -> None:
        self.stream_bytes = 0
        self._hash = _digest()
        self._tail = b""

    def feed(self, chunk: bytes) -> None:
        self.stream_bytes += len(chunk)
        if len(chunk) < _CHECKSUM_BYTES:
            chunk = self._tail + chunk
        else:
            self._hash.update(self._tail)
        self._hash.update(memoryview(chunk)[:-_CHECKSUM_BYTES])
        self._tail = chunk[-_CHECKSUM_BYTES:]

    @property
    def is_complete(self) -> bool:
        """Whether all data so far is one whole stream."""
        return self._tail == self._hash.digest()


def _header(payload: bytes) -> BackupHeader:
    try:
        if len(payload) > HEADER_BYTES_MAX:
            raise ValueError(f"it has {len(payload):,} bytes")
        header = BackupHeader(**json.loads(payload), policy=None)
        if [type(value) for value in astuple(header)[:-1]] != [str, int, int, int, int, str]:
            raise TypeError("a value has the wrong type")
        header.settings()
    except (ValueError, TypeError, RecursionError, ConfigurationError) as error:
        raise StoreDamaged(f"the header of the backup is invalid: {error}") from error
    software, mark, text = header.software.partition(_POLICY_MARK)
    policy = Policy.decode(text.encode(errors="replace")) if mark else None
    return replace(header, software=software, policy=policy)


def _crc(kind: bytes, payload: bytes) -> int:
    return crc32(payload, crc32(kind + len(payload).to_bytes(4, "big")))


def _digest() -> blake2b:
    return blake2b(digest_size=_CHECKSUM_BYTES)
