"""The certificate of this process, and what those of others say.

A file has a private key, its certificate, and the certificates of the CAs that this process
trusts. `Tls` reads it again when it has changed, so a new file needs no restart. In a node or
client, `kvtwist.wire.connection.secure_transport` uses it for each connection.
"""

from __future__ import annotations

import codecs
import os
import re
import ssl
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from twisted.logger import Logger

from kvtwist.core.encoding import decode_text
from kvtwist.core.rights import ANY_CALLER, Certificate, Kind, Principal, read_principal
from kvtwist.errors import ConfigurationError, HelloRefused
from kvtwist.wire.certificate_files import CertificateFiles
from kvtwist.wire.net.tls_transport import explain

if TYPE_CHECKING:
    from kvtwist.wire.certificate_chain import Chain, UnreadableChain

NODE_HOST: Final = "node.kvtwist"
"""The host name in the certificate of each node. A client expects it at every address."""

_CERTIFICATE: Final = re.compile(
    "-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----\n?", re.DOTALL
)
_BLOCK: Final = re.compile(rb"-----BEGIN.*?(?:-----END|\Z)", re.DOTALL)
_BLANK_LINE: Final = re.compile(rb"\n[ \t\r]*\n")

FILE_BYTES_MAX = 1 << 20

_log = Logger(namespace="kvtwist.wire")


class Credentials(NamedTuple):
    """What is in the file.

    :ivar own: the certificate of this process.
    :ivar listening: the settings for connections that others open.
    :ivar dialling: the settings for connections that this process opens.
    """

    own: Certificate
    listening: ssl.SSLContext
    dialling: ssl.SSLContext


class Tls:
    """The certificate of this process.

    :ivar revoked: the serial numbers of the certificates that this process refuses.
    :raises ConfigurationError: when the file cannot be used.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self.revoked: frozenset[int] = frozenset()
        self._files = CertificateFiles([path], _log)
        data = _read(path)
        self._credentials = _credentials_in(path, data)
        self._chain: Chain | UnreadableChain | None = None
        if self.own.principal.kind is Kind.NODE:
            from kvtwist.wire.certificate_chain import read_chain, start_warning

            self._chain = read_chain(plain_pem(data))
            if warning := start_warning(self._chain):
                _log.warn("{path}: {warning}", path=path, warning=warning)

    def credentials(self) -> Credentials:
        """What is in the file now. Ask again for each new connection.

        If a new file cannot be used, or a node's clients would refuse it, the credentials stay.
        """
        self._files.reload_if_due(self._reload)
        return self._credentials

    def _reload(self) -> None:
        data, mine = _read(self.path), self.own.principal
        chain, fault = None, None
        # A client may not look at its file while the CA is replaced, so it takes any valid one.
        if mine.kind is Kind.NODE:
            from kvtwist.wire.certificate_chain import key_fault, read_chain, renewal_fault

            chain = read_chain(pem := plain_pem(data))
            fault = key_fault(pem) or renewal_fault(self._chain, chain, is_node=True)
        if fault:
            raise ConfigurationError(f"cannot use {self.path}: {fault}")
        new = _credentials_in(self.path, data)
        other = new.own.principal
        if (mine.kind, mine.name) != (other.kind, other.name):
            raise ConfigurationError(f"{self.path} is for {other} now, and not for {mine}")
        _log.info("{path} is new: {name} uses it from now on", path=self.path, name=mine)
        self._credentials, self._chain = new, chain

    @property
    def own(self) -> Certificate:
        """The certificate of this process."""
        return self._credentials.own

    def check(self, certificate: Certificate) -> None:
        """Check a certificate that OpenSSL has verified.

        :raises HelloRefused: when it was revoked.
        """
        if certificate.serial in self.revoked:
            raise HelloRefused(
                f"the certificate of {certificate.principal} "
                f"{was_revoked(f'{certificate.serial:X}')}: use another one",
                reason="certificate",
            )


def was_revoked(serial: str) -> str:
    """The words by which ``kvcli`` knows this refusal, from nodes of all releases."""
    return f"with the number {serial} was revoked"


def read_credentials(path: Path) -> Credentials:
    """Read the file of a node, an admin or a client.

    :raises ConfigurationError: when it cannot be used, which includes that it has ended.
    """
    return _credentials_in(path, _read(path))


def _read(path: Path) -> bytes:
    with _explained(path):
        with path.open("rb") as file:
            data = file.read(FILE_BYTES_MAX + 1)
        if len(data) > FILE_BYTES_MAX:
            raise ValueError("it has more than 1 MiB, so it is no certificate")
        plain_pem(data)  # refuses UTF-16
    return data


def _credentials_in(path: Path, data: bytes) -> Credentials:
    with _explained(path):
        trusted = _trusted_cas(path, plain_pem(data).decode())
        listening, dialling = (
            _context(kind, path, data, trusted)
            for kind in (ssl.PROTOCOL_TLS_SERVER, ssl.PROTOCOL_TLS_CLIENT)
        )
        own = _own_certificate(path, data, listening)
        if own.principal.kind is Kind.NODE:
            _check_serving(path, listening, dialling)
    return Credentials(own, listening, dialling)


@contextmanager
def _explained(path: Path) -> Iterator[None]:
    """Make a `ConfigurationError` of whatever is wrong with the file."""
    try:
        yield
    except HelloRefused as error:
        raise ConfigurationError(f"cannot use {path}: {error}") from error
    except ssl.SSLError as error:
        raise ConfigurationError(f"cannot use {path}: {explain(error)}") from error
    except OSError as error:
        raise ConfigurationError(f"cannot read {path}: {error.strerror}") from error
    except ValueError as error:
        raise ConfigurationError(f"cannot use {path}: {error}") from error


def plain_pem(data: bytes) -> bytes:
    """A PEM file as ASCII with LF and without blank lines, however an editor has saved it. Text
    between the blocks is a comment, in any encoding.

    :raises ValueError: for UTF-16.
    """
    text = decode_text(data, "ignore").encode("ascii", "ignore")
    # The headers of a key in OpenSSL's traditional encryption must end with a blank line.
    lines = (line for line in text.splitlines() if line.strip())
    return b"".join(line + (b"\n\n" if line.startswith(b"DEK-Info:") else b"\n") for line in lines)


class KeyMismatch(ValueError):
    """The private key in a file is not that of its first certificate."""


def load_own(context: ssl.SSLContext, path: Path, data: bytes) -> None:
    """Load the key and the certificate from *path*, which has *data*.

    :raises ValueError, OSError: when they cannot be used.
    """
    try:
        _load_own(context, path, data)
    except ssl.SSLError as error:
        from kvtwist.wire.certificate_chain import key_fault

        if fault := key_fault(plain_pem(data)):
            raise KeyMismatch(fault) from error
        raise


def _load_own(context: ssl.SSLContext, path: Path, data: bytes) -> None:
    """Load *path* directly if OpenSSL can read its form.

    OpenSSL reads them only from a file. It gets a converted text through pipes, so that the key
    never reaches a disk. The empty password keeps it from asking at the terminal.
    """
    is_plain = codecs.BOM_UTF8 not in data and data.count(b"\r") == data.count(b"\r\n")
    is_plain = is_plain and not any(map(_BLANK_LINE.search, _BLOCK.findall(data)))
    if is_plain or sys.platform == "win32":  # OpenSSL itself skips a leading BOM
        context.load_cert_chain(path, password="")
    else:
        load_from_memory(context, plain_pem(data))


def load_from_memory(context: ssl.SSLContext, pem: bytes) -> None:
    """Load a key and its certificates that no file has in this form. Not on Windows."""
    with _pipe_with(pem) as certificates, _pipe_with(pem) as key:
        context.load_cert_chain(certificates, key, password="")


@contextmanager
def _pipe_with(data: bytes) -> Iterator[str]:
    """A path from which this process can read *data* once."""
    reading, writing = os.pipe()
    try:
        with open(writing, "wb", buffering=0) as pipe:
            if sys.platform != "win32":
                os.set_blocking(writing, False)
            if pipe.write(data) != len(data):
                raise ValueError(
                    "it is too long to convert: save it as UTF-8 without a BOM or blank lines"
                )
        yield f"/dev/fd/{reading}"
    finally:
        os.close(reading)


def _trusted_cas(path: Path, text: str) -> str:
    """All certificates but the first.

    :raises ConfigurationError: when the file lacks one of its three parts.
    """
    certificates = _CERTIFICATE.findall(text)
    if "PRIVATE KEY-----" not in text:
        missing = "a private key"
    elif not certificates:
        missing = "a certificate"
    elif len(certificates) == 1:
        missing = "the CA's certificate after its own"
    else:
        return "".join(certificates[1:])
    raise ConfigurationError(
        f"{path} is not a kvtwist certificate, as it lacks {missing}: add that, or make a file "
        "with 'kvcli cert'"
    )


def _context(kind: int, path: Path, data: bytes, trusted: str) -> ssl.SSLContext:
    """The settings of one direction. They are Python's defaults, apart from these lines."""
    context = ssl.SSLContext(kind)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.verify_mode = ssl.CERT_REQUIRED
    # An intermediate CA can be trusted alone, without all else that its root has signed.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    if kind == ssl.PROTOCOL_TLS_SERVER:
        context.num_tickets = 0  # a resumed session would skip the checks of the certificate
    load_own(context, path, data)
    # Only the CAs: a file would also make its own certificate a trusted one.
    context.load_verify_locations(cadata=trusted)
    return context


def _own_certificate(path: Path, data: bytes, listening: ssl.SSLContext) -> Certificate:
    """Let this process make a TLS handshake with itself. So OpenSSL checks the certificate just as
    another node will do, and tells what it says.

    :raises HelloRefused, ssl.SSLError: when the others will refuse it.
    """
    trusting = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    trusting.check_hostname, trusting.verify_mode = False, ssl.CERT_NONE
    load_own(trusting, path, data)
    return certificate_of(_shake_hands(trusting, listening).getpeercert())


def _check_serving(path: Path, listening: ssl.SSLContext, dialling: ssl.SSLContext) -> None:
    """Check a node's certificate as its clients will.

    :raises ConfigurationError: when they will refuse it.
    """
    try:
        _shake_hands(dialling, listening)
    except ssl.SSLCertVerificationError as error:
        raise ConfigurationError(
            f"cannot use {path}: {explain(error)}: a node needs the name DNS:{NODE_HOST}, and the "
            "extended key usages serverAuth and clientAuth"
        ) from error


def is_trusted_by(dialling: ssl.SSLContext, listening: ssl.SSLContext) -> bool:
    """Return whether a client with *dialling* accepts the certificate of *listening*."""
    try:
        _shake_hands(dialling, listening)
    except ssl.SSLError:
        return False
    return True


def _shake_hands(dialling: ssl.SSLContext, listening: ssl.SSLContext) -> ssl.SSLObject:
    """Make a handshake in memory, and return the server's end."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = dialling.wrap_bio(to_client, to_server, server_hostname=NODE_HOST)
    server = listening.wrap_bio(to_server, to_client, server_side=True)
    for end in (client, server, client, server):
        try:
            end.do_handshake()
        except ssl.SSLWantReadError:
            continue
    return server


def own_uris(uris: Iterable[str]) -> list[str]:
    """The URI names that are meant for kvtwist. Another CA may add others, such as a SPIFFE ID."""
    return [uri for uri in uris if uri.lower().startswith("kvtwist:")]


def certificate_of(found: dict[str, Any] | None) -> Certificate:
    """Read a certificate that OpenSSL has verified.

    :raises HelloRefused: when a CA of kvtwist did not make it.
    """
    names = (found or {}).get("subjectAltName", ())
    uris = own_uris(name for kind, name in names if kind == "URI")
    if found is None or len(uris) != 1:
        raise HelloRefused(
            "the certificate names no node, admin or client: it needs exactly one name such as "
            "URI:kvtwist:node/NAME",
            reason="certificate",
        )
    try:
        principal = read_principal(uris[0])
    except ConfigurationError as error:
        raise HelloRefused(str(error), reason="certificate") from error
    end_seconds = ssl.cert_time_to_seconds(found["notAfter"])
    start_seconds = ssl.cert_time_to_seconds(found["notBefore"])
    return Certificate(principal, int(found["serialNumber"], 16), end_seconds, start_seconds)


def check_node_certificate(tls: Tls, name: str) -> None:
    """Check that a node can start with its certificate.

    :param name: of the node.
    :raises ConfigurationError: when it cannot.
    """
    path, principal = tls.path, tls.own.principal
    if principal.kind is not Kind.NODE:
        raise ConfigurationError(
            f"{path} is the certificate of {principal}, and not of a node: make one with "
            f"'kvcli cert node {name}'"
        )
    if principal.name != name:
        raise ConfigurationError(
            f"{path} is the certificate of {principal.name}, and --id is {name}: leave out --id"
        )
    if sys.platform != "win32" and path.stat().st_mode & 0o007:
        raise ConfigurationError(
            f"other users of this machine can read {path}, and act as this node: run "
            f"'chmod 600 {path}'"
        )


def check_name(principal: Principal, name: str) -> HelloRefused | None:
    """Why the holder of a certificate may not use *name* in its `Hello`; ``None`` if it may.

    Nodes use the name in their certificate. Other callers have no name.
    """
    is_node = principal.kind is Kind.NODE and principal.name == name
    if not name or is_node or principal is ANY_CALLER:
        return None
    return HelloRefused(
        f"the certificate is for {principal}, and not for a node {name[:80]!r}",
        reason="certificate",
    )
