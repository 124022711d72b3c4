"""Runs ``manage.py test`` on three temporary nodes, with an empty store for each test::

    TEST_RUNNER = "kvtwist.testing.django_runner.KvtwistRunner"

The processes of ``--parallel`` share the nodes. They inherit the redirection, by a fork or from
their environment.
"""

from __future__ import annotations

import logging
import os
import sys
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing
from itertools import count
from typing import Any

from django.conf import settings
from django.core.management import CommandError
from django.test.runner import DiscoverRunner, ParallelTestSuite, RemoteTestResult, RemoteTestRunner
from django.utils.module_loading import import_string

from kvtwist.client import redirects
from kvtwist.client.client import peer_addresses
from kvtwist.core.address import Address
from kvtwist.django.cache import KvtwistCache
from kvtwist.errors import ConfigurationError
from kvtwist.testing.temporary_cluster import START_SECONDS, TemporaryCluster

__all__ = ["KvtwistRunner"]

_numbers = count(1)


def _empty_store() -> None:
    """Give clients and new subprocesses a prefix that nothing has used yet."""
    if redirects.active is None:
        raise RuntimeError("kvtwist's redirection has not reached this process: omit --parallel")
    prefix = f"test-{os.getpid()}-{next(_numbers)}:"
    redirects.active = redirects.active._replace(prefix=prefix.encode())
    os.environ[redirects.VARIABLE] = redirects.active.as_text()


class _Isolating:
    """A mixin for the result of tests, which is told of each test before its ``setUp``."""

    def startTest(self, test: object) -> None:
        _empty_store()
        super().startTest(test)  # type: ignore[misc]

    def stopTest(self, test: object) -> None:
        super().stopTest(test)  # type: ignore[misc]
        _empty_store()  # for the next ``setUpClass``


class _RemoteResult(_Isolating, RemoteTestResult):  # type: ignore[misc]
    pass


class _RemoteRunner(RemoteTestRunner):  # type: ignore[misc]
    resultclass = _RemoteResult

    def run(self, test: object) -> Any:
        _empty_store()
        return super().run(test)


class _ParallelSuite(ParallelTestSuite):  # type: ignore[misc]
    runner_class = _RemoteRunner


class KvtwistRunner(DiscoverRunner):  # type: ignore[misc]
    """Django's runner, with the application's clients redirected to a temporary cluster.

    That applies to the addresses of ``KVTWIST_PEERS``, the setting ``KVTWIST`` and the caches.

    :ivar kvtwist_redirect: more addresses to redirect. Set it in a subclass.
    :ivar kvtwist_start_seconds: how long a node may take to start.
    """

    kvtwist_redirect: str | Iterable[str] = ()
    kvtwist_start_seconds = START_SECONDS
    parallel_test_suite = _ParallelSuite

    def run_tests(self, *arguments: Any, **keywords: Any) -> Any:
        if sys.platform == "win32":
            raise CommandError("KvtwistRunner needs Linux or macOS, because it starts nodes")
        option = "the runner's attribute kvtwist_start_seconds"
        cluster = TemporaryCluster(self._real_addresses(), self.kvtwist_start_seconds, option)
        with closing(cluster):
            try:
                cluster.redirect_whole_run()
            except AssertionError as error:
                raise CommandError(str(error)) from None
            if reached := ",".join(sorted(cluster.reached())):
                self.log(
                    f"kvtwist: a client used {reached}, which is not the test cluster, while "
                    "Django was loading the settings and apps. Move that call out of the import",
                    logging.WARNING,
                )
            return super().run_tests(*arguments, **keywords)

    def get_resultclass(self) -> type:
        base = super().get_resultclass() or self.test_runner.resultclass
        return type(base.__name__, (_Isolating, base), {})

    def _real_addresses(self) -> set[Address]:
        named = (self.kvtwist_redirect, *_peers_in_settings())
        try:
            return {address for peers in named if peers for address in peer_addresses(peers)}
        except (ConfigurationError, TypeError) as error:
            raise CommandError(f"kvtwist_redirect, KVTWIST or CACHES: {error}") from None


def _peers_in_settings() -> Iterator[Any]:
    if isinstance(options := getattr(settings, "KVTWIST", None), Mapping):
        yield options.get("peers")
    for cache in settings.CACHES.values():
        try:
            backend = import_string(cache["BACKEND"])
        except (ImportError, KeyError):
            continue  # Django reports that
        if isinstance(backend, type) and issubclass(backend, KvtwistCache):
            yield cache.get("LOCATION") or cache.get("OPTIONS", {}).get("peers")
