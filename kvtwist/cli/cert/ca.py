"""Makes certificates, and reads what is in them.

The *CA* is the key that signs all certificates of a cluster. It is one file, which never
goes to a server. Nodes and clients read certificates without this module (`kvtwist.wire.tls`).
"""

from __future__ import annotations

import os
import secrets
import sys
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    KeySerializationEncryption,
    NoEncryption,
    PrivateFormat,
    load_pem_private_key,
)
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from kvtwist.core.rights import Certificate, Kind, Principal, read_principal
from kvtwist.errors import ConfigurationError
from kvtwist.storage.sync import sync
from kvtwist.wire.tls import NODE_HOST, own_uris

CA_DAYS: Final = 20 * 365
NODE_DAYS: Final = 10 * 365
"""All nodes get their certificates on one day, so they all end on one day, too. That day must be
far away."""
CLIENT_DAYS: Final = 365
EARLY: Final = timedelta(days=1)
"""Certificates begin a day early, because the clocks of machines differ."""


class CA:
    """The key and the certificate that sign others."""

    def __init__(self, key: ec.EllipticCurvePrivateKey, certificate: x509.Certificate) -> None:
        self._key = key
        self._certificate = certificate

    @classmethod
    def new(cls, now: datetime) -> CA:
        key = ec.generate_private_key(ec.SECP256R1())
        # Each CA has its own name, so that a file can have the certificates of several.
        name = _subject(f"kvtwist authority {secrets.token_hex(4)}")
        usage = x509.KeyUsage(
            digital_signature=False,
            content_commitment=False,
            key_encipherment=False,
            data_encipherment=False,
            key_agreement=False,
            key_cert_sign=True,
            crl_sign=True,
            encipher_only=False,
            decipher_only=False,
        )
        builder = (
            _builder(name, name, key.public_key(), now, now + timedelta(days=CA_DAYS))
            .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
            .add_extension(usage, critical=True)
        )
        return cls(key, builder.sign(key, SHA256()))

    @classmethod
    def read(cls, data: bytes, passphrase: bytes | None = None) -> CA:
        """:raises ValueError: when *data* has no CA, or *passphrase* is wrong.
        :raises TypeError: when the key needs a passphrase and there is none, or the other way.
        """
        key = load_pem_private_key(data, passphrase)
        if not isinstance(key, ec.EllipticCurvePrivateKey):
            raise ValueError("its key has another kind")
        return cls(key, x509.load_pem_x509_certificate(data))

    def pem(self, passphrase: bytes = b"") -> bytes:
        """The file ``authority.pem``, encrypted if there is a *passphrase*."""
        encryption = BestAvailableEncryption(passphrase) if passphrase else NoEncryption()
        return _key_pem(self._key, encryption) + self.certificate_pem

    @property
    def certificate_pem(self) -> bytes:
        return self._certificate.public_bytes(Encoding.PEM)

    def issue(
        self,
        principal: Principal,
        now: datetime,
        days: int,
        hosts: Iterable[str] = (),
        also_trust: bytes = b"",
    ) -> tuple[bytes, Certificate]:
        """Make a certificate for *principal*.

        :param hosts: more host names, for a node.
        :param also_trust: certificates of other CAs, for the file.
        :returns: the content of the file, and what the certificate says.
        """
        key = ec.generate_private_key(ec.SECP256R1())
        end = min(now + timedelta(days=days), self._certificate.not_valid_after_utc)
        is_node = principal.kind is Kind.NODE
        names: list[x509.GeneralName] = [x509.UniformResourceIdentifier(principal.uri)]
        # A client must never pass for a node. OpenSSL checks the purpose at both ends.
        purposes = [ExtendedKeyUsageOID.CLIENT_AUTH]
        if is_node:
            names += [x509.DNSName(host) for host in (NODE_HOST, *hosts)]
            purposes.append(ExtendedKeyUsageOID.SERVER_AUTH)
        issuer_key = x509.SubjectKeyIdentifier.from_public_key(self._key.public_key())
        certificate = (
            _builder(
                _subject(principal.name), self._certificate.subject, key.public_key(), now, end
            )
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(x509.SubjectAlternativeName(names), critical=False)
            .add_extension(x509.ExtendedKeyUsage(purposes), critical=False)
            .add_extension(
                x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(issuer_key),
                critical=False,
            )
            .sign(self._key, SHA256())
        )
        own = certificate.public_bytes(Encoding.PEM)
        data = _key_pem(key, NoEncryption()) + own + self.certificate_pem + also_trust
        return data, read_certificate(own)


def read_certificate(data: bytes) -> Certificate:
    """What the first certificate in *data* says.

    :raises ConfigurationError: when it is no certificate of kvtwist.
    """
    try:
        certificate = x509.load_pem_x509_certificate(data)
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName)
        (uri,) = own_uris(names.value.get_values_for_type(x509.UniformResourceIdentifier))
    except (ValueError, x509.ExtensionNotFound) as error:
        raise ConfigurationError("it has no certificate of a node, admin or client") from error
    end_seconds = certificate.not_valid_after_utc.timestamp()
    start_seconds = certificate.not_valid_before_utc.timestamp()
    return Certificate(read_principal(uri), certificate.serial_number, end_seconds, start_seconds)


def write_file(path: Path, data: bytes, mode: int) -> None:
    """Write *data* so that *path* is complete whenever it exists: a running node may read it."""
    new = path.with_name(f".{path.name}.{secrets.token_hex(4)}")
    try:
        with open(os.open(new, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as file:
            if sys.platform != "win32":
                os.fchmod(file.fileno(), mode)  # whatever the umask is
            file.write(data)
            file.flush()
            sync(file.fileno())
        os.replace(new, path)
    finally:
        new.unlink(missing_ok=True)


def certificates_in(data: bytes) -> Sequence[bytes]:
    """All certificates in *data*, each as PEM."""
    found = x509.load_pem_x509_certificates(data)
    return [each.public_bytes(Encoding.PEM) for each in found]


def end_of(certificate: Certificate) -> datetime:
    return datetime.fromtimestamp(certificate.end_seconds, UTC)


def now() -> datetime:
    """In whole seconds, as certificates have them."""
    return datetime.now(UTC).replace(microsecond=0)


def _subject(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


def _builder(
    subject: x509.Name,
    issuer: x509.Name,
    key: ec.EllipticCurvePublicKey,
    begin: datetime,
    end: datetime,
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(begin - EARLY)
        .not_valid_after(end)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
    )


def _key_pem(key: ec.EllipticCurvePrivateKey, encryption: KeySerializationEncryption) -> bytes:
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, encryption)
