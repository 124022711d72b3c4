"""Reads ``.env`` files with python-dotenv's parser, which knows nothing of the environment.

The application chooses the version of python-dotenv, and the result must not depend on it. Older
ones differ in three ways, which this module evens out: they take the comment in ``KEY= # comment``
for the value, keep spaces or a comment after a value without quotes, and can miss a closing quote
that follows an escaped backslash.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from io import StringIO
from typing import Final

from kvtwist.cli.data.importing.rows import NO_LINE_BREAK, Notes, Row
from kvtwist.cli.source import BOM, Source, bad_input, check_decoded
from kvtwist.errors import ConfigurationError

DOTENV_VERSION_MIN: Final = "0.12"
"""pip does not enforce it, because that would keep some applications from installing kvtwist."""
ASSIGNMENT: Final = re.compile(r"\s*(export\s+)?[^\W\d][\w.-]* *=(?!=|,[^\n])[^\t]*\Z")
"""How the first line that is no comment begins, if the format is to be detected. A table
without a header may have ``=`` in a key, as base64 does."""
_VARIABLE: Final = re.compile(r"\$\{\w")
_LINE_END: Final = re.compile(r"\r\n?")
_BEFORE_VALUE: Final = re.compile(r"\s*(?:export\s+)?(?:'[^']+'|[^=\s]+)\s*=([^\S\n]*)(.?)")
_COMMENT: Final = re.compile(r"\s#.*")
_MASKS: Final = {"\\": "\udc80", "'": "\udc81", '"': "\udc82"}
"""The parser gets these in the place of escapes. `check_decoded` refuses a file that has them."""
_ESCAPE: Final = re.compile(r"""\\([\\'"])""")
_WINDOWS_PATH: Final = re.compile(r'[^=]*=\s*"(?:(?:[^"]*[;=])?[A-Za-z]:|\.\.?|%\w+%|\\)\\')
_PATH_NOTE: Final = (
    r"in double quotes, \n, \t and the like are stored as control characters: "
    "put a Windows path in single quotes"
)


def env_rows(source: Source, lines: Iterable[tuple[int, str]], notes: Notes) -> Iterator[Row]:
    """:param lines: all of *source* that matter, with their numbers.
    :raises ConfigurationError: at the first line that is no assignment.
    """
    text, numbers = _whole(source, lines)
    names: set[str] = set()
    for key, value, (original, first), is_bad in _statements(text):
        if key is None and not is_bad:
            continue
        written = original.lstrip()  # the parser counts blank lines to the statement after them
        number = numbers[first - 1 + original.count("\n", 0, len(original) - len(written))]
        if key is None or value is None:
            has_quote = re.match(r"[^=\n]+=\s*['\"]", written)
            hint = " (a quote is not closed, or text follows it)" if has_quote else ""
            shown = re.sub(r"=.*", "=...", written, flags=re.DOTALL)  # values are often secrets
            raise bad_input(number, f"expected NAME=VALUE{hint}", shown)
        if key in names:
            notes.add(number, "this name has come before, and only one value is stored")
        names.add(key)
        if _VARIABLE.search(value):
            notes.add(number, "${...} is stored as written: variables are not expanded")
        if _is_damaged_path(written, value):
            notes.add(number, _PATH_NOTE)
        if number > 1 and _ends_in_bare_value(written):
            notes.damage.add(number, NO_LINE_BREAK)
        yield Row(str(number), [("key", key), ("value", value)], written[:200], "env")


def _ends_in_bare_value(written: str) -> bool:
    """Return whether no line break, closing quote or comment shows that the value is whole."""
    if written.endswith("\n") or not (before := _BEFORE_VALUE.match(written)):
        return False
    return before[2] not in ("'", '"') and not re.search(r"\s#", written)


def _is_damaged_path(written: str, value: str) -> bool:
    return bool(_WINDOWS_PATH.match(written) and re.search(r"[\x07-\r]", value))


def _statements(text: str) -> Iterator[tuple[str | None, str | None, tuple[str, int], bool]]:
    """What ``parse_stream`` of python-dotenv 1.2.4 yields, with any version."""
    _check_version()
    try:
        from dotenv.parser import parse_stream  # other formats start faster without it
    except ImportError as error:
        raise ConfigurationError(
            ".env files need python-dotenv, which is missing or hidden by django-dotenv: "
            "run kvcli from a virtual environment of its own"
        ) from error

    masked = _ESCAPE.sub(lambda found: _MASKS[found[1]], text)
    for key, value, (original, line), is_bad in parse_stream(StringIO(masked)):
        if value and (before := _BEFORE_VALUE.match(original)):
            space, first = before.groups()
            value = "" if space and first == "#" else _unmasked(value, quote=first)
            value = value if first in ("'", '"') else _COMMENT.sub("", value).rstrip()
        yield key and _unmasked(key), value, (_unmasked(original), line), is_bad


def _check_version() -> None:
    from importlib import metadata  # as slow to import as the parser

    def numbers(version: str) -> list[int]:
        return [*map(int, re.findall(r"\d+", version))]

    with suppress(metadata.PackageNotFoundError):
        if numbers(found := metadata.version("python-dotenv")) < numbers(DOTENV_VERSION_MIN):
            raise ConfigurationError(
                f".env files need python-dotenv {DOTENV_VERSION_MIN} or later, not {found}: "
                "upgrade it, or run kvcli from a virtual environment of its own"
            )


def _unmasked(text: str, quote: str = "") -> str:
    """Decode the escapes that count within this *quote*, and restore the others as written."""
    decoded = {"'": "\\'", '"': "\\'\""}.get(quote, "")
    for character, mask in _MASKS.items():
        text = text.replace(mask, character if character in decoded else "\\" + character)
    return text


def _whole(source: Source, lines: Iterable[tuple[int, str]]) -> tuple[str, list[int]]:
    """The text for the parser, which reads it at once, and the number of each of its lines."""
    text, numbers = StringIO(), []
    for number, line in lines:
        check_decoded(line, number)
        # As in a file that is opened as text. Joined files have a BOM in the middle.
        text.write(_LINE_END.sub("\n", line.removeprefix(BOM)))
        numbers.append(number)
        if text.tell() > source.line_bytes_max:
            limit = f"--line-bytes-max={source.line_bytes_max}"
            raise ConfigurationError(f"a .env file is read at once, and this one is over {limit}")
    return text.getvalue(), numbers
