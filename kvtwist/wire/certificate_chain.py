"""Decides whether the clients of a node or proxy can accept its new certificate file.

A server cannot see what its clients trust. So it compares the new file with the one that works.
Import this module late: clients, and servers without TLS, start without ``cryptography``.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Final, NamedTuple, TypeVar

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

_UNREADABLE: Final = (
    ValueError,
    TypeError,
    KeyError,
    UnsupportedAlgorithm,
    x509.InvalidVersion,
    x509.DuplicateExtension,
    x509.UnsupportedGeneralNameType,
)
_SERVING: Final = {ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE}
_FORCE: Final = " (a restart skips this comparison)"
_Extension = TypeVar("_Extension", bound=x509.ExtensionType)


class _CA(NamedTuple):
    """A CA. Certificates need not say which key their issuer has."""

    name: x509.Name
    key_id: bytes | None

    def matches(self, other: _CA) -> bool:
        key_ids = {self.key_id, other.key_id} - {None}
        return self.name == other.name and len(key_ids) < 2


class Chain:
    """The certificates in one file. The first is the server's own.

    :ivar end_seconds: the Unix time at which that one expires.
    """

    def __init__(self, certificates: list[x509.Certificate]) -> None:
        own, *others = certificates
        self.end_seconds = own.not_valid_after_utc.timestamp()
        self._own = own
        self._names = _host_names(own)
        self._is_self_signed = own.issuer == own.subject
        self._issuer = _issuer_of(own)
        self._issuers = [each for each in others if _as_ca(each).matches(self._issuer)]
        self._present = [*map(_as_ca, others)]
        names = {each.name for each in self._present}
        absent = [_issuer_of(each) for each in certificates if each.issuer not in names]
        self._trusted_cas = self._present + absent
        self._roots = absent + [_as_ca(each) for each in others if each.issuer == each.subject]
        usages = _extension(own, x509.ExtendedKeyUsage)
        self._may_serve = usages is None or bool(_SERVING.intersection(usages))

    def date_fault(self) -> str | None:
        """Say why the certificate, or that of its issuer, is not valid now.

        Clients may have another path from the issuer on, so the rest of the chain does not count.
        """
        if fault := _date_fault(self._own):
            return f"the certificate {fault}"
        faults = [*map(_date_fault, self._issuers)]
        return f"the certificate of its CA {faults[0]}" if faults and all(faults) else None

    def _change_fault(self, old: Chain, is_public: Callable[[], bool], is_node: bool) -> str | None:
        lost = sorted(name for name in old._names if not self._covers(name))
        if lost and not is_node:  # a node's clients expect only `NODE_HOST`, which it checks itself
            return f"the certificate lacks names that clients may use: {', '.join(lost)}"
        if old._may_serve and not self._may_serve:
            return "the certificate lacks the extended key usage serverAuth"
        if old._is_self_signed:  # each renewal needs a change at the clients
            return None
        # A node trusts only the CAs in its file, so a root that both files lack does not link them.
        is_linked = _overlap(self._present, old._trusted_cas) or _overlap(
            self._trusted_cas, old._present if is_node else old._trusted_cas
        )
        if not is_linked:
            return None if is_public() else "it has no CA in common with the earlier file"
        if old._issuers and not self._issuers and not any(map(self._issuer.matches, old._roots)):
            return "it lacks the certificate of its intermediate CA"
        return None

    def _covers(self, name: str) -> bool:
        return name in self._names or f"*.{name.partition('.')[2]}" in self._names


class UnreadableChain(NamedTuple):
    """A file that cannot be checked. OpenSSL, which accepts more, may still serve with it."""

    why: str
    end_seconds: None = None

    def date_fault(self) -> str:
        return f"it cannot be checked, so its validity is unknown ({self.why})"


def read_chain(pem: bytes) -> Chain | UnreadableChain:
    try:
        chain = Chain(x509.load_pem_x509_certificates(pem))
        chain.date_fault()  # dates are parsed at their first use
    except _UNREADABLE as error:
        return UnreadableChain(" ".join(str(error).split()))
    return chain


def start_warning(chain: Chain | UnreadableChain) -> str | None:
    """Say what is wrong with the file that a process starts with. It has no better one."""
    fault = chain.date_fault()
    if isinstance(chain, UnreadableChain):
        return f"{fault}: a renewal will not be compared with it"
    return fault and f"{fault}: clients will refuse it"


def renewal_fault(
    old: Chain | UnreadableChain | None,
    new: Chain | UnreadableChain,
    is_public: Callable[[], bool] = lambda: False,
    is_node: bool = False,
) -> str | None:
    """Say why clients that accept *old* may refuse *new*. The text does not change with time.

    :param is_public: returns whether clients can be expected to trust the CA of *new* anyway.
    """
    if isinstance(new, UnreadableChain):
        return f"{new.date_fault()}: only a restart accepts such a file"
    if fault := new.date_fault():
        return fault
    if not isinstance(old, Chain):  # `start_warning` has said so
        return None
    if old.date_fault():  # no client is left to lose
        return None
    fault = new._change_fault(old, is_public, is_node)
    return fault and fault + _FORCE


def key_fault(pem: bytes) -> str | None:
    """Say why the private key in *pem* does not fit its first certificate, if that is so."""
    try:
        # Only its public part is used, and the validation would block the reactor.
        key = load_pem_private_key(pem, None, unsafe_skip_rsa_key_validation=True).public_key()
        fits = [each.public_key() == key for each in x509.load_pem_x509_certificates(pem)]
    except _UNREADABLE:  # this only explains: OpenSSL refuses a key that does not fit
        return None
    if not any(fits):
        return "its private key belongs to another certificate"
    if not fits[0]:
        return "its chain is in the wrong order: put the key's own certificate before those of CAs"
    return None


def _overlap(some: list[_CA], others: list[_CA]) -> bool:
    return any(each.matches(other) for each in some for other in others)


def _date_fault(certificate: x509.Certificate) -> str | None:
    start, end = certificate.not_valid_before_utc, certificate.not_valid_after_utc
    if (now := datetime.now(UTC)) > end:
        return f"has expired on {end:%Y-%m-%d %H:%M} UTC"
    return f"is not yet valid: it begins on {start:%Y-%m-%d %H:%M} UTC" if now < start else None


def _host_names(certificate: x509.Certificate) -> set[str]:
    """Without DNS names, OpenSSL's clients compare the host with the common name."""
    names = _extension(certificate, x509.SubjectAlternativeName) or ()
    common = (str(each.value) for each in certificate.subject if each.oid == NameOID.COMMON_NAME)
    hosts = [each.value for each in names if isinstance(each, x509.DNSName)]
    hosts = hosts or [each for each in common if re.fullmatch(r"[\w*.-]+", each)]
    addresses = (str(each.value) for each in names if isinstance(each, x509.IPAddress))
    return {*map(str.lower, hosts), *addresses}


def _as_ca(certificate: x509.Certificate) -> _CA:
    key_id = _extension(certificate, x509.SubjectKeyIdentifier)
    key_id = key_id or x509.SubjectKeyIdentifier.from_public_key(certificate.public_key())
    return _CA(certificate.subject, key_id.digest)


def _issuer_of(certificate: x509.Certificate) -> _CA:
    key_id = _extension(certificate, x509.AuthorityKeyIdentifier)
    return _CA(certificate.issuer, key_id.key_identifier if key_id else None)


def _extension(certificate: x509.Certificate, kind: type[_Extension]) -> _Extension | None:
    try:
        return certificate.extensions.get_extension_for_class(kind).value
    except x509.ExtensionNotFound:
        return None
