"""The settings of the HTTP server."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

from kvtwist.core.address import Address
from kvtwist.proxies.common.limits import setting
from kvtwist.proxies.http.consul.settings import Settings

DEFAULT_PORT: Final = 8500

_API: Final = Settings()


@dataclass(frozen=True, slots=True)
class ApiLimits:
    """The limits in `Settings`, as options."""

    value_bytes_max: int = setting(_API.value_bytes_max, "The largest value.")
    operations_max: int = setting(_API.operations_max, "Operations in one transaction.")
    listing_bytes_max: int = setting(
        _API.listing_bytes_max,
        "The largest listing. A listing of names only (?keys) may be 3 times as large.",
    )
    waiters_max: int = setting(_API.waiters_max, "Blocking queries at the same time.")


@dataclass(frozen=True, slots=True)
class Limits:
    """Each is an option of ``twistd kvhttp``."""

    connections_max: int = setting(10_000, "Connections at the same time.")
    held_bytes_max: int = setting(
        128 << 20,
        "Memory for the requests and unread responses of all connections. Over it, the "
        "connections that use the most are closed.",
    )
    transfer_seconds_max: float = setting(
        30.0,
        "How long a request may take to arrive, and how long a client may pause while it "
        "reads a response.",
    )
    idle_seconds_max: float = setting(600.0, "Time between two requests of a connection.")


@dataclass(frozen=True, slots=True)
class ServerConfig:
    """:ivar timeout_seconds: a stop waits so long for the requests that have begun.
    :ivar token: ``None`` if clients need none.
    :ivar hosts: further names by which clients may call the proxy, in lower case.
    :ivar http: the address for health and metrics.
    """

    listen: Address
    timeout_seconds: float = _API.timeout_seconds
    token: bytes | None = field(default=None, repr=False)
    hosts: tuple[str, ...] = ()
    limits: Limits = field(default_factory=Limits)
    http: Address | None = None
