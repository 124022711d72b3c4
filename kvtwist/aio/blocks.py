"""Lets a recipe serve one ``async with`` block, or decorate a coroutine function."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import AbstractAsyncContextManager
from functools import partial, wraps
from typing import Any, Concatenate, ParamSpec, TypeVar

_P = ParamSpec("_P")
_Held = TypeVar("_Held")
_Result = TypeVar("_Result")


class Block(AbstractAsyncContextManager[_Held]):
    """As a decorator, it takes the recipe anew for each call of the function.

    It can be made before the event loop. Its arguments are then checked at each use.
    """

    def __init__(self, make: Callable[[], AbstractAsyncContextManager[_Held]]) -> None:
        self._make = make
        self._own = make() if _has_loop() else None

    async def __aenter__(self) -> _Held:
        self._own = self._own or self._make()
        return await self._own.__aenter__()

    async def __aexit__(self, *error: Any) -> None:
        assert self._own is not None
        await self._own.__aexit__(*error)

    def __call__(
        self, function: Callable[_P, Awaitable[_Result]]
    ) -> Callable[_P, Coroutine[Any, Any, _Result]]:
        """:raises TypeError: when it is a generator, which cannot be awaited."""
        if inspect.isasyncgenfunction(function):
            raise TypeError("a generator cannot be awaited: put an `async with` block into it")

        @wraps(function)
        async def call(*args: _P.args, **kwargs: _P.kwargs) -> _Result:
            async with Block(self._make):
                if not inspect.isawaitable(result := function(*args, **kwargs)):
                    raise TypeError(
                        f"{call.__name__} has run, but an asyncio block needs `async def`"
                    )
                return await result

        return call


def decorating(
    method: Callable[Concatenate[Any, _P], AbstractAsyncContextManager[_Held]],
) -> Callable[Concatenate[Any, _P], Block[_Held]]:
    @wraps(method)
    def call(self: Any, /, *args: _P.args, **kwargs: _P.kwargs) -> Block[_Held]:
        return Block(partial(method, self, *args, **kwargs))

    return call


def _has_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True
