"""The output of ``kvcli``: text for people, or JSON."""

from __future__ import annotations

import base64
import json
import os
import select
import shutil
import sys
from collections.abc import Sequence
from itertools import pairwise
from textwrap import wrap
from typing import Any, Final, TextIO

_STDOUT: Final = 1


class Printer:
    """Prints to standard output and standard error.

    :ivar has_many_values: whether a line end follows any value. Otherwise it follows only text.
    """

    def __init__(self, as_json: bool) -> None:
        self.as_json = as_json
        self.has_many_values = False

    @property
    def columns_max(self) -> int | None:
        """The width of the terminal; ``None`` if the output goes elsewhere."""
        return shutil.get_terminal_size().columns if sys.stdout.isatty() else None

    def line(self, text: str = "") -> None:
        """Print one line. A line end inside of *text* is escaped, because it may come from a
        node."""
        _print(text.replace("\n", r"\n"), sys.stdout)

    def value(self, value: bytes) -> None:
        """Print a value. A terminal gets escapes, and anything else the exact bytes."""
        if sys.stdout.isatty():
            _print(text_of(value), sys.stdout)
            return
        sys.stdout.flush()
        sys.stdout.buffer.write(value)
        self.raw(os.linesep.encode() if self.has_many_values or _is_text(value) else b"")

    def object(self, fields: dict[str, Any]) -> None:
        """Print one JSON object on one line."""
        print(json.dumps(fields))

    def raw(self, data: bytes) -> None:
        """Print the bytes unchanged."""
        sys.stdout.buffer.write(data)
        sys.stdout.buffer.flush()

    def flush(self) -> None:
        """Write what is printed.

        :raises BrokenPipeError: when the program that reads standard output has ended. A program
            that only writes notices that at its next line, which may be hours away.
        """
        sys.stdout.flush()
        if sys.platform != "win32" and hasattr(select, "poll"):  # some builds for macOS lack it
            output = select.poll()
            output.register(_STDOUT, 0)  # errors are always reported
            if any(events & (select.POLLERR | select.POLLHUP) for _, events in output.poll(0)):
                raise BrokenPipeError

    def error(self, message: str, speaker: str = "kvcli") -> None:
        """Print one line on standard error."""
        _print(f"{speaker}: {' '.join(message.split())}", sys.stderr)

    def warn_of_pattern(self, prefix: bytes) -> None:
        """Explain why *prefix* has matched nothing, if it looks like a glob."""
        if b"*" in prefix:
            self.error("warning: a prefix is not a pattern: leave out the * and what follows it")


def _print(text: str, stream: TextIO) -> None:
    """Print a line. Escapes replace control characters, which could drive the terminal, and
    characters that its encoding lacks. Any text may come from a node, and any program may claim to
    be a node."""
    encoding = stream.encoding or "utf-8"
    stream.write(harmless(text).encode(encoding, "backslashreplace").decode(encoding) + "\n")


def text_of(data: bytes) -> str:
    """Return *data* as text if it is UTF-8, otherwise with Python's escapes."""
    try:
        return harmless(data.decode())
    except UnicodeDecodeError:
        return repr(data)[2:-1]


def field_of(data: bytes) -> str:
    """Like `text_of`, for one column of a line: different *data* never gives the same text."""
    try:
        text = data.decode()
    except UnicodeDecodeError:
        return repr(data)[2:-1]
    if text.isprintable() and "\\" not in text:
        return text
    return harmless(text.translate(_FIELD_ESCAPES))


# U+0085 is not written as \x85, which is the byte.
_FIELD_ESCAPES: Final = {ord("\\"): r"\\", ord("\t"): r"\t", ord("\n"): r"\n"} | {
    code: f"\\u{code:04x}" for code in (*range(0x80, 0xA0), 0x2028, 0x2029)
}


def harmless(text: str) -> str:
    """Replace characters by escapes if they could drive a terminal, or show other letters in a
    false order. Line ends and tabs stay."""
    return text if text.replace("\t", " ").isprintable() else text.translate(_ESCAPES)


_CONTROLS: Final = (*range(0x09), *range(0x0B, 0x20), *range(0x7F, 0xA0))
_REORDERING: Final = (*range(0x202A, 0x202F), *range(0x2066, 0x206A))
"""The characters that change the direction of the text after them."""
_ESCAPES: Final = {
    code: chr(code).encode("unicode_escape").decode() for code in (*_CONTROLS, *_REORDERING)
}


def _is_text(data: bytes) -> bool:
    """Whether *data* is UTF-8 that needs no escapes. Its lines may end with CRLF."""
    try:
        text = data.replace(b"\r\n", b"\n").decode()
    except UnicodeDecodeError:
        return False
    return harmless(text) == text


def json_of(name: str, data: bytes) -> dict[str, str]:
    """Return *data* as a JSON member: as text under *name* if it is UTF-8, otherwise as base64
    under ``NAME_base64``."""
    try:
        return {name: data.decode()}
    except UnicodeDecodeError:
        return {f"{name}_base64": base64.b64encode(data).decode()}


def counted(number: int, what: str) -> str:
    """Return "1 key" or "2 keys"."""
    return f"{number:,} {what}" if number == 1 else f"{number:,} {what}s"


def table(
    head: Sequence[str], rows: Sequence[Sequence[str]], columns_max: int | None = None
) -> list[str]:
    """Return the lines of a table. Numbers are aligned right.

    :param columns_max: the width of the terminal. If the table is wider, each row continues in
        further lines, which are indented.
    """
    columns = list(zip(head, *rows, strict=True))
    widths = [max(map(len, column)) for column in columns]
    numeric = [all(_is_number(cell) for cell in column[1:]) for column in columns]
    folds = _folds(widths, columns_max)
    lines = []
    for row in [head, *rows]:
        cells = [
            cell.rjust(width) if right else cell.ljust(width)
            for cell, width, right in zip(row, widths, numeric, strict=True)
        ]
        for begin, end in pairwise(folds):
            line = _INDENT * (begin > 0) + "  ".join(cells[begin:end]).rstrip()
            if columns_max is None or len(line) <= columns_max:
                lines.append(line)
            else:
                lines += wrap(line, columns_max, subsequent_indent=_INDENT)
    return lines


_INDENT = "  "


def _folds(widths: Sequence[int], columns_max: int | None) -> list[int]:
    """Return the columns that begin a line, and the number of columns."""
    folds, used = [0], -2
    for at, width in enumerate(widths):
        used += 2 + width
        if at and columns_max is not None and used > columns_max:
            folds.append(at)
            used = len(_INDENT) + width
    return [*folds, len(widths)]


def _is_number(cell: str) -> bool:
    return cell == "-" or cell.rstrip(" %s").replace(",", "").replace(".", "").isdigit()
