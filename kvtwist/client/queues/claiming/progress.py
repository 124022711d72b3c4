"""Stores what a running attempt reports with ``job.progress``.

The value begins with the name of the claim, so that no reader takes it for a later attempt's.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from twisted.internet.defer import Deferred, succeed
from twisted.python.failure import Failure

from kvtwist.client.operations import Put
from kvtwist.client.queues.claiming.claims import Claim
from kvtwist.errors import ConditionsFailed, KvtwistError
from kvtwist.runtime.waiting import shielded

PROGRESS_CHARACTERS_MAX: Final = 1000
PROGRESS_PAUSE_SECONDS: Final = 1.0
PROGRESS_TTL_SECONDS: Final = 7 * 86_400.0
"""The attempt's last write deletes the key, but a crash leaves it behind."""


def read_progress_text(value: bytes, worker: bytes) -> str | None:
    """Return the text in *value*, if the claim with the name *worker* has written it."""
    writer, _, text = value.partition(b"\n")
    return text.decode(errors="replace") if writer == worker else None


class ProgressWriter:
    """Writes the latest text of one attempt, with a pause after each write."""

    def __init__(
        self, claim: Claim, key: bytes, on_refusal: Callable[[ConditionsFailed], None]
    ) -> None:
        self._claim = claim
        self._key = key
        self._on_refusal = on_refusal
        self._text: str | None = None
        self._stored: str | None = None
        self._is_idle = True
        self._is_stopped = False
        self._timer: Any = None
        self._due_seconds = 0.0

    def report(self, text: str) -> Deferred[None]:
        """If that starts a write, the result waits for it. A later write repeats one that fails."""
        self._text, timer = text, self._timer
        if timer is not None and timer.active() and self._claim.kv.seconds() >= self._due_seconds:
            timer.cancel()  # a handler that awaits nothing else keeps it from firing
            self._is_idle = True
        return shielded(self._write()) if self._is_idle else succeed(None)

    def stop(self) -> None:
        self._is_stopped = True
        if self._timer is not None and self._timer.active():
            self._timer.cancel()

    def _write(self) -> Deferred[None]:
        def answered(result: object) -> None:
            self._stored = None if isinstance(result, Failure) else text
            if isinstance(result, Failure) and isinstance(result.value, ConditionsFailed):
                self._on_refusal(result.value)
            if not (self._is_stopped or claim.is_gone or kv.links.is_stopped):
                self._due_seconds = kv.seconds() + PROGRESS_PAUSE_SECONDS
                self._timer = kv.reactor.callLater(PROGRESS_PAUSE_SECONDS, self._write)
            if isinstance(result, Failure):
                result.trap(KvtwistError)

        claim, kv, text = self._claim, self._claim.kv, self._text
        self._is_idle = text == self._stored
        if self._is_idle:
            return succeed(None)
        value = f"{claim.worker!s}\n{text}".encode(errors="backslashreplace")
        put = Put(self._key, value, PROGRESS_TTL_SECONDS)
        return kv.batch(put, when=[claim.fence]).addBoth(answered)
