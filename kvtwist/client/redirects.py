"""Sends an application's clients to the nodes of `kvtwist.testing.temporary_cluster`.

That module sets `active`, and `VARIABLE` for subprocesses. Outside of tests both are unset.
Under Django's test runners, the first client that needs those nodes has them started.
"""

from __future__ import annotations

import os
import sys
from collections import deque
from collections.abc import Iterable
from importlib import import_module
from typing import Final, NamedTuple

from kvtwist.core.address import Address, parse_addresses
from kvtwist.errors import ConfigurationError

VARIABLE: Final = "KVTWIST_TEST_REDIRECT"


class Redirect(NamedTuple):
    """A client that names one of the *replaced* addresses uses *peers* and *prefix* instead.

    Its certificate and its cluster id are meant for the other cluster, and are ignored.
    """

    replaced: frozenset[Address]
    peers: tuple[Address, ...]
    prefix: bytes

    def prefixed(self, prefix: bytes) -> bytes:
        """Put the test's prefix before *prefix*, unless the application has done that itself."""
        return self.prefix + prefix.removeprefix(self.prefix)

    def as_text(self) -> str:
        lists = (",".join(map(str, each)) for each in (self.replaced, self.peers))
        return " ".join((*lists, self.prefix.decode()))


def _from_text(text: str) -> Redirect:
    try:
        replaced, peers, prefix = text.split(" ")
        return Redirect(
            frozenset(parse_addresses(replaced)), parse_addresses(peers), prefix.encode()
        )
    except ConfigurationError, ValueError:
        raise ConfigurationError(f"only the pytest fixtures may set {VARIABLE}: unset it") from None


inherited: Final = _from_text(os.environ[VARIABLE]) if os.environ.get(VARIABLE) else None
active: Redirect | None = inherited

is_suspended = False
"""Whether the present test has turned the redirection off, also for clients of earlier tests."""

dialed: Final[deque[tuple[Address, ...]]] = deque(maxlen=64)
"""The latest distinct peers of real clients, for the plugin's warning. A ``conftest.py`` can use a
client before the plugin is loaded."""


def redirect_of(peers: Iterable[Address]) -> Redirect | None:
    """Return the redirect that applies now to a client of *peers*."""
    redirect = active
    if redirect is None or redirect.replaced.isdisjoint(peers):
        return in_django_tests(peers)
    return redirect


def in_django_tests(peers: Iterable[Address] | None) -> Redirect | None:
    """Return `kvtwist.testing.django_cluster.redirect_for` while Django's tests run.

    Django's runners call ``setup_test_environment`` in each process. Its public trace,
    ``mail.outbox``, also appears in a server with the ``locmem`` mail backend.
    """
    state = getattr(sys.modules.get("django.test.utils"), "_TestState", None)
    if is_suspended or not (hasattr(state, "saved_data") or is_pytest_django()):
        return None
    # By name, because no program but a test may depend on that layer.
    found: Redirect | None = import_module("kvtwist.testing.django_cluster").redirect_for(peers)
    return found


def needs_own_node() -> bool:
    """Whether a worker of pytest-xdist still shares its controller's node, and so its cache."""
    return active is not None and active is inherited and is_pytest_django()


def is_pytest_django() -> bool:
    """Whether this process runs pytest-django, and has loaded Django's models."""
    if "pytest_django.plugin" not in sys.modules or "PYTEST_VERSION" not in os.environ:
        return False
    apps = getattr(sys.modules.get("django.apps"), "apps", None)
    return apps is not None and bool(apps.models_ready)


def note_dialed(peers: tuple[Address, ...]) -> None:
    if not is_suspended and peers not in dialed.copy():  # another thread may append
        dialed.append(peers)
