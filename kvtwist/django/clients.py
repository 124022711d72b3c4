"""The clients of a Django process.

Django makes a cache for each thread and a session store for each request. All with the same options
share one client, which lives until the process ends.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Any, Final

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured

from kvtwist.blocking import Client
from kvtwist.blocking.backend_client import BackendClient
from kvtwist.client import redirects
from kvtwist.client.client import PEERS_VARIABLE
from kvtwist.errors import ConfigurationError

OPTIONS: Final = ("peers", "timeout_seconds", "cert", "insecure", "cluster_id", "on_call")

_clients: dict[str, Client] = {}


def site_prefix() -> str:
    """The setting ``KVTWIST_PREFIX``, which keeps a site apart from others on its cluster.

    :raises ImproperlyConfigured: when it is not text, or would give all keys one hash tag.
    """
    prefix = getattr(settings, "KVTWIST_PREFIX", "")
    if not isinstance(prefix, str) or {"{", "}"} & {*prefix}:
        raise ImproperlyConfigured(
            'the setting KVTWIST_PREFIX is text without braces, such as "staging:"'
        )
    return prefix


def shared_client(**overrides: Any) -> Client:
    """The client for the setting ``KVTWIST``, with *overrides*.

    :raises ImproperlyConfigured: when an option is unknown or invalid.
    """
    if redirects.active is None:
        redirects.in_django_tests(None)  # it sets the variable, so tests need no addresses
    defaults = {"peers": os.environ.get(PEERS_VARIABLE)}
    setting = getattr(settings, "KVTWIST", {})
    if not isinstance(setting, Mapping):
        raise ImproperlyConfigured(
            'the setting KVTWIST is a dictionary, such as {"peers": ":8001"}'
        )
    options = {**defaults, **setting, **overrides}
    name = repr(sorted({**options, "on_call": id(options.get("on_call"))}.items()))
    if name not in _clients:
        if unknown := options.keys() - OPTIONS:
            raise ImproperlyConfigured(
                f"kvtwist has no option {min(unknown)!r}, only {', '.join(OPTIONS)}"
                ", and EVICTABLE, IGNORE_EXCEPTIONS, IGNORE_ADD_EXCEPTIONS and CONSISTENCY"
                " in the OPTIONS of a cache"
            )
        if options["peers"] is None and not defaults["peers"]:
            raise ImproperlyConfigured(
                f"kvtwist needs the addresses of its nodes: set the variable {PEERS_VARIABLE}, or "
                'the setting KVTWIST = {"peers": ":8001"}'
            )
        try:
            _clients.setdefault(name, BackendClient(**options))  # another thread may be faster
        except (ConfigurationError, TypeError, ValueError) as error:
            raise ImproperlyConfigured(f"the setting KVTWIST or CACHES: {error}") from error
    return _clients[name]
