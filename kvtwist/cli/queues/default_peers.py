"""Gives an application the worker's default peers, but lets its import set others.

``load_dotenv()`` and ``os.environ.setdefault`` keep a variable that exists. So ``KVTWIST_PEERS``
stays unset during the imports, and only code that would fail without it gets the default.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from kvtwist.client.client import (
    DEFAULT_PEERS_VARIABLE,
    PEERS_VARIABLE,
    peer_addresses,
    used_default_peers,
)


def offer(peers: str) -> None:
    """Make *peers* the default of ``Client()``, until `export` is called."""
    os.environ.pop(PEERS_VARIABLE, None)  # it may be empty
    used_default_peers.clear()
    os.environ[DEFAULT_PEERS_VARIABLE] = peers


def export() -> bool:
    """Set ``KVTWIST_PEERS`` unless somebody has done so. Returns whether it was missing."""
    default = os.environ.pop(DEFAULT_PEERS_VARIABLE, None)
    if default is None or os.environ.get(PEERS_VARIABLE):
        return False
    os.environ[PEERS_VARIABLE] = default
    used_default_peers.add(default)
    return True


def check_same_cluster(peers: str) -> None:
    """Raise `ValueError` if the application has got the default, and *peers* lack that node."""
    if not used_default_peers:
        return
    (default,) = peer_addresses(used_default_peers.pop())
    hosts = {each.host for each in peer_addresses(peers) if each.port == default.port}
    if not hosts & {default.host, "localhost"}:
        raise ValueError(
            f"the application has used the default cluster {default}, and then set "
            f"{PEERS_VARIABLE} to {peers}: load the settings first, or pass --peers"
        )


def may_cure(error: BaseException) -> bool:
    """Whether an import may have failed because ``KVTWIST_PEERS`` is unset."""
    return "peers" in str(error).lower() or "NoneType" in str(error)


@contextmanager
def instead_of_key_error() -> Iterator[None]:
    """In this block, ``os.environ["KVTWIST_PEERS"]`` returns the default if it is unset."""
    environ, default = os.environ, os.environ.get(DEFAULT_PEERS_VARIABLE)
    original: Any = type(environ)
    if default is None or original is dict:  # a test has replaced it
        yield
        return

    class Environ(original):  # type: ignore[misc]
        def __getitem__(self, key: str) -> Any:
            if default and key == PEERS_VARIABLE and key not in self:
                used_default_peers.add(default)
                return default
            return super().__getitem__(key)

        # The inherited forms of these methods would find the default through `__getitem__`.
        def __contains__(self, key: object) -> bool:
            return key in [*self] if key == PEERS_VARIABLE else bool(super().__contains__(key))

        def get(self, key: str, default: object = None) -> object:
            return super().get(key) if key in self else default

        def setdefault(self, key: str, value: str) -> object:
            self[key] = self.get(key, value)
            return self[key]

        def pop(self, key: str, *args: object, **kwargs: object) -> object:
            if key not in self and (given := [*args, *kwargs.values()]):
                return given[0]
            return super().pop(key)

    # Unlike a new object, this also reaches modules that have run `from os import environ`.
    environ.__class__ = Environ
    try:
        yield
    finally:
        environ.__class__ = original
