"""Certificates for tests: one CA, and a file for each holder."""

from __future__ import annotations

import ssl
from datetime import datetime, timedelta
from pathlib import Path
from tempfile import mkdtemp
from types import SimpleNamespace
from typing import Any

from kvtwist.cli.cert.ca import CA, now, write_file
from kvtwist.core.rights import Kind, Principal
from kvtwist.wire.tls import Tls


class CarelessTls(Tls):
    """What a hostile program uses. It does not check its own certificate.

    :param trusted: the CA of the nodes.
    """

    def __init__(self, path: Path, trusted: CA) -> None:
        self.revoked = frozenset()
        self._context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._context.load_cert_chain(path)
        self._context.load_verify_locations(cadata=trusted.certificate_pem.decode())

    def credentials(self) -> Any:
        return SimpleNamespace(dialling=self._context)


class Certificates:
    """The files of one CA."""

    def __init__(self) -> None:
        self.directory = Path(mkdtemp(prefix="certificates-", dir="."))
        self.ca = CA.new(now())

    def file(
        self,
        principal: Principal,
        name: str = "",
        at: datetime | None = None,
        days: int = 10,
        also_trust: bytes = b"",
    ) -> Path:
        """The certificate of *principal*, in a new file.

        :param name: of the file. Default: the principal's.
        :param at: when it was made.
        """
        path = self.directory / f"{name or principal.name}.pem"
        data, _ = self.ca.issue(principal, at or now(), days, (), also_trust)
        write_file(path, data, 0o600)
        return path

    def node(self, name: str) -> Path:
        return self.file(Principal(Kind.NODE, name))

    def admin(self) -> Path:
        return self.file(Principal(Kind.ADMIN, "anna"))

    def client(self, read: tuple[bytes, ...] = (), write: tuple[bytes, ...] = (b"",)) -> Path:
        return self.file(Principal(Kind.CLIENT, "tester", read, write))

    def ended(self, principal: Principal) -> Path:
        """A certificate that has ended an hour ago."""
        at = now() - timedelta(days=10, hours=1)
        return self.file(principal, "ended", at, days=10)
