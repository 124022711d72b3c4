"""What differs between the three forms of the client: how a program gets a result.

A typed method converts its arguments, calls the untyped method, and converts the result with
`Form.then`. Its annotation says ``Awaitable[X]``. The decorators here do nothing at run time. They
tell type checkers that the result is ``X``, a coroutine or a Deferred, depending on the form.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import Any, Concatenate, Generic, ParamSpec, Protocol, TypeVar, cast, overload

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvtwist.client.typed.streams import AsyncStream, Stream

P = ParamSpec("P")
R = TypeVar("R")
_InBlocking = TypeVar("_InBlocking")
_InAsyncio = TypeVar("_InAsyncio")
_InTwisted = TypeVar("_InTwisted")
_OnError = Callable[[BaseException], None]


def _ignore(error: BaseException) -> None:
    pass


class Form:
    """Adapts typed views to one form of the client."""

    stream: type[Stream[Any] | AsyncStream[Any]] = AsyncStream

    def then(
        self, call: Callable[[], Any], convert: Callable[[Any], R], on_error: _OnError = _ignore
    ) -> Awaitable[R]:
        """Make *call*, and convert its result. *on_error* sees an error before the caller does."""
        raise NotImplementedError


class Blocking(Form):
    """The form of `kvtwist.blocking`. Values are converted on the caller's thread."""

    stream = Stream

    def then(
        self, call: Callable[[], Any], convert: Callable[[Any], R], on_error: _OnError = _ignore
    ) -> Any:
        try:
            result = call()
        except Exception as error:
            on_error(error)
            raise
        return convert(result)


class Asyncio(Form):
    """The form of `kvtwist.aio`."""

    async def then(
        self, call: Callable[[], Any], convert: Callable[[Any], R], on_error: _OnError = _ignore
    ) -> R:
        try:
            result = await call()
        except Exception as error:
            on_error(error)
            raise
        return convert(result)


class Twisted(Form):
    """The form of `kvtwist.client`."""

    def then(
        self, call: Callable[[], Any], convert: Callable[[Any], R], on_error: _OnError = _ignore
    ) -> Any:
        def failed(failure: Failure) -> Failure:
            on_error(cast("BaseException", failure.value))
            return failure

        return call().addCallbacks(convert, failed)


F = TypeVar("F", bound=Form)


class HasForm(Protocol[F]):
    """An object whose methods have the results of one form."""

    _form: F


class Method(Generic[P, _InBlocking, _InAsyncio, _InTwisted]):
    """The static type of a method that has a different result type in each form."""

    @overload
    def __get__(self, owner: HasForm[Blocking], _: object) -> Callable[P, _InBlocking]: ...
    @overload
    def __get__(self, owner: HasForm[Asyncio], _: object) -> Callable[P, _InAsyncio]: ...
    @overload
    def __get__(self, owner: HasForm[Twisted], _: object) -> Callable[P, _InTwisted]: ...
    def __get__(self, owner: object, _: object) -> Any:
        raise NotImplementedError


def returns_result(
    method: Callable[Concatenate[Any, P], Awaitable[R]],
) -> Method[P, R, Coroutine[Any, Any, R], Deferred[R]]:
    """Mark a method that waits for the cluster."""
    return cast("Method[P, Any, Any, Any]", method)


def returns_stream(
    method: Callable[Concatenate[Any, P], Stream[R] | AsyncStream[R]],
) -> Method[P, Stream[R], AsyncStream[R], AsyncStream[R]]:
    """Mark a method that returns a scan or a watch."""
    return cast("Method[P, Any, Any, Any]", method)


def returns_context_manager(
    method: Callable[Concatenate[Any, P], AbstractContextManager[R]],
) -> Method[
    P, AbstractContextManager[R], AbstractAsyncContextManager[R], AbstractAsyncContextManager[R]
]:
    """Mark a method whose result is for ``with`` or ``async with``."""
    return cast("Method[P, Any, Any, Any]", method)
