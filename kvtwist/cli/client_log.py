"""Prints the log records of a client that a user of ``kvcli`` must see."""

from __future__ import annotations

from contextlib import suppress

from kvtwist.cli.show import Printer
from kvtwist.client.log import Log
from kvtwist.core.text import printable


class PrintedLog(Log):
    """Writes announcements and errors to standard error. ``kvcli`` does not show Twisted's log."""

    def __init__(self, printer: Printer) -> None:
        self._printer = printer

    def announce(self, subject: str, news: str) -> None:
        self.error(f"warning: {subject}", news)

    def error(self, subject: str, news: str) -> None:
        with suppress(OSError):  # a closed pipe must not fail the client's connection
            self._printer.error(printable(f"{subject} {news}"))
