"""Each interface of kvtwist, and an object with the same methods for its peer."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable
from functools import cache, partial
from importlib import import_module
from typing import Any, NamedTuple

from kvtwist import aio, blocking
from kvtwist.testing.processes import KVCLI
from peers.http_stores import Consul, Etcd

TIMEOUT_SECONDS = 60
_SCRIPTS = {
    "blocking": "from kvtwist.blocking import Client; assert Client({0!r}).get({1!r})",
    "asyncio": "import asyncio; from kvtwist.aio import Client\n"
    "async def main(): assert await Client({0!r}).get({1!r})\nasyncio.run(main())",
    "redis": "import redis; assert redis.Redis('127.0.0.1', {0}).get({1!r})",
}


def run(*command: str) -> None:
    """Run a program as a shell would, with buffered output."""
    environment = os.environ | {"PYTHONUNBUFFERED": "", "ETCDCTL_API": "3"}
    subprocess.run(command, env=environment, stdout=subprocess.DEVNULL, check=True)


class Script(NamedTuple):
    """A new Python process for each call."""

    kind: str
    address: str

    def get(self, key: str) -> None:
        run(sys.executable, "-P", "-c", _SCRIPTS[self.kind].format(self.address, key))


class Shell:
    """``kvcli``, or ``etcdctl``. A method runs the command of its name."""

    def __init__(self, *program: str, **commands: str) -> None:
        self._program, self._commands = program, commands

    def __getattr__(self, name: str) -> Callable[..., None]:
        return partial(run, *self._program, *self._commands.get(name, name).split())


class RedisQueue:
    """The commands that any reliable queue on Redis needs."""

    def __init__(self, port: str) -> None:
        self._redis = _redis(port)

    def put(self, value: bytes) -> None:
        self._redis.lpush("jobs", value)

    def work(self, handle: Callable[[object], object], until_empty: bool) -> None:
        while job := self._redis.lmove("jobs", "running", "RIGHT", "LEFT"):
            handle(job)
            self._redis.lrem("running", 1, job)


def _client(peers: str) -> blocking.Client:
    return blocking.Client(peers, timeout_seconds=TIMEOUT_SECONDS)


def _etcd(port: str) -> Etcd:
    return Etcd(int(port))


def _redis(port: str) -> Any:
    return import_module("redis").Redis("127.0.0.1", int(port), protocol=2)


@cache
def _django(is_peer: bool, address: str) -> Any:
    """Configure Django, and return its cache. Redis's has its own database, which it clears."""
    redis = {
        "BACKEND": "django.core.cache.backends.redis.RedisCache",
        "LOCATION": f"redis://127.0.0.1:{address}/1",
    }
    import_module("django.conf").settings.configure(
        SECRET_KEY="benchmark",
        KVTWIST={"peers": address, "timeout_seconds": TIMEOUT_SECONDS},
        CACHES={"default": redis if is_peer else {"BACKEND": "kvtwist.django.cache.KvtwistCache"}},
    )
    import_module("django").setup()
    return import_module("django.core.cache").caches["default"]


def _sessions(is_peer: bool, address: str) -> Any:
    _django(is_peer, address)
    engine = "django.contrib.sessions.backends.cache" if is_peer else "kvtwist.django.sessions"
    return import_module(engine).SessionStore


def _etcdctl(port: str) -> Shell:
    commands = {"scan": "get --prefix", "export": "get --prefix -w json", "status": "member list"}
    return Shell("etcdctl", f"--endpoints=127.0.0.1:{port}", **commands)


class Interface(NamedTuple):
    """*ours* and *theirs* make the object from the address of the server.

    :ivar server: ``nodes``, ``kvredis`` or ``kvhttp``.
    :ivar peer: ``etcd`` or ``redis``.
    """

    server: str
    ours: Callable[[str], Any]
    peer: str
    theirs: Callable[[str], Any]


INTERFACES = {
    "blocking": Interface("nodes", _client, "etcd", _etcd),
    "asyncio": Interface("nodes", partial(aio.Client, timeout_seconds=60), "etcd", _etcd),
    "cache": Interface("nodes", partial(_django, False), "redis", partial(_django, True)),
    "session": Interface("nodes", partial(_sessions, False), "redis", partial(_sessions, True)),
    "queue": Interface("nodes", lambda peers: _client(peers).queue("jobs"), "redis", RedisQueue),
    "script": Interface("nodes", partial(Script, "blocking"), "redis", partial(Script, "redis")),
    "aio-script": Interface("nodes", partial(Script, "asyncio"), "redis", partial(Script, "redis")),
    "kvcli": Interface("nodes", lambda peers: Shell(*KVCLI, f"--peers={peers}"), "etcd", _etcdctl),
    "kvredis": Interface("kvredis", _redis, "redis", _redis),
    "kvhttp": Interface("kvhttp", lambda port: Consul(int(port)), "etcd", _etcd),
}
PUT_MANY: dict[str, Callable[[str], Any]] = {
    "nodes": lambda peers: _client(peers).put_many,
    "etcd": lambda port: _etcd(port).put_many,
    "redis": lambda port: _redis(port).mset,
}
"""How to fill each store."""
