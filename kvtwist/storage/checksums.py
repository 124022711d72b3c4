"""Checksums around everything that kvtwist writes into its database.

RocksDB checks its own blocks and its log. These checksums also cover the way between kvtwist and
RocksDB. They include the key, so a value under a wrong key is noticed too.

A frame is: format (1 byte), CRC-32 of key and payload (4 bytes, big-endian), length of the payload
(4 bytes), payload.
"""

from __future__ import annotations

import struct
from typing import Final
from zlib import crc32

from kvtwist.errors import StoreDamaged

FRAME_FORMAT: Final = 1
_HEAD: Final = struct.Struct(">BII")
HEAD_BYTES: Final = _HEAD.size
_checksum: Final = crc32  # faster: compiled code looks up imported names at each use
PAYLOAD_BYTES_MAX: Final = (1 << 32) - 1


def encode_frame(key: bytes, payload: bytes) -> bytes:
    """Return *payload* in a frame. It can only be read under the same *key*."""
    return _HEAD.pack(FRAME_FORMAT, _checksum(payload, _checksum(key)), len(payload)) + payload


def decode_frame(key: bytes, frame: bytes) -> bytes:
    """Return the payload of a frame that was read under *key*.

    :raises StoreDamaged: key or frame is damaged. Do not use the payload (S3).
    """
    if len(frame) < HEAD_BYTES:
        raise StoreDamaged(f"the record {_shown(key)} is cut off: the disk has damaged it")
    form, checksum, length = _HEAD.unpack_from(frame)
    payload = frame[HEAD_BYTES:]
    if (
        form != FRAME_FORMAT
        or length != len(payload)
        or checksum != _checksum(payload, _checksum(key))
    ):
        raise StoreDamaged(
            f"the record {_shown(key)} has a wrong checksum: the disk has damaged it"
        )
    return payload


def _shown(key: bytes) -> str:
    return key[:40].hex()
