"""The one reader of ``import``, ``batch`` and ``shell``: bytes in, text with line numbers out.

It holds one line at a time, and refuses one that is over the limit before it has read the rest. It
waits for more input only when it needs it, so a program can talk to it through a pipe.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from io import BufferedIOBase, TextIOWrapper
from typing import BinaryIO, Final, cast

import click

from kvtwist.cli.quantities import size_between
from kvtwist.errors import ConfigurationError

LINE_BYTES_MAX: Final = 128 << 20
"""Room for a value of 16 MiB, the default limit of a node, in which JSON escapes every byte."""

line_limit_option = click.option(
    "--line-bytes-max",
    type=size_between(1, 1 << 40),
    default=f"{LINE_BYTES_MAX >> 20}MiB",
    show_default=True,
    help="Refuse a longer line or record.",
)


def bad_input(place: int | str, cause: str) -> ConfigurationError:
    """The error for a line that cannot be used. *cause* must not repeat a value."""
    return ConfigurationError(f"line {place}: {cause}")


class Source:
    """The text of *stream*. Bytes that *encoding* lacks become surrogates, as in `os.fsdecode`. All
    methods raise `ConfigurationError`.

    :param line_bytes_max: compared with the number of characters, which is never higher.

    :ivar line: the number of the next line.
    """

    def __init__(
        self, stream: BinaryIO, line_bytes_max: int = LINE_BYTES_MAX, encoding: str = "utf-8-sig"
    ) -> None:
        self.line, self.line_bytes_max = 1, line_bytes_max
        borrowed = cast(BinaryIO, _Borrowed(stream))
        self._text = TextIOWrapper(borrowed, encoding, "surrogateescape", newline="")

    def lines(self) -> Iterator[str]:
        """The remaining lines, each with its end: LF, CRLF or CR."""
        while line := self._read(self._text.readline, self.line_bytes_max + 2):
            if len(line) > self.line_bytes_max:
                self.check_length(len(line.rstrip("\r\n")), self.line)
            self.check_text(line)
            self.line += 1
            yield line

    def check_text(self, line: str) -> None:
        """Refuse the next line if it is no text. UTF-16 can be valid UTF-8, with NUL bytes."""
        if self.line <= 2 and ("\0" in line[:4] or line.startswith("\udcff\udcfe")):
            raise bad_input(self.line, "not UTF-8: save the input as UTF-8")

    def check_length(self, letters: int, line: int) -> None:
        """Refuse the record that begins in *line*, if this length is over the limit."""
        if letters > self.line_bytes_max:
            limit = f"--line-bytes-max={self.line_bytes_max}"
            raise ConfigurationError(f"line {line} is too long for {limit}")

    def too_long_for_memory(self, line: int) -> ConfigurationError:
        return ConfigurationError(f"line {line} is too long for the memory of kvcli")

    def _read(self, read: Callable[[int], str], letters_max: int) -> str:
        try:
            return read(letters_max)
        except MemoryError:
            raise self.too_long_for_memory(self.line) from None
        except OSError as error:
            raise bad_input(self.line, f"cannot read the input: {error.strerror}") from None
        except UnicodeError:
            raise ConfigurationError(f"the input is not {self._text.encoding}") from None


class _Borrowed(BufferedIOBase):
    """Keeps a `TextIOWrapper` from closing standard input."""

    def __init__(self, stream: BinaryIO) -> None:
        self._stream = cast(BufferedIOBase, stream)

    def readable(self) -> bool:
        return True

    def read1(self, size: int = -1, /) -> bytes:
        return self._stream.read1(size)
