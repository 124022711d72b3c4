"""Keeps Django's cache backends, and so their connections, from one job of a thread to the next.

Django stores them in context variables, which each job gets anew.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any

_kept = threading.local()


def call_with_caches(call: Callable[[], object]) -> object:
    """Call this in the job's context. It never imports Django."""
    caches, settings = _caches_and_settings()
    if settings is not None and settings is getattr(_kept, "settings", None):
        for alias, backend in _kept.backends.items():
            caches[alias] = backend
    try:
        return call()
    finally:
        caches, settings = _caches_and_settings()
        if settings is not None:
            _kept.settings, _kept.backends = settings, _backends(caches)


def _caches_and_settings() -> tuple[Any, object]:
    """Return Django's ``caches``, and its ``CACHES``, which is ``None`` until a cache is used."""
    caches = getattr(sys.modules.get("django.core.cache"), "caches", None)
    return caches, getattr(caches, "__dict__", {}).get("settings")


def _backends(caches: Any) -> dict[str, object]:
    """Return the backends to keep, by alias.

    Only a private attribute tells which aliases are in use. Without it, this makes the others too.
    """
    storage, backends = getattr(caches, "_connections", None), {}
    for alias in caches:
        if storage is None or hasattr(storage, alias):
            with suppress(Exception):  # a misconfigured cache fails only the jobs that use it
                backends[alias] = caches[alias]
    return backends
