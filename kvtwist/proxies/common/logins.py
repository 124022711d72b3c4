"""Slows down the guessing of a password or token.

A delay after a wrong guess would not: a guesser takes silence for a no, and connects again. So
logins wait *before* they are checked, the right ones too, in the order of their arrival.

To repeat a wrong secret is no guess. Programs with an outdated one must not delay the others that
share their address.
"""

from __future__ import annotations

import hashlib
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Final

FAILURES_MAX: Final = 10
FORGIVE_SECONDS: Final = 0.1
WRONG_SECRETS_MAX: Final = 64


@dataclass(slots=True)
class _Suspect:
    timer: Any
    failures: int = 0
    waiting: dict[Callable[[], None], None] = field(default_factory=dict)


class Logins:
    """A leaky bucket of failures for each host. An empty one takes no memory."""

    def __init__(self, reactor: Any) -> None:
        self._reactor = reactor
        self._suspects: dict[str, _Suspect] = {}
        self._wrong: deque[tuple[str, bytes]] = deque(maxlen=WRONG_SECRETS_MAX)
        self.failed_total = 0

    def may_try(self, host: str, resume: Callable[[], None]) -> bool:
        """If not, *resume* is called when it may."""
        suspect = self._suspects.get(host)
        if suspect is None or suspect.failures < FAILURES_MAX:
            return True
        suspect.waiting[resume] = None
        return False

    def withdraw(self, host: str, resume: Callable[[], None]) -> None:
        if host in self._suspects:
            self._suspects[host].waiting.pop(resume, None)

    def failed(self, host: str, secret: bytes) -> None:
        self.failed_total += 1
        if (guess := (host, hashlib.sha256(secret).digest())) in self._wrong:
            return
        self._wrong.append(guess)
        if host not in self._suspects:
            self._suspects[host] = _Suspect(self._forgive_later(host))
        suspect = self._suspects[host]
        suspect.failures = min(suspect.failures + 1, FAILURES_MAX)

    def stop(self) -> None:
        while self._suspects:
            self._suspects.popitem()[1].timer.cancel()

    def _forgive_later(self, host: str) -> Any:
        return self._reactor.callLater(FORGIVE_SECONDS, self._forgive, host)

    def _forgive(self, host: str) -> None:
        suspect = self._suspects[host]
        suspect.failures -= 1
        if suspect.failures:
            suspect.timer = self._forgive_later(host)
        else:
            del self._suspects[host]
        while suspect.waiting and suspect.failures < FAILURES_MAX:
            resume = next(iter(suspect.waiting))
            del suspect.waiting[resume]
            resume()
