"""Lets a recipe serve one ``with`` block, or decorate a function."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial, wraps
from typing import Any, Concatenate, ParamSpec, TypeVar

_P = ParamSpec("_P")
_Held = TypeVar("_Held")
_Result = TypeVar("_Result")


class Block(AbstractContextManager[_Held]):
    """As a decorator, it takes the recipe anew for each call of the function."""

    def __init__(self, make: Callable[[], AbstractContextManager[_Held]]) -> None:
        self._make = make
        self._own = make()

    def __enter__(self) -> _Held:
        return self._own.__enter__()

    def __exit__(self, *error: Any) -> None:
        self._own.__exit__(*error)

    def __call__(self, function: Callable[_P, _Result]) -> Callable[_P, _Result]:
        """:raises TypeError: when the function's body would run only after its call."""
        later = inspect.iscoroutinefunction, inspect.isgeneratorfunction, inspect.isasyncgenfunction
        if any(is_so(function) for is_so in later):
            raise TypeError(
                "a generator or coroutine would run after the block has ended: put a `with` "
                "block into it, or use kvtwist.aio"
            )

        @wraps(function)
        def call(*args: _P.args, **kwargs: _P.kwargs) -> _Result:
            with Block(self._make):
                return function(*args, **kwargs)

        return call


def decorating(
    method: Callable[Concatenate[Any, _P], AbstractContextManager[_Held]],
) -> Callable[Concatenate[Any, _P], Block[_Held]]:
    @wraps(method)
    def call(self: Any, /, *args: _P.args, **kwargs: _P.kwargs) -> Block[_Held]:
        return Block(partial(method, self, *args, **kwargs))

    return call
