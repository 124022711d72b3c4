"""Reads ``.env`` files with python-dotenv's parser, which expands no variables."""

from __future__ import annotations

import re
from collections.abc import Iterator
from io import StringIO
from pathlib import PurePath
from typing import Final

from kvtwist.cli.data.importing.document import BOM, Document, Row
from kvtwist.cli.source import bad_input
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
_WINDOWS_PATH: Final = re.compile(r'[^=]*=\s*"(?:(?:[^"]*[;=])?[A-Za-z]:|\.\.?|%\w+%|\\)\\')


def is_named_env(name: str) -> bool:
    return ".env" in PurePath(f"x{PurePath(name).name.lower()}").suffixes


def env_rows(document: Document, head: list[str]) -> Iterator[Row]:
    _check_version()
    from dotenv.parser import parse_stream  # other formats start faster without it

    document.format = "env"
    is_sure = document.is_format_given or is_named_env(document.name)
    is_other = document.name.lower().endswith(_OTHER_SUFFIXES)
    text = StringIO(document.whole(head, "a .env file"), newline=None)
    for key, value, (original, first), is_bad in parse_stream(text):
        if key in (None, BOM) and not is_bad:
            continue
        written = original.lstrip()  # the parser counts blank lines to the statement after them
        line = first + original.count("\n", 0, len(original) - len(written))
        if key is None or value is None:
            hint = "" if is_sure else f" ({OTHER_FORMATS})"
            if re.match(r"[^=\n]+=\s*['\"]", written):
                hint = " (a quote is not closed, or text follows it)"
            raise bad_input(line, f"expected NAME=VALUE{hint}")
        if not is_sure and (is_other or _OTHER_MEANING.match(written)):
            cause = f"this may be no .env file: {OTHER_FORMATS}"
            raise bad_input(line, f"{cause} (--format=env reads it as one)")
        if re.search(r"[\a-\r]", value) and _WINDOWS_PATH.match(written):
            cause = r"a Windows path in double quotes has \n, \t or the like: use single quotes"
            document.doubt("escapes", line, cause, "stores control characters")
        if "${" in value:
            document.note(line, "${...} is stored as written: variables are not expanded")
        yield str(line), {"key": key.removeprefix(BOM), "value": value}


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
