"""TLS and the password or token, between a proxy and its clients."""

from __future__ import annotations

import ssl
from collections.abc import Callable, Sequence
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from twisted.internet.interfaces import IHalfCloseableProtocol
from twisted.logger import Logger
from zope.interface import implementer

from kvtwist.core.encoding import decode_text
from kvtwist.errors import ConfigurationError, Forbidden, HelloRefused
from kvtwist.wire.certificate_files import CertificateFiles
from kvtwist.wire.net.tls_transport import TlsTransport
from kvtwist.wire.tls import (
    KeyMismatch,
    certificate_of,
    is_trusted_by,
    load_from_memory,
    load_own,
    own_uris,
    plain_pem,
)

if TYPE_CHECKING:
    from kvtwist.wire.certificate_chain import Chain, UnreadableChain

SECRET_BYTES_MAX: Final = 1024
_FILE_BYTES_MAX: Final = 1 << 20

_log = Logger(namespace="kvtwist.proxy")


def read_secret(option: str, path: Path) -> bytes:
    """The only line of a file.

    :raises ConfigurationError: when there is not exactly one.
    """
    try:
        lines = decode_text(_read(option, path)).strip().splitlines()
    except ValueError:  # its text would show a part of the secret
        raise ConfigurationError(f"{option}={path} is not text: save it as UTF-8") from None
    if len(lines) != 1 or len(lines[0].encode()) > SECRET_BYTES_MAX:
        raise ConfigurationError(
            f"{option}={path} must have one line, of 1 to {SECRET_BYTES_MAX:,} bytes"
        )
    return lines[0].encode()


class ServerTls:
    """The proxy's side of TLS. It reads its files again when they have changed, but keeps a
    working certificate if its clients would refuse the new one.

    :param path: has the private key and the certificate chain.
    :param client_ca: if given, each client needs a certificate that one in this file has signed.
    :param prefixes: of all keys of the proxy.
    :param refusal: makes the reply to a client whose certificate may not write them.
    :raises ConfigurationError: when a file cannot be used.
    """

    def __init__(
        self,
        path: Path,
        client_ca: Path | None,
        prefixes: Sequence[bytes],
        refusal: Callable[[str], bytes],
    ) -> None:
        from kvtwist.wire.certificate_chain import start_warning

        self._path, self._client_ca = path, client_ca
        self._prefixes, self._refusal = prefixes, refusal
        self._files = CertificateFiles([path, client_ca] if client_ca else [path], _log)
        context, self._pem, self._chain = self._read_own()
        self._use(context)
        if warning := start_warning(self._chain):
            _log.warn("--tls-cert={path}: {warning}", path=path, warning=warning)

    def wrap(self, protocol: Any, on_failed: Callable[[HelloRefused | None], None]) -> TlsTransport:
        """What TCP is to talk to. It connects *protocol* after the handshake."""
        self._files.reload_if_due(self._reload)
        client = _Client(self._context, None, lambda _: protocol, lambda _: None, on_failed)
        client.prefixes, client.refusal = self._prefixes, self._refusal
        return client

    def end_seconds(self) -> float | None:
        """Return the Unix time at which the certificate in use expires, if that is known."""
        self._files.reload_if_due(self._reload)
        return self._chain.end_seconds

    def _reload(self) -> None:
        from kvtwist.wire.certificate_chain import renewal_fault

        try:
            context, pem, chain = self._read_own()
            if fault := renewal_fault(self._chain, chain, lambda: _is_public(context)):
                raise ConfigurationError(f"cannot use --tls-cert={self._path}: {fault}")
        except ConfigurationError as refusal:
            if self._client_ca is not None:  # a CA that is withdrawn there must not stay trusted
                try:
                    load_from_memory(earlier := _new_context(), self._pem)
                    self._use(earlier)
                except (OSError, ValueError) as error:
                    raise ConfigurationError(
                        f"{refusal}; it is unknown whether --tls-client-ca has changed ({error}), "
                        "so the earlier CAs stay trusted"
                    ) from error
            raise
        self._use(context)
        if pem != self._pem:
            _log.info("{path} is new: the proxy uses it from now on", path=self._path)
        self._pem, self._chain = pem, chain

    def _read_own(self) -> tuple[ssl.SSLContext, bytes, Chain | UnreadableChain]:
        from kvtwist.wire.certificate_chain import read_chain

        context, data = _new_context(), _read("--tls-cert", self._path)
        try:
            load_own(context, self._path, data)
        except KeyMismatch as error:
            raise ConfigurationError(f"cannot use --tls-cert={self._path}: {error}") from None
        except OSError, ValueError:
            raise ConfigurationError(
                f"--tls-cert={self._path} must have a certificate and its unencrypted private "
                "key, both as PEM in UTF-8"
            ) from None
        pem = plain_pem(data)
        return context, pem, read_chain(pem)

    def _use(self, context: ssl.SSLContext) -> None:
        """Add the CAs of clients to *context*, and serve new connections with it."""
        if self._client_ca is not None:
            context.verify_mode = ssl.CERT_REQUIRED
            context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
            try:
                trusted = plain_pem(_read("--tls-client-ca", self._client_ca))
                context.load_verify_locations(cadata=trusted.decode())
            except ssl.SSLError, ValueError:
                raise ConfigurationError(
                    f"--tls-client-ca={self._client_ca} must have a certificate as PEM in UTF-8"
                ) from None
        self._context: ssl.SSLContext = context


def _new_context() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.num_tickets = 0  # a resumed session would skip the checks of the certificate
    context.options |= ssl.OP_NO_TICKET | ssl.OP_NO_RENEGOTIATION
    return context


def _is_public(context: ssl.SSLContext) -> bool:
    """Return whether this machine's trust store accepts the certificate of *context*."""
    return is_trusted_by(_system_trust(), context)


@cache
def _system_trust() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.load_default_certs()
    return context


@implementer(IHalfCloseableProtocol)
class _Client(TlsTransport):
    """Each direction ends by itself, as the proxies expect of TCP."""

    prefixes: Sequence[bytes]
    refusal: Callable[[str], bytes]

    def dataReceived(self, data: bytes) -> None:
        if not self._is_closing:
            super().dataReceived(data)

    def readConnectionLost(self) -> None:
        if self._protocol is None:
            self.transport.loseConnection()
        else:
            self._protocol.readConnectionLost()

    def loseWriteConnection(self) -> None:
        self._say_goodbye()
        self.transport.loseWriteConnection()

    def writeConnectionLost(self) -> None:
        self._protocol.writeConnectionLost()

    def check_peer(self, found: dict[str, Any] | None) -> None:
        """A certificate from ``kvcli cert`` must not gain rights through the proxy."""
        names = (found or {}).get("subjectAltName", ())
        if own_uris(name for kind, name in names if kind == "URI"):
            try:
                for prefix in self.prefixes:
                    certificate_of(found).principal.writing.check(prefix)
            except Forbidden as error:
                raise HelloRefused(str(error), reason="certificate") from error

    def refuse(self, error: HelloRefused) -> None:
        self.write(self.refusal(str(error)))
        super().refuse(error)


def _read(option: str, path: Path) -> bytes:
    try:
        with path.open("rb") as file:
            return file.read(_FILE_BYTES_MAX)
    except OSError as error:
        raise ConfigurationError(f"cannot read {option}={path}: {error.strerror}") from None
