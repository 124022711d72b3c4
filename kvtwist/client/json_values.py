"""Values as JSON: compact, in UTF-8, and without ``NaN``, which other languages cannot read."""

from __future__ import annotations

import json
from typing import Any, Final, NoReturn

from kvtwist.client.operations import checked_bytes
from kvtwist.core.text import quoted

JSON_TYPES: Final = frozenset[type]((dict, list, tuple, int, float, bool))
"""For a value of one of these types, ``put`` suggests ``put_json``."""


def to_json(name: str, value: Any) -> bytes:
    """:param name: of the argument, for errors."""
    try:
        text = json.dumps(value, ensure_ascii=False, allow_nan=False, separators=(",", ":"))
    except TypeError as error:
        raise TypeError(f"{name} cannot be stored as JSON: {error}") from None
    except (ValueError, RecursionError) as error:
        raise ValueError(f"{name} cannot be stored as JSON: {error}") from None
    return text.encode(errors="backslashreplace")  # for a lone surrogate, that is JSON's escape


def from_json(key: bytes | str, value: bytes) -> Any:
    """:raises ValueError: when *value* is not JSON."""
    try:
        return json.loads(value, parse_constant=_refuse)
    except (ValueError, RecursionError) as error:
        name = quoted(checked_bytes("key", key))
        raise ValueError(f"the value of {name} is not JSON: {error}") from None


def _refuse(constant: str) -> NoReturn:
    raise ValueError(f"it has {constant}")
