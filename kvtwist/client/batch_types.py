"""The type of ``batch`` in each client: one result for each operation, with that operation's type.

Python's types can neither map a tuple of any length nor abstract from the awaitable around it. So
each length up to four is written out for each client. The results of longer batches are ``Any``.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterable
from typing import Any, TypeAlias, TypedDict, TypeVar, Unpack, cast, overload

from twisted.internet.defer import Deferred

from kvtwist.client.operations import Condition, Gives
from kvtwist.client.recipes.held_lock import HeldLock

A = TypeVar("A")
B = TypeVar("B")
C = TypeVar("C")
D = TypeVar("D")
Later: TypeAlias = Coroutine[Any, Any, A]


class Options(TypedDict, total=False):
    """The keyword arguments."""

    when: Iterable[Condition]
    held: HeldLock | None


def typed_as(kind: type[A]) -> Callable[[object], A]:
    """A decorator that changes nothing but the type."""
    return lambda method: cast("A", method)


class TwistedBatch:
    """`kvtwist.client.Client.batch`."""

    @overload
    def __call__(self, a: Gives[A], /, **options: Unpack[Options]) -> Deferred[tuple[A]]: ...
    @overload
    def __call__(
        self, a: Gives[A], b: Gives[B], /, **options: Unpack[Options]
    ) -> Deferred[tuple[A, B]]: ...
    @overload
    def __call__(
        self, a: Gives[A], b: Gives[B], c: Gives[C], /, **options: Unpack[Options]
    ) -> Deferred[tuple[A, B, C]]: ...
    @overload
    def __call__(
        self, a: Gives[A], b: Gives[B], c: Gives[C], d: Gives[D], /, **options: Unpack[Options]
    ) -> Deferred[tuple[A, B, C, D]]: ...
    @overload
    def __call__(
        self, *operations: Gives[Any], **options: Unpack[Options]
    ) -> Deferred[tuple[Any, ...]]: ...
    def __call__(self, *operations: Any, **options: Any) -> Any:
        raise NotImplementedError


class AsyncioBatch:
    """`kvtwist.aio.Client.batch`."""

    @overload
    def __call__(self, a: Gives[A], /, **options: Unpack[Options]) -> Later[tuple[A]]: ...
    @overload
    def __call__(
        self, a: Gives[A], b: Gives[B], /, **options: Unpack[Options]
    ) -> Later[tuple[A, B]]: ...
    @overload
    def __call__(
        self, a: Gives[A], b: Gives[B], c: Gives[C], /, **options: Unpack[Options]
    ) -> Later[tuple[A, B, C]]: ...
    @overload
    def __call__(
        self, a: Gives[A], b: Gives[B], c: Gives[C], d: Gives[D], /, **options: Unpack[Options]
    ) -> Later[tuple[A, B, C, D]]: ...
    @overload
    def __call__(
        self, *operations: Gives[Any], **options: Unpack[Options]
    ) -> Later[tuple[Any, ...]]: ...
    def __call__(self, *operations: Any, **options: Any) -> Any:
        raise NotImplementedError


class BlockingBatch:
    """`kvtwist.blocking.Client.batch`."""

    @overload
    def __call__(self, a: Gives[A], /, **options: Unpack[Options]) -> tuple[A]: ...
    @overload
    def __call__(self, a: Gives[A], b: Gives[B], /, **options: Unpack[Options]) -> tuple[A, B]: ...
    @overload
    def __call__(
        self, a: Gives[A], b: Gives[B], c: Gives[C], /, **options: Unpack[Options]
    ) -> tuple[A, B, C]: ...
    @overload
    def __call__(
        self, a: Gives[A], b: Gives[B], c: Gives[C], d: Gives[D], /, **options: Unpack[Options]
    ) -> tuple[A, B, C, D]: ...
    @overload
    def __call__(self, *operations: Gives[Any], **options: Unpack[Options]) -> tuple[Any, ...]: ...
    def __call__(self, *operations: Any, **options: Any) -> Any:
        raise NotImplementedError
