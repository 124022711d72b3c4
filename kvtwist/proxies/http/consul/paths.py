"""Consul's redirect from a path such as ``a//b`` to the clean one. This is pure."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from posixpath import normpath
from typing import Final
from urllib.parse import quote

from kvtwist.proxies.http.messages import TEXT, Response

_UNESCAPED: Final = "/$,:=@"


def cleaned(path: bytes, folders: Collection[bytes]) -> bytes:
    """Without empty, ``.`` and ``..`` segments.

    :param folders: the paths that get their final slash if it is missing.
    """
    if b"//" in path or b"/." in path:
        clean = normpath(b"/" + path.lstrip(b"/"))
        path = clean.rstrip(b"/") + b"/" if path.endswith(b"/") else clean
    return path + b"/" if path + b"/" in folders else path


def redirect(path: bytes, query: Mapping[str, str]) -> Response:
    location = quote(path, _UNESCAPED + "&+;")
    if query:
        location += "?" + "&".join(
            quote(name, "") + (value and "=" + quote(value, _UNESCAPED))
            for name, value in query.items()
        )
    return Response(301, b"Moved Permanently\n", TEXT, ((b"Location", location.encode()),))
