"""The limits that every proxy has."""

from __future__ import annotations

from dataclasses import field
from typing import Any, Protocol


def setting(default: float, meaning: str) -> Any:
    """A field that is an option, with *meaning* as its help text."""
    return field(default=default, metadata={"meaning": meaning})


class SharedLimits(Protocol):
    """The limits that apply to all connections of a proxy together."""

    @property
    def connections_max(self) -> int: ...

    @property
    def held_bytes_max(self) -> int: ...
