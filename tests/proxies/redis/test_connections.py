"""The limits of connections, and how they end."""

from twisted.internet.testing import StringTransport

from kvtwist.proxies.redis.config import Limits
from tests.proxies.redis.replies import request
from tests.proxies.redis.simulated import CLOSED, ProxyTestCase


class Unread(StringTransport):
    """The transport of a client that does not read."""

    def write(self, data):
        super().write(data)
        self.producer.pauseProducing()


class ConnectionTests(ProxyTestCase):
    def attached(self, transport):
        connection = self.proxy.connections.buildProtocol(None)
        connection.makeConnection(transport)
        return connection

    def figure(self, name):
        lines = (
            self.ask("INFO clients stats", self.connect(self.proxy._config.listen.port))
            .decode()
            .split()
        )
        return int(dict(line.split(":") for line in lines if ":" in line)[name])

    def test_inline(self):
        self.assertEqual(self.wait(self.caller.raw(b'set k "a b"\n')), "+OK")
        self.assertEqual(self.wait(self.caller.raw(b"GET k\r\n")), b"a b")

    def test_a_protocol_error_comes_after_the_earlier_replies(self):
        self.assertEqual(self.wait(self.caller.raw(b"INCR k\r\n*x\r\nINCR k\r\n")), 1)
        self.cluster.advance(1)
        self.assertEqual(self.caller.unasked, ["-ERR Protocol error: invalid multibulk length"])
        self.assertTrue(self.caller.is_closed)
        self.assertEqual(self.ask("GET k", self.connect()), b"1")

    def test_a_browser_changes_nothing(self):
        for head in (b"POST / HTTP/1.1\r\n", b"PUT / HTTP/1.1\r\nHost: localhost\r\n"):
            caller = self.connect()
            caller.raw(head + b"\r\n" + b"SET k v\r\n" * 20)
            self.cluster.advance(1)
            self.assertTrue(caller.is_closed)
            self.assertEqual(self.ask("GET k"), None)

    def test_quit(self):
        replies = self.wait(self.caller.pipeline("SET k 1", "QUIT", "SET k 2"))
        self.assertEqual(replies, ["+OK", "+OK", CLOSED])
        self.assertEqual(self.ask("GET k", self.connect()), b"1")

    def test_what_has_arrived_is_done_without_the_client(self):
        self.caller.transport.write(request("INCR k") * 5)
        self.caller.transport.loseConnection()
        self.cluster.advance(1)
        self.assertEqual(self.ask("GET k", self.connect()), b"5")
        self.assertEqual((self.figure("held_bytes"), self.figure("connected_clients")), (0, 3))

    def test_request_size(self):
        caller, value = self.connect(self.start(Limits(request_bytes_max=1000))), b"v" * 600
        self.assert_dialogue(
            (["SET", "k", value * 2], "-ERR the request is over --request-bytes-max=1000"),
            ("MULTI", "+OK"),
            (["SET", "k", value], "+QUEUED"),
            (["SET", "j", value], "-ERR the transaction is over"),
            ("EXEC", "-EXECABORT"),
            ("MULTI", "+OK"),
            ("SET k v", "+QUEUED"),
            (["SET", "k", value * 2], "-ERR the request is over"),
            ("EXEC", "-EXECABORT"),
            ("DBSIZE", 0),
            caller=caller,
        )

    def test_pipeline_depth(self):
        """The proxy stops reading, and no command is lost."""
        self.start(Limits(pipeline_max=10))
        connection = self.attached(transport := StringTransport())
        connection.dataReceived(request("INCR k") * 50)
        self.assertEqual((transport.producerState, len(connection._requests)), ("paused", 10))
        self.cluster.advance(2)
        self.assertEqual(transport.value(), b"".join(b":%d\r\n" % n for n in range(1, 51)))
        self.assertEqual(transport.producerState, "producing")

    def test_unread_replies(self):
        self.ask(["SET", "k", b"v" * 600])
        self.start(Limits(reply_bytes_unread_max=1000))
        connection = self.attached(transport := Unread())
        connection.dataReceived(request("GET k") * 7)
        self.cluster.advance(20)
        self.assertEqual(transport.value().count(b"$600"), 2)
        connection.resumeProducing()
        self.cluster.advance(20)
        self.assertEqual((transport.value().count(b"$600"), transport.disconnected), (4, False))
        self.cluster.advance(11)
        self.assertEqual((transport.value().count(b"$600"), transport.disconnected), (4, True))

    def test_replies_over_the_limit_in_one_turn(self):
        caller = self.connect(self.start(Limits(reply_bytes_unread_max=100)))
        self.assertEqual(len(self.wait(caller.pipeline(*["INFO"] * 5))), 5)
        self.cluster.advance(40)
        self.assertEqual(self.ask("PING", caller), "+PONG")

    def test_memory_of_all_connections(self):
        port = self.start(Limits(held_bytes_max=100_000))
        callers = [self.connect(port) for _ in range(3)]
        for caller, size in zip(callers, (30_000, 60_000, 20_000), strict=True):
            caller.transport.write(request(["SET", "k", b"v" * size])[:-1])
            self.cluster.advance(0.1)
        self.assertEqual([each.is_closed for each in callers], [False, True, False])
        self.assertEqual([self.wait(each.raw(b"\n")) for each in callers[::2]], ["+OK", "+OK"])
        self.assertEqual(self.figure("held_bytes"), 0)

    def test_memory_of_running_commands(self):
        self.ask(["MSET", "a", b"v" * 60_000, "b", b"v" * 60_000])
        self.assert_dialogue(
            ("MGET a b", "-NOTDONE"),
            ("SETRANGE c 100000 v", "-NOTDONE"),
            ("SETRANGE c 60000 v", 60_001),
            ("GETDEL a", b"v" * 60_000),
            caller=self.connect(self.start(Limits(held_bytes_max=100_000))),
        )

    def test_many_get_a_long_value_at_once(self):
        """Their replies count before the next one is made."""
        self.ask(["SET", "k", b"v" * 100_000])
        self.start(Limits(held_bytes_max=350_000))
        connections, waiting = [self.attached(StringTransport()) for _ in range(10)], []
        self.patch(
            self.proxy,
            "flush_soon",
            lambda _: waiting.append(sum(len(each._replies) for each in connections)),
        )
        for connection in connections:
            connection.dataReceived(request("GET k"))
        self.cluster.advance(1)
        self.assertEqual(max(waiting), 3)

    def test_number_of_connections(self):
        port = self.start(Limits(connections_max=2))
        first, _, third = [self.connect(port) for _ in range(3)]
        self.cluster.advance(0.1)
        self.assertEqual(third.unasked, ["-ERR max number of clients reached"])
        self.assertEqual(self.ask("QUIT", first), "+OK")
        self.assertEqual(self.ask("PING", self.connect(port)), "+PONG")

    def test_unauthenticated_clients(self):
        """They have little memory and time, and keep nobody out."""
        port, value = self.start(Limits(connections_max=2), password=b"p"), b"v" * 20_000
        oldest, unauthenticated, client = [self.connect(port) for _ in range(3)]
        self.assertEqual(self.wait(client.pipeline("AUTH p", ["SET", "k", value])), ["+OK"] * 2)
        self.assertEqual((oldest.is_closed, unauthenticated.is_closed), (True, False))
        unauthenticated.transport.write(request(["AUTH", value])[:-1])
        self.cluster.advance(1)
        self.assertLess(self.proxy.connections.held_bytes, 100)
        self.cluster.advance(10)
        self.assertEqual((unauthenticated.is_closed, client.is_closed), (True, False))
