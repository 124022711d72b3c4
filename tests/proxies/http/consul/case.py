"""Proxies without their HTTP servers, in virtual time."""

import json
from base64 import b64encode
from functools import partial
from random import Random
from urllib.parse import parse_qsl, unquote_to_bytes

from kvtwist.proxies.http.consul.api import Api
from kvtwist.proxies.http.consul.settings import Settings
from kvtwist.proxies.http.messages import JSON, Request
from kvtwist.testing.network import Network
from tests.client.recipes.case import RecipeCase


class Reply:
    def __init__(self, response):
        self.status, self.body, kind, headers = response
        self.json = json.loads(self.body) if kind == JSON else None
        self.index = int(dict(headers).get(b"X-Consul-Index", 0))
        self.outcome = dict(headers).get(b"X-Kvtwist-Outcome")
        self.location = dict(headers).get(b"Location")


class Proxy:
    def __init__(self, client, **settings):
        self.client = client
        self.api = Api(
            client._kv.reactor, client.with_timeout(3), Settings(**settings), Random(0).random
        )

    def send(self, method, target, body="", headers=()):
        path, _, query = target.partition("?")
        body = body if isinstance(body, str) else json.dumps(body)
        fields = dict(parse_qsl(query, keep_blank_values=True))
        path = unquote_to_bytes(f"/v1/{path}")
        request = Request(method.encode(), path, fields, body.encode(), dict(headers))
        return self.api.answer(request).addCallback(Reply)

    def get(self, target):
        return self.send("GET", f"kv/{target}")

    async def entry(self, key, *names):
        [entry] = (await self.get(key)).json
        return tuple(map(entry.get, names))

    async def put(self, target, value=""):
        return (await self.send("PUT", f"kv/{target}", value)).json

    async def delete(self, target):
        return (await self.send("DELETE", f"kv/{target}")).json

    async def session(self, **fields):
        return (await self.send("PUT", "session/create", fields)).json["ID"]

    def txn(self, *operations):
        return self.send("PUT", "txn", operations)


def op(verb, key, value="", **more):
    return {"KV": {"Verb": verb, "Key": key, "Value": b64encode(value.encode()).decode(), **more}}


class ProxyCase(RecipeCase):
    def setUp(self):
        super().setUp()
        self.a, self.b = Proxy(self.kv), Proxy(self.other)

    def slow_network(self, quality):
        network = self.cluster.network
        network.quality, network.delay_seconds = quality, partial(Network.delay_seconds, network)

    def before_next(self, owner, name, interfere):
        """The next call of this coroutine function awaits *interfere* first."""
        original = getattr(owner, name)

        async def delayed(*arguments, **more):
            patch.restore()
            await interfere()
            return await original(*arguments, **more)

        patch = self.patch(owner, name, delayed)
