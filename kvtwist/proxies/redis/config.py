"""The settings of a proxy."""

from __future__ import annotations

from dataclasses import dataclass, field
from importlib.util import find_spec
from typing import Final

from kvtwist.core.address import Address
from kvtwist.errors import ConfigurationError
from kvtwist.proxies.common.limits import setting
from kvtwist.proxies.redis.commands.arguments import Databases

DEFAULT_PORT: Final = 6379


@dataclass(frozen=True, slots=True)
class Limits:
    """Each is an option of ``twistd kvredis``; the ``meaning`` is its help text."""

    connections_max: int = setting(10_000, "Connections at the same time.")
    request_bytes_max: int = setting(
        17 << 20,
        "The largest size of one request, or of all requests in one MULTI together. An argument "
        "counts 64 bytes more than its length.",
    )
    pipeline_max: int = setting(
        1000, "Commands read ahead on one connection. The rest of a pipeline waits in the socket."
    )
    reply_bytes_unread_max: int = setting(
        32 << 20,
        "Bytes of replies that a client has not read. Over it, its commands wait, and after 30 s "
        "the connection is closed.",
    )
    held_bytes_max: int = setting(
        256 << 20,
        "Memory for the requests and unread replies of all connections. Over it, the connection "
        "that uses the most is closed. Running commands can use the same amount in addition.",
    )
    script_seconds_max: float = setting(1.0, "Processor time of one script.")
    script_bytes_max: int = setting(64 << 20, "Lua's memory for one script.")


@dataclass(frozen=True, slots=True)
class ProxyConfig:
    """What `kvtwist.proxies.redis.server.Proxy` needs beside its client.

    :ivar password: ``None`` if clients need none.
    :ivar http: the address for health and metrics.
    """

    listen: Address
    databases: Databases = field(default=Databases(b"redis:", 16))
    timeout_seconds: float = 4.0
    password: bytes | None = field(default=None, repr=False)
    limits: Limits = field(default_factory=Limits)
    http: Address | None = None


def check_lua() -> None:
    """Without ``EVAL``, django-redis would silently count with ``GET`` and ``SET``.

    :raises ConfigurationError: when scripts cannot run here.
    """
    if find_spec("resource") is None:
        raise ConfigurationError("the Redis proxy needs Linux or macOS")
    if find_spec("lupa") is None:
        raise ConfigurationError(
            "the Redis proxy needs lupa: install kvtwist with the extra redis, as in "
            "pip install '.[redis]'"
        )
