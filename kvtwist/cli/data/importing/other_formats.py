"""Recognizes formats that ``kvcli import`` does not read, so that it can say so."""

from __future__ import annotations

import re
from typing import Final

_BY_SUFFIX: Final = {
    ".toml": "TOML",
    ".yaml": "YAML",
    ".yml": "YAML",
    ".ini": "INI",
    ".properties": "a Java properties file",
}
_COMMENT: Final = re.compile(r"\s*([#;]|$)")
_SECTION: Final = re.compile(r"\[\[?[^\W\d][\w .:-]*\]\]?\s*$")
_MAPPING: Final = re.compile(r"---\s*$|[\w.-]+:(\s*$| [^\t]*$)")
_TOML_VALUE: Final = re.compile(r"[\w.-]+ += +(\[|\d+(_\d+)+\s*$|\"\"\")")


def other_format(suffix: str, start: str) -> str | None:
    """Return the likely format of a file whose name has *suffix*, and whose text has *start*."""
    if suffix in _BY_SUFFIX:
        return _BY_SUFFIX[suffix]
    lines = [line for line in start.splitlines() if not _COMMENT.match(line)]
    if suffix in (".env", ".csv", ".tsv") or not lines:
        return None
    if any(map(_TOML_VALUE.match, lines)):
        return "TOML"
    if any(map(_SECTION.match, lines)) and "=" in start:
        return "INI or TOML"
    return "YAML" if all(_MAPPING.match(line.lstrip()) for line in lines[:2]) else None


def advice(name: str) -> str:
    return (
        f"this looks like {name}, which kvcli does not read: convert it to a JSON object, and "
        "pass --format=flat"
    )
