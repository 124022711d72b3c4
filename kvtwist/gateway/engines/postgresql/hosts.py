"""The servers of a URL, and the order in which a gateway tries them.

libpq gets one at a time, because it cannot find the primary behind poolers: it trusts what a server
reports at the login, and PgBouncer repeats the first report that it has seen.

Names are resolved with `kvtwist.wire.net.dns`, so that libpq never waits for DNS. It connects to
``hostaddr``, and still uses ``host`` for certificates and ``~/.pgpass``.
"""

from __future__ import annotations

import ipaddress
import os
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from psycopg import pq
from psycopg.conninfo import make_conninfo
from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.threads import deferToThreadPool

from kvtwist.errors import ConfigurationError, EngineUnavailable
from kvtwist.gateway.engines import unprotected
from kvtwist.wire.net.dns import Names, SlowLookup
from kvtwist.wire.net.endpoint import is_name

LOOKUP_SECONDS: Final = 1.0
VERIFIED: Final = "verify-full"
"""The only ``sslmode`` that checks whose certificate it is."""

_UNEVEN: Final = "host, hostaddr and port are lists of different lengths"


class Server(NamedTuple):
    """Options of libpq. An empty one has its default."""

    host: str
    hostaddr: str
    port: str

    def __str__(self) -> str:
        return f"{self.host or self.hostaddr}:{self.port}".removesuffix(":") or "the local server"

    @property
    def is_socket(self) -> bool:
        """Whether it is a directory, an abstract name, or the default."""
        return not self.hostaddr and self.host[:1] in ("/", "@", "")

    @property
    def is_local(self) -> bool:
        """Whether it is on this machine, as far as that is known without DNS."""
        place = self.hostaddr or self.host
        if is_name(place):
            return self.is_socket or place.lower() == "localhost"
        return ipaddress.ip_address(place).is_loopback


def check_protected(options: Mapping[str, Any]) -> None:
    """Judge *options* together with libpq's environment variables and service file.

    :raises ConfigurationError: when they lead to another machine without verified TLS.
    """
    complete = _complete(options)
    if not (servers := _listed([complete.get(name, "") for name in Server._fields])):
        raise ConfigurationError(f"--engine: {_UNEVEN}")
    for server in servers:
        if not server.is_local and complete.get("sslmode") != VERIFIED:
            place = f"PostgreSQL at {server.hostaddr or server.host}"
            raise unprotected(place, f"add sslmode={VERIFIED} to --engine")


class Servers:
    """:param options: of libpq."""

    def __init__(self, reactor: Any, options: Mapping[str, Any]) -> None:
        self._reactor = reactor
        self._options = options
        self._failed: list[Server] = []  # the latest is the last

    async def in_order(self) -> list[Server]:
        """One for each IP address or unix socket. Those that have failed come last.

        :raises EngineUnavailable: when there is none.
        """
        if not (listed := _listed(await self._lists())):
            raise EngineUnavailable(f"PostgreSQL does not work ({_UNEVEN})")
        found = await gatherResults([Deferred.fromCoroutine(self._resolve(s)) for s in listed])
        servers = [server for some in found for server in some]
        if not servers:
            raise EngineUnavailable(
                f"PostgreSQL does not work (DNS has no address of {listed[0].host} yet)"
            )
        self._failed = [server for server in self._failed if server in servers]
        return [server for server in servers if server not in self._failed] + self._failed

    def note_success(self, server: Server) -> None:
        if server in self._failed:
            self._failed.remove(server)

    def note_failure(self, server: Server) -> None:
        self._failed = [*(other for other in self._failed if other != server), server]

    async def _lists(self) -> list[str]:
        """The text of each field of `Server`, with commas."""
        options, reactor = self._options, self._reactor
        if "service" in options or "PGSERVICE" in os.environ:  # its file can lead to LDAP
            options = await deferToThreadPool(reactor, reactor.getThreadPool(), _complete, options)
        return [
            str(options.get(name, os.environ.get(f"PG{name.upper()}", "")))
            for name in Server._fields
        ]

    async def _resolve(self, server: Server) -> list[Server]:
        host, reactor = server.host, self._reactor
        if server.hostaddr or server.is_socket or not is_name(host):
            return [server]
        try:
            addresses = await Names.of(reactor).resolve(reactor, host, LOOKUP_SECONDS)
        except SlowLookup:
            return []
        return [server._replace(hostaddr=address) for address in addresses]


def _listed(lists: list[str]) -> list[Server]:
    """Empty if the lists do not fit together."""
    hosts, addresses, ports = (text.split(",") if text else [] for text in lists)
    count = len(addresses or hosts) or 1
    hosts, addresses = hosts or [""] * count, addresses or [""] * count
    if len(ports) <= 1:
        ports = (ports or [""]) * count
    if not len(hosts) == len(ports) == count:
        return []
    return [*map(Server, hosts, addresses, ports, strict=False)]


def _complete(options: Mapping[str, Any]) -> dict[str, str]:
    """*options*, with those of the service file and the environment. libpq reads these only for a
    connection, which a wrong ``target_session_attrs`` ends before it has begun."""
    doomed = make_conninfo(**{**options, "target_session_attrs": "-"})
    connection = pq.PGconn.connect_start(doomed.encode())
    try:
        return {
            each.keyword.decode(): os.fsdecode(each.val) for each in connection.info if each.val
        }
    finally:
        connection.finish()
