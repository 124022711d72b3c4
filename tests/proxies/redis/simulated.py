"""Proxies and clients on a simulated cluster. Lua runs in this process, without a time limit."""

from collections import deque
from random import Random

from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.endpoints import TCP4ClientEndpoint, connectProtocol
from twisted.internet.protocol import Protocol
from twisted.internet.task import deferLater
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.address import Address
from kvtwist.proxies.redis.config import Limits, ProxyConfig
from kvtwist.proxies.redis.lua.sandbox import answer
from kvtwist.proxies.redis.server import Proxy
from kvtwist.testing import SimulatedCluster
from kvtwist.testing.cluster import CLIENT_IP
from tests.proxies.redis.replies import request, take_replies

UNIX_SECONDS = 1_800_000_000
CLOSED = "the connection was closed"


class InlineLua:
    def __init__(self, reactor, config):
        self._reactor, self._config = reactor, config

    def ask(self, task):
        settings = self._config.databases, self._config.limits.script_bytes_max
        return deferLater(self._reactor, 0.0002, answer, task, *settings)

    async def stop(self):
        pass


class Caller(Protocol):
    """A Redis client. A call that gets no reply has the result `CLOSED`."""

    def __init__(self):
        self._buffer, self._waiting = bytearray(), deque()
        self.unasked = []
        self.is_closed = False

    def __call__(self, command):
        return self.raw(request(command))

    def pipeline(self, *commands):
        self.transport.write(b"".join(map(request, commands)))
        return gatherResults([self.raw(b"") for _ in commands])

    def raw(self, data):
        reply = Deferred()
        self._waiting.append(reply)
        self.transport.write(data)
        if self.is_closed:
            self.connectionLost()
        return reply

    def dataReceived(self, data):
        self._buffer += data
        for reply in take_replies(self._buffer):
            (self._waiting.popleft().callback if self._waiting else self.unasked.append)(reply)

    def connectionLost(self, reason=None):
        self.is_closed = True
        while self._waiting:
            self._waiting.popleft().callback(CLOSED)


class ProxyTestCase(SynchronousTestCase):
    """:ivar kv: a native client of the cluster."""

    nodes = 1
    seed = 1

    def setUp(self):
        self.cluster = SimulatedCluster(self.nodes, self.seed, groups="each")
        self.addCleanup(self.cluster.close)
        self.cluster.advance(2)  # for cluster version 3
        self.kv = self.cluster.client()
        self._ports = iter(range(6379, 7000))
        self.port = self.start()
        self.caller = self.connect()

    def start(self, limits=None, **settings):
        """Start `self.proxy`, and return its port."""
        reactor, port = self.cluster.reactor, next(self._ports)
        config = ProxyConfig(Address(CLIENT_IP, port), limits=limits or Limits(), **settings)
        self.proxy = Proxy(
            reactor,
            config,
            self.cluster.client(timeout_seconds=config.timeout_seconds),
            lua=InlineLua(reactor, config),
            unix_seconds=self.unix_seconds,
            random=Random(port).random,
        )
        self.proxy.startService()
        return port

    def unix_seconds(self):
        return UNIX_SECONDS + self.cluster.reactor.seconds()

    def connect(self, port=None):
        endpoint = TCP4ClientEndpoint(self.cluster.reactor, CLIENT_IP, port or self.port)
        return self.wait(connectProtocol(endpoint, Caller()))

    def wait(self, work):
        return self.cluster.run(work)

    def wait_for_all(self, works):
        return self.wait(gatherResults([*map(Deferred.fromCoroutine, works)], consumeErrors=True))

    def ask(self, command, caller=None):
        return self.wait((caller or self.caller)(command))

    def assert_dialogue(self, *steps, caller=None):
        """Each step is a command and its reply. An error need only begin with the given text."""
        for command, expected in steps:
            reply = self.ask(command, caller)
            if isinstance(expected, str) and expected[0] == "-" and isinstance(reply, str):
                reply = reply[: len(expected)]
            self.assertEqual(reply, expected, str(command)[:200])
