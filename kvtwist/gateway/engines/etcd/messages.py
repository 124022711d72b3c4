"""The JSON of etcd's gateway: bytes are in base64, 64-bit numbers are strings, and zeros and empty
lists are left out."""

from __future__ import annotations

from binascii import a2b_base64, b2a_base64
from typing import Any, Final, TypeAlias

Body: TypeAlias = dict[str, Any]

EPOCHS: Final = b"kvtwist/etcd/epoch/"
BEATS: Final = b"kvtwist/etcd/beat/"
PULSE: Final = b"kvtwist/etcd/pulse"
DUE: Final = b"kvtwist/etcd/due/"
EXPIRY: Final = b"kvtwist/etcd/expiry"
OWN_END: Final = b"kvtwist/etcd0"


def text(data: bytes) -> str:
    return b2a_base64(data, newline=False).decode()


def span(start: bytes, end: bytes, **options: Any) -> Body:
    return {"key": text(start), "range_end": text(end), **options}


def folder(prefix: bytes, **options: Any) -> Body:
    """The keys with a prefix that ends in a slash."""
    return span(prefix, prefix[:-1] + b"0", **options)


def compare(key: bytes, target: str, result: str, **value: str) -> Body:
    return {"key": text(key), "target": target, "result": result, **value}


def put(key: bytes, value: bytes, lease: int = 0) -> Body:
    return {"request_put": {"key": text(key), "value": text(value), "lease": str(lease)}}


def key_of(found: Body) -> bytes:
    return a2b_base64(found["key"])


def value_of(found: Body) -> bytes:
    return a2b_base64(found.get("value", ""))


def revision_of(answer: Body) -> int:
    return int(answer["header"]["revision"])
