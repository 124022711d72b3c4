"""Gives an application the worker's default peers, but lets its import set others.

``KVTWIST_PEERS`` contains the default from the start. ``load_dotenv()`` and ``setdefault`` keep a
variable that exists, so the default seems missing to them during an import. All other code finds
it, because applications rely on that.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from kvtwist.client.client import PEERS_VARIABLE


class DefaultPeers:
    """What the application's imports have done with the default.

    :ivar is_replaceable: whether python-dotenv and ``setdefault`` treat the variable as missing.
    :ivar was_read: whether an import has looked the default up by name, as ``Client()`` does.
    """

    def __init__(self, is_default: bool) -> None:
        self.is_replaceable = is_default
        self.was_read = self._was_tested = self._is_copying = False

    @property
    def may_hide_a_setting(self) -> bool:
        """Whether ``in`` has found the default, and no import has replaced it since."""
        return self._was_tested and self.is_replaceable

    @contextmanager
    def replaceable(self) -> Iterator[None]:
        """In this block, python-dotenv and ``setdefault`` can set ``KVTWIST_PEERS``."""
        environ = os.environ
        original: Any = type(environ)
        if not self.is_replaceable or original is dict:  # a test has replaced `os.environ`
            yield
            return

        # Unlike a new object, this also reaches modules that have run `from os import environ`.
        environ.__class__ = self._environ_class(original)
        try:
            yield
        finally:
            environ.__class__ = original

    def _environ_class(self, original: Any) -> Any:
        peers = self

        def is_default(key: object) -> bool:
            return key == PEERS_VARIABLE and peers.is_replaceable

        class Environ(original):  # type: ignore[misc]
            def __setitem__(self, key: str, value: str) -> None:
                super().__setitem__(key, value)
                peers.is_replaceable &= key != PEERS_VARIABLE

            def __contains__(self, key: object) -> bool:
                is_dotenv = sys._getframe(1).f_globals.get("__package__") == "dotenv"
                peers._was_tested |= is_default(key) and not is_dotenv
                return not (is_default(key) and is_dotenv) and bool(super().__contains__(key))

            # A copy, as `load_dotenv()` makes, lists the names and then looks each up once.
            def __iter__(self) -> Any:
                peers._is_copying = True
                return super().__iter__()

            def __getitem__(self, key: str) -> object:
                if is_default(key):
                    peers.was_read |= not peers._is_copying
                    peers._is_copying = False
                return super().__getitem__(key)

            def get(self, key: str, default: object = None) -> object:
                peers.was_read |= is_default(key)
                return super().get(key, default)

            def setdefault(self, key: str, value: str) -> object:
                if is_default(key) or key not in self:
                    self[key] = value
                return self[key]

        return Environ
