"""Commands that wait until the cluster has done something."""

from __future__ import annotations

import sys
from typing import Any, Final

from twisted.internet.task import deferLater

from kvtwist.cli.progress import ProgressLine
from kvtwist.cli.show import Printer
from kvtwist.errors import Unavailable

LOOK_SECONDS: Final = 0.5
REPORT_SECONDS: Final = 10.0
"""Without a terminal, a line says so often what is missing, if that has changed."""


class Wait:
    """Waits between two looks at the cluster, and shows what is missing.

    :param timeout_seconds: ``None`` to wait for ever.
    """

    def __init__(self, reactor: Any, timeout_seconds: float | None) -> None:
        self._reactor = reactor
        self._timeout_seconds = timeout_seconds
        self._started_at: float | None = None  # not yet, because the clock may still change (T1)
        self._line = ProgressLine(sys.stderr)
        self._reported = 0.0, ""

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
        when, what = self._reported
        if not sys.stderr.isatty() and waited >= when + REPORT_SECONDS and missing != what:
            self._reported = waited, missing
            Printer(as_json=False).error(f"not yet: {missing}")
        await deferLater(self._reactor, LOOK_SECONDS, lambda: None)

    def end(self) -> None:
        """Remove the line that shows what is missing."""
        self._line.clear()
