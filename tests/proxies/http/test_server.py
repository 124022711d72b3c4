"""HTTP itself, in virtual time, before an API that the test answers for."""

import gc
import re
import weakref
from unittest.mock import Mock

from twisted.internet.address import IPv4Address
from twisted.internet.defer import Deferred, succeed
from twisted.internet.testing import MemoryReactorClock, StringTransport
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.address import Address
from kvtwist.proxies.http import connection
from kvtwist.proxies.http.config import Limits, ServerConfig
from kvtwist.proxies.http.messages import Request, Response
from kvtwist.proxies.http.server import Server

CHUNKED = "Transfer-Encoding: chunked"


def head(line="GET /", *headers, version="1.1"):
    return "\r\n".join([f"{line} HTTP/{version}", *headers, "", ""]).encode("latin-1")


class Socket(StringTransport):
    def loseWriteConnection(self):
        self.loseConnection()

    def send(self, data):
        self.protocol.dataReceived(data)
        return self

    @property
    def statuses(self):
        return [*map(int, re.findall(rb"HTTP/1.1 (\d+) ", self.value()))]


class ServerCase(SynchronousTestCase):
    def setUp(self):
        self.start()

    def start(self, host="127.0.0.1", **settings):
        self.clock, self.requests, self.parked = MemoryReactorClock(), [], []
        self.api = Mock(answer=self.answer, body_bytes_max=lambda _: 50_000)
        client, config = (
            Mock(close=lambda: succeed(None)),
            ServerConfig(Address(host, 1), **settings),
        )
        self.server = Server(
            self.clock, config, client, self.api, wall_seconds=lambda: 1e9 + self.clock.seconds()
        )
        self.server.startService()

    def answer(self, request):
        self.requests.append(request)
        if request.path != b"/park":
            return succeed(Response(200, b"done"))
        self.parked.append(Deferred())
        return self.parked[-1]

    def connect(self, data=b"", host="127.0.0.1"):
        socket = Socket()
        socket.protocol = self.server.connections.buildProtocol(IPv4Address("TCP", host, 2))
        socket.protocol.makeConnection(socket)
        return socket.send(data)

    def read(self, socket):
        size = None
        while size != (size := len(socket.value())):
            socket.protocol.resumeProducing()
            self.clock.advance(0)
        return socket

    def assert_refused(self, data, status):
        """Neither it nor the request after it reaches the API."""
        socket = self.read(self.connect(data + head()))
        found = socket.statuses, socket.disconnecting, self.requests
        self.assertEqual(found, ([status], True, []), data[:80])
        self.assertIn(b"nosniff", socket.value())
        self.assertEqual(self.server.connections.held_bytes, 0)
        return socket.value()


class ProtocolTests(ServerCase):
    def test_a_pipeline_in_pieces_of_any_size(self):
        form = "Content-Type: application/x-www-form-urlencoded"
        data = head("GET /a%2Fb+%ff?recurse&s=;+%C3%A9&s=2&")
        data += head("POST /", form, "Content-Length: 3") + b"a=b"
        data += head("PUT /", CHUNKED) + b"1\r\nx\r\n2;e\r\nyz\r\n0\r\nT: 1\r\n\r\n"
        form_headers = {b"content-type": form.split()[1].encode(), b"content-length": b"3"}
        expected = [
            Request(b"GET", b"/a/b+\xff", {"recurse": "", "s": "; é"}),
            Request(b"POST", b"/", {}, b"a=b", form_headers),
            Request(b"PUT", b"/", {}, b"xyz", {b"transfer-encoding": b"chunked"}),
        ]
        socket = self.connect()
        for size in (1, 2, 7, 100, 1000):
            for at in range(0, len(data), size):
                self.read(socket.send(data[at : at + size]))
        self.assertEqual((self.requests, socket.statuses), (expected * 5, [200] * 15))
        self.assertEqual(self.server.connections.held_bytes, 0)

    def test_a_pipeline_waits_for_its_reader(self):
        socket = self.connect(head("GET /" + "k" * 1000) * 20)
        self.clock.advance(1)
        self.assertEqual((len(self.requests), socket.producerState), (1, "paused"))
        self.read(socket)
        self.assertEqual((len(self.requests), socket.producerState), (20, "producing"))

    def test_a_pipeline_lets_others_in(self):
        self.patch(connection, "write_directly", lambda *_: b"")
        self.connect(head("GET /a") * 2).send(head("GET /a"))
        self.connect(head("GET /b"))
        self.clock.advance(0)
        self.assertEqual([each.path for each in self.requests], [b"/a", b"/b", b"/a", b"/a"])

    def test_persistence(self):
        for version, wish, responses in (
            ("1.1", "TE, Close", 1),
            ("1.0", "", 1),
            ("1.0", "Keep-Alive", 2),
        ):
            socket = self.read(
                self.connect(head("GET /", f"Connection: {wish}", version=version) * 2)
            )
            self.assertEqual(
                (len(socket.statuses), socket.disconnecting), (responses, responses == 1)
            )

    def test_an_empty_line_after_a_body_begins_no_request(self):
        socket = self.read(self.connect(head("PUT /", "Content-Length: 1") + b"x\r\n"))
        self.clock.advance(60)
        self.assertEqual(self.read(socket.send(head())).statuses, [200, 200])

    def test_head_has_no_body(self):
        self.assertEqual(self.read(self.connect(head("HEAD /") + head())).value().count(b"done"), 1)

    def test_a_target_in_absolute_form(self):
        for target in ("http://localhost/a%2Fb?x=1", "HTTPS://[::1]:1?x=/", "/http://a/"):
            self.connect(head(f"GET {target}"))
        self.assertEqual(
            [(each.path, each.query) for each in self.requests],
            [(b"/a/b", {"x": "1"}), (b"/", {"x": "/"}), (b"/http://a/", {})],
        )

    def test_the_date_follows_the_wall_clock(self):
        self.assertIn(b"\r\nDate: Sun, 09 Sep 2001 01:46:40 GMT\r\n", self.connect(head()).value())
        self.clock.advance(61)
        refusal = self.connect(b"?\r\n").value()
        self.assertIn(b"\r\nDate: Sun, 09 Sep 2001 01:47:41 GMT\r\n", refusal)

    def test_continue(self):
        socket = self.connect(head("PUT /", "Expect: 100-continue", "Content-Length: 50000"))
        self.assertEqual(socket.statuses, [100])
        self.assertEqual(socket.send(bytes(50_000)).statuses, [100, 200])

    def test_malformed(self):
        for data in (
            *map(head, ("GET /a b", "GET /?a=%ff", "GET /?" + "a&" * 40, "GET /" + "k" * 17_000)),
            *(head("PUT /", f"Content-Length: {each}") for each in ("-1", "+1", "9" * 5000)),
            head("PUT /", "Content-Length: 1", CHUNKED),
            head("PUT /", "Content-Length: 1", "Content-Length: 2"),
            head("PUT /", CHUNKED) + b"x\r\n",
            head("GET /", "no colon", "A: b"),
            *map(head, ("GET http:///a", "GET http://a.example@localhost/")),
            head("GET /", *["A: b"] * 65),
        ):
            self.assert_refused(data, 400)
        self.assertEqual(self.connect(b"\x16\x03\x01").statuses, [400])

    def test_a_client_that_leaves(self):
        """Its blocking query is cancelled. With a half-close, other requests are answered."""
        waiter, writer = self.connect(head("GET /park?index=2")), self.connect(head("PUT /park"))
        for socket in (waiter, writer):
            socket.protocol.readConnectionLost()
        self.assertEqual([each.called for each in self.parked], [True, False])
        self.parked[1].callback(Response(200, b""))
        self.assertEqual((self.read(writer).statuses, writer.disconnecting), ([200], True))

    def test_stop(self):
        idle, busy = self.read(self.connect(head())), self.connect(head("PUT /park") + head())
        stopping = self.server.stopService()
        self.api.stop.assert_called_once()
        self.assertEqual((idle.disconnecting, busy.disconnecting), (True, False))
        self.parked[0].callback(Response(200, b""))
        self.assertIn(b"Connection: close", busy.value())
        self.assertEqual(self.read(busy).statuses, [200])
        for socket in (idle, busy):
            self.assertNoResult(stopping)
            socket.protocol.connectionLost()
        self.successResultOf(stopping)
        self.assertEqual(self.clock.getDelayedCalls(), [])


class LimitTests(ServerCase):
    def test_body(self):
        for data in (
            head("PUT /", "Expect: 100-continue", "Content-Length: 50001"),
            head("PUT /", CHUNKED) + b"ffffff\r\n" + bytes(50_001),
        ):
            self.assertIn(b"is too large", self.assert_refused(data, 413))

    def test_deadlines(self):
        silent, slow = self.connect(), self.connect(head("PUT /", "Content-Length: 99"))
        idle, deaf = self.read(self.connect(head())), self.connect(head())
        waiter = self.connect(head("GET /park?index=2"))
        sockets = silent, slow, deaf, idle, waiter
        for seconds, closed in (9, 0), (2, 1), (20, 3), (600, 4):
            self.clock.advance(seconds)
            self.read(slow.send(b"x"))
            self.assertEqual(
                [each.disconnecting for each in sockets], [at < closed for at in range(5)]
            )
        self.assertEqual(slow.statuses, [408])

    def test_connections(self):
        self.start(limits=Limits(connections_max=1))
        self.assertEqual([self.connect(head()).statuses for _ in range(2)], [[200], [429]])

    def test_bodies_together(self):
        self.start(limits=Limits(held_bytes_max=100_000))
        sockets = [self.connect(head("PUT /", "Content-Length: 30000")) for _ in range(3)]
        sockets.append(self.connect(head("PUT /", CHUNKED) + b"ffff\r\n" + bytes(45_000)))
        self.assertEqual([each.statuses for each in sockets], [[], [], [429], [429]])

    def test_chunked_bodies_cut_off_no_running_request(self):
        self.start(limits=Limits(held_bytes_max=100_000))
        running = self.connect(head("PUT /park", "Content-Length: 45000") + bytes(45_000))
        start = head("PUT /", CHUNKED) + b"ffff\r\n" + bytes(19_000)
        sockets = [self.connect(start).send(b"x") for _ in range(3)]
        self.assertFalse(running.disconnecting)
        self.assertEqual([each.statuses for each in sockets], [[], [429], [429]])

    def test_a_partial_body_needs_no_garbage_collection(self):
        if gc.isenabled():
            self.addCleanup(gc.enable)
        gc.disable()
        socket = self.connect(head("PUT /", "Content-Length: 9"))
        request = weakref.ref(socket.protocol._parser.requests[0])
        socket.protocol.connectionLost()
        self.assertIsNone(request())

    def test_a_shared_response_counts_once(self):
        self.start(limits=Limits(held_bytes_max=300_000))
        *sockets, largest = [self.connect(head("GET /park")) for _ in range(6)]
        body = bytes(range(251)) * 500
        for parked, each in zip(self.parked, [*[body] * 5, body * 2], strict=True):
            parked.callback(Response(200, each))
        self.assertTrue(largest.disconnected)
        for socket in sockets:
            self.assertLess(len(socket.value()), 10_000)
            self.assertTrue(self.read(socket).value().endswith(b"\r\n\r\n" + body))
        self.assertEqual(self.server.connections.held_bytes, 0)


class GuardTests(ServerCase):
    def assert_served(self, *headers):
        for header in headers:
            self.assertEqual(self.connect(head("GET /", header)).statuses, [200], header)

    def test_browsers(self):
        for header in (
            *("Origin: null", "origin: http://localhost", "Sec-Fetch-Site: cross-site"),
            *("Sec-Fetch-Site: same-site", "Host: localhost.example", "Host: 0.0.0.0:1"),
            *("Host: \xff", "Host: a.example\r\nHost: localhost"),
        ):
            self.assert_refused(head("GET /", header), 403)
        self.assert_served("Sec-Fetch-Site: none", "Host: LOCALHOST:1", "Host: [::1]:1")

    def test_the_authority_of_a_target_overrides_host(self):
        self.assert_refused(head("GET http://a.example/", "Host: localhost"), 403)
        socket = self.connect(head("GET http://localhost:1/", "Host: a.example"))
        self.assertEqual(socket.statuses, [200])

    def test_hosts_of_an_insecure_proxy(self):
        self.start("0.0.0.0", hosts=("kv",))
        self.assert_refused(head("GET /", "Host: a.example"), 403)
        self.assert_served("Host: kv:1", "Host: 192.0.2.1")

    def test_token(self):
        self.start(token=b"t")
        for header in ("A: t", "X-Consul-Token: tt", "Authorization: Basic t"):
            self.assert_refused(head("PUT /", header, "Expect: 100-continue", CHUNKED), 403)
        self.assert_refused(head("GET /?token=t", "Origin: null"), 403)
        self.assert_served("X-Consul-Token: t\r\nHost: a.example", "Authorization: bearer t")
        self.assertEqual(
            self.read(self.connect(head("GET /?token=t") + head())).statuses, [200, 403]
        )

    def test_a_right_guess_is_no_faster_than_wrong_ones(self):
        self.start(token=b"t")
        right = head("GET /?token=t")
        known = self.read(self.connect(right))
        guesses = [
            *(self.connect(head(f"GET /?token={n}")) for n in range(12)),
            self.connect(right),
        ]
        self.assertEqual(known.send(right).statuses, [200, 200])
        self.assertEqual(self.connect(right, "127.0.0.2").statuses, [200])
        for answered in (10, 11, 12, 13):
            self.assertEqual(sum(len(each.statuses) for each in guesses), answered)
            self.clock.advance(0.1)
        self.assertEqual(guesses[-1].statuses, [200])
        self.clock.pump([0.1] * 10)
        self.assertEqual(self.server.connections._logins._suspects, {})
