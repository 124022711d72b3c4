"""The client of a framework's backend, which the application's settings configure."""

from __future__ import annotations

from kvtwist.blocking import Client
from kvtwist.client import redirects
from kvtwist.client.redirects import Redirect


class BackendClient(Client):
    """A client that uses the temporary cluster of tests, whichever the settings name."""

    def _is_redirected_by(self, redirect: Redirect) -> bool:
        # Settings that name the test cluster come from a test that applies its prefix itself.
        return super()._is_redirected_by(redirect) or {*self._peers}.isdisjoint(redirect.peers)

    def _redirect_of_django(self) -> Redirect | None:
        return None if redirects.active else redirects.in_django_tests(None)
