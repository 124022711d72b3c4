"""`kvtwist.wire.net.tls_transport` for connections to nodes, where each end has a kvtwist
certificate."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from kvtwist.core.rights import Certificate
from kvtwist.errors import HelloRefused
from kvtwist.wire.net.tls_transport import TlsTransport
from kvtwist.wire.tls import Tls, certificate_of


class SecureTransport(TlsTransport):
    """TLS between holders of kvtwist's certificates.

    :ivar certificate: the certificate of the other end, after the TLS handshake.
    """

    certificate: Certificate

    def __init__(
        self,
        tls: Tls,
        server_name: str | None,
        make_protocol: Callable[[SecureTransport], Any],
        on_made: Callable[[Any], None],
        on_failed: Callable[[HelloRefused | None], None],
    ) -> None:
        self._check = tls.check
        credentials = tls.credentials()
        context = credentials.listening if server_name is None else credentials.dialling
        super().__init__(context, server_name, make_protocol, on_made, on_failed)

    def check_peer(self, found: dict[str, Any] | None) -> None:
        self.certificate = certificate_of(found)
        self._check(self.certificate)
