"""Keeps the names of earlier releases working. Each use warns at the line of the caller."""

from __future__ import annotations

import warnings
from collections.abc import Callable
from functools import wraps
from typing import Any, TypeVar, cast

_Function = TypeVar("_Function", bound=Callable[..., Any])


def warn(old: str, new: str, callers: int = 1) -> None:
    """:param callers: how many calls lie between the user's line and the call of this function."""
    warnings.warn(f"{old} is deprecated: use {new}", DeprecationWarning, stacklevel=2 + callers)


def former_keywords(**new_names: str) -> Callable[[_Function], _Function]:
    """Let a constructor accept keyword arguments by their former names, too."""

    def decorate(function: _Function) -> _Function:
        owner = function.__qualname__.removesuffix(".__init__")

        @wraps(function)
        def call(*arguments: Any, **keywords: Any) -> Any:
            for old, new in new_names.items():
                if old in keywords:
                    if new in keywords:
                        raise TypeError(f"{owner}() got {new} and its former name {old}: use {new}")
                    warn(f"{owner}({old}=)", f"{new}=")
                    keywords[new] = keywords.pop(old)
            return function(*arguments, **keywords)

        return cast("_Function", call)

    return decorate
