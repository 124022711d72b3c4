"""Scans and watches that decode their elements."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Generator, Iterator
from contextlib import AbstractAsyncContextManager
from typing import Any, Generic, Self, TypeAlias, TypeVar

from kvtwist.api.operations import checked_function
from kvtwist.errors import InvalidValue

_Element = TypeVar("_Element")
OnInvalid: TypeAlias = Callable[[InvalidValue], object]


class _Decoding(Generic[_Element]):
    def __init__(
        self, untyped: Any, decode: Callable[[Any], _Element], on_invalid: OnInvalid | None
    ) -> None:
        if on_invalid is not None:
            checked_function("on_invalid", on_invalid)
        self._untyped = untyped
        self._decode = decode
        self._on_invalid = on_invalid

    @property
    def cursor(self) -> bytes | None:
        """Where a watch can go on."""
        cursor: bytes | None = self._untyped.cursor
        return cursor

    def _decoded(self, element: object) -> _Element | None:
        """Return ``None`` for an element that ``on_invalid`` has handled."""
        try:
            return self._decode(element)
        except InvalidValue as error:
            if self._on_invalid is None:
                raise
            self._on_invalid(error)
            return None


class Stream(_Decoding[_Element], Iterator[_Element]):
    """A typed scan or watch of the blocking client. It can go on after `InvalidValue`."""

    def __next__(self) -> _Element:
        while (element := self._decoded(next(self._untyped))) is None:
            pass
        return element

    def close(self) -> None:
        """End the scan or the watch."""
        self._untyped.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class AsyncStream(_Decoding[_Element], AsyncIterator[_Element]):
    """A typed scan or watch for asyncio or Twisted. It can go on after `InvalidValue`."""

    async def __anext__(self) -> _Element:
        while (element := self._decoded(await anext(self._untyped))) is None:
            pass
        return element

    async def aclose(self) -> None:
        """End the scan or the watch."""
        await self._untyped.aclose()

    def __await__(self) -> Generator[Any, None, Self]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Self:
        if isinstance(self._untyped, AbstractAsyncContextManager):  # a scan needs no start
            await self._untyped.__aenter__()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()
