"""The HTTP proxy as a service."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.internet.task import LoopingCall
from twisted.logger import Logger

from kvtwist.client import Client
from kvtwist.core.status.metrics import COUNTER, Metric, gauge
from kvtwist.proxies.common.connections import Connections
from kvtwist.proxies.common.security import ServerTls
from kvtwist.proxies.common.service import ProxyService
from kvtwist.proxies.http.config import ServerConfig
from kvtwist.proxies.http.connection import Connection
from kvtwist.proxies.http.consul.api import Api
from kvtwist.proxies.http.guard import Guard
from kvtwist.proxies.http.messages import Request, Response
from kvtwist.proxies.http.parser import Incoming
from kvtwist.proxies.http.responses import Refused, date_header
from kvtwist.wire.rate_limited_log import RateLimitedLog

SWEEP_SECONDS: Final = 1.0
"""Deadlines are checked, and the date is formatted, so often: it is cheaper than per request."""

_log = Logger(namespace="kvtwist.http")


class Server(ProxyService):
    """Serves *api*, which uses *client*. It is the `kvtwist.proxies.http.connection.Owner`."""

    competing_server = "Consul"

    def __init__(
        self,
        reactor: Any,
        config: ServerConfig,
        client: Client,
        api: Api,
        tls: ServerTls | None = None,
        wall_seconds: Callable[[], float] = time.time,
    ) -> None:
        connections = Connections(
            reactor,
            config.limits,
            tls,
            lambda: Connection(self),
            bytes(Refused(429, "the proxy is over --connections-max")),
            RateLimitedLog(_log, reactor.seconds).warn,
        )
        super().__init__(
            reactor, client, connections, config.listen, config.http, config.timeout_seconds
        )
        self.limits = config.limits
        self.date = b""
        self._wall_seconds = wall_seconds
        self._config = config
        self._api = api
        self._has_tls = tls is not None
        self._guard = Guard(config, self._has_tls)
        self._statuses: Counter[int] = Counter()
        self._users: dict[int, int] = {}  # by the id of a body
        self._sweeps = LoopingCall(self._sweep)
        self._sweeps.clock = reactor

    def startService(self) -> None:
        super().startService()
        self._api.start()
        self._sweeps.start(SWEEP_SECONDS)
        _log.info(
            "serving HTTP clients on {address}, {security}, {login}",
            address=self._config.listen,
            security="with TLS" if self._has_tls else "without TLS",
            login="without a token" if self._config.token is None else "with a token",
        )

    async def _stop(self) -> None:
        self._api.stop()
        await super()._stop()
        if self._sweeps.running:
            self._sweeps.stop()

    def _sweep(self) -> None:
        self.date = date_header(self._wall_seconds())
        now = self.reactor.seconds()
        for connection in [each for each in self.connections.hosts if each.deadline <= now]:
            connection.expire()

    def admit(self, request: Incoming) -> int:
        self._guard.check(request.headers, request.query)
        return self._api.body_bytes_max(request.path)

    def answer(self, request: Request) -> Deferred[Response]:
        return self._api.answer(request)

    def count(self, status: int, seconds: float | None) -> None:
        self._statuses[status] += 1
        if seconds is not None:
            self.durations.add(seconds)

    def share(self, body: bytes, more_users: int) -> None:
        before = self._users.pop(id(body), 0)
        if after := before + more_users:
            self._users[id(body)] = after
        if not (before and after):
            self.connections.holds(more_users * len(body))

    def metrics(self) -> Iterator[Metric]:
        yield Metric(
            "kvtwist_http_responses_total",
            COUNTER,
            "Responses, by HTTP status.",
            {(str(status),): total for status, total in sorted(self._statuses.items())},
            ("status",),
        )
        yield gauge("kvtwist_http_waiters", "Blocking queries that wait.", self._api.waiters)
        yield from super().metrics()
