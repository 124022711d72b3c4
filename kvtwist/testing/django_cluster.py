"""The temporary node of Django's tests that run without `KvtwistRunner`.

`kvtwist.client.redirects` imports this module when such a test first uses a client.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Iterable, Iterator, Mapping
from concurrent.futures import Future
from functools import cache
from typing import Any, Final

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.utils.module_loading import import_string

from kvtwist.client import redirects
from kvtwist.client.client import peer_addresses
from kvtwist.core.address import Address
from kvtwist.django.cache import KvtwistCache
from kvtwist.errors import ConfigurationError
from kvtwist.testing.temporary_cluster import START_SECONDS, TemporaryCluster, exported_peers

NO_REDIRECT: Final = "KVTWIST_NO_REDIRECT"

_lock = threading.Lock()


def redirect_for(peers: Iterable[Address] | None) -> redirects.Redirect | None:
    """Return the redirect of a client of *peers*, and start the node if there is none.

    :param peers: ``None`` for a backend, which is redirected whatever its addresses are.
    :raises ImproperlyConfigured: when the node cannot start.
    """
    if is_turned_off():
        return None
    real = addresses_in_settings()
    if peers is not None:
        own = redirects.active.peers if redirects.active else ()
        if {*peers}.difference(own).isdisjoint(real | exported_peers()):
            return None
    with _lock:
        needs_node = redirects.active is None or redirects.needs_own_node()
        if needs_node and (error := _start(TemporaryCluster.of_plugin).exception()):
            raise ImproperlyConfigured(
                "tests must not use the real kvtwist cluster, and no temporary node can start. If "
                f"the cluster is meant for tests, set {NO_REDIRECT} = True. The cause: {error}"
            )
    return redirects.active


def is_turned_off() -> bool:
    """:raises ImproperlyConfigured: if the setting is not a boolean."""
    if not isinstance(value := getattr(settings, NO_REDIRECT, False), bool):
        raise ImproperlyConfigured(f"the setting {NO_REDIRECT} is True or False, not {value!r}")
    return value


def addresses_in_settings(*more: Any) -> set[Address]:
    """The addresses of the setting ``KVTWIST``, of the caches, and in *more*."""
    try:
        named = filter(None, (*more, *_peers_in_settings()))
        return {address for peers in named for address in peer_addresses(peers)}
    except (ConfigurationError, TypeError) as error:
        raise ImproperlyConfigured(f"kvtwist_redirect, KVTWIST or CACHES: {error}") from None


def _peers_in_settings() -> Iterator[Any]:
    if isinstance(options := getattr(settings, "KVTWIST", None), Mapping):
        yield options.get("peers")
    for alias in settings.CACHES.values():
        try:
            backend = import_string(alias["BACKEND"])
        except ImportError, KeyError:
            continue  # Django reports that
        if isinstance(backend, type) and issubclass(backend, KvtwistCache):
            yield alias.get("LOCATION") or alias.get("OPTIONS", {}).get("peers")


@cache
def _start(of_plugin: TemporaryCluster | None) -> Future[None]:
    """A node ends with the thread that has started it, so it gets one that never ends."""
    started = Future[None]()
    real = addresses_in_settings()
    is_windows = sys.platform == "win32"  # by a name, or mypy finds the rest unreachable there

    def keep() -> None:
        try:
            if is_windows:
                raise OSError("nodes need Linux or macOS")
            if of_plugin is None:
                option = "kvtwist_start_seconds of KvtwistRunner"
                TemporaryCluster(real, START_SECONDS, option, nodes=1).redirect_until_exit()
            else:
                of_plugin.redirect_whole_run(real)
        except Exception as error:
            started.set_exception(error)
        else:
            started.set_result(None)
            threading.Event().wait()

    threading.Thread(target=keep, name="kvtwist-test-node", daemon=True).start()
    return started
