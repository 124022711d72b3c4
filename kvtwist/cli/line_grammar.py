"""The grammar of commands in ``kvcli batch`` and ``kvcli shell``: lines in, words out.

Quotes and backslashes work as in `shlex`, and nothing is expanded. A line that begins with
``#`` is a comment. Unlike `shlex`, this takes linear time, and refuses a word that would lose
characters that the writer meant: the quotes of JSON, the backslashes of a path, an apostrophe.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterator
from typing import Final

from kvtwist.cli.input_lines import Source, bad_input

WORDS_MAX: Final = 10_000
"""In one command. A long line of short words would need many times its size in memory."""
_PIECE: Final = re.compile(r"""([ \t\r\n]+)|([^ \t\r\n'"\\]+)|\\(\r\n|.|\Z)|(['"])""", re.DOTALL)
_QUOTED: Final = {
    "'": re.compile(r"[^']*+"),
    '"': re.compile(r'(?:[^"\\]++|\\.?)*+', re.DOTALL),
}
_ESCAPE: Final = re.compile(r'\\(?:(["\\])|\r?\n)')
_BARE_JSON: Final = re.compile(
    r"""(?:(?:[^\s"'\\{]*+\{[^\s"'\\}]*+\}?+)++(?<!\})(?<=[{:,\[])|\[[^\s"'\\]*+)["']"""
    r"""|"(?:\{\s*+|\[[^"\\]*+)"(?=[^\s'\\])"""
)
"""The start of a word such as ``{"a":1}``, ``x={a:"b"}``, ``['a']`` or ``"{"a":1}"``."""


def split_command(line: str, next_line: Callable[[], str] = str) -> list[str]:
    """The words of the command that begins with *line*. Lines come with their ends.

    :param next_line: called while a quote is open, or after a backslash at the end of a line.
        Returns ``""`` at the end of the input.
    :raises ValueError: when a quote is not closed, a word would lose characters, or there are too
        many words.
    """
    if line.lstrip()[:1] in ("", "#"):
        return []
    words: list[str] = []
    pieces: list[str] = []
    at = 0
    while True:
        if not pieces:
            _check_word_start(line, at, len(words) + 1)
        found = _PIECE.match(line, at)
        space, plain, escaped, quote = found.groups() if found else (" ", None, None, None)
        if space and pieces:
            words.append("".join(pieces))
            pieces.clear()
        if found is None:
            has_program = [word.lower() for word in words[:1]] == ["kvcli"]
            return words[has_program:]
        at = found.end()
        if quote:
            line, at = _read_quoted(quote, line, at, pieces, next_line)
        elif escaped in ("", "\n", "\r\n"):
            line, at = next_line(), 0
            if not line:
                raise ValueError("the input ends after a backslash")
        elif not space:
            pieces.append(plain or _unescaped(escaped or "", len(words) + 1))


def _check_word_start(line: str, at: int, number: int) -> None:
    if number > WORDS_MAX:
        raise ValueError(f"{WORDS_MAX:,} words are too many: quote a value that has spaces")
    if _BARE_JSON.match(line, at):
        raise ValueError(
            f"word {number} would lose its quotes, as in a shell: put JSON in single quotes"
        )


def _unescaped(letter: str, number: int) -> str:
    if letter.isalnum():
        raise ValueError(
            f"word {number} would lose a backslash, as in a shell: put it in single quotes"
        )
    return letter


def _is_open_apostrophe(line: str, at: int) -> bool:
    """Whether the quote before *at* is a ``'`` within a word that does not close in *line*.

    ``O'Brien`` in one line and ``O'Neil`` in the next would make one value of two commands.
    """
    return (
        line[at - 1] == "'" and line[max(at - 2, 0) : at - 1].isalnum() and line.find("'", at) < 0
    )


def _read_quoted(
    quote: str, line: str, at: int, pieces: list[str], next_line: Callable[[], str]
) -> tuple[str, int]:
    """Add the text up to the closing *quote* to *pieces*. Returns the line and index after it."""
    if _is_open_apostrophe(line, at):
        raise ValueError("no closing quotation mark (write an apostrophe as \\')")
    while line:
        found = _QUOTED[quote].match(line, at)
        assert found is not None
        pieces.append(found[0] if quote == "'" else _ESCAPE.sub(r"\1", found[0]))
        if found.end() < len(line):
            return line, found.end() + 1
        line, at = next_line(), 0
    raise ValueError(f"no closing quotation mark ({quote})")


def comment_hint(words: list[str]) -> str:
    """To append to the error of a command that may end in a comment."""
    return " (a # comment needs a line of its own)" * any(word[:1] == "#" for word in words)


def commands_in(source: Source) -> Iterator[tuple[int, list[str]]]:
    """The words of each command, as `sys.argv` would have them, with the number of its first line.

    :raises ConfigurationError: when a line is too long, or `split_command` refuses it.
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
            words = split_command(first, next_line)
            words = [os.fsdecode(word.encode(errors="surrogateescape")) for word in words]
        except ValueError as error:
            raise bad_input(number, str(error)) from error
        except MemoryError:
            raise source.too_long_for_memory(number) from None
        if words:
            yield number, words
