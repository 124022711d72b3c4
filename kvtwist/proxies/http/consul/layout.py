"""Where the proxy's own records are, after ``--meta-prefix`` and any hash tag of ``--prefix``.

``m/KEY{KEY}``, or ``m/KEY{}`` if KEY has a hash tag
    The *sidecar*: the key's `Extras` as a JSON list, in its partition. A plain key has none. It is
    written after the value, and counts only while it is not older. So a native write voids it.
``d/``, then the same
    Exists during the key's lock-delay.
``s/{ID}``
    A session as JSON, with twice its TTL.
``g/{ID}``
    Outlives the session by its lock-delay.
``v/HASH``
    A hash of the last listing of a prefix. Its version gives the index.
``r/HASH``
    The same and a revision, which gives the index, if ``--prefix`` has a hash tag.
"""

from __future__ import annotations

import json
from contextlib import suppress
from hashlib import blake2b
from typing import Final

from kvtwist.client import Item, Record
from kvtwist.core.ring import tag
from kvtwist.errors import ConfigurationError
from kvtwist.proxies.http.consul.verbs import PLAIN, Entry, Extras

KEY_BYTES_MAX: Final = 1900
"""The size limit of a key that has a sidecar, because the sidecar's key can contain it twice."""
PREFIX_BYTES_MAX: Final = 128


class Layout:
    """All keys here are whole: they begin with *prefix*.

    :raises ConfigurationError: when the prefixes cannot be used.
    """

    def __init__(self, prefix: bytes, meta_prefix: bytes) -> None:
        if max(len(prefix), len(meta_prefix)) > PREFIX_BYTES_MAX:
            raise ConfigurationError(
                f"--prefix and --meta-prefix have at most {PREFIX_BYTES_MAX} bytes"
            )
        if prefix.startswith(meta_prefix) or _has_braces(meta_prefix):
            raise ConfigurationError(
                "--meta-prefix must not be empty, have braces, or be the beginning of --prefix"
            )
        if _has_braces(prefix) and tag(prefix) == prefix:
            raise ConfigurationError("braces in --prefix must be a hash tag, as in {app}:")
        self.prefix = prefix
        self.has_tag = _has_braces(prefix)
        self.hidden = meta_prefix
        self._own = meta_prefix + (b"{%s}" % tag(prefix) if self.has_tag else b"")
        self.sidecars = self._own + b"m/"
        self.sessions = self._own + b"s/"

    def sidecar(self, key: bytes) -> bytes:
        """Empty if *key* cannot have one."""
        if len(key) > KEY_BYTES_MAX:
            return b""
        if not _has_braces(key):
            return b"%s%s{%s}" % (self.sidecars, key, key)
        return b"" if tag(key) == key else b"%s%s{}" % (self.sidecars, key)

    def key_of(self, sidecar: bytes) -> bytes:
        return sidecar.removeprefix(self.sidecars).rpartition(b"{")[0]

    def delay(self, key: bytes) -> bytes:
        return self._own + b"d/" + self.sidecar(key).removeprefix(self.sidecars)

    def session(self, session: str) -> bytes:
        return b"%s{%s}" % (self.sessions, session.encode())

    def grace(self, session: str) -> bytes:
        return b"%sg/{%s}" % (self._own, session.encode())

    def view(self, prefix: bytes, separator: bytes = b"") -> bytes:
        """No prefix has a byte that is not UTF-8."""
        return self._own + b"v/" + _hashed(prefix + b"\xff" + separator if separator else prefix)

    def revision(self, prefix: bytes) -> bytes:
        return self._own + b"r/" + _hashed(prefix)


def entry_of(key: bytes, record: Record | Item, sidecar: Record | Item | None) -> Entry:
    extras = unpack(sidecar.value) if sidecar and sidecar.version >= record.version else PLAIN
    return Entry(key, record.value, extras, 2 * record.version)


def pack(extras: Extras) -> bytes:
    return json.dumps(extras).encode()


def unpack(sidecar: bytes) -> Extras:
    """What a native client may have written there means nothing."""
    with suppress(ValueError, RecursionError):
        match json.loads(sidecar):
            case [int(flags), int(lock_index), str(session), str(behavior), *_]:
                return Extras(flags, lock_index, session, behavior)
    return PLAIN


def _hashed(name: bytes) -> bytes:
    return blake2b(name, digest_size=16).hexdigest().encode()


def _has_braces(key: bytes) -> bool:
    return b"{" in key or b"}" in key
