"""The Redis proxy as a service."""

from __future__ import annotations

import os
import random
import struct
import time
from collections.abc import Callable, Iterator
from itertools import count
from typing import Any

from twisted.logger import Logger

from kvtwist import __version__
from kvtwist.client import Client
from kvtwist.core.status.metrics import Metric, counter
from kvtwist.proxies.common.connections import Connections
from kvtwist.proxies.common.security import ServerTls
from kvtwist.proxies.common.service import ProxyService
from kvtwist.proxies.redis.config import ProxyConfig
from kvtwist.proxies.redis.connection import Connection
from kvtwist.proxies.redis.key_count import Census
from kvtwist.proxies.redis.keyspace import Keyspace
from kvtwist.proxies.redis.lua.process import LuaProcess
from kvtwist.proxies.redis.lua.scripts import Scripts
from kvtwist.proxies.redis.server_info import REDIS_VERSION, Stats
from kvtwist.proxies.redis.session import Session, Shared
from kvtwist.proxies.redis.store import Store
from kvtwist.wire.rate_limited_log import RateLimitedLog

_log = Logger(namespace="kvtwist.redis")


class Proxy(ProxyService):
    """Serves Redis clients from its start to its stop, and then closes *client*.

    :param client: with the timeout of *config*.
    :param lua: by default a `LuaProcess`.
    """

    competing_server = "Redis"

    def __init__(
        self,
        reactor: Any,
        config: ProxyConfig,
        client: Client,
        tls: ServerTls | None = None,
        *,
        lua: Any = None,
        unix_seconds: Callable[[], float] = time.time,
        random: Callable[[], float] = random.random,
    ) -> None:
        self.limits = limits = config.limits
        self.commands = self.failed_commands = 0
        self._config = config
        self._tls = tls
        self._lua = lua or LuaProcess(
            reactor, config.databases, limits.script_seconds_max, limits.script_bytes_max
        )
        self.warn = RateLimitedLog(_log, reactor.seconds).warn
        timeout_seconds = config.timeout_seconds
        self._shared = Shared(
            config,
            Store(reactor, client, timeout_seconds, limits.held_bytes_max, unix_seconds, random),
            Keyspace(reactor, client, timeout_seconds, random),
            Scripts(self._lua.ask, self.warn, self._log_unsupported),
            Census(reactor, client, config.databases),
            self._stats,
            self._log_unsupported,
        )
        self._unsupported: set[str] = set()
        self._unflushed: list[Connection] = []
        self._started = reactor.seconds()
        numbers = count(1)
        connections = Connections(
            reactor,
            limits,
            tls,
            lambda: Connection(self, Session(self._shared, next(numbers))),
            b"-ERR max number of clients reached\r\n",
            self.warn,
        )
        super().__init__(reactor, client, connections, config.listen, config.http, timeout_seconds)

    def startService(self) -> None:
        super().startService()
        _log.info(
            "serving Redis clients on {address}, {security}, {login}",
            address=self._config.listen,
            security="without TLS" if self._tls is None else "with TLS",
            login="without a password" if self._config.password is None else "with a password",
        )

    async def _stop(self) -> None:
        await super()._stop()
        await self._lua.stop()

    def _log_unsupported(self, name: str) -> None:
        """Once for each name. Their number is bounded, so this needs no rate limit."""
        if name not in self._unsupported:
            self._unsupported.add(name)
            _log.warn("refused an unsupported command: {name} (logged only once)", name=name)

    def flush_soon(self, connection: Connection) -> None:
        """Each write wakes a client. Done together, they interrupt the proxy less."""
        if not self._unflushed:
            self.reactor.callLater(0, self._flush)
        self._unflushed.append(connection)

    def _flush(self) -> None:
        connections, self._unflushed = self._unflushed, []
        for connection in connections:
            connection.flush()

    def metrics(self) -> Iterator[Metric]:
        yield counter("kvtwist_redis_commands_total", "Commands answered.", self.commands)
        meaning = "Commands that failed because the cluster was unavailable or overloaded."
        yield counter("kvtwist_redis_failed_commands_total", meaning, self.failed_commands)
        yield from super().metrics()

    def _stats(self) -> Stats:
        return {
            "Server": {
                "redis_version": REDIS_VERSION,
                "kvtwist_version": __version__,
                "redis_mode": "standalone",
                "arch_bits": 8 * struct.calcsize("P"),
                "process_id": os.getpid(),
                "tcp_port": self._config.listen.port,
                "uptime_in_seconds": int(self.reactor.seconds() - self._started),
            },
            "Clients": {
                "connected_clients": len(self.connections.hosts),
                "maxclients": self.limits.connections_max,
                "held_bytes": self.connections.held_bytes,
            },
            "Persistence": {"loading": 0},
            "Stats": {
                "total_commands_processed": self.commands,
                "rejected_connections": self.connections.rejected_total,
                "kvtwist_keys_counted": self._shared.census.extent,
            },
            "Replication": {"role": "master"},
            "Cluster": {"cluster_enabled": 0},
            "Keyspace": self._shared.census.lines,
        }
