"""The HTTP port: who gets which answer, and what happens to bad requests."""

from __future__ import annotations

from typing import Any

from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred
from twisted.internet.error import ConnectionDone
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase
from twisted.web.resource import Resource

from kvtwist.web import server
from kvtwist.web.server import BODY_BYTES_MAX, REQUEST_SECONDS_MAX, GetResource, Reply, Site, html


class Visitor:
    """The other end of a connection."""

    def __init__(self, site: Site, host: str = "127.0.0.1") -> None:
        peer = IPv4Address("TCP", host, 40_000)
        self.transport = StringTransport(peerAddress=peer)
        channel = site.buildProtocol(peer)
        self.is_refused = channel is None
        self.channel: Any = channel
        if channel is not None:
            channel.makeConnection(self.transport)

    def send(self, data: bytes) -> None:
        self.channel.dataReceived(data)

    def received(self) -> tuple[int, dict[str, str], bytes]:
        """Status, headers and body of the answer."""
        head, _, body = self.transport.value().partition(b"\r\n\r\n")
        self.transport.clear()
        first, *lines = head.decode().split("\r\n")
        headers = dict(line.lower().split(": ", 1) for line in lines)
        return int(first.split()[1]), headers, body

    def get(self, path: str, host: str = "localhost:8101", method: str = "GET") -> int:
        self.send(f"{method} {path} HTTP/1.1\r\nHost: {host}\r\n\r\n".encode())
        status, _, _ = self.received()
        return status

    def lose(self) -> None:
        self.channel.connectionLost(Failure(ConnectionDone()))


class Button(Resource):
    """Takes POST only."""

    isLeaf = True

    def __init__(self) -> None:
        super().__init__()
        self.received: list[bytes] = []

    def render_POST(self, request: Any) -> bytes:
        self.received.append(request.content.read())
        request.setResponseCode(204)
        return b""


class SiteTests(SynchronousTestCase):
    """A site with one path for all, and some for this machine."""

    def setUp(self) -> None:
        self.clock = Clock()
        self.button = Button()
        self.late: Deferred[Reply] = Deferred()
        self.site = Site(
            self.clock,
            {"/health": GetResource(lambda: Reply("well\n"))},
            {
                "/": GetResource(lambda: html(b"<script>1</script>")),
                "/late": GetResource(lambda: self.late),
                "/bug": GetResource(lambda: Reply(f"{1 // 0}")),
                "/act": self.button,
            },
        )

    def test_answer(self) -> None:
        """An answer forbids the browser to do anything with it."""
        visitor = Visitor(self.site, "10.0.0.7")
        visitor.send(b"GET /health?x=1 HTTP/1.1\r\nHost: node-1:8101\r\n\r\n")
        status, headers, body = visitor.received()
        self.assertEqual((status, body), (200, b"well\n"))
        self.assertIn("default-src 'none'", headers["content-security-policy"])
        self.assertEqual(headers["x-content-type-options"], "nosniff")
        self.assertNotIn("twisted", str(headers))
        self.assertRegex(headers["date"], r"^\w{3}, \d\d \w{3} \d{4} [\d:]{8} gmt$")

    def test_absolute_form(self):
        """Its host counts, not the header."""
        for target, host, status in (
            ("http://node-1:8101/health?x=1", "node-1", 200),
            ("HTTP://localhost:8101", "node-1", 200),
            ("http://other.example/", "localhost", 403),
        ):
            self.assertEqual(Visitor(self.site).get(target, host), status, target)

    def test_head(self) -> None:
        """HEAD gets the headers of GET, and no body."""
        visitor = Visitor(self.site)
        visitor.send(b"HEAD /health HTTP/1.1\r\nHost: localhost\r\n\r\n")
        status, headers, body = visitor.received()
        self.assertEqual((status, headers["content-length"], body), (200, "5", b""))

    def test_many_requests_at_once(self) -> None:
        """Only the first one is answered. Otherwise a node would do nothing else for seconds, and
        lose its leaderships."""
        visitor = Visitor(self.site, "10.0.0.7")
        visitor.send(b"GET /health HTTP/1.1\r\nHost: node-1\r\n\r\n" * 1000)
        self.assertEqual(visitor.transport.value().count(b"200 OK"), 1)
        self.assertEqual(visitor.received()[1]["connection"], "close")
        self.assertTrue(visitor.transport.disconnecting)

    def test_answer_that_nobody_reads(self) -> None:
        """It does not keep the connection open for ever."""
        visitor = Visitor(self.site)
        self.assertEqual(visitor.get("/health"), 200)
        self.clock.advance(REQUEST_SECONDS_MAX - 1)
        self.assertFalse(visitor.transport.disconnected)
        self.clock.advance(1)
        self.assertTrue(visitor.transport.disconnected)

    def test_other_machines(self) -> None:
        """Another machine gets only what is for all, whatever its Host header says."""
        for path, expected in (("/health", 200), ("/", 403)):
            self.assertEqual(Visitor(self.site, "10.0.0.7").get(path), expected)
        self.assertEqual(Visitor(self.site, "::ffff:10.0.0.7").get("/"), 403)

    def test_names_of_this_machine(self) -> None:
        """A website that points its name to this machine gets nothing (DNS rebinding)."""
        names = ["localhost", "LOCALHOST:1", "127.0.0.1:8101", "127.0.0.2", "[::1]:8101", "[::1]"]
        for name in names:
            self.assertEqual(Visitor(self.site).get("/", name), 200, name)
        names = [
            "evil.example",
            "localhost.evil.example:8101",
            "127.0.0.1.evil.example",
            "",
            "[::2]",
        ]
        for name in [*names, "10.0.0.7", "localhost@evil", "[localhost]", "0", "2130706433"]:
            self.assertEqual(Visitor(self.site).get("/", name), 403, name)

    def test_host_missing_or_double(self) -> None:
        """Without one clear Host header there is no answer for this machine."""
        for headers in (b"", b"Host: localhost\r\nHost: evil.example\r\n"):
            visitor = Visitor(self.site)
            visitor.send(b"GET / HTTP/1.1\r\n" + headers + b"\r\n")
            self.assertEqual(visitor.received()[0], 403)

    def test_headers_of_any_bytes(self) -> None:
        """Bytes that are no text name no machine. They fill no log."""
        for header in (b"Host: \xff", b"Host: localhost\r\nOrigin: \xff"):
            visitor = Visitor(self.site)
            visitor.send(b"GET / HTTP/1.1\r\n" + header + b"\r\n\r\n")
            self.assertEqual(visitor.received()[0], 403)

    def test_scripts_of_other_websites(self) -> None:
        """A script of another website cannot even ask, and so cannot keep the node busy."""
        origins = {"http://localhost:8101": 200, "http://127.0.0.1": 200}
        origins |= dict.fromkeys(["https://evil.example", "null", "http://localhost.evil"], 403)
        for origin, expected in origins.items():
            visitor = Visitor(self.site)
            visitor.send(f"GET / HTTP/1.1\r\nHost: localhost\r\nOrigin: {origin}\r\n\r\n".encode())
            self.assertEqual(visitor.received()[0], expected, origin)

    def test_images_of_other_websites(self) -> None:
        """A browser sends no Origin for an image. A link to the page works."""
        for site, use, expected in (
            ("cross-site", "image", 403),
            ("cross-site", "iframe", 403),
            ("cross-site", "document", 200),
            ("same-origin", "empty", 200),
            ("none", "document", 200),
        ):
            visitor = Visitor(self.site)
            headers = f"Host: localhost\r\nSec-Fetch-Site: {site}\r\nSec-Fetch-Dest: {use}"
            visitor.send(f"GET / HTTP/1.1\r\n{headers}\r\n\r\n".encode())
            self.assertEqual(visitor.received()[0], expected, (site, use))

    def test_ipv6(self) -> None:
        """Loopback has several addresses."""
        for host in ("::1", "::ffff:127.0.0.1", "127.0.0.9"):
            self.assertEqual(Visitor(self.site, host).get("/"), 200, host)

    def test_methods(self) -> None:
        """A path has the methods that its resource has."""
        for method in ("POST", "PUT", "DELETE", "OPTIONS", "get", "X"):
            self.assertEqual(Visitor(self.site).get("/health", method=method), 405)
        self.assertEqual(Visitor(self.site).get("/act"), 405)

    def test_unknown_path(self) -> None:
        """The error lists the paths that exist."""
        visitor = Visitor(self.site)
        visitor.send(b"GET /no/%00such<script> HTTP/1.1\r\nHost: localhost\r\n\r\n")
        status, headers, body = visitor.received()
        self.assertEqual((status, headers["content-type"]), (404, "text/plain; charset=utf-8"))
        self.assertIn(b"/health", body)
        self.assertNotIn(b"script", body)

    def test_post(self) -> None:
        """A resource can take POST, with a small body."""
        visitor = Visitor(self.site)
        visitor.send(b"POST /act HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n\r\n{}")
        self.assertEqual(visitor.received()[0], 204)
        self.assertEqual(self.button.received, [b"{}"])

    def test_large_body(self) -> None:
        """A body over the limit is refused before it arrives, or as soon as it is too long."""
        length = f"Content-Length: {BODY_BYTES_MAX + 1}\r\n\r\n".encode()
        chunk = b"%x\r\n%s\r\n" % (1024, b"x" * 1024)
        chunks = b"Transfer-Encoding: chunked\r\n\r\n" + chunk * (BODY_BYTES_MAX // 1024 + 1)
        digits = b"Content-Length: %s\r\n" % (b"9" * 9000)
        absurd = digits + b"\r\n", digits + b"Accept: */*\r\n\r\n"
        asking = b"Expect: 100-continue\r\n" + length
        for rest in (length, chunks, length + b"x" * (BODY_BYTES_MAX + 1), asking, *absurd):
            visitor = Visitor(self.site)
            visitor.send(b"POST /act HTTP/1.1\r\nHost: localhost\r\n" + rest)
            self.assertEqual(visitor.transport.value(), b"HTTP/1.1 413 Payload Too Large\r\n\r\n")
            self.assertTrue(visitor.transport.disconnecting)
        self.assertEqual(self.button.received, [])

    def test_no_form_is_parsed(self) -> None:
        """Twisted's parser raises for some."""
        for kind in (b"\xff", b"multipart/form-data; boundary=\xff", b"multipart/form-data"):
            visitor = Visitor(self.site)
            head = b"POST /none HTTP/1.1\r\nContent-Length: 1\r\nContent-Type: %s\r\n\r\n" % kind
            visitor.send(head + b"x")
            self.assertEqual(visitor.received()[0], 404)

    def test_nonsense(self) -> None:
        """Bytes that are no request end the connection."""
        for data in (b"\x00\xff\x80" * 3 + b"\r\n\r\n", b"\r\n\r\n\r\n", b"x" * 40_000, b"GET\r\n"):
            visitor = Visitor(self.site)
            visitor.send(data)
            self.assertTrue(visitor.transport.disconnecting, data[:9])
            self.assertEqual(visitor.transport.value(), b"HTTP/1.1 400 Bad Request\r\n\r\n")

    def test_bug(self) -> None:
        """After a bug the other end learns that the log has the reason, and gets no traceback."""
        visitor = Visitor(self.site)
        visitor.send(b"GET /bug HTTP/1.1\r\nHost: localhost\r\n\r\n")
        status, _, body = visitor.received()
        self.assertEqual(status, 500)
        self.assertNotIn(b"Zero", body)
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 1)

    def test_late_answer(self) -> None:
        """An answer can come later."""
        visitor = Visitor(self.site)
        visitor.send(b"GET /late HTTP/1.1\r\nHost: localhost\r\n\r\n")
        self.clock.advance(2 * REQUEST_SECONDS_MAX)
        self.assertEqual(visitor.transport.value(), b"")
        self.late.callback(Reply("at last"))
        self.assertEqual(visitor.received()[2], b"at last")

    def test_lost_while_waiting(self) -> None:
        """When the other end hangs up, the work on its answer is cancelled, and this is no bug."""
        visitor = Visitor(self.site)
        visitor.send(b"GET /late HTTP/1.1\r\nHost: localhost\r\n\r\n")
        visitor.lose()
        self.assertTrue(self.late.called)

    def test_slow_request(self) -> None:
        """A byte now and then does not keep a connection open."""
        visitor = Visitor(self.site)
        for _ in range(REQUEST_SECONDS_MAX - 1):
            visitor.send(b"G")
            self.clock.advance(1)
        self.assertFalse(visitor.transport.disconnecting)
        self.clock.advance(1)
        self.assertTrue(visitor.transport.disconnecting)

    def test_half_closed(self) -> None:
        """A program that closes its half after the request still gets the answer."""
        visitor = Visitor(self.site)
        visitor.send(b"GET /late HTTP/1.1\r\nHost: localhost\r\n\r\n")
        visitor.channel.readConnectionLost()
        self.assertFalse(visitor.transport.disconnecting)
        self.late.callback(Reply("at last"))
        self.assertEqual(visitor.received()[2], b"at last")
        self.assertTrue(visitor.transport.disconnecting)

    def test_too_many_connections(self) -> None:
        """One machine cannot take all places, and a closed connection frees its place."""
        self.patch(server, "CONNECTIONS_MAX", 3)
        self.patch(server, "CONNECTIONS_PER_ADDRESS_MAX", 2)
        first, _ = Visitor(self.site), Visitor(self.site)
        self.assertTrue(Visitor(self.site).is_refused)
        self.assertFalse(Visitor(self.site, "10.0.0.7").is_refused)
        self.assertTrue(Visitor(self.site, "10.0.0.8").is_refused)
        first.lose()
        self.assertFalse(Visitor(self.site).is_refused)

    def test_close(self) -> None:
        """The port can close its connections."""
        visitor = Visitor(self.site)
        self.site.close()
        self.assertTrue(visitor.transport.disconnecting)

    def test_policy_of_a_page(self) -> None:
        """A page may run the scripts that it came with, and no others."""
        policy = html(b'<script>\n1\n</script><SCRIPT type="a">2</SCRIPT>').policy
        self.assertIn("default-src 'none'", policy)
        self.assertIn("'sha256-", policy)
        scripts = policy.partition("script-src ")[2]
        self.assertEqual(len(scripts.split()), 2)
        self.assertNotIn("unsafe", scripts)
