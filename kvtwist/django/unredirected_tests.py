"""Notices tests that would use the real cluster, although ``TEST_RUNNER`` asks for a temporary one.

``--testrunner``, which editors pass, replaces that setting, and pytest-django ignores it.
"""

from __future__ import annotations

import sys
from concurrent import futures
from functools import cache
from typing import Any, Final

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.utils.module_loading import import_string

from kvtwist.client import redirects
from kvtwist.kv.log import StandardLog

SETTING: Final = "KVTWIST_REQUIRE_TEST_CLUSTER"
IMPORT_SECONDS: Final = 5.0
IS_TEST_COMMAND: Final = sys.argv[1:2] == ["test"] or sys.modules.get("pytest") is not None
"""Whether tests may begin after a client has connected, for example while the apps were loading."""

_RUNNER: Final = "kvtwist.testing.django_runner.KvtwistRunner"
_CAUSE: Final = (
    "these tests are not redirected to a temporary cluster, because they do not run with the "
    "setting TEST_RUNNER: --testrunner replaces it, and pytest ignores it. Run manage.py test "
    "without --testrunner, or use the pytest plugin: "
    "pytest -p kvtwist.testing.pytest_plugin -o kvtwist_autouse=true"
)

_has_warned = False


def is_test_cluster_required() -> bool:
    """:raises ImproperlyConfigured: if the setting is not a boolean."""
    value = getattr(settings, SETTING, False)
    if not isinstance(value, bool):
        raise ImproperlyConfigured(f"the setting {SETTING} is True or False, not {value!r}")
    return value


def warn_or_refuse(log: StandardLog) -> None:
    """Warn once if tests are running without a redirection that the settings ask for.

    :raises ImproperlyConfigured: instead, and each time, if the test cluster is required.
    """
    global _has_warned
    if redirects.active is not None or redirects.is_suspended or not _are_tests_running():
        return
    is_required, runner = is_test_cluster_required(), _imported(settings.TEST_RUNNER)
    if not runner.done() or runner.exception():
        is_ours = is_required  # in doubt, protect the real cluster
    else:
        bases = getattr(runner.result(), "__mro__", ())
        is_ours = any(f"{each.__module__}.{each.__name__}" == _RUNNER for each in bases)
    if is_ours and is_required:
        raise ImproperlyConfigured(f"{SETTING} forbids using the real cluster: {_CAUSE}")
    if is_ours and not _has_warned:
        _has_warned = True
        news = f"is using the real cluster: {_CAUSE}. To refuse instead, set {SETTING} = True"
        log.report("kvtwist", news)


def _are_tests_running() -> bool:
    """Whether ``setup_test_environment`` is in effect, which every runner calls in each process.

    Its public trace, ``mail.outbox``, also appears in a server with the ``locmem`` mail backend.
    """
    state = getattr(sys.modules.get("django.test.utils"), "_TestState", None)
    return hasattr(state, "saved_data")


@cache
def _imported(name: str) -> futures.Future[Any]:
    """Import *name* on a new thread, and wait only for a limited time.

    The caller is the I/O thread. The import may need a module that is itself waiting for a call.
    """
    pool = futures.ThreadPoolExecutor(1)
    imported = pool.submit(import_string, name)
    pool.shutdown(wait=False)
    futures.wait([imported], IMPORT_SECONDS)
    return imported
