"""The session engine: ``SESSION_ENGINE = "kvtwist.django.sessions"``."""

from __future__ import annotations

from contextlib import suppress
from copy import copy
from typing import Any, Final

from django.contrib.sessions.backends.base import CreateError, SessionBase, UpdateError

from kvtwist.blocking import Condition, Put
from kvtwist.client.operations import TTL_SECONDS_MAX
from kvtwist.django.clients import shared_client, site_prefix
from kvtwist.django.session_fallbacks import SessionFallbacks
from kvtwist.errors import ConditionsFailed

__all__ = ["SessionStore"]

KEY_LENGTH_MAX: Final = 250
"""A longer cookie names no session. Django's own have 32 characters."""
EXPIRED_SECONDS: Final = 60
"""A session that is saved with an expiry in the past cannot be loaded. Its key stays so long,
because its request may save it again, and would otherwise take it for a logout."""


class SessionStore(SessionBase, SessionFallbacks):  # type: ignore[misc]
    """One session, under ``KVTWIST_PREFIX``, `key_prefix` and the value of the browser's cookie.

    Django derives the asynchronous methods from these.
    """

    key_prefix = "session:"
    key_salt = "django.core.signing"
    """Stored sessions are signed with this salt, so another one would end them all."""

    _session_key: str | None

    def load(self) -> dict[str, Any]:
        key = self.session_key
        record = (
            shared_client().get(self._key(key)) if key and self._validate_session_key(key) else None
        )
        if record is not None:
            decoded = self.decode(record.value.decode(errors="replace"))
            data = decoded if isinstance(decoded, dict) else {}
            if self._seconds_left(data) > 0:
                return data
        self._session_key = None
        return {}

    def exists(self, session_key: str | None) -> bool:
        if not self._validate_session_key(session_key):
            return False
        return shared_client().get(self._key(session_key)) is not None

    def create(self) -> None:
        while True:
            self._session_key = self._get_new_session_key()
            with suppress(CreateError):
                self.save(must_create=True)
                self.modified = True
                return

    def save(self, must_create: bool = False) -> None:
        if self.session_key is None:
            self.create()
            return
        data = self.encode(self._get_session(no_load=must_create))
        key, age = self._key(self._get_or_create_session_key()), self.get_expiry_age()
        put = Put(key, data, min(age, TTL_SECONDS_MAX) if age > 0 else EXPIRED_SECONDS)
        try:
            # Without the condition, a slow request would bring back a session after its logout.
            shared_client().batch(put, when=[Condition(key, 0 if must_create else None)])
        except ConditionsFailed:
            raise (CreateError if must_create else UpdateError) from None

    def delete(self, session_key: str | None = None) -> None:
        key = self.session_key if session_key is None else session_key
        if self._validate_session_key(key):
            shared_client().delete(self._key(key))

    @classmethod
    def clear_expired(cls) -> None:
        """Nothing to do: the keys expire by themselves."""

    def _seconds_left(self, data: dict[str, Any]) -> float:
        """Return the expiry age of a session with *data*, whose key for the expiry is private."""
        loaded = copy(self)
        SessionBase.clear(loaded)  # not a subclass's methods, which may take this for a logout
        SessionBase.update(loaded, data)
        return float(loaded.get_expiry_age())

    def _get_new_session_key(self) -> str:
        """Skip Django's call of `exists`, because the write of `create` has that condition."""
        return SessionFallbacks._get_new_session_key(self)

    def _validate_session_key(self, key: Any) -> bool:
        return bool(super()._validate_session_key(key)) and len(key) <= KEY_LENGTH_MAX

    def _key(self, session_key: str | None) -> bytes:
        return f"{site_prefix()}{self.key_prefix}{session_key}".encode(errors="surrogatepass")
