"""A proxy from its start to its stop: its ports, health and metrics."""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Any, ClassVar, Final

from twisted.internet.defer import Deferred, maybeDeferred

from kvtwist.client import Client
from kvtwist.core.address import Address
from kvtwist.core.status.histogram import Histogram
from kvtwist.core.status.metrics import GAUGE, HISTOGRAM, Labels, Metric
from kvtwist.daemon.process import process_metrics
from kvtwist.errors import KvtwistError
from kvtwist.proxies.common.connections import Connections
from kvtwist.runtime.twisted_services import Service
from kvtwist.web.metrics import metrics_reply
from kvtwist.web.server import GetResource, HttpPort, Reply, readiness
from kvtwist.wire.net.listening import listen
from kvtwist.wire.tls import Tls

STOP_SECONDS: Final = 2.0
"""Beyond the timeout, for the last replies to leave."""


class ProxyService(Service):
    """Serves *connections* at *address*, and closes *client* when it stops.

    :param http: the address for health and metrics, if any.
    :cvar competing_server: the program that may have the port already.
    :ivar durations: of requests.
    :ivar cert: follows the file of ``--cert``, for the metrics.
    """

    competing_server: ClassVar[str]

    def __init__(
        self,
        reactor: Any,
        client: Client,
        connections: Connections[Any],
        address: Address,
        http: Address | None,
        timeout_seconds: float,
    ) -> None:
        self.reactor = reactor
        self.connections = connections
        self.durations = Histogram()
        self.cert: Tls | None = None
        self._client = client
        self._address = address
        self._timeout_seconds = timeout_seconds
        self._started_unix_seconds = time.time()
        self._port: Any = None
        paths = {
            "/health/live": GetResource(lambda: Reply("this proxy works\n")),
            "/health/ready": GetResource(lambda: Deferred.fromCoroutine(self._readiness())),
            "/metrics": GetResource(lambda: metrics_reply(self.metrics())),
        }
        self._http = None if http is None else HttpPort(reactor, http, paths, {})

    def privilegedStartService(self) -> None:
        """:raises ConfigurationError: when a port cannot be opened."""
        self._port = listen(
            self.reactor, self._address, self.connections, "--addr", self.competing_server
        )
        if self._http is not None:
            self._http.listen()

    def startService(self) -> None:
        if self._port is None:
            self.privilegedStartService()
        super().startService()

    def stopService(self) -> Deferred[None]:
        """Answer what has begun. Clients can safely send the rest to another proxy."""
        super().stopService()
        return Deferred.fromCoroutine(self._stop())

    async def _stop(self) -> None:
        if self._port is not None:
            await maybeDeferred(self._port.stopListening)
        await self.connections.drain(self._timeout_seconds + STOP_SECONDS)
        if self._http is not None:
            await self._http.stop()
        await self._client.close()

    async def _readiness(self) -> Reply:
        """It needs no quorum: one partition without it would take all proxies out of service."""
        if not self.running:
            return readiness("this proxy is stopping")
        try:
            await self._client.topology()
        except KvtwistError as error:
            return readiness(f"this proxy cannot use the cluster: {error}")
        return readiness("")

    def metrics(self) -> Iterator[Metric]:
        meaning = "Time until the reply is ready. Consul's blocking queries are not counted."
        yield Metric("kvtwist_proxy_request_seconds", HISTOGRAM, meaning, {(): self.durations})
        yield from self.connections.metrics()
        yield from self._certificate_metrics()
        yield from process_metrics(self._started_unix_seconds)

    def _certificate_metrics(self) -> Iterator[Metric]:
        """The metric has the name of a node's, so that one alert covers both."""
        tls = self.connections.tls
        ends = {
            "cert": self.cert.credentials().own.end_seconds if self.cert else None,
            "tls-cert": tls.end_seconds() if tls else None,
        }
        values: dict[Labels, float] = {(name,): end for name, end in ends.items() if end}
        if values:
            meaning = "Unix time at which the certificate in use expires: `cert` or `tls-cert`."
            name = "kvtwist_certificate_expiry_timestamp_seconds"
            yield Metric(name, GAUGE, meaning, values, ("option",))
