"""Notices tests that would use the real cluster, although the settings ask for a temporary one.

``--testrunner``, which editors pass, replaces ``TEST_RUNNER``, and pytest-django ignores it.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from functools import cache
from threading import Thread
from typing import Final

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.utils.module_loading import import_string

from kvtwist.client import redirects
from kvtwist.kv.log import write_record

SETTING: Final = "KVTWIST_REQUIRE_TEST_CLUSTER"
IMPORT_SECONDS: Final = 1.0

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
    """Whether ``setup_test_environment`` is in effect, which every runner calls in each process.

    Its public trace, ``mail.outbox``, also appears in a server with the ``locmem`` mail backend.
    """
    state = getattr(sys.modules.get("django.test.utils"), "_TestState", None)
    return hasattr(state, "saved_data")


@cache
def _check_once(runner: str) -> None:
    """The caller is the I/O thread, and the runner may import a module that waits for a call."""
    thread = Thread(target=_warn_if_ours, args=(runner,), name="kvtwist-test-runner")
    thread.start()
    thread.join(IMPORT_SECONDS)


def _warn_if_ours(runner: str) -> None:
    with suppress(Exception):  # a runner that cannot be imported here may be ours
        bases = () if runner == _RUNNER else import_string(runner).__mro__
        if _RUNNER not in {runner, *(f"{each.__module__}.{each.__name__}" for each in bases)}:
            return
    advice = f"To refuse instead, set {SETTING} = True"
    write_record(f"kvtwist is using the real cluster: {_CAUSE}. {advice}", None)
