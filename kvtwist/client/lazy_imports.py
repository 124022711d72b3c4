"""Lets a client's package export the names of queues, and import them only at their first use.

Queues are a tenth of a client's imports, and most short programs use none.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from importlib import import_module
from typing import Any


def queue_names(package: str, module: str) -> tuple[Callable[[str], Any], Callable[[], list[str]]]:
    """Return ``__getattr__`` and ``__dir__`` for *package*. Its *module* must have the
    names in its ``__all__`` that it lacks."""
    names = vars(sys.modules[package])

    def find(name: str) -> Any:
        if name not in names["__all__"]:
            raise AttributeError(f"module {package!r} has no attribute {name!r}")
        names[name] = getattr(import_module(f"{package}.{module}"), name)
        return names[name]

    return find, lambda: sorted({*names, *names["__all__"]})
