"""A cluster in virtual time, with clients on machines of their own."""

from contextlib import contextmanager
from functools import wraps
from random import Random

from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import deferLater

from kvtwist.client import Client
from kvtwist.client.kv.kv import KV
from kvtwist.core.rights import INDEX_PREFIX
from tests.cluster import PORT, ip_of
from tests.durable import DurableCase

start = Deferred.fromCoroutine
_killed = []
"""Never freed: the collector would end their coroutines, and log errors in a later test."""


def together(coroutines):
    return gatherResults([*map(start, coroutines)], consumeErrors=True)


def simulated(test):
    @wraps(test)
    def run(self):
        self.cluster.network.result_of(start(test(self)), 600)

    del run.__wrapped__
    return run


class RecipeCase(DurableCase):
    partitions = 4

    def setUp(self):
        super().setUp()
        self.hosts = {}
        self.kv, self.other = self.new_client(), self.new_client()

    def new_client(self):
        number = len(self.hosts)
        ip = f"10.1.{number // 200}.{number % 200 + 1}"
        host = self.cluster.network.boot(ip, 1.0)
        client = Client(host, f"{ip_of(1)}:{PORT}", insecure=True, random=Random(number).random)
        self.hosts[client] = ip
        return client

    @property
    def now(self):
        return self.cluster.network.clock.now

    def sleep(self, seconds):
        return deferLater(self.client._kv.reactor, seconds)

    def kill(self, client):
        _killed.append(client)
        self.cluster.network.crash(self.hosts[client])

    def cut_off(self, client, one_way=False):
        return self.cluster.network.cut(ip_of(1), self.hosts[client], one_way)

    @contextmanager
    def frozen(self, client):
        client._kv.reactor.freeze()
        yield
        client._kv.reactor.thaw()

    async def contents(self, prefix=""):
        """Without the index of queues."""
        items = [e async for e in self.client.scan(prefix) if not e.key.startswith(INDEX_PREFIX)]
        return {each.key.decode(): each.value.decode() for each in items}

    def calls(self, name):
        """A list that gets the arguments of each call of this method, by any client."""
        made, method = [], getattr(KV, name)
        self.patch(KV, name, lambda *args, **more: made.append(args) or method(*args, **more))
        return made
