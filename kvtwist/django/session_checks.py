"""Refuses Django's session engines that would keep sessions in kvtwist's cache."""

from __future__ import annotations

from typing import Final

from django.conf import settings
from django.core import checks
from django.core.management.base import SystemCheckError
from django.utils.module_loading import import_string

NAMES: Final = (
    "django.contrib.sessions.backends.cache",
    "django.contrib.sessions.backends.cached_db",
)


def refuse_session_engine(cache_class: type) -> None:
    """A web server runs no system checks, and a site that uses only the cache has none of ours.

    :raises SystemCheckError: for one of the `session_engine_errors`.
    """
    if settings.SESSION_ENGINE in NAMES:  # importing another might load models too early
        for error in session_engine_errors(cache_class):
            if not error.is_silenced():
                raise SystemCheckError(str(error))


def session_engine_errors(cache_class: type) -> list[checks.Error]:
    """In an outage, ``cache`` logs users out, and ``cached_db`` can undo a logout."""
    from django.contrib.sessions.backends import cache, cached_db

    try:
        store = import_string(f"{settings.SESSION_ENGINE}.SessionStore")
        backend = import_string(settings.CACHES[settings.SESSION_CACHE_ALIAS]["BACKEND"])
    except ImportError, KeyError:
        return []  # Django reports that
    if not issubclass(store, cache.SessionStore | cached_db.SessionStore):
        return []
    if not (isinstance(backend, type) and issubclass(backend, cache_class)):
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
