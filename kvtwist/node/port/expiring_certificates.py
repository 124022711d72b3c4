"""Tracks the certificates of clients and admins that expire soon, for status and metrics."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from kvtwist.core.certificate_expiry import expires_soon
from kvtwist.core.rights import Certificate, Kind, Principal
from kvtwist.core.status.metrics import GAUGE, Metric
from kvtwist.wire.connection.connection import Arguments, Connection
from kvtwist.wire.tls import Tls

REMEMBER_SECONDS: Final = 26 * 3600
"""A daily backup is connected only briefly, and counts until its next run."""
REMEMBERED_MAX: Final = 1000
REPORTED_MAX: Final = 20


class ExpiringCertificates:
    """The certificates of open *connections*, and the last one of each holder that has none."""

    def __init__(
        self, connections: Iterable[Connection], tls: Tls | None, wall_seconds: Callable[[], float]
    ) -> None:
        self._connections = connections
        self._tls = tls
        self._wall_seconds = wall_seconds
        self._closed: dict[str, tuple[Certificate, float]] = {}  # by holder, oldest first

    def connection_lost(self, certificate: Certificate | None) -> None:
        if certificate is None:
            return
        holder, now = str(certificate.principal), self._wall_seconds()
        self._closed.pop(holder, None)
        if expires_soon(certificate, now):
            self._closed[holder] = certificate, now
            if len(self._closed) > REMEMBERED_MAX:
                del self._closed[next(iter(self._closed))]

    def status(self, caller: Principal | None) -> list[Arguments]:
        """Return the field of `Status`. Only an admin learns the names of other holders.

        A node does not, because it asks for its dashboard, whose viewers have no certificate.
        """
        is_admin, now = caller is not None and caller.kind is Kind.ADMIN, self._wall_seconds()
        left: dict[str, int] = {}
        for each in sorted(self._expiring(), key=lambda each: each.end_seconds):
            holder = str(each.principal) if is_admin or each.principal == caller else ""
            left.setdefault(holder, max(0, int(each.end_seconds - now)))
        return [{"holder": each, "left_seconds": left[each]} for each in [*left][:REPORTED_MAX]]

    def metric(self) -> Metric:
        kinds = [each.principal.kind for each in self._expiring()]
        return Metric(
            "kvtwist_expiring_certificates",
            GAUGE,
            "Certificates of recent callers that expire soon: `client` or `admin`.",
            {(kind.name.lower(),): kinds.count(kind) for kind in (Kind.CLIENT, Kind.ADMIN)},
            ("kind",),
        )

    def _expiring(self) -> list[Certificate]:
        if self._tls is None:
            return []
        now = self._wall_seconds()
        used = {each.certificate for each in self._connections if each.certificate is not None}
        connected = {str(each.principal) for each in used}
        for holder, (certificate, closed_at) in self._closed.items():
            if holder not in connected and now - closed_at < REMEMBER_SECONDS:
                used.add(certificate)
        return [
            each
            for each in used
            if each.principal.kind is not Kind.NODE and each.serial not in self._tls.revoked
            if expires_soon(each, now)
        ]
