"""An HTTP port: it has a few fixed paths, and answers only what is safe to answer.

`kvtwist.service` opens one for a node, and ``kvcli local`` opens one for a whole cluster.

**Who gets what.** Some paths are for all programs that can reach the port. The others show more, so
they are only for programs on this machine (`_is_from_here`). A browser on this machine also runs
the scripts of other websites. Such a website can point its own name to 127.0.0.1, and then its
scripts could read the answers (DNS rebinding). But the ``Host`` header still has the name of the
website. So it must name this machine.

**Limits.** There are limits for connections, for the size of a request, and for the time in which
it must arrive. A connection has one request: Twisted would answer a thousand that arrive together
without a pause, and the node would do nothing else for seconds.
"""

from __future__ import annotations

import hashlib
import ipaddress
import json
import re
from base64 import b64encode
from collections import Counter
from collections.abc import Callable, Mapping
from functools import partial
from io import BytesIO
from typing import Any, Final, NamedTuple, TypeAlias, override

from twisted.internet.defer import Deferred, maybeDeferred, succeed
from twisted.internet.interfaces import IHalfCloseableProtocol, IListeningPort
from twisted.internet.protocol import Factory, connectionDone
from twisted.logger import Logger
from twisted.python.failure import Failure
from twisted.web import http
from twisted.web.resource import IResource, Resource
from twisted.web.server import NOT_DONE_YET
from zope.interface import implementer

from kvtwist.core.address import Address
from kvtwist.core.text import printable
from kvtwist.wire.net.listening import listen

CONNECTIONS_MAX: Final = 64
"""Few, because each is an open file, and a node also needs files for its store and its clients."""
CONNECTIONS_PER_ADDRESS_MAX: Final = 48
BODY_BYTES_MAX: Final = 16 << 10
REQUEST_SECONDS_MAX: Final = 60
"""In this time a request must arrive. Its answer must be read in the same time."""

POLICY: Final = "default-src 'none'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
"""The content security policy of all answers: the browser loads and runs nothing for them."""

_HEADERS: Final = {
    "Server": "kvtwist",
    "Cache-Control": "no-store",
    "Content-Security-Policy": POLICY,
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
}
_TOO_LARGE: Final = b"HTTP/1.1 413 Payload Too Large\r\n\r\n"
_ABSOLUTE_FORM: Final = re.compile(rb"https?://([^/]*)/?(.*)", re.IGNORECASE)
_SCRIPT = re.compile(rb"<script(?:\s[^>]*)?>(.*?)</script>", re.DOTALL | re.IGNORECASE)

_log = Logger(namespace="kvtwist.web")


class Reply(NamedTuple):
    """The answer to a request.

    :ivar policy: the content security policy.
    """

    body: str | bytes
    content_type: str = "text/plain; charset=utf-8"
    status: int = http.OK
    policy: str = POLICY


def html(page: bytes) -> Reply:
    """A page that may run its own scripts, and use its own styles. It may load data from this port,
    and nothing from elsewhere."""
    scripts = " ".join(
        f"'sha256-{b64encode(hashlib.sha256(script).digest()).decode()}'"
        for script in _SCRIPT.findall(page)
    )
    own = f"connect-src 'self'; img-src data:; style-src 'unsafe-inline'; script-src {scripts}"
    return Reply(page, "text/html; charset=utf-8", policy=f"{POLICY}; {own}")


class WebRequest(http.Request):
    """A request with a limited body.

    :ivar is_lost: whether the connection is closed. Then the answer cannot be sent.
    """

    channel: Any
    content: BytesIO
    is_lost = False
    _is_refused = False
    _body_bytes = 0

    def __init__(self, *arguments: Any, **options: Any) -> None:
        options["parsePOSTFormSubmission"] = False  # no path takes a form
        super().__init__(*arguments, **options)

    def gotLength(self, length: int | None) -> None:
        """The headers are complete. *length* is ``None`` if it is not known."""
        self.content = BytesIO()
        self._check_size(length or 0)

    def handleContentChunk(self, data: bytes) -> None:
        """A part of the body has arrived."""
        self._body_bytes += len(data)
        self._check_size(self._body_bytes)
        if not self._is_refused:
            self.content.write(data)

    def _check_size(self, body_bytes: int) -> None:
        if body_bytes > BODY_BYTES_MAX and not self._is_refused:
            self._is_refused = True
            self.requestHeaders.removeHeader(b"Expect")  # or Twisted would invite the body
            self.channel.transport.write(_TOO_LARGE)
            self.channel.loseConnection()

    def process(self) -> None:
        """The request is complete."""
        if not self._is_refused:
            self.channel.site.answer(self)

    def connectionLost(self, reason: Failure) -> None:
        """The connection is closed, and this request has no answer yet."""
        self.is_lost = True
        super().connectionLost(reason)


def as_json(fields: Mapping[str, Any]) -> Reply:
    """An answer for programs."""
    return Reply(json.dumps(fields) + "\n", "application/json")


def readiness(problem: str) -> Reply:
    """The answer of ``/health/ready``.

    :param problem: why the program that asks should go elsewhere; empty if it should not.
    """
    if problem:
        return Reply(f"{printable(problem)}\n", status=http.SERVICE_UNAVAILABLE)
    return Reply("ready\n")


class GetResource(Resource):
    """A resource that answers GET.

    :param make: makes the answer, at once or later.
    """

    isLeaf = True

    def __init__(self, make: Callable[[], Reply | Deferred[Reply]]) -> None:
        super().__init__()
        self._make = make

    def render_GET(self, request: WebRequest) -> int:
        """Answer now, or when the answer is there."""
        making: Deferred[Any] = maybeDeferred(self._make)
        return reply_later(request, making)


def reply_later(request: WebRequest, making: Deferred[Reply]) -> int:
    """Answer with the result of *making*, which is cancelled if the connection is lost."""
    request.notifyFinish().addErrback(lambda _: making.cancel())
    making.addCallback(partial(_reply, request)).addErrback(_fail, request)
    return NOT_DONE_YET


Paths: TypeAlias = Mapping[str, IResource]
"""Each path with its resource, which renders the request itself: it has no children."""


class HttpPort:
    """Listens on one address.

    :param for_all: the paths for every program that can reach the port.
    :param for_this_machine: the paths for programs on this machine only.
    :param on_stop: called before the connections are closed, to end answers that have no end.
    """

    def __init__(
        self,
        reactor: Any,
        address: Address,
        for_all: Paths,
        for_this_machine: Paths,
        on_stop: Callable[[], None] = lambda: None,
    ) -> None:
        self._reactor = reactor
        self._address = address
        self._on_stop = on_stop
        self._site = Site(reactor, for_all, for_this_machine)
        self._port: IListeningPort | None = None

    def listen(self, option: str = "--http") -> None:
        """Open the port, if it is not open yet.

        :param option: with which the user chose the address, for the error.
        :raises ConfigurationError: when that is not possible.
        """
        if self._port is None:
            self._port = listen(self._reactor, self._address, self._site, option)

    def stop(self) -> Deferred[None]:
        """Close the port and all its connections. Fires when the port is closed."""
        port, self._port = self._port, None
        self._on_stop()
        self._site.close()
        return (port.stopListening() if port is not None else None) or succeed(None)


class Site(Factory):
    """Answers the requests of all connections."""

    noisy = False

    def __init__(self, reactor: Any, for_all: Paths, for_this_machine: Paths) -> None:
        self._reactor = reactor
        self._for_all = _by_bytes(for_all)
        self._for_this_machine = _by_bytes(for_this_machine)
        self._channels: dict[_Channel, str] = {}
        self._per_address: Counter[str] = Counter()

    def buildProtocol(self, addr: Any) -> _Channel | None:
        """``None`` if there are too many connections."""
        host = str(getattr(addr, "host", ""))
        if (
            len(self._channels) >= CONNECTIONS_MAX
            or self._per_address[host] >= CONNECTIONS_PER_ADDRESS_MAX
        ):
            return None
        channel = _Channel(self, self._reactor)
        self._channels[channel] = host
        self._per_address[host] += 1
        return channel

    def channel_lost(self, channel: _Channel) -> None:
        """Called once for each connection."""
        host = self._channels.pop(channel)
        self._per_address[host] -= 1
        if not self._per_address[host]:
            del self._per_address[host]

    def close(self) -> None:
        """Close all connections, after they have sent what is written."""
        for channel in list(self._channels):
            channel.loseConnection()

    def answer(self, request: WebRequest) -> None:
        """Answer *request*, now or later."""
        for name, value in _HEADERS.items():
            request.setHeader(name, value)
        request.setHeader("Date", http.datetimeToString())
        if found := _ABSOLUTE_FORM.fullmatch(request.path):  # RFC 9112, 3.2.2
            request.requestHeaders.setRawHeaders(b"Host", [found[1]])
            request.path = b"/" + found[2]
        resource = self._for_all.get(request.path)
        if resource is None and request.path in self._for_this_machine:
            if not _is_from_here(request):
                _reply(request, _NOT_FROM_HERE)
                return
            resource = self._for_this_machine[request.path]
        if resource is None:
            _reply(request, Reply(self._paths_text(), status=http.NOT_FOUND))
            return
        methods = _methods(resource)
        if request.method not in methods:
            request.setHeader("Allow", b", ".join(methods))
            _reply(request, Reply("this path has no such method\n", status=http.NOT_ALLOWED))
            return
        try:
            body = resource.render(request)
        except Exception:
            _fail(Failure(), request)
        else:
            if body != NOT_DONE_YET:
                request.setHeader("Content-Length", b"%d" % len(body))
                request.write(body)
                request.finish()

    def _paths_text(self) -> str:
        known = b", ".join([*self._for_all, *self._for_this_machine]).decode()
        return f"there is no such path here; there are {known}\n"


_NOT_FROM_HERE: Final = Reply(
    "only a program on this machine gets an answer here, and only under the name localhost. From "
    "another machine: ssh -L 8101:localhost:8101 NODE, then use http://localhost:8101/ "
    "(8101 is the port)\n",
    status=http.FORBIDDEN,
)


def _by_bytes(paths: Paths) -> dict[bytes, IResource]:
    return {path.encode(): resource for path, resource in paths.items()}


def _methods(resource: IResource) -> list[bytes]:
    get = [b"GET", b"HEAD"] if hasattr(resource, "render_GET") else []
    return [*get, *([b"POST"] if hasattr(resource, "render_POST") else [])]


def _is_from_here(request: WebRequest) -> bool:
    """Whether the other end is on this machine, and asks for this machine.

    A browser adds where the request comes from: the website in ``Origin``, in some cases, and
    ``Sec-Fetch-Site``. Another website may only have a link to the page: it cannot use an answer
    as an image or a script, but with many such requests it could keep the node busy.
    """
    names = _header(request, b"Host")
    websites = _header(request, b"Origin")
    peer = getattr(request.getClientAddress(), "host", "")
    is_link = _header(request, b"Sec-Fetch-Dest") == ["document"]
    return (
        _is_loopback(peer)
        and len(names) == 1
        and all(map(_names_this_machine, names))
        and all(_names_this_machine(each.partition("://")[2]) for each in websites)
        and (is_link or "cross-site" not in _header(request, b"Sec-Fetch-Site"))
    )


def _header(request: WebRequest, name: bytes) -> list[str]:
    """All values of a header. Any bytes may arrive."""
    return [value.decode("latin-1") for value in request.requestHeaders.getRawHeaders(name) or []]


def _names_this_machine(host: str) -> bool:
    """Whether the value of a ``Host`` header is ``localhost`` or a loopback address, with or
    without a port."""
    match = re.fullmatch(r"(?:\[([0-9a-f:.]+)\]|([a-z0-9.]+))(?::\d{1,5})?", host.lower())
    if match is None:
        return False
    inside, name = match.groups()
    return name == "localhost" or _is_loopback(inside or name)


def _is_loopback(host: str) -> bool:
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return False
    mapped = getattr(address, "ipv4_mapped", None)  # the peer, if the port is open for IPv6 too
    return (mapped or address).is_loopback


def _reply(request: WebRequest, reply: Reply) -> None:
    body = reply.body.encode() if isinstance(reply.body, str) else reply.body
    request.setResponseCode(reply.status)
    request.setHeader("Content-Security-Policy", reply.policy)
    request.setHeader("Content-Type", reply.content_type)
    request.setHeader("Content-Length", b"%d" % len(body))
    request.write(body)
    request.finish()


def _fail(failure: Failure, request: WebRequest) -> None:
    """There is no answer: the connection is lost, or this is a bug. The other end never gets a
    traceback."""
    if request.is_lost:
        return
    _log.failure("a bug: {path} failed", failure, path=request.path[:80])
    if request.startedWriting:
        request.loseConnection()
    else:
        text = "this program failed to make the answer; its log says why\n"
        _reply(request, Reply(text, status=http.INTERNAL_SERVER_ERROR))


@implementer(IHalfCloseableProtocol)
class _Channel(http.HTTPChannel):
    """One connection."""

    requestFactory = WebRequest

    transport: Any
    callLater: Any

    def __init__(self, site: Site, reactor: Any) -> None:
        super().__init__()
        self.site = site
        self.callLater = reactor.callLater
        self.timeOut = REQUEST_SECONDS_MAX

    def resetTimeout(self) -> None:
        """Twisted calls this for all data that arrives, to give the other end more time. With a
        byte now and then it could hold its place for ever."""

    @override
    def headerReceived(self, line: bytes) -> bool:
        """Return whether the header is valid."""
        try:
            return bool(super().headerReceived(line))
        except ValueError:  # a Content-Length with more digits than Python converts
            self.transport.write(_TOO_LARGE)
            self.loseConnection()
            return False

    @override
    def lineLengthExceeded(self, line: bytes) -> None:
        self.transport.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")
        self.loseConnection()

    def checkPersistence(self, request: WebRequest, version: bytes) -> bool:
        """Whether the connection stays open after the answer."""
        request.setHeader("Connection", "close")
        return False

    def requestDone(self, request: WebRequest) -> None:
        """The answer is complete, but the other end may not read it."""
        super().requestDone(request)
        self.setTimeout(REQUEST_SECONDS_MAX)

    def timeoutConnection(self) -> None:
        """No request has arrived in time, or the other end does not read the answer."""
        self.transport.abortConnection()

    def readConnectionLost(self) -> None:
        """The other end sends nothing more: close after the answer. But a stream (`Viewers`) never
        ends, so it ends now."""
        if not self.requests or self.requests[0].producer is not None:
            self.loseConnection()

    def writeConnectionLost(self) -> None:
        """This never happens, because this end does not close one half."""

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """The connection is closed."""
        super().connectionLost(reason)
        self.site.channel_lost(self)
