"""Bytes in, requests out: Twisted's HTTP parser without a socket or a clock.

Twisted's own requests are not used. They spool bodies to disk, parse them as forms, drop a
``?name`` without a value, and split a query at semicolons.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, Final, NoReturn
from urllib.parse import unquote_plus, unquote_to_bytes

from twisted.web.http import HTTPChannel

from kvtwist.proxies.http.responses import CLOSE, KEEP_ALIVE, Refused

HEAD_BYTES_MAX: Final = 16 << 10
HEADERS_MAX: Final = 64
PARAMETERS_MAX: Final = 32

_TLS_HANDSHAKE: Final = b"\x16\x03"
_ABSOLUTE_FORM: Final = re.compile(rb"https?://([^/?]*)/?(.*)", re.IGNORECASE)
_MALFORMED: Final = (
    f"this is not HTTP/1.1, or it has over {HEAD_BYTES_MAX >> 10} KiB or {HEADERS_MAX} lines of "
    "headers. Percent-encode spaces and non-ASCII characters in a URL"
)


class Headers(dict[bytes, bytes]):
    """By name in lower case. Repeated ones are joined by commas."""

    def addRawHeader(self, name: bytes, value: bytes) -> None:
        name = name.lower()
        self[name] = b"%b,%b" % (self[name], value) if name in self else value


class Incoming:
    """A request while it arrives. `HTTPChannel` calls the methods.

    :ivar connection: the header that tells the client whether the connection stays open.
    :ivar announced_bytes: its ``Content-Length``, or 0.
    """

    method: bytes
    path: bytes
    query: dict[str, str]
    connection: bytes
    announced_bytes: int
    body_bytes_max: int
    is_complete = False

    def __init__(self, *_: object) -> None:
        self.headers = self.requestHeaders = Headers()
        self.body = bytearray()

    def check_size(self, body_bytes: int) -> None:
        if body_bytes > self.body_bytes_max:
            raise Refused(
                413, f"the request body is too large: the limit is {self.body_bytes_max} bytes"
            )

    def handleContentChunk(self, data: bytes) -> None:
        self.check_size(len(self.body) + len(data))
        self.body += data

    def requestReceived(self, *_: bytes) -> None:
        self.is_complete = True


class _NoTransport:
    """`HTTPChannel` reports bad input only by answering it."""

    disconnecting = False

    def write(self, data: bytes = b"") -> NoReturn:
        raise Refused(400, _MALFORMED)

    def loseConnection(self) -> NoReturn:
        self.write()


class Parser(HTTPChannel):
    """:param admit: gets a request before its body. It returns the most bytes that the body may
        have, or raises `Refused`.
    :param invite: called if the client waits for ``100 Continue``.
    """

    requestFactory: Any = Incoming
    maxHeaders = HEADERS_MAX
    totalHeadersSize = MAX_LENGTH = HEAD_BYTES_MAX

    def __init__(self, admit: Callable[[Incoming], int], invite: Callable[[], None]) -> None:
        super().__init__()
        self._admit = admit
        self._invite = invite
        self._rest = self._request_line = b""
        transport: Any = _NoTransport()
        self.makeConnection(transport)

    def feed(self, data: bytes) -> tuple[Incoming | None, bytes]:
        """The request that *data* completes, if any, and the bytes after it.

        :raises Refused: then the parser is of no further use.
        """
        if data.startswith(_TLS_HANDSHAKE) and not self.requests:  # it may never end a line
            raise Refused(400, "this proxy has no --tls-cert: use http://")
        try:
            self.dataReceived(data)
        except ValueError:  # a length with thousands of digits
            raise Refused(400, _MALFORMED) from None
        if not (self.requests and self.requests[0].is_complete):
            return None, b""
        self.requestDone(request := self.requests[0])
        rest, self._rest = self._rest, b""
        return request, rest

    def discard(self) -> None:
        """Free a partial request now. Its decoder is in a reference cycle with the parser."""
        self._transferDecoder = None
        for request in self.requests:  # in case Twisted renames that private attribute
            request.body.clear()

    def lineReceived(self, line: bytes) -> None:
        """Keep the request line, whose parts Twisted checks, but reveals only after the body."""
        if not self.requests:
            self._request_line = line
        super().lineReceived(line)

    def setLineMode(self, extra: bytes = b"") -> None:
        """Twisted would go on with the next request at once."""
        self._rest = extra
        super().setLineMode()

    def allHeadersReceived(self) -> None:
        method, target, version = self._request_line.split()
        request, is_old = self.requests[0], version == b"HTTP/1.0"
        request.method, request.announced_bytes = method, self.length or 0
        if not target.startswith(b"/") and (found := _ABSOLUTE_FORM.fullmatch(target)):
            if not found[1] or b"@" in found[1]:
                raise Refused(400, "the URL must have a host, and no user name")
            request.headers[b"host"], target = found[1], b"/" + found[2]  # RFC 9112, 3.2.2
        request.path, request.query = parse_target(target)
        wish = request.headers.get(b"connection", b"").lower()
        if is_old:
            request.connection = (
                KEEP_ALIVE if wish == b"keep-alive" and self.length is not None else CLOSE
            )
        else:
            request.connection = CLOSE if b"close" in wish else b""
        request.body_bytes_max = self._admit(request)
        if self.length != 0:
            request.check_size(request.announced_bytes)
            if not is_old and request.headers.get(b"expect", b"").lower() == b"100-continue":
                self._invite()


def parse_target(target: bytes) -> tuple[bytes, dict[str, str]]:
    """The path and the query of a `kvtwist.proxies.http.messages.Request`."""
    path, _, rest = target.partition(b"?")
    query: dict[str, str] = {}
    if rest:
        if rest.count(b"&") >= PARAMETERS_MAX:
            raise Refused(400, f"the query has over {PARAMETERS_MAX} parameters")
        try:
            for pair in filter(None, rest.decode().split("&")):
                name, _, value = pair.partition("=")
                if "%" in pair or "+" in pair:
                    name, value = (unquote_plus(each, errors="strict") for each in (name, value))
                query.setdefault(name, value)
        except UnicodeDecodeError:
            raise Refused(400, "the query is not UTF-8") from None
    return unquote_to_bytes(path) if b"%" in path else path, query
