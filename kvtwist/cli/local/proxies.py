"""The proxies that ``kvcli local`` can start beside its nodes."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, NamedTuple

from kvtwist.proxies.redis.config import check_lua


class Proxy(NamedTuple):
    """:ivar option: chooses its port.
    :ivar original: the server whose API it has, and whose port.
    :ivar announcement: is printed when it is ready, with its address.
    :ivar tagged_prefix: for a cluster in memory, which has transactions only within one partition.
    :ivar check: raises `ConfigurationError` if it could not start.
    """

    plugin: str
    option: str
    original: str
    announcement: str
    tagged_prefix: str
    check: Callable[[], None] = lambda: None


REDIS: Final = Proxy(
    "kvredis",
    "--redis-port",
    "Redis",
    "Redis clients: redis://{}",
    "{redis}:",
    check_lua,
)
HTTP: Final = Proxy(
    "kvhttp",
    "--http-port",
    "Consul",
    "HTTP clients: http://{}/v1/kv/",
    "{http}:",
)
