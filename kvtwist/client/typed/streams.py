"""Scans and watches that decode their elements."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Generator, Iterator
from contextlib import AbstractAsyncContextManager
from math import inf
from typing import Any, Generic, Self, TypeAlias, TypeVar

from kvtwist.client.operations import checked_function
from kvtwist.errors import InvalidValue

_Element = TypeVar("_Element")
OnInvalid: TypeAlias = Callable[[InvalidValue], object]


class _Decoding(Generic[_Element]):
    """Decodes the elements of an untyped scan or watch.

    :param limit: the stream ends after so many valid elements.
    :param scan_after: returns a scan of the keys after a given one. It replaces skipped elements
        when *untyped* has reached its own limit.
    """

    def __init__(
        self,
        untyped: Any,
        decode: Callable[[Any], _Element],
        on_invalid: OnInvalid | None,
        limit: float = inf,
        scan_after: Callable[[bytes], object] | None = None,
    ) -> None:
        if on_invalid is not None:
            checked_function("on_invalid", on_invalid)
        self._first = self._untyped = untyped
        self._left = self._left_in_first = limit
        self._scan_after = scan_after
        self._resume_after: bytes | None = None
        self._decode = decode
        self._on_invalid = on_invalid

    @property
    def cursor(self) -> bytes | None:
        """Where a watch can go on."""
        cursor: bytes | None = self._first.cursor
        return cursor

    def _resume(self) -> bool:
        """Go on with a second scan if the first has ended at its limit. Return whether it does."""
        key, self._resume_after = self._resume_after, None
        if key is None or self._scan_after is None:
            return False
        self._untyped = self._scan_after(key)
        return True

    def _decoded(self, element: Any) -> _Element | None:
        """Return ``None`` for an element that ``on_invalid`` has handled."""
        self._left_in_first -= 1
        if not self._left_in_first:
            self._resume_after = element.key
        try:
            decoded = self._decode(element)
        except InvalidValue as error:
            if self._on_invalid is None:
                raise
            self._on_invalid(error)
            return None
        self._left -= 1
        return decoded


class Stream(_Decoding[_Element], Iterator[_Element]):
    """A typed scan or watch of the blocking client. It can go on after `InvalidValue`."""

    def __next__(self) -> _Element:
        while self._left:
            try:
                untyped = next(self._untyped)
            except StopIteration:
                if not self._resume():
                    raise
            else:
                if (element := self._decoded(untyped)) is not None:
                    return element
        self.close()
        raise StopIteration

    def close(self) -> None:
        """End the scan or the watch."""
        self._scan_after = None
        self._untyped.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class AsyncStream(_Decoding[_Element], AsyncIterator[_Element]):
    """A typed scan or watch for asyncio or Twisted. It can go on after `InvalidValue`."""

    async def __anext__(self) -> _Element:
        while self._left:
            try:
                untyped = await anext(self._untyped)
            except StopAsyncIteration:
                if not self._resume():
                    raise
            else:
                if (element := self._decoded(untyped)) is not None:
                    return element
        await self.aclose()
        raise StopAsyncIteration

    async def aclose(self) -> None:
        """End the scan or the watch."""
        self._scan_after = None
        await self._untyped.aclose()

    def __await__(self) -> Generator[Any, None, Self]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Self:
        if isinstance(self._untyped, AbstractAsyncContextManager):  # a scan needs no start
            await self._untyped.__aenter__()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()
