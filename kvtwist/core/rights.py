"""Who the holder of a certificate is, and what the holder may do.

A certificate says that in one URI::

    kvtwist:node/node-1
    kvtwist:admin/anna
    kvtwist:client/web?read=shared%3A&write=app%3A

There is one colon, because ``service_identity`` cannot read more. Twisted's own TLS clients would
then skip their check of the host name.

Rule 1: A URI has exactly one form. `read_principal` reads a text only if `Principal.uri` gives the
same text again. So two texts that are only similar never mean the same principal.

Rule 2: Less text means fewer rights. A client without prefixes may use no key. An empty prefix
means all keys.

Rule 3: Who may write a key may also read it. A failed comparison and an increment answer with the
value, so any other rule would need an exception for each answer.

Rule 4: Who has a right for a key also has it for `INDEX_PREFIX` and that key.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from enum import IntEnum
from typing import Final, NamedTuple
from urllib.parse import quote_from_bytes, unquote_to_bytes

from kvtwist.core.state.scan import after_prefix
from kvtwist.errors import ConfigurationError, Forbidden

URI_LENGTH_MAX: Final = 4096
ALL_KEYS: Final = (b"",)
"""Each key begins with the empty prefix."""
INDEX_PREFIX: Final = b"kvtwist-index:"
"""Clients list their queues under it, so that nobody has to read all keys to find them."""

_SCHEME: Final = "kvtwist"
_NAME: Final = re.compile(r"[A-Za-z0-9](?:[A-Za-z0-9._-]{0,62}[A-Za-z0-9_])?")


class Kind(IntEnum):
    """What a holder is. Each kind has all rights of the kinds before it."""

    CLIENT = 1
    ADMIN = 2
    NODE = 3


class KeyRights:
    """The keys that a principal may read, or those that it may write.

    :ivar has_all: whether these are all keys. Check this first: it is fast.
    """

    __slots__ = ("_all_prefixes", "_name", "_prefixes", "_verb", "has_all")

    def __init__(self, name: str, verb: str, prefixes: tuple[bytes, ...]) -> None:
        self._name = name
        self._verb = verb
        self._prefixes = prefixes
        # Those of the index come last: only a key that has none of the others is compared to them.
        self._all_prefixes = (*prefixes, *(INDEX_PREFIX + each for each in prefixes))
        self.has_all = b"" in prefixes

    def has(self, key: bytes) -> bool:
        return key.startswith(self._all_prefixes)

    def check(self, key: bytes) -> None:
        """:raises Forbidden: when *key* is none of them."""
        if not key.startswith(self._all_prefixes):
            raise self._forbidden(f"{_shown(key) or 'the empty key'} lacks it")

    def check_range(self, start: bytes, end: bytes | None) -> None:
        """Check all keys from *start* to *end*, which is not in the range itself.

        :param end: ``None``: the range has no end.
        :raises Forbidden: when one of them is missing here.
        """
        for prefix in self._all_prefixes:
            last = after_prefix(prefix)
            if start >= prefix and (last is None or (end is not None and end <= last)):
                return
        raise self._forbidden("the request is for others, too")

    def check_some(self, prefix: bytes) -> None:
        """:raises Forbidden: when no key with *prefix* is one of them."""
        if not any(each.startswith(prefix) for each in self._all_prefixes):
            self.check(prefix)

    def _forbidden(self, but: str) -> Forbidden:
        if not self._prefixes:
            return Forbidden(f"{self._name} may not {self._verb} keys")
        prefixes = " or ".join(map(_shown, self._prefixes))
        return Forbidden(
            f"{self._name} may {self._verb} keys with the prefix {prefixes}, and {but}"
        )


@dataclass(frozen=True, slots=True)
class Principal:
    """The holder of a certificate.

    :ivar read: the prefixes of the keys that a client may only read. Nodes and admins may use all
        keys.
    :ivar write: the prefixes of the keys that a client may read and write.
    :ivar reading: what `read` and `write` allow to read.
    :ivar writing: what `write` allows to write.
    :raises ConfigurationError: when the name cannot be used, or there are too many prefixes.
    """

    kind: Kind
    name: str
    read: tuple[bytes, ...] = ()
    write: tuple[bytes, ...] = ()
    reading: KeyRights = field(init=False, repr=False, compare=False)
    writing: KeyRights = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        if not _NAME.fullmatch(self.name):
            raise ConfigurationError(
                f"{self.name!r} cannot be the name in a certificate: use 1 to 64 letters, digits, "
                "'.', '_' and '-', beginning with a letter or digit"
            )
        read, write = tuple(sorted({*self.read})), tuple(sorted({*self.write}))
        if self.kind is not Kind.CLIENT and (read or write):
            raise ConfigurationError(f"{self.name} may use all keys: leave out the prefixes")
        object.__setattr__(self, "read", read)
        object.__setattr__(self, "write", write)
        writable = write if self.kind is Kind.CLIENT else ALL_KEYS
        object.__setattr__(self, "reading", KeyRights(self.name, "read", (*read, *writable)))
        object.__setattr__(self, "writing", KeyRights(self.name, "write", writable))
        if len(self.uri) > URI_LENGTH_MAX:
            raise ConfigurationError(
                f"the prefixes of {self.name} are too long for a certificate: use fewer or shorter "
                "ones"
            )

    def __str__(self) -> str:
        return f"{self.kind.name.lower()} {self.name}"

    @property
    def uri(self) -> str:
        """The text in the certificate."""
        prefixes = [f"read={quote_from_bytes(each, safe='')}" for each in self.read]
        prefixes += [f"write={quote_from_bytes(each, safe='')}" for each in self.write]
        query = f"?{'&'.join(prefixes)}" if prefixes else ""
        return f"{_SCHEME}:{self.kind.name.lower()}/{self.name}{query}"


class Certificate(NamedTuple):
    """What a certificate says.

    :ivar serial: its number, which no other certificate of the same CA has.
    :ivar end_seconds: when it ends, since 1970.
    :ivar start_seconds: when it begins; 0 if that was not read.
    """

    principal: Principal
    serial: int
    end_seconds: float
    start_seconds: float = 0.0


def read_principal(uri: str) -> Principal:
    """Read the URI of a certificate.

    :raises ConfigurationError: when it does not have the one form that `Principal.uri` gives.
    """
    try:
        principal = _parse(uri)
    except ValueError, KeyError, ConfigurationError:
        principal = None
    if principal is None or principal.uri != uri:
        raise ConfigurationError(f"{uri[:80]!r} is not the name of a kvtwist certificate")
    return principal


def _parse(uri: str) -> Principal | None:
    if len(uri) > URI_LENGTH_MAX or not uri.isascii():
        return None
    path, _, query = uri.partition("?")
    scheme, holder = path.split(":")
    kind, name = holder.split("/")
    prefixes: dict[str, list[bytes]] = {"read": [], "write": []}
    for each in query.split("&") if query else ():
        verb, _, prefix = each.partition("=")
        prefixes[verb].append(unquote_to_bytes(prefix))
    if scheme != _SCHEME:
        return None
    return Principal(Kind[kind.upper()], name, (*prefixes["read"],), (*prefixes["write"],))


ANY_CALLER: Final = Principal(Kind.NODE, "anybody")
"""The caller of a node that has no certificate. It has all rights."""


def _shown(key: bytes) -> str:
    """A short text for a key or a prefix. It may have any bytes."""
    text = key[:80].decode("utf-8", "backslashreplace")
    return text if text.isprintable() else repr(key[:80])[1:]
