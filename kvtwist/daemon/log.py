"""The forms of a program's log, ``--log=text|json|journal``, and where it goes.

Text is Twisted's format. The two others are for programs:

* ``json``: each line is an object with ``time``, ``level``, ``text`` and the fields of the event.
* ``journal``: each line begins with its level, as systemd's journal reads it. The journal adds the
  time. See sd-daemon(3).
"""

from __future__ import annotations

import json
import os
import select
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from itertools import count, takewhile
from typing import Any, Final, TypeAlias, override

from twisted.logger import (
    ILogObserver,
    LegacyLogObserverWrapper,
    Logger,
    LogLevel,
    eventAsText,
    formatEventAsClassicLogText,
)
from twisted.python.log import textFromEventDict
from twisted.python.logfile import LogFile
from zope.interface import implementer

from kvtwist.daemon.log_queue import LogQueue

LogObserver: TypeAlias = Callable[[dict[str, Any]], None]

TEXT: Final = "text"
JSON: Final = "json"
JOURNAL: Final = "journal"
FORMS: Final = (TEXT, JSON, JOURNAL)
ROTATED_FILES_MAX: Final = 20

_PRIORITIES: Final = {
    LogLevel.debug: 7,
    LogLevel.info: 6,
    LogLevel.warn: 4,
    LogLevel.error: 3,
    LogLevel.critical: 2,
}
_NO_FIELDS: Final = frozenset(("message", "time", "system", "format", "isError", "text", "level"))
"""What Twisted adds to old events, and the names that each line has anyway."""


def default_form(environment: Mapping[str, str] = os.environ) -> str:
    """``journal`` if systemd has connected the standard output with its journal."""
    try:
        output = os.fstat(1)
    except OSError:
        return TEXT
    stream = environment.get("JOURNAL_STREAM")
    return JOURNAL if stream == f"{output.st_dev}:{output.st_ino}" else TEXT


class _LogFile(LogFile):
    """Twisted's keeps the mode of a file by a change of the umask, which all threads share."""

    @override
    def listLogs(self) -> list[int]:
        """Only an unbroken row from 1. Twisted would also delete an archive like ``.20270101``."""
        return [*takewhile(lambda number: os.path.exists(f"{self.path}.{number}"), count(1))]

    def rotate(self) -> None:
        mode, self.defaultMode = self.defaultMode, None
        try:
            super().rotate()
        finally:
            self.defaultMode = mode
        if mode is not None:
            with suppress(OSError):
                os.chmod(self.path, mode)


@implementer(ILogObserver)
class LogWriter:
    """Formats each event at once, because its fields can change, and writes it through a queue.

    :param path: a file. ``None`` or ``-``: the standard output.
    :param syslog_prefix: if it is given, text goes to syslog instead.
    """

    def __init__(self, form: str, path: str | None, syslog_prefix: str | None = None) -> None:
        self.form = form
        self.queue = LogQueue()
        self._file: LogFile | None = None
        self._lines = {TEXT: text_lines, JSON: json_line, JOURNAL: journal_lines}[form]
        self._write: Callable[[str], object] = _write_output
        self._observe: LogObserver = self._queue_lines
        if form == TEXT and syslog_prefix is not None:
            self._observe = _to_syslog(self.queue, syslog_prefix)
        elif path not in (None, "-"):
            self._file = _LogFile.fromFullPath(path, maxRotatedFiles=ROTATED_FILES_MAX)
            self._write = self._file.write

    def __call__(self, event: dict[str, Any]) -> None:
        if dropped := self.queue.take_dropped():
            notice = "{dropped} lines of the log were dropped: it could not be written in time"
            Logger("kvtwist.log", observer=self._observe).warn(notice, dropped=dropped)  # type: ignore[arg-type]
        self._observe(event)

    def rotate(self) -> None:
        """Rotate a file with text."""
        if self._file is not None and self.form == TEXT:
            self.queue.put(self._file.rotate, 1)

    def _queue_lines(self, event: dict[str, Any]) -> None:
        if text := self._lines(event):
            self.queue.put(partial(self._write, text), len(text))


def _write_output(text: str) -> None:
    """Not through ``sys.__stdout__``: at its exit, Python would wait for that file's lock."""
    if sys.__stdout__ is None:
        return
    data = text.encode(sys.__stdout__.encoding, "backslashreplace")
    while data:
        try:
            data = data[os.write(1, data) :]
        except BlockingIOError:
            select.select((), (1,), ())


def _to_syslog(queue: LogQueue, prefix: str) -> LogObserver:
    from twisted.python.syslog import SyslogObserver  # not on Windows

    emit = SyslogObserver(prefix).emit

    def observe(event: dict[str, Any]) -> None:
        if text := textFromEventDict(event):
            fixed = {"message": (text,), "isError": event["isError"], "system": event["system"]}
            queue.put(partial(emit, fixed), len(text))

    return LegacyLogObserverWrapper(observe)  # type: ignore[arg-type]


def text_lines(event: Mapping[str, Any]) -> str:
    """The event as twistd writes it."""
    return formatEventAsClassicLogText({**event}) or ""


def json_line(event: Mapping[str, Any]) -> str:
    """The event as one JSON object."""
    when = datetime.fromtimestamp(event["log_time"], UTC).isoformat(timespec="milliseconds")
    fields = {
        name: _json_value(value)
        for name, value in event.items()
        if not name.startswith("log_") and name not in _NO_FIELDS
    }
    level = event["log_level"].name
    return json.dumps({"time": when, "level": level, "text": _text(event), **fields}) + "\n"


def journal_lines(event: Mapping[str, Any]) -> str:
    """The event with its level before each line."""
    priority = _PRIORITIES.get(event["log_level"], 6)
    return "".join(f"<{priority}>{line}\n" for line in _text(event).splitlines())


def _text(event: Mapping[str, Any]) -> str:
    """The message, and the traceback if there is one."""
    return eventAsText({**event}, includeTimestamp=False, includeSystem=False)


def _json_value(value: object) -> object:
    """*value* if it is plain, otherwise its text."""
    if value is None or isinstance(value, str | int | float):
        return value
    if isinstance(value, list | tuple):
        return [_json_value(each) for each in value]
    return str(value)
