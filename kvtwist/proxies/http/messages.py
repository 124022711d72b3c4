"""What the server and the API exchange."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, NamedTuple

JSON: Final = b"application/json"
TEXT: Final = b"text/plain; charset=utf-8"


class Request(NamedTuple):
    """A complete request of a client that may use the proxy.

    :ivar path: percent-decoded, also ``%2F``.
    :ivar query: the first value of each name, which is empty for ``?name``.
    :ivar headers: by name in lower case.
    """

    method: bytes
    path: bytes
    query: Mapping[str, str]
    body: bytes = b""
    headers: Mapping[bytes, bytes] = {}


class Response(NamedTuple):
    """:ivar body: many responses may share one."""

    status: int
    body: bytes
    content_type: bytes = JSON
    headers: tuple[tuple[bytes, bytes], ...] = ()
