"""Runs ``manage.py test`` on temporary nodes, with a store of its own for each test::

    TEST_RUNNER = "kvtwist.testing.django_runner.KvtwistRunner"

A store is a key prefix. Each test begins with a copy of what the set-up of its class has written,
such as a login, as it does with the database.

The processes of ``--parallel`` share the nodes. They inherit the redirection, by a fork or from
their environment.
"""

from __future__ import annotations

import logging
import os
import sys
from collections.abc import Callable, Iterable
from contextlib import closing
from itertools import count
from math import ceil
from typing import Any
from unittest import TestCase, TestSuite
from unittest.mock import patch

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.core.management import CommandError
from django.test.runner import DiscoverRunner

from kvtwist.blocking import Client
from kvtwist.client import redirects
from kvtwist.testing.django_cluster import NO_REDIRECT, addresses_in_settings, is_turned_off
from kvtwist.testing.temporary_cluster import START_SECONDS, TemporaryCluster

__all__ = ["KvtwistRunner"]

_numbers = count(1)


class _Stores:
    """Gives each class and each test its prefix, in one process."""

    def __init__(self, redirect: redirects.Redirect, kv: Client) -> None:
        self._redirect = redirect
        self._kv = kv
        self._class: type | None = None
        self._class_prefix = redirect.prefix
        self._class_values: dict[int | None, dict[bytes, bytes]] | None = None  # by TTL

    def enter_class(self, kind: type) -> None:
        if kind is not self._class:
            self._class, self._class_values = kind, None
            self._class_prefix = self._use(_new_prefix())

    def begin_test(self) -> None:
        if self._class_values is None:
            self._class_values = {}
            for item in self._kv.with_prefix(self._class_prefix).scan():
                seconds = None if item.ttl_seconds is None else max(1, ceil(item.ttl_seconds))
                self._class_values.setdefault(seconds, {})[item.key] = item.value
        own = self._kv.with_prefix(self._use(_new_prefix()))
        for seconds, values in self._class_values.items():
            own.put_many(values, ttl_seconds=seconds)

    def end_test(self) -> None:
        self._use(self._class_prefix)

    def _use(self, prefix: bytes) -> bytes:
        redirects.active = self._redirect._replace(prefix=prefix)
        os.environ[redirects.VARIABLE] = redirects.active.as_text()
        return prefix


def _new_prefix() -> bytes:
    return b"test-%d-%d:" % (os.getpid(), next(_numbers))


class _Hook:
    """Replaces a method of a result. ``--parallel`` pickles the result with each failed subtest.

    The copy is never called, so it leaves out the function, which cannot be pickled.
    """

    def __init__(self, function: Callable[[TestCase], None]) -> None:
        self._function = function

    def __call__(self, test: TestCase) -> None:
        self._function(test)

    def __reduce__(self) -> tuple[type, tuple[()]]:
        return object, ()


class _IsolatingSuite(TestSuite):
    """Hooks into the result that it gets, because other runners bring result classes of their own.

    A result is told of each test before its ``setUp``, and after its cleanups.
    """

    def run(self, result: Any, debug: bool = False) -> Any:
        if (redirect := redirects.active) is None:
            raise RuntimeError("kvtwist's redirection has not reached the process of these tests")
        start, stop, peers = result.startTest, result.stopTest, map(str, redirect.peers)
        with Client(peers, timeout_seconds=START_SECONDS, insecure=True, cluster_id="") as kv:
            stores = self._stores = _Stores(redirect, kv)

            def start_test(test: TestCase) -> None:
                stores.begin_test()
                start(test)

            def stop_test(test: TestCase) -> None:
                stop(test)
                stores.end_test()

            with patch.multiple(result, startTest=_Hook(start_test), stopTest=_Hook(stop_test)):
                return super().run(result, debug)

    def _handleClassSetUp(self, test: TestCase, result: Any) -> None:
        """No public hook runs between the cleanups of one class and the set-up of the next."""
        self._stores.enter_class(type(test))
        super()._handleClassSetUp(test, result)  # type: ignore[misc]


class KvtwistRunner(DiscoverRunner):  # type: ignore[misc]
    """Django's runner, with the application's clients redirected to a temporary cluster.

    That applies to the addresses of ``KVTWIST_PEERS``, the setting ``KVTWIST`` and the caches.

    :ivar kvtwist_redirect: more addresses to redirect. Set it in a subclass.
    :ivar kvtwist_start_seconds: how long a node may take to start.
    :ivar kvtwist_nodes: 3, or 1, which takes less CPU time.
    """

    kvtwist_redirect: str | Iterable[str] = ()
    kvtwist_start_seconds: Any = START_SECONDS
    kvtwist_nodes: Any = 3
    test_suite = _IsolatingSuite

    def run_tests(self, *arguments: Any, **keywords: Any) -> Any:
        is_windows = sys.platform == "win32"  # by a name, or mypy finds the rest unreachable there
        if is_windows:
            raise CommandError("KvtwistRunner needs Linux or macOS, because it starts nodes")
        option, seconds = "the runner's attribute kvtwist_start_seconds", self.kvtwist_start_seconds
        if not (isinstance(seconds, int | float) and seconds > 0):
            raise CommandError(f"{option} is a positive number, not {seconds!r}")
        if type(nodes := self.kvtwist_nodes) is not int or nodes not in (1, 3):
            raise CommandError(f"the runner's attribute kvtwist_nodes is 1 or 3, not {nodes!r}")
        try:
            if is_turned_off():
                raise CommandError(
                    f"the test runner {settings.TEST_RUNNER} contradicts {NO_REDIRECT}: remove "
                    "that setting, or TEST_RUNNER"
                )
            real = addresses_in_settings(self.kvtwist_redirect)
        except ImproperlyConfigured as error:
            raise CommandError(str(error)) from None
        cluster = TemporaryCluster(real, seconds, option, nodes)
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
