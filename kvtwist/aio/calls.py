"""Translates methods that return Deferreds. ``self._twisted()`` must give their object."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, Concatenate, ParamSpec, TypeVar

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvtwist.client.loop_client import described

_P = ParamSpec("_P")
_Result = TypeVar("_Result")
_Wrapped = TypeVar("_Wrapped")


def awaited(
    method: Callable[Concatenate[Any, _P], Deferred[_Result]],
) -> Callable[Concatenate[Any, _P], Coroutine[Any, Any, _Result]]:
    """The method for asyncio."""

    @described(method)
    async def call(self: Any, /, *args: _P.args, **kwargs: _P.kwargs) -> _Result:
        # `Deferred.asFuture` makes a dozen more objects. In a large gather, the garbage collector
        # spends more time on them than the client on its calls.
        future: asyncio.Future[_Result] = asyncio.get_running_loop().create_future()
        called = method(self._twisted(), *args, **kwargs).addBoth(_settle, future)
        try:
            return await future
        except asyncio.CancelledError:
            called.cancel()
            raise

    return call


def _settle(result: object, future: asyncio.Future[Any]) -> None:
    if future.cancelled():
        return
    if isinstance(result, Failure):
        assert result.value is not None
        future.set_exception(result.value)
    else:
        future.set_result(result)


def wrapped(
    method: Callable[Concatenate[Any, _P], _Result], wrap: Callable[[_Result], _Wrapped]
) -> Callable[Concatenate[Any, _P], _Wrapped]:
    """The method for asyncio, if it returns no Deferred."""

    @described(method)
    def call(self: Any, /, *args: _P.args, **kwargs: _P.kwargs) -> _Wrapped:
        return wrap(method(self._twisted(), *args, **kwargs))

    return call
