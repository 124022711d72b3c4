"""What the proxy says about itself: ``INFO``, ``CONFIG`` and ``COMMAND``."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, TypeAlias

from kvtwist.proxies.redis.commands.unsupported import unknown_subcommand
from kvtwist.proxies.redis.config import ProxyConfig
from kvtwist.proxies.redis.patterns import Pattern
from kvtwist.proxies.redis.resp import Reply

REDIS_VERSION: Final = "7.0.15"
"""The release whose replies the proxy gives. Libraries choose their commands by it."""
_PATTERNS_MAX: Final = 100

Stats: TypeAlias = Mapping[str, Mapping[str, object]]
"""By section."""


def is_wanted(title: str, wanted: tuple[bytes, ...]) -> bool:
    """Whether ``INFO`` with these arguments has the section."""
    names = title.lower().encode(), b"default", b"all", b"everything"
    return not wanted or any(each.lower() in names for each in wanted)


def info(stats: Stats, *wanted: bytes) -> Reply:
    sections = [
        "".join([f"# {title}\r\n", *(f"{name}:{value}\r\n" for name, value in lines.items())])
        for title, lines in stats.items()
        if is_wanted(title, wanted)
    ]
    return "\r\n".join(sections).encode()


def config(proxy: ProxyConfig, action: bytes, *globs: bytes) -> Reply:
    if action.lower() != b"get" or not 0 < len(globs) <= _PATTERNS_MAX:
        raise unknown_subcommand("CONFIG", action, "GET")
    settings = {
        b"databases": b"%d" % proxy.databases.total,
        b"maxclients": b"%d" % proxy.limits.connections_max,
        b"maxmemory-policy": b"noeviction",
    }
    patterns = [Pattern(each.lower()) for each in globs]
    return {
        name: value
        for name, value in settings.items()
        if any(each.matches(name) for each in patterns)
    }


def command(names: list[bytes], *words: bytes) -> Reply:
    match [word.lower() for word in words]:
        case [b"count"]:
            return len(names)
        case [b"list"]:
            return [*names]
    raise unknown_subcommand("COMMAND", b"".join(words[:1]), "COUNT and LIST")
