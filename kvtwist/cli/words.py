"""The grammar of commands in ``kvcli batch`` and ``kvcli shell``: lines in, words out.

Quotes and backslashes work as in `shlex`, and nothing is expanded. A line that begins with
``#`` is a comment. Unlike `shlex`, this takes linear time.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from kvtwist.cli.source import BOM, Source, bad_input, shown_line

_PIECE: Final = re.compile(r"""([ \t\r\n]+)|([^ \t\r\n'"\\]+)|\\(\r\n|.|\Z)|(['"])""", re.DOTALL)
_QUOTED: Final = {
    "'": re.compile(r"[^']*+"),
    '"': re.compile(r'(?:[^"\\]++|\\.?)*+', re.DOTALL),
}
_ESCAPE: Final = re.compile(r'\\(?:(["\\])|\r?\n)')
_JSON_START: Final = re.compile(r'"?(\{"(?!\Z)|\[[^"\']*"(?!\Z))')


class Command(NamedTuple):
    """The words of a command, and a warning about them."""

    words: list[str]
    warning: str | None = None


def split_command(
    line: str, next_line: Callable[[], str] = str, joins_apostrophes: bool = False
) -> Command:
    """Split the command that begins with *line*. Lines come with their ends.

    :param next_line: called while a quote is open, or after a backslash at the end of a line.
        Returns ``""`` at the end of the input.
    :param joins_apostrophes: whether a ``'`` after a letter or digit may stay open at the end of a
        line, with a warning. ``O'Brien`` in one line and ``O'Neil`` in the next then make one value
        of two commands.
    :raises ValueError: when a quote is not closed.
    """
    line = line.removeprefix(BOM)  # of a file that was appended to another
    if line.lstrip()[:1] in ("", "#"):
        return Command([])
    words: list[str] = []
    pieces: list[str] = []
    warning, at, start = None, 0, 0
    while True:
        found = _PIECE.match(line, at)
        space, plain, escaped, quote = found.groups() if found else (" ", None, None, None)
        if space and pieces:
            words.append("".join(pieces))
            pieces.clear()
            warning = warning or _lost_quotes(line[start:at], words[-1])
        if found is None:
            has_program = [word.lower() for word in words[:1]] == ["kvcli"]
            return Command(words[has_program:], warning)
        at = found.end()
        if space:
            start = at
        elif plain:
            pieces.append(plain)
        elif quote:
            warning = _open_apostrophe(line, at, joins_apostrophes) or warning
            line, at = _read_quoted(quote, line, at, pieces, next_line)
        elif escaped in ("", "\n", "\r\n"):
            line, at, start = next_line(), 0, 0
            if not line:
                raise ValueError("the input ends after a backslash")
        else:
            pieces.append(escaped or "")
            warning = warning or _lost_backslash(pieces[-1])


def _open_apostrophe(line: str, at: int, is_allowed: bool) -> str | None:
    """Warn if the quote before *at* is a ``'`` within a word that does not close in *line*."""
    if (
        line[at - 1] != "'"
        or not line[max(at - 2, 0) : at - 1].isalnum()
        or line.find("'", at) >= 0
    ):
        return None
    if not is_allowed:
        raise ValueError("no closing quotation mark (write an apostrophe as \\')")
    return "a ' within a word quotes the next line, too (write an apostrophe as \\')"


def _lost_backslash(escaped: str) -> str | None:
    if not escaped.isalnum():
        return None
    return f"the backslash of \\{escaped} is dropped, as in a shell: use single quotes"


def _lost_quotes(written: str, word: str) -> str | None:
    if '"' in word or not _JSON_START.match(written):
        return None
    return f"{shown_line(written)} loses its quotes, as in a shell: put JSON in single quotes"


def _read_quoted(
    quote: str, line: str, at: int, pieces: list[str], next_line: Callable[[], str]
) -> tuple[str, int]:
    """Add the text up to the closing *quote* to *pieces*. Returns the line and index after it."""
    while line:
        found = _QUOTED[quote].match(line, at)
        assert found is not None
        pieces.append(found[0] if quote == "'" else _ESCAPE.sub(r"\1", found[0]))
        if found.end() < len(line):
            return line, found.end() + 1
        line, at = next_line(), 0
    raise ValueError(f"no closing quotation mark ({quote})")


def shown_words(words: list[str]) -> str:
    """The start of a command, for a message."""
    return " ".join(word[:100] for word in words[:20])


def comment_hint(words: list[str]) -> str:
    """To append to the error of a command that may end in a comment."""
    return " (a # comment needs a line of its own)" * any(word[:1] == "#" for word in words)


def commands_in(
    source: Source, warn: Callable[[str], object], joins_apostrophes: bool = False
) -> Iterator[tuple[int, list[str]]]:
    """The words of each command, as `sys.argv` would have them, with the number of its first line.

    :raises ConfigurationError: when a line is too long, or a quote is not closed.
    """
    lines = source.lines()
    number = length = 0

    def next_line() -> str:
        nonlocal length
        line = next(lines, "")
        length += len(line)
        source.check_length(length, number)
        return line

    for first in lines:
        number, length = source.line - 1, len(first)
        try:
            words, warning = split_command(first, next_line, joins_apostrophes)
            words = [os.fsdecode(word.encode(errors="surrogateescape")) for word in words]
        except ValueError as error:
            raise bad_input(number, str(error), first) from error
        except MemoryError:
            raise source.too_long_for_memory(number) from None
        if warning is not None:
            warn(f"warning: line {number}: {warning}")
        if words:
            yield number, words
