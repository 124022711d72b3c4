"""Notices tests that would use the real cluster, although the settings ask for a temporary one.

``--testrunner``, which editors pass, replaces ``TEST_RUNNER``, and pytest-django ignores it.
Tests under plain unittest, or under pytest without pytest-django, are not noticed.
"""

from __future__ import annotations

import sys
from functools import cache
from typing import Final

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured

from kvtwist.client import redirects
from kvtwist.django.base_classes import may_extend
from kvtwist.kv.log import write_record

SETTING: Final = "KVTWIST_REQUIRE_TEST_CLUSTER"

_RUNNER: Final = "kvtwist.testing.django_runner.KvtwistRunner"
_CAUSE: Final = (
    "these tests are not redirected to a temporary cluster. Name KvtwistRunner in the setting "
    "TEST_RUNNER, and run manage.py test without --testrunner. Or use the pytest plugin: "
    "pytest -p kvtwist.testing.pytest_plugin -o kvtwist_autouse=true"
)


def is_test_cluster_required() -> bool:
    """:raises ImproperlyConfigured: if the setting is not a boolean."""
    value = getattr(settings, SETTING, False)
    if not isinstance(value, bool):
        raise ImproperlyConfigured(f"the setting {SETTING} is True or False, not {value!r}")
    return value


def warn_or_refuse() -> None:
    """Warn once if tests are running without the redirection that ``TEST_RUNNER`` asks for.

    :raises ImproperlyConfigured: instead, and each time, if the test cluster is required.
    """
    if redirects.active is not None or redirects.is_suspended or not _are_tests_running():
        return
    if is_test_cluster_required():
        raise ImproperlyConfigured(f"{SETTING} forbids using the real cluster: {_CAUSE}")
    _check_once(settings.TEST_RUNNER)


def _are_tests_running() -> bool:
    """Whether ``setup_test_environment`` is in effect.

    Django's runners and pytest-django call it in each process. Plain unittest and pytest do not.
    Its public trace, ``mail.outbox``, also appears in a server with the ``locmem`` mail backend.
    """
    state = getattr(sys.modules.get("django.test.utils"), "_TestState", None)
    return hasattr(state, "saved_data")


@cache
def _check_once(runner: str) -> None:
    if may_extend(runner, _RUNNER):
        advice = f"To refuse instead, set {SETTING} = True"
        write_record(f"kvtwist is using the real cluster: {_CAUSE}. {advice}", None)
