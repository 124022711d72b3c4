"""The one reader of ``import``, ``batch`` and ``shell``: bytes in, text with line numbers out.

It holds one line or record at a time, and refuses one that is over the limit before it has read the
rest. It waits for more input only when it needs it, so a program can talk to it through a pipe.
"""

from __future__ import annotations

import codecs
import os
import re
from collections.abc import Iterator
from typing import BinaryIO, Final

import click

from kvtwist.cli.quantities import size_between
from kvtwist.core.encoding import START_BYTES, encoding_of
from kvtwist.core.text import excerpt
from kvtwist.errors import ConfigurationError

LINE_BYTES_MAX: Final = 128 << 20
"""Room for a value of 16 MiB, the default limit of a node, in which JSON escapes every byte."""
BOM: Final = "\ufeff"
_READ_BYTES: Final = 1 << 16
_LINE_END: Final = re.compile(r"\r\n?|\n")
_LONE_BRACKET: Final = re.compile(r"[\[{] *[\r\n]")
_UNDECODED: Final = re.compile("[\udc80-\udcff]")
_BACKUP: Final = (
    "a backup: use kvcli export --from=FILE PREFIX | kvcli import --missing, or kvcli restore for "
    "a new cluster"
)
_NO_TEXT: Final = (
    *((0, b"kvtwist backup\n%c" % version, _BACKUP) for version in range(1, 9)),
    (0, b"\x1f\x8b", "a gzip file: pipe it through zcat"),
    (0, b"\x28\xb5\x2f\xfd", "a zstd file: pipe it through zstdcat"),
    (0, b"\xfd7zXZ\0", "an xz file: pipe it through xzcat"),
    (0, b"PK\x03\x04", "a ZIP archive or a spreadsheet: unpack it, or save it as CSV"),
    (16, b"\xed\xda\x0c\xed", 'a snapshot of etcd: use etcdctl get "" --prefix -w json'),
)
"""The offset and the magic number of files that people take for input."""

line_limit_option = click.option(
    "--line-bytes-max",
    type=size_between(1, 1 << 40),
    default=f"{LINE_BYTES_MAX >> 20}MiB",
    show_default=True,
    help="Refuse a longer line or record.",
)


def bad_input(place: int | str, cause: str, written: str | None = None) -> ConfigurationError:
    """The error for a line that cannot be used."""
    shown = "" if written is None else f": {shown_line(written)}"
    return ConfigurationError(f"line {place}: {cause}{shown}")


def shown_line(text: str) -> str:
    """The start of the first line of *text*, in quotes. A lone bracket of indented JSON would say
    nothing, so the lines after it are joined to it."""
    if _LONE_BRACKET.match(text):
        text = " ".join(map(str.strip, _LINE_END.split(text[:200]))).rstrip()
    return excerpt(_LINE_END.split(text[:200], 1)[0].encode(errors="surrogateescape"), 80)


def check_decoded(text: str, line: int) -> None:
    """Refuse *text*, which begins in *line*, if it had bytes that are not UTF-8."""
    if not text.isascii() and (found := _UNDECODED.search(text)):
        start = max(text.rfind("\n", 0, found.start()) + 1, found.start() - 40)
        cause = "not UTF-8 (save the file as UTF-8, or name its --encoding, such as cp1252)"
        raise bad_input(line + text.count("\n", 0, start), cause, text[start : start + 200])


class Source:
    """A window on the text of *stream*. Bytes that are not UTF-8 become surrogates, as in
    `os.fsdecode`. All methods raise `ConfigurationError`.

    :param line_bytes_max: compared with the number of characters, which is never higher.
    :param encoding: by default UTF-8 or UTF-16, whichever it is.
    :param name: the name of the file.

    :ivar suffix: the extension of *name*, in lower case; ``.env`` also for ``.env.local``.
    :ivar text: the window. What is before `at` has been consumed.
    :ivar line: the number of the line at `at`.
    """

    def __init__(
        self,
        stream: BinaryIO,
        line_bytes_max: int = LINE_BYTES_MAX,
        encoding: str | None = None,
        name: str = "",
    ) -> None:
        base = os.path.basename(name).lower()
        self.suffix = base[base.rfind(".") :] if "." in base else ""
        if base.startswith(".env."):
            self.suffix = ".env"
        self.text, self.at, self.line = "", 0, 1
        self.line_bytes_max = line_bytes_max
        self._pieces = _decoded(stream, encoding)
        self._failure: str | None = None

    def extend(self, letters: int = 1) -> bool:
        """Read at least so many more characters, or all that are left. Returns whether there were
        any. This moves the window: `at` becomes 0."""
        pieces, count = [self.text[self.at :]], 0
        try:
            while count < letters and (piece := self._next_piece()):
                pieces.append(piece)
                count += len(piece)
            self.text, self.at = "".join(pieces), 0
        except MemoryError:
            raise self.too_long_for_memory() from None
        if not count and self._failure is not None:
            raise bad_input(self.line + self.text.count("\n"), self._failure)
        return count > 0

    def grow(self) -> bool:
        """`extend` for a record that the window does not hold yet. The window doubles, so all
        attempts to parse the record take linear time together."""
        held = len(self.text) - self.at
        self.check_length(held)
        return self.extend(min(held, self.line_bytes_max + 1 - held) if held > _READ_BYTES else 1)

    def peek(self, letters: int) -> str:
        """The next characters; fewer only at the end."""
        if (missing := self.at + letters - len(self.text)) > 0:
            self.extend(missing)
        return self.text[self.at : self.at + letters]

    def consume(self, end: int) -> str:
        """Take the text up to the index *end*."""
        taken = self.text[self.at : end]
        self.at = end
        self.line += taken.count("\n")
        return taken

    def lines(self) -> Iterator[str]:
        """The remaining lines, each with its end: LF, CRLF or CR."""
        while line := self._next_line():
            self.line += 1
            yield line

    def check_length(self, letters: int, line: int | None = None) -> None:
        """Refuse a line or record of this length if it is over the limit."""
        if letters > self.line_bytes_max:
            start = "" if line else self.text[self.at : self.at + 200]
            raise self._too_long(line or self.line, start)

    def too_long_for_memory(self, line: int | None = None) -> ConfigurationError:
        return ConfigurationError(f"line {line or self.line} is too long for the memory of kvcli")

    def _too_long(self, line: int, start: str = "") -> ConfigurationError:
        shown = f": {shown_line(start)}" if start else ""
        limit = f"--line-bytes-max={self.line_bytes_max}"
        return ConfigurationError(f"line {line} is too long for {limit}{shown}")

    def _next_line(self) -> str:
        pieces: list[str] = []
        length, is_complete = 0, False
        try:
            while not is_complete and (self.at < len(self.text) or self.extend()):
                found = _LINE_END.search(self.text, self.at)
                end, is_complete = (found.end(), True) if found else (len(self.text), False)
                pieces.append(self.text[self.at : end])
                length += (found.start() if found else end) - self.at
                self.at = end
                if length > self.line_bytes_max:
                    raise self._too_long(self.line, pieces[0])
            if is_complete and pieces[-1][-1] == "\r" and self.peek(1) == "\n":
                pieces.append("\n")  # it came with the next read
                self.at += 1
            return "".join(pieces)
        except MemoryError:
            pieces.clear()
            raise self.too_long_for_memory() from None

    def _next_piece(self) -> str:
        """Empty at the end. An error is raised later, when the text before it is consumed."""
        try:
            return next(self._pieces, "")
        except OSError as error:
            self._failure = f"cannot read the input: {error.strerror}"
        except ValueError as error:
            self._failure = str(error)
        return ""


def _decoded(stream: BinaryIO, encoding: str | None) -> Iterator[str]:
    """Pieces of text, none of them empty, without the BOM.

    :raises ValueError: after the last piece that can be decoded.
    """
    read = getattr(stream, "read1", stream.read)
    data = read(_READ_BYTES)
    while 0 < len(data) < START_BYTES and b"\n" not in data[1:] and (more := read(_READ_BYTES)):
        data += more
    for offset, magic, what in _NO_TEXT:
        if data.startswith(magic, offset):
            raise ValueError(f"the input is {what}")
    encoding = encoding or encoding_of(data)
    errors = "surrogateescape" if encoding == "utf-8" else "strict"
    decoder = codecs.getincrementaldecoder(encoding)(errors)
    mark = BOM
    while True:
        try:
            text = decoder.decode(data, final=not data)
        except UnicodeDecodeError as error:
            if text := error.object[: error.start].decode(encoding, "replace").removeprefix(mark):
                yield text
            raise ValueError(f"not {encoding} ({error.reason}): save the file as UTF-8") from None
        if piece := text.removeprefix(mark):
            yield piece
        if not data:
            return
        mark, data = "" if text else mark, read(_READ_BYTES)
