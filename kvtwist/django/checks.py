"""Refuses Django's session engines that would keep sessions in kvtwist's cache."""

from __future__ import annotations

from typing import Any

from django.conf import settings
from django.core import checks
from django.utils.module_loading import import_string


def check_session_engine(**_: Any) -> list[checks.Error]:
    """In an outage, ``cache`` logs users out, and ``cached_db`` can undo a logout."""
    from django.contrib.sessions.backends import cache, cached_db

    try:
        store = import_string(f"{settings.SESSION_ENGINE}.SessionStore")
        backend = import_string(settings.CACHES[settings.SESSION_CACHE_ALIAS]["BACKEND"])
    except ImportError, KeyError:
        return []  # Django reports that
    if not issubclass(store, cache.SessionStore | cached_db.SessionStore):
        return []
    from kvtwist.django.cache import KvtwistCache

    if not issubclass(backend, KvtwistCache):
        return []
    return [
        checks.Error(
            f"SESSION_ENGINE {settings.SESSION_ENGINE!r} keeps sessions in kvtwist's cache, where "
            "eviction or an outage ends them, or undoes a logout.",
            hint='Use "kvtwist.django.sessions", or "django.contrib.sessions.backends.db", which '
            "keeps the sessions of cached_db.",
            id="kvtwist.E100",
        )
    ]
