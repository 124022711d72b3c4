"""Measures a whole Django page on kvtwist, beside Django's backends for Redis and PostgreSQL.

The page loads a session, and renders ten cached fragments of 2 kB. One of them misses, and is
stored. One thread calls Django's WSGI handler, without a web server. The stores take turns.
"""

from __future__ import annotations

import argparse
import os
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from importlib import import_module
from itertools import count
from statistics import median
from typing import Any

import django
from django.conf import settings
from django.core.handlers.wsgi import WSGIHandler
from django.core.management import call_command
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
SESSION_ENGINES = {
    "kvtwist": "kvtwist.django.sessions",
    "redis": "django.contrib.sessions.backends.cache",
    "postgresql": "django.contrib.sessions.backends.db",
}
TEMPLATE = Engine(libraries={"cache": "django.templatetags.cache"}).from_string(
    "{% load cache %}{{ user }}{% for name in names %}"
    "{% cache 600 part name using=store %}{{ text }}{% endcache %}{% endfor %}"
)

_visits = count()


def page(request: Any, store: str) -> Any:
    """Each call of `text` is a miss."""

    def text() -> str:
        misses.append(store)
        return "x" * FRAGMENT_BYTES

    misses: list[str] = []
    names = [*range(FRAGMENTS - 1), f"new-{next(_visits)}"]
    values = {"user": request.session["user"], "names": names, "store": store, "text": text}
    return HttpResponse(TEMPLATE.render(Context(values)), headers={"Misses": len(misses)})


urlpatterns = [path("<store>", page)]


def configure(peers: str, redis_port: int, sql_url: str) -> None:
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
        KVTWIST={"peers": peers},
        SESSION_CACHE_ALIAS="redis",
        CACHES={
            "default": {"BACKEND": f"{backends}.dummy.DummyCache"},
            "kvtwist": {"BACKEND": "kvtwist.django.cache.KvtwistCache"},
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


def visitor(store: str) -> Callable[[], int]:
    """Log in, and return a function that loads the page, and returns its number of misses."""
    with override_settings(SESSION_ENGINE=SESSION_ENGINES[store]):
        handler, session = WSGIHandler(), import_module(SESSION_ENGINES[store]).SessionStore()
    session["user"] = "alice"
    session.save()
    cookie = f"{settings.SESSION_COOKIE_NAME}={session.session_key}"
    environ = RequestFactory().get(f"/{store}", HTTP_COOKIE=cookie).environ

    def visit() -> int:
        with closing(handler(environ.copy(), lambda *_: None)) as response:
            if len(response.content) != len("alice") + FRAGMENTS * FRAGMENT_BYTES:
                raise Failed(f"the page on {store} has the status {response.status_code}")
            return int(response["Misses"])

    return visit


def measure(visit: Callable[[], int], pids: list[int], length: float) -> tuple[float, float, float]:
    """Return a page's median time and CPU time in milliseconds, and its mean number of misses."""

    def cpu() -> float:
        return cpu_seconds([os.getpid()]) + family_cpu_seconds(pids)

    for _ in range(WARM_UP_PAGES):
        visit()
    times, misses, before, end = list[float](), 0, cpu(), time.monotonic() + length
    while (began := time.monotonic()) < end or not times:
        misses += visit()
        times.append(time.monotonic() - began)
    return 1000 * median(times), 1000 * (cpu() - before) / len(times), misses / len(times)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=seconds, default=3.0, help="for each store and round (3)")
    parser.add_argument("--rounds", type=int, default=5, choices=range(1, 21), metavar="N")
    options = parser.parse_args()
    with script(), ExitStack() as stack:
        if why := PostgresqlServer.missing():
            raise Failed(why)
        processes = stack.enter_context(closing(Processes(nodes=0)))
        sql, (redis, port) = PostgresqlServer(processes), start_redis(processes, is_durable=False)
        nodes = stack.enter_context(Nodes.running())
        configure(nodes.peers, port, sql.url)
        stack.callback(shared_client().close)
        pids = {"kvtwist": nodes.node_pids, "redis": [redis.pid], "postgresql": [sql.server.pid]}
        visits = {store: visitor(store) for store in pids}
        rounds = [
            {store: measure(visits[store], pids[store], options.seconds) for store in pids}
            for _ in range(options.rounds)
        ]
    print(f"{facts()}, Django {django.__version__}")
    print(f"{'':<12}{'ms':>6}{'rounds':>16}{'CPU ms':>8}{'misses':>8}")
    for store in pids:
        times, cpu, misses = zip(*(each[store] for each in rounds), strict=True)
        row = f"{median(times):>6.2f}{span(times, '.2f'):>16}{median(cpu):>8.2f}"
        print(f"{store:<12}{row}{median(misses):>8.2f}")


if __name__ == "__main__":
    main()
