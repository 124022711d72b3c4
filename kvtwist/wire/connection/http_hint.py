"""The answer to ``curl`` or a browser at a node's AMP port."""

from __future__ import annotations

from typing import Final

_METHODS: Final = (b"GET ", b"HEAD ", b"POST ", b"PUT ", b"DELETE ", b"PATCH ", b"OPTIONS ")
_TEXT: Final = (
    b"This port of kvtwist speaks AMP, not HTTP: use kvcli or a client.\n"
    b"The dashboard, /health/ready and /metrics are at the node's --http address.\n"
)
_HEAD: Final = (
    b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nConnection: close\r\n"
    b"Content-Length: %d\r\n\r\n" % len(_TEXT)
)


def http_hint(first: bytes) -> bytes:
    """The response if the *first* bytes of a connection are an HTTP request; otherwise empty."""
    if not first.startswith(_METHODS):
        return b""
    return _HEAD if first.startswith(b"HEAD ") else _HEAD + _TEXT
