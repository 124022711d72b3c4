"""Consul's flags in imports and exports.

The HTTP proxy stores a key's flags and lock in a second record, the *sidecar*
(`kvtwist.proxies.http.consul.layout`). A plain write of the key voids it. Consul's clients refuse a
lock whose key has lost its flags, so a key and its sidecar are written in one batch.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from kvtwist.core.ring import tag
from kvtwist.proxies.http.consul.layout import PREFIX_BYTES_MAX, Layout, unpack
from kvtwist.proxies.http.consul.settings import Settings
from kvtwist.proxies.http.consul.verbs import PLAIN, Extras

META_PREFIX: Final = Settings().meta_prefix


def has_tag(key: bytes) -> bool:
    return tag(key) != key


def sidecar_key(key: bytes, meta_prefix: bytes, is_tagged: bool) -> bytes:
    """The key under which a proxy looks for the flags of *key*; empty if it can have none.

    :param is_tagged: whether the hash tag of *key* is part of the proxy's ``--prefix``.
    """
    layout = _layout(key, meta_prefix, is_tagged)
    return layout.sidecar(key) if layout else b""


def _layout(key: bytes, meta_prefix: bytes, is_tagged: bool) -> Layout | None:
    prefix = b"{%s}" % tag(key) if is_tagged and has_tag(key) else b""
    return Layout(prefix, meta_prefix) if len(prefix) <= PREFIX_BYTES_MAX else None


class Sidecar(NamedTuple):
    """A sidecar as it is stored. It counts unless its key has a higher version."""

    key: bytes
    version: int
    extras: Extras
    is_tagged: bool

    def fields(self) -> dict[str, object]:
        """What an exported line gets. The flags are text, because jq rounds numbers of 64 bits."""
        if not self.extras.flags:
            return {}
        tagged = {"consul_tagged": True} if self.is_tagged else {}
        return {"consul_flags": str(self.extras.flags), **tagged}


def read_sidecar(name: bytes, value: bytes, version: int, meta_prefix: bytes) -> Sidecar | None:
    """The record with the key *name* as a sidecar, or ``None`` if it is not one."""
    if name.startswith(meta_prefix) and (extras := unpack(value)) != PLAIN:
        is_tagged = name.startswith(meta_prefix + b"{")
        layout = _layout(name, meta_prefix, is_tagged)
        if layout and layout.sidecar(key := layout.key_of(name)) == name:
            return Sidecar(key, version, extras, is_tagged)
    return None
