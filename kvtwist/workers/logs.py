"""The log of a worker process: its levels, its tracebacks, and the files that processes share."""

from __future__ import annotations

import copy
import logging
from functools import partial
from logging.handlers import RotatingFileHandler, TimedRotatingFileHandler
from pathlib import Path
from typing import Final, override

from kvtwist.core.text import printable

LEVELS: Final = ("debug", "info", "warning", "error", "critical")
_INDENT: Final = "    "


class _Formatter(logging.Formatter):
    """Also escapes the messages of other loggers, which may quote a job or its error."""

    @override
    def formatMessage(self, record: logging.LogRecord) -> str:
        return _indented(super().formatMessage(record)).removeprefix(_INDENT)


def configure(level: str | None = None) -> None:
    """Show the worker's log on standard error, unless the application has chosen otherwise.

    :param level: for the root logger; one of `LEVELS`, in any case. Without it, the root logger
        keeps its level, because libraries log secrets at INFO. The logger ``kvtwist`` gets INFO,
        unless the application has given it a level.
    """
    logger = logging.getLogger("kvtwist")
    if not logger.hasHandlers():
        handler = logging.StreamHandler()
        handler.setFormatter(_Formatter("%(asctime)s %(levelname)s %(message)s"))
        handler.addFilter(partial(_is_not_shown_yet, handler.stream))
        logging.basicConfig(handlers=[handler])
    if level:
        logging.getLogger().setLevel(level.upper())
    if not logger.level and (level or not logger.isEnabledFor(logging.INFO)):
        logger.setLevel(logging.INFO)


def _is_not_shown_yet(stream: object, record: logging.LogRecord) -> bool:
    """A handler below the root may write to *stream* too, as Django's does in ``DEBUG``."""
    logger = logging.getLogger(record.name)
    while logger.parent is not None:
        for handler in logger.handlers:
            is_same = getattr(handler, "stream", None) is stream
            if is_same and record.levelno >= handler.level and handler.filter(record):
                return False
        logger = logger.parent
    return True


def escape_tracebacks() -> None:
    """Keep an error that quotes a job from forging lines in any log, or driving a terminal.

    A formatter with its own ``formatException`` is left alone, because that may remove secrets.
    """
    for handler in _handlers():
        kind = type(handler.formatter or logging.Formatter())
        if getattr(kind, "formatException", None) is logging.Formatter.formatException:
            handler.addFilter(_with_escaped_traceback)


def _with_escaped_traceback(record: logging.LogRecord) -> logging.LogRecord:
    if error := record.exc_info:
        record = copy.copy(record)  # other handlers get the original
        record.exc_text = _indented(logging.Formatter().formatException(error))
    return record


def _indented(text: str) -> str:
    return "\n".join(_INDENT + printable(line.expandtabs()) for line in text.split("\n"))


def check_files() -> None:
    """Raise `ValueError` if a log file would lose lines once several processes write to it."""
    for handler in _handlers():
        if isinstance(handler, logging.FileHandler) and (harm := _harm_of(handler)):
            raise ValueError(
                f"each process of the worker would {harm} {handler.baseFilename}, which loses "
                f"lines: replace its {type(handler).__name__} with a WatchedFileHandler that "
                "appends, or pass --pool thread"
            )


def _harm_of(handler: logging.FileHandler) -> str:
    if any(each.__module__.startswith("concurrent_log_handler") for each in type(handler).__mro__):
        return ""  # it locks the file
    if isinstance(handler, TimedRotatingFileHandler) or (
        isinstance(handler, RotatingFileHandler) and handler.maxBytes and handler.backupCount
    ):
        return "rotate"
    path = Path(handler.baseFilename)
    return "truncate" if "w" in handler.mode and (path.is_file() or not path.exists()) else ""


def _handlers() -> set[logging.Handler]:
    """Only ``logging``'s private list has those behind a queue, but ``dictConfig`` empties it."""
    loggers = logging.root, *logging.root.manager.loggerDict.values()
    found = [handler for each in loggers for handler in getattr(each, "handlers", ())]
    found += [reference() for reference in [*getattr(logging, "_handlerList", ())]]
    return {each for each in (*found, logging.lastResort) if isinstance(each, logging.Handler)}
