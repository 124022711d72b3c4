"""What a client tells its program's log: ``twisted.logger``, or ``logging`` as ``kvtwist``."""

from __future__ import annotations

import logging
import traceback
from contextlib import suppress
from typing import Final

from twisted.logger import Logger, LogLevel
from twisted.python.failure import Failure

from kvtwist.core.text import printable

SUBJECT_LETTERS_MAX: Final = 120
NEWS_LETTERS_MAX: Final = 400

_log = Logger(namespace="kvtwist.client")


class Log:
    """The log of a Twisted client. A line is a *subject*, which names keys, and *news* of it.

    :ivar wants_changes: whether it gets the changes of connections, mirrors and recipes. The users
        of Twisted clients, such as ``kvcli`` and the proxies, report these in their own words.
    """

    wants_changes = False

    def report(self, subject: str, news: str, error: BaseException | None = None) -> None:
        """A warning, or with *error* an error and its traceback."""
        self._write(_line(subject, news), error, False)

    def callback_failed(self, name: str, error: BaseException) -> None:
        """Only Twisted's highest level reaches standard error if a program has set up no log."""
        self._write(_line(name, "has failed"), error, True)

    def _write(self, text: str, error: BaseException | None, is_critical: bool) -> None:
        if error is None:
            _log.warn("{text}", text=text)
        else:
            level = LogLevel.critical if is_critical else LogLevel.error
            _log.failure("{text}", Failure(error), level, text=text)


class StandardLog(Log):
    """Calls the handlers of ``logging`` at once, on the caller's thread.

    A recovery is a warning, too: whoever has seen a loss must see its end.
    """

    wants_changes = True

    def _write(self, text: str, error: BaseException | None, is_critical: bool) -> None:
        write_record(text, error)


def write_record(text: str, error: BaseException | None) -> None:
    level = logging.WARNING if error is None else logging.ERROR
    try:
        logging.getLogger("kvtwist").log(level, "%s", text, exc_info=error)
    except Exception:  # a handler's or a filter's, which must not end a mirror or a renewal
        with suppress(Exception):
            traceback.print_exc()


def _line(subject: str, news: str) -> str:
    return f"{_cut(subject, SUBJECT_LETTERS_MAX)} {_cut(news, NEWS_LETTERS_MAX)}"


def _cut(text: str, letters_max: int) -> str:
    """Without its middle, so that quotes are closed and the last words stay."""
    if len(text) > letters_max:
        text = f"{text[: letters_max // 2]}...{text[-letters_max // 2 :]}"
    return printable(text)
