"""Chains errors for compiled modules, because mypyc ignores the ``from`` of a ``raise``.

Callers tell errors apart by their ``__cause__``. This module must not be compiled.
"""

from __future__ import annotations

from typing import NoReturn


def raise_from(error: BaseException, cause: BaseException | None) -> NoReturn:
    try:
        raise error from cause
    finally:
        del error  # its traceback has this frame, which would make a reference cycle
