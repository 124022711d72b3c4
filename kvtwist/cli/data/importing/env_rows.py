"""Reads ``.env`` files with python-dotenv's parser, which expands no variables."""

from __future__ import annotations

import re
from collections.abc import Iterator
from io import StringIO
from pathlib import PurePath
from typing import Final

from kvtwist.cli.data.importing.document import BOM, Document, Row
from kvtwist.cli.input_lines import bad_input
from kvtwist.errors import ConfigurationError

DOTENV_VERSION_MIN: Final = "1.2.4"
"""Older ones take the comment in ``KEY= # comment`` for the value. pip does not enforce this
version, because that would keep some applications from installing kvtwist."""
ASSIGNMENT: Final = re.compile(r"\s*(export\s+)?[^\W\d][\w.-]* *=(?!=|,[^\n])[^\t]*\Z")
"""The first line that is no comment, if the format is to be detected. A table without a header may
have ``=`` in a key, as base64 does."""
OTHER_FORMATS: Final = "convert TOML, YAML, INI and .properties to JSON first"
_OTHER_SUFFIXES: Final = (".toml", ".yaml", ".yml", ".ini", ".cfg", ".properties")
_OTHER_MEANING: Final = re.compile(
    r"""[^=]*=(?!\s*["']).*\\"""  # an escape of .properties
    r"""|[^=]*\.[^=]*=(\s*["']|.*\s#)"""  # quotes and # are a part of their values
    r"""|[^=]* = +(\[|\{|\d+_\d)"""  # TOML
)
_QUOTED: Final = re.compile(r"""[^=]*=\s*(["'])((?:\\.|(?!\1).)*+)""", re.DOTALL)
_WINDOWS_PATH: Final = re.compile(r"(?:(?:.*[;=])?[A-Za-z]:|\.\.?|%\w+%|\\)\\")
_SWALLOWED: Final = re.compile(r"\n *(export +)?[^\W\d][\w.]*=(?!=?(\s|\\n|\Z))")
"""An assignment inside quotes. The padding of base64 is none."""
_BASE64_END: Final = re.compile(
    r"(?a)[^\W_]*[+/][\w+/]*==?|[^\W_]{2,}==|(?=.*[a-z])(?=.+[A-Z])([^\W_]{4}){3,}[^\W_]{3}="
)
"""A line that is more likely the end of wrapped base64 than a name with an empty value."""
_NO_QUOTES: Final = "write a path or a pattern without quotes"


def is_named_env(name: str) -> bool:
    return ".env" in PurePath(f"x{PurePath(name).name.lower()}").suffixes


def env_rows(document: Document, head: list[str]) -> Iterator[Row]:
    _check_version()
    from dotenv.parser import parse_stream  # other formats start faster without it

    document.format = "env"
    is_sure = document.is_format_given or is_named_env(document.name)
    is_other = document.name.lower().endswith(_OTHER_SUFFIXES)
    text = StringIO(document.whole(head, "a .env file"), newline=None)
    previous = ""
    for key, value, (original, first), is_bad in parse_stream(text):
        if key in (None, BOM) and not is_bad:
            continue
        written = original.lstrip()  # the parser counts blank lines to the statement after them
        line = first + original.count("\n", 0, len(original) - len(written))
        if key is None or value is None:
            hint = "" if is_sure else f" ({OTHER_FORMATS})"
            if re.match(r"[^=\n]+=\s*['\"]", written):
                remedy = f": {_NO_QUOTES}" * ("\\" in written)
                hint = f" (a quote is not closed, or text follows it{remedy})"
            raise bad_input(line, f"expected NAME=VALUE{hint}")
        if not is_sure and (is_other or _OTHER_MEANING.match(written)):
            cause = f"this may be no .env file: {OTHER_FORMATS}"
            raise bad_input(line, f"{cause} (--format=env reads it as one)")
        if quoted := _QUOTED.match(written):
            _check_quoted(document, line, *quoted.groups())
        elif _BASE64_END.fullmatch(written.rstrip()) or _continues(previous, original):
            cause = "this looks like the end of wrapped base64: put the whole value in quotes"
            document.doubt("damage", line, cause, "stores it as a key")
        if "${" in value:
            document.note(line, "${...} is stored as written: variables are not expanded")
        previous = original[-41:]
        yield str(line), {"key": key.removeprefix(BOM), "value": value}


def _continues(previous: str, line: str) -> bool:
    """A short end of base64 looks like a name, so it counts only after a full line of base64."""
    pattern = r"[A-Za-z\d+/]{40}\n(?=.*[a-z])([A-Za-z\d]{4})*[A-Za-z\d]{3}=\s*"
    return bool(re.fullmatch(pattern, previous + line))


def _check_quoted(document: Document, line: int, quote: str, text: str) -> None:
    if _SWALLOWED.search(text):
        cause = "the value contains a line NAME=VALUE, so a quote may be missing"
        document.doubt("damage", line, cause, "stores one value")
    escapes = {found[1] for found in re.finditer(r"\\([\w\\])", text)}
    if quote == "'":
        is_changed = "\\" in escapes
    else:  # beside an unknown escape such as \d, the known ones are hardly meant
        meant = {"\\"} if _WINDOWS_PATH.match(text) else {*"\\nrt"}
        is_changed = bool(escapes & {*"\\abfnrtv"} and escapes - meant)
    if is_changed:
        cause = f"in quotes, a backslash starts an escape: {_NO_QUOTES}"
        document.doubt("escapes", line, cause, "decodes the escapes")


def _check_version() -> None:
    from importlib import import_module, metadata

    def numbers(version: str) -> list[int]:
        return [*map(int, re.findall(r"\d+", version))]

    try:
        import_module("dotenv.parser")
        found = f"this is {metadata.version('python-dotenv')}"
    except ImportError:
        found = "it is missing, or hidden by django-dotenv"
    if numbers(found) < numbers(DOTENV_VERSION_MIN):
        raise ConfigurationError(
            f".env files need python-dotenv {DOTENV_VERSION_MIN} or later ({found}): upgrade it, "
            "or run kvcli from a virtual environment of its own"
        )
