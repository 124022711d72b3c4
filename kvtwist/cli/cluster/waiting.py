"""Commands that wait until the cluster has done something."""

from __future__ import annotations

import sys
from typing import Any, Final

from twisted.internet.task import deferLater

from kvtwist.cli.progress import ProgressLine
from kvtwist.errors import Unavailable

LOOK_SECONDS: Final = 0.5


class Wait:
    """Waits between two looks at the cluster, and shows what is missing.

    :param timeout_seconds: ``None`` to wait for ever.
    """

    def __init__(self, reactor: Any, timeout_seconds: float | None) -> None:
        self._reactor = reactor
        self._timeout_seconds = timeout_seconds
        self._started_at: float | None = None  # not yet, because the clock may still change (T1)
        self._line = ProgressLine(sys.stderr)

    async def pause(self, missing: str) -> None:
        """Wait for the next look.

        :param missing: what the command waits for.
        :raises Unavailable: the time is up.
        """
        now = self._reactor.seconds()
        if self._started_at is None:
            self._started_at = now
        waited = now - self._started_at
        if self._timeout_seconds is not None and waited >= self._timeout_seconds:
            self.end()
            raise Unavailable(f"not reached within {self._timeout_seconds:g} s: {missing}")
        self._line.show(missing)
        await deferLater(self._reactor, LOOK_SECONDS, lambda: None)

    def end(self) -> None:
        """Remove the line that shows what is missing."""
        self._line.clear()
