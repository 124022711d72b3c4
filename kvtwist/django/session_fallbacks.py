"""Replaces the private methods of Django's ``SessionBase``, should a release lack them."""

from __future__ import annotations

from string import ascii_lowercase, digits
from typing import Any, Final

from django.utils.crypto import get_random_string

_KEY_LENGTH: Final = 32
_KEY_LENGTH_MIN: Final = 8


class SessionFallbacks:
    """A base class to list after ``SessionBase``, so that Django's own methods come first.

    The engine calls these names because applications override them in their subclasses.
    """

    def _get_session(self: Any, no_load: bool = False) -> dict[str, Any]:
        if no_load and not self.accessed:
            self.clear()  # loading would discard the new key, which is not stored yet
        return dict(self.items())

    def _get_new_session_key(self) -> str:
        return str(get_random_string(_KEY_LENGTH, ascii_lowercase + digits))

    def _get_or_create_session_key(self: Any) -> str:
        if self.session_key is None:
            self._session_key = self._get_new_session_key()
        return str(self.session_key)

    def _validate_session_key(self, key: Any) -> bool:
        return bool(key) and len(key) >= _KEY_LENGTH_MIN
