"""The type of ``transaction`` in each client, as `kvtwist.client.batch_types` has it for ``batch``.

An operation has another result here, and Python's types cannot abstract from that either.
"""

from __future__ import annotations

from typing import Any, Unpack, overload

from twisted.internet.defer import Deferred

from kvtwist.client.batch_types import A, B, C, D, Later, Options
from kvtwist.client.operations import InTransaction as Op


class TwistedTransaction:
    """`kvtwist.client.Client.transaction`."""

    @overload
    def __call__(self, a: Op[A], /, **options: Unpack[Options]) -> Deferred[tuple[A]]: ...
    @overload
    def __call__(
        self, a: Op[A], b: Op[B], /, **options: Unpack[Options]
    ) -> Deferred[tuple[A, B]]: ...
    @overload
    def __call__(
        self, a: Op[A], b: Op[B], c: Op[C], /, **options: Unpack[Options]
    ) -> Deferred[tuple[A, B, C]]: ...
    @overload
    def __call__(
        self, a: Op[A], b: Op[B], c: Op[C], d: Op[D], /, **options: Unpack[Options]
    ) -> Deferred[tuple[A, B, C, D]]: ...
    @overload
    def __call__(
        self, *operations: Op[Any], **options: Unpack[Options]
    ) -> Deferred[tuple[Any, ...]]: ...
    def __call__(self, *operations: Any, **options: Any) -> Any:
        raise NotImplementedError


class AsyncioTransaction:
    """`kvtwist.aio.Client.transaction`."""

    @overload
    def __call__(self, a: Op[A], /, **options: Unpack[Options]) -> Later[tuple[A]]: ...
    @overload
    def __call__(self, a: Op[A], b: Op[B], /, **options: Unpack[Options]) -> Later[tuple[A, B]]: ...
    @overload
    def __call__(
        self, a: Op[A], b: Op[B], c: Op[C], /, **options: Unpack[Options]
    ) -> Later[tuple[A, B, C]]: ...
    @overload
    def __call__(
        self, a: Op[A], b: Op[B], c: Op[C], d: Op[D], /, **options: Unpack[Options]
    ) -> Later[tuple[A, B, C, D]]: ...
    @overload
    def __call__(
        self, *operations: Op[Any], **options: Unpack[Options]
    ) -> Later[tuple[Any, ...]]: ...
    def __call__(self, *operations: Any, **options: Any) -> Any:
        raise NotImplementedError


class BlockingTransaction:
    """`kvtwist.blocking.Client.transaction`."""

    @overload
    def __call__(self, a: Op[A], /, **options: Unpack[Options]) -> tuple[A]: ...
    @overload
    def __call__(self, a: Op[A], b: Op[B], /, **options: Unpack[Options]) -> tuple[A, B]: ...
    @overload
    def __call__(
        self, a: Op[A], b: Op[B], c: Op[C], /, **options: Unpack[Options]
    ) -> tuple[A, B, C]: ...
    @overload
    def __call__(
        self, a: Op[A], b: Op[B], c: Op[C], d: Op[D], /, **options: Unpack[Options]
    ) -> tuple[A, B, C, D]: ...
    @overload
    def __call__(self, *operations: Op[Any], **options: Unpack[Options]) -> tuple[Any, ...]: ...
    def __call__(self, *operations: Any, **options: Any) -> Any:
        raise NotImplementedError
