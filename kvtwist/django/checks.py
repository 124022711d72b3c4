"""The system checks of the app."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from django.core import checks
from django.core.exceptions import ImproperlyConfigured

from kvtwist.django.session_checks import session_engine_errors


def redirect_tests(**_: Any) -> list[checks.Error]:
    """Start the node before the first test, whose subprocesses need the redirection.

    Django's runner calls this as a check. pytest-django runs none, so the app calls it too.
    """
    from kvtwist.client import redirects

    with suppress(ImproperlyConfigured):  # a test that uses a client gets that error
        redirects.in_django_tests(None)
    return []


def check_session_engine(**_: Any) -> list[checks.Error]:
    from kvtwist.django.cache import KvtwistCache

    return session_engine_errors(KvtwistCache)
