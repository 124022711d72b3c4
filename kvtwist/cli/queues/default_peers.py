"""Gives an application the worker's default peers, but lets its import set others.

``KVTWIST_PEERS`` contains the default from the start. ``load_dotenv()`` and its like keep a
variable that exists, so ``in`` and ``setdefault`` treat the default as missing during an import.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from kvtwist.client.client import PEERS_VARIABLE


class DefaultPeers:
    """What the application's imports have done with the default.

    :ivar is_replaceable: whether the variable still contains the default.
    :ivar was_missed: whether ``in`` has reported the default as missing.
    :ivar was_read: whether ``get`` has returned the default, as it does for ``Client()``.
    """

    def __init__(self, is_default: bool) -> None:
        self.is_replaceable = is_default
        self.was_missed = self.was_read = False

    @contextmanager
    def replaceable(self) -> Iterator[None]:
        """In this block, code that sets only missing variables can set ``KVTWIST_PEERS``."""
        environ, peers = os.environ, self
        original: Any = type(environ)
        if not self.is_replaceable or original is dict:  # a test has replaced it
            yield
            return

        def is_default(key: object) -> bool:
            return key == PEERS_VARIABLE and peers.is_replaceable

        class Environ(original):  # type: ignore[misc]
            def __setitem__(self, key: str, value: str) -> None:
                super().__setitem__(key, value)
                peers.is_replaceable &= key != PEERS_VARIABLE

            def __contains__(self, key: object) -> bool:
                peers.was_missed |= is_default(key)
                return not is_default(key) and bool(super().__contains__(key))

            def get(self, key: str, default: object = None) -> object:
                peers.was_read |= is_default(key)
                return super().get(key, default)

            def setdefault(self, key: str, value: str) -> object:
                if key not in self:
                    self[key] = value
                return self[key]

        # Unlike a new object, this also reaches modules that have run `from os import environ`.
        environ.__class__ = Environ
        try:
            yield
        finally:
            environ.__class__ = original
