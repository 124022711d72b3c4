"""Warns once a day that the client's own certificate expires soon."""

from __future__ import annotations

from math import inf

from kvtwist.client.log import Log
from kvtwist.core.certificate_expiry import DAY_SECONDS, expires_soon, expiry_text
from kvtwist.wire.tls import Tls


class ExpiryWarning:
    """The warning of one client. `check` is cheap enough for every ping."""

    def __init__(self, tls: Tls | None) -> None:
        self._tls = tls
        self._warned_at = -inf

    def check(self, log: Log, wall_seconds: float) -> None:
        tls = self._tls
        if tls is None or abs(wall_seconds - self._warned_at) < DAY_SECONDS:
            return
        # The second test reads the file, which may have been renewed since the last connection.
        if expires_soon(tls.own, wall_seconds) and expires_soon(
            tls.credentials().own, wall_seconds
        ):
            self._warned_at = wall_seconds
            ends = expiry_text(tls.own.end_seconds - wall_seconds)
            news = f"{ends}: renew it with kvcli cert, and replace {tls.path}"
            log.announce(f"the certificate of {tls.own.principal}", news)
