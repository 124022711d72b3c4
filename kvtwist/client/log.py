"""What a client tells its program's log: ``twisted.logger``, or ``logging`` as ``kvtwist``."""

from __future__ import annotations

import logging
import traceback
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context, ContextVar
from functools import partial
from math import inf
from time import monotonic
from typing import Final, TypeAlias, TypeVar

from twisted.logger import Logger, LogLevel
from twisted.python.failure import Failure

from kvtwist.client.records import CallReport
from kvtwist.core.text import printable

SUBJECT_LETTERS_MAX: Final = 120
NEWS_LETTERS_MAX: Final = 400
HOOK_ERROR_SECONDS: Final = 10.0
"""A hook that fails at every call is logged only so often."""

Hook: TypeAlias = Callable[[CallReport], object]
IS_IN_HOOK: Final = ContextVar[bool]("kvtwist_is_in_hook")
"""The calls of a hook are not reported, or they would cause each other for ever."""

_Report = TypeVar("_Report")
_log = Logger(namespace="kvtwist.client")


class Log:
    """The log of a Twisted client. A line is a *subject*, which names keys, and *news* of it.

    :ivar wants_changes: whether it gets the changes of connections, mirrors and recipes. The users
        of Twisted clients, such as ``kvcli`` and the proxies, report these in their own words.
    """

    wants_changes = False
    _hook_error_at = -inf

    @property
    def wants_debug(self) -> bool:
        """Whether `debug` would write anything."""
        # Once the logger exists, a later ``dictConfig`` disables it. So this does not create it.
        known = "kvtwist" in logging.root.manager.loggerDict
        return logging.getLogger("kvtwist" if known else None).isEnabledFor(logging.DEBUG)

    def debug(self, subject: str, news: str) -> None:
        """Write to ``logging``, also for Twisted, whose own log shows all levels by default."""
        self._run_soon(partial(write_record, _line(subject, news), None, logging.DEBUG))

    def info(self, subject: str, news: str) -> None:
        """Write to ``logging``. Only the worker commands use this level."""
        if logging.getLogger("kvtwist").isEnabledFor(logging.INFO):
            self._run_soon(partial(write_record, _line(subject, news), None, logging.INFO))

    def error(self, subject: str, news: str) -> None:
        """Log an error that has no traceback."""
        _log.error("{text}", text=_line(subject, news))

    def call_hook(
        self, hook: Callable[[_Report], object], report: _Report, context: Context
    ) -> None:
        """Call the program's ``on_call`` in *context*. Its exceptions are only logged."""

        def call() -> None:
            try:
                context.run(IS_IN_HOOK.set, True)
                context.run(hook, report)
            except KeyboardInterrupt:
                raise
            except BaseException as error:
                if monotonic() >= self._hook_error_at + HOOK_ERROR_SECONDS:
                    self._hook_error_at = monotonic()
                    write_record("on_call has failed", error)

        self._run_soon(call)

    def _run_soon(self, function: Callable[[], None]) -> None:
        """Run the program's hook or log handlers. A blocking client has a thread for that."""
        function()

    def report(self, subject: str, news: str, error: BaseException | None = None) -> None:
        """Log a warning, or with *error* an error and its traceback."""
        self._write(_line(subject, news), error, False)

    def announce(self, subject: str, news: str) -> None:
        """Log a warning that ``kvcli`` prints, too."""
        self.report(subject, news)

    def callback_failed(self, name: str, error: BaseException) -> None:
        """Log a callback's error, at the only level that Twisted shows without a configured log."""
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

    def error(self, subject: str, news: str) -> None:
        self._run_soon(partial(write_record, _line(subject, news), None, logging.ERROR))

    def _write(self, text: str, error: BaseException | None, is_critical: bool) -> None:
        write_record(text, error)


def write_record(text: str, error: BaseException | None, level: int = logging.WARNING) -> None:
    level = level if error is None else logging.ERROR
    try:
        logging.getLogger("kvtwist").log(level, "%s", text, exc_info=error)
    except Exception:  # a handler's or a filter's, which must not end a mirror or a renewal
        with suppress(Exception):
            traceback.print_exc()


def _line(subject: str, news: str) -> str:
    news = " ".join(filter(None, news.splitlines()))
    return f"{_cut(subject, SUBJECT_LETTERS_MAX)} {_cut(news, NEWS_LETTERS_MAX)}"


def _cut(text: str, letters_max: int) -> str:
    """Shorten *text* in its middle, so that quotes are closed and the last words stay."""
    if len(text) > letters_max:
        text = f"{text[: letters_max // 2]}...{text[-letters_max // 2 :]}"
    return printable(text)
