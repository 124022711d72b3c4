"""Measures a whole Django page on kvtwist, beside Django's backends for Redis and PostgreSQL.

The page loads a session, and renders ten cached fragments of 2 kB. One of them misses, and is
stored. One thread calls Django's WSGI handler, without a web server. The stores take turns.
"recent" is kvtwist with that option of the cache. A lone get uses the clients without Django.

For the compiled wheel, run this with the Python that has it.
"""

from __future__ import annotations

import argparse
import multiprocessing
import os
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from functools import partial
from importlib import import_module
from itertools import count, cycle
from statistics import median
from typing import Any, NamedTuple

import django
import redis
from django.conf import settings
from django.core.handlers.wsgi import WSGIHandler
from django.core.management import call_command
from django.db import connections
from django.http import HttpResponse
from django.template import Context, Engine
from django.test import RequestFactory, override_settings
from django.urls import path
from psycopg.conninfo import conninfo_to_dict

from harness.machine import cpu_seconds, facts, family_cpu_seconds
from harness.nodes import Nodes
from harness.script import Failed, script, seconds, span
from kvtwist.django.clients import shared_client
from kvtwist.testing.processes import Processes
from peers.redis_server import start_redis
from tests.processes.postgresql import PostgresqlServer

FRAGMENTS, FRAGMENT_BYTES = 10, 2000
WARM_UP_PAGES = 20
SETTLE_SECONDS = 4.0
"""A new cluster needs so long for its layout and its leaders."""
LONE_KEYS, LONE_VALUE = [f"lone-{number}" for number in range(100)], b"v" * 100
SESSION_ENGINES = {
    "kvtwist": "kvtwist.django.sessions",
    "recent": "kvtwist.django.sessions",
    "redis": "django.contrib.sessions.backends.cache",
    "postgresql": "django.contrib.sessions.backends.db",
}
TEMPLATE = Engine(libraries={"cache": "django.templatetags.cache"}).from_string(
    "{% load cache %}{{ user }}{% for name in names %}"
    "{% cache 600 part name using=store %}{{ text }}{% endcache %}{% endfor %}"
)

_visits = count()
_calls: dict[tuple[str, str], Callable[[], int]] = {}
"""By row and store. The web processes inherit them."""


def page(request: Any, store: str, has_miss: int) -> Any:
    """Each call of `text` is a miss."""

    def text() -> str:
        misses.append(store)
        return "x" * FRAGMENT_BYTES

    misses: list[str] = []
    names = [*range(FRAGMENTS - 1), f"new-{os.getpid()}-{next(_visits)}" if has_miss else "old"]
    values = {"user": request.session["user"], "names": names, "store": store, "text": text}
    return HttpResponse(TEMPLATE.render(Context(values)), headers={"Misses": len(misses)})


urlpatterns = [path("<store>/<int:has_miss>", page)]


def configure(options: dict[str, str], redis_port: int, sql_url: str) -> None:
    sql, backends = conninfo_to_dict(sql_url), "django.core.cache.backends"
    database = {name.upper(): sql.get(name, "") for name in ("host", "port", "user")}
    database |= {"ENGINE": "django.db.backends.postgresql", "NAME": sql.get("dbname", "postgres")}
    settings.configure(
        SECRET_KEY="a benchmark",
        ALLOWED_HOSTS=["*"],
        ROOT_URLCONF=__name__,
        INSTALLED_APPS=["django.contrib.sessions"],
        MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
        DATABASES={"default": database | {"CONN_MAX_AGE": None}},
        KVTWIST=options,
        SESSION_CACHE_ALIAS="redis",
        CACHES={
            "default": {"BACKEND": f"{backends}.dummy.DummyCache"},
            "kvtwist": {"BACKEND": "kvtwist.django.cache.KvtwistCache"},
            "recent": {
                "BACKEND": "kvtwist.django.cache.KvtwistCache",
                "OPTIONS": {"CONSISTENCY": "recent"},
            },
            "redis": {
                "BACKEND": f"{backends}.redis.RedisCache",
                "LOCATION": f"redis://127.0.0.1:{redis_port}",
            },
            "postgresql": {"BACKEND": f"{backends}.db.DatabaseCache", "LOCATION": "page_cache"},
        },
    )
    django.setup()
    call_command("migrate", verbosity=0)
    call_command("createcachetable")


def visitor(store: str, has_miss: bool) -> Callable[[], int]:
    """Log in, and return a function that loads the page, and returns its number of misses."""
    with override_settings(SESSION_ENGINE=SESSION_ENGINES[store]):
        handler, session = WSGIHandler(), import_module(SESSION_ENGINES[store]).SessionStore()
    session["user"] = "alice"
    session.save()
    cookie = f"{settings.SESSION_COOKIE_NAME}={session.session_key}"
    environ = RequestFactory().get(f"/{store}/{has_miss:d}", HTTP_COOKIE=cookie).environ

    def visit() -> int:
        with closing(handler(environ.copy(), lambda *_: None)) as response:
            if len(response.content) != len("alice") + FRAGMENTS * FRAGMENT_BYTES:
                raise Failed(f"the page on {store} has the status {response.status_code}")
            return int(response["Misses"])

    return visit


def getter(get: Callable[[str], object]) -> Callable[[], int]:
    """Return a function that gets the next of the lone keys, and returns whether that missed."""
    keys = cycle(LONE_KEYS)
    return lambda: get(next(keys)) is None


class Sample(NamedTuple):
    """What one web process has measured. The CPU time includes its calls for warming up."""

    times: list[float]
    misses: int
    cpu_seconds: float


def sample(name: tuple[str, str], length: float, pause_seconds: float) -> Sample:
    call, before = _calls[name], cpu_seconds([os.getpid()])
    for _ in range(WARM_UP_PAGES):
        call()
    times, misses, end = list[float](), 0, time.monotonic() + length
    while time.monotonic() < end or not times:
        if pause_seconds:
            time.sleep(pause_seconds)
        began = time.monotonic()
        misses += call()
        times.append(time.monotonic() - began)
    return Sample(times, misses, cpu_seconds([os.getpid()]) - before)


def measure(
    web: Any, name: tuple[str, str], pids: list[int], options: argparse.Namespace
) -> tuple[float, float, float]:
    """Return a call's median time and CPU time in milliseconds, and its mean number of misses."""
    before, task = family_cpu_seconds(pids), (name, options.seconds, 0.5 * options.quiet)
    samples = web.starmap(sample, [task] * options.processes, chunksize=1)
    times = [seconds for each in samples for seconds in each.times]
    cpu = family_cpu_seconds(pids) - before + sum(each.cpu_seconds for each in samples)
    calls, misses = len(times) + WARM_UP_PAGES * len(samples), sum(each.misses for each in samples)
    return 1000 * median(times), 1000 * cpu / calls, misses / len(times)


def prepare(redis_port: int, is_quiet: bool) -> None:
    """Fill `_calls`."""
    for row in ("page",) if is_quiet else ("page", "no miss"):
        _calls.update({(row, store): visitor(store, row == "page") for store in SESSION_ENGINES})
    if not is_quiet:
        kv, other = shared_client(), redis.Redis(port=redis_port)
        kv.put_many(dict.fromkeys(LONE_KEYS, LONE_VALUE))
        other.mset(dict.fromkeys(LONE_KEYS, LONE_VALUE))
        _calls["lone get", "kvtwist"] = getter(kv.get)
        _calls["lone get", "recent"] = getter(partial(kv.get, consistency="recent"))
        _calls["lone get", "redis"] = getter(other.get)
    connections.close_all()  # each web process needs its own


def report(rounds: list[dict[tuple[str, str], tuple[float, float, float]]]) -> None:
    print(f"{facts()}, Django {django.__version__}")
    print(f"{'':<22}{'ms':>7}{'rounds':>19}{'CPU ms':>8}{'misses':>8}{'to Redis':>10}{'to SQL':>8}")
    for row, store in _calls:
        times, cpu, misses = zip(*(each[row, store] for each in rounds), strict=True)
        ratios = [
            f"{median(each[row, store][0] / each[row, peer][0] for each in rounds):.2f}"
            if (row, peer) in _calls
            else ""
            for peer in ("redis", "postgresql")
        ]
        print(
            f"{row:<10}{store:<12}{median(times):>7.3f}{span(times, '.3f'):>19}{median(cpu):>8.3f}"
            f"{median(misses):>8.2f}{ratios[0]:>10}{ratios[1]:>8}"
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--seconds", type=seconds, default=2.0, help="for each line and round (2)")
    add("--rounds", type=int, default=5, choices=range(1, 21), metavar="N")
    add("--processes", type=int, default=1, choices=range(1, 65), metavar="N", help="web ones (1)")
    add("--quiet", action="store_true", help="only two pages a second in each process")
    add("--production", action="store_true", help="with certificates")
    options = parser.parse_args()
    with script(), ExitStack() as stack:
        if why := PostgresqlServer.missing():
            raise Failed(why)
        processes = stack.enter_context(closing(Processes(nodes=0)))
        sql, (server, port) = PostgresqlServer(processes), start_redis(processes, is_durable=False)
        nodes = stack.enter_context(Nodes.running(3, has_tls=options.production))
        cert = {"cert": str(nodes.directory / "admin.pem")} if options.production else {}
        configure({"peers": nodes.peers, **cert}, port, sql.url)
        stack.callback(shared_client().close)
        prepare(port, options.quiet)
        time.sleep(SETTLE_SECONDS)
        pids = dict.fromkeys(("kvtwist", "recent"), nodes.node_pids)
        pids |= {"redis": [server.pid], "postgresql": [sql.server.pid]}
        with multiprocessing.get_context("fork").Pool(options.processes) as web:
            rounds = [
                {name: measure(web, name, pids[name[1]], options) for name in _calls}
                for _ in range(options.rounds)
            ]
    report(rounds)


if __name__ == "__main__":
    main()
