"""The form of every recipe: something is taken once, and given back at the end of a block."""

from __future__ import annotations

import os
import socket
from abc import ABC, abstractmethod
from collections.abc import Callable
from types import TracebackType
from typing import Any, Generic, TypeVar
from uuid import uuid4

from twisted.internet.defer import Deferred, succeed

from kvtwist.client.kv.kv import KV
from kvtwist.client.log import Log
from kvtwist.client.operations import check_arguments, checked_function
from kvtwist.errors import LockLost, OutcomeUnknown
from kvtwist.runtime.waiting import shielded

_Held = TypeVar("_Held")


class Acquisition(ABC, Generic[_Held]):
    """A lock, lease or job to acquire. Use it in ``async with``, or call `take` and `give_back`.

    :param call: has made it, for errors.
    """

    def __init__(self, call: str) -> None:
        self._call = call
        self._is_used = False
        self._held: _Held | None = None

    def take(self) -> Deferred[_Held]:
        """Wait for the lock, and fire with the `HeldLock`, `Lease` or `Job`. Call it only once.

        :raises LockTaken: if another client holds the lock for all of `wait_seconds`.
        """
        if self._is_used:
            raise used_twice(self)
        self._is_used = True
        return Deferred.fromCoroutine(self._take()).addCallback(self._taken)

    def give_back(self) -> Deferred[None]:
        """Release the lock, if it was taken.

        :raises LockLost: if the lock is lost already.
        """
        held = self._held
        return succeed(None) if held is None else Deferred.fromCoroutine(self._give_back(held))

    def finish(self) -> Deferred[None]:
        """Release a lock, or mark a job as done, as the normal end of a block does."""
        return self.give_back()

    def abandon(self, error: BaseException) -> Deferred[None]:
        """Release a lock, or fail a job, as the exception `error` in a block does.

        See docs/reference/queues.md#what-counts-as-an-attempt.
        """
        return self.give_back()

    async def __aenter__(self) -> _Held:
        return await self.take()

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        leaving = self.finish() if error is None else self.abandon(error)
        if isinstance(error, GeneratorExit):  # nobody runs the coroutine any more
            leaving.addErrback(lambda _: None)
            return
        try:
            await leaving
        except LockLost:
            if error is None:  # otherwise the program's own error is more important
                raise

    def _loss(self) -> LockLost:
        """For a block that was cancelled because it was lost."""
        return LockLost("the lease has ended during the block")

    def _taken(self, held: _Held) -> _Held:
        self._held = held
        return held

    @abstractmethod
    async def _take(self) -> _Held: ...

    @abstractmethod
    async def _give_back(self, held: _Held) -> None: ...


def used_twice(acquisition: Acquisition[Any]) -> RuntimeError:
    return RuntimeError(f"call {acquisition._call} again: each result is for one block")


async def add_key(
    kv: KV,
    key: bytes,
    value: bytes,
    ttl_seconds: float,
    on_written: Callable[[tuple[bytes, bytes]], None] = lambda _: None,
) -> int | None:
    """Returns the version, or ``None`` if the key exists, or if there is no answer.

    After a cancellation the key is deleted again. Otherwise it would be taken until it expires.

    :param on_written: gets the key and the value if they were stored, or may have been.
    """
    try:
        version = await shielded(
            kv.add(key, value, ttl_seconds=ttl_seconds),
            lambda version: kv.delete(key, version=version) if version else None,
        )
    except OutcomeUnknown:
        on_written((key, value))
        return None
    if version is not None:
        on_written((key, value))
    return version


def unheard() -> None:
    """The ``on_lost`` of a program that has passed none."""


def checked_callback(on_lost: Callable[[], object] | None, log: Log) -> Callable[[], None]:
    """A function that calls *on_lost*, if there is one, and logs its exceptions."""
    if on_lost is None:
        return unheard
    checked_function("on_lost", on_lost)
    try:
        check_arguments(on_lost, [], follow_wrapped=True)
    except TypeError as error:  # otherwise it would show only in an outage
        raise TypeError(f"on_lost is called without arguments: {error}") from None

    def call() -> None:
        try:
            on_lost()
        except Exception as error:
            log.callback_failed("on_lost", error)

    return call


def unique_name() -> bytes:
    """The usual value of a lock: who has it, and a random part that tells it from all others.

    Make it just before its use: copies of this process share all names from before their snapshot.
    """
    return f"{socket.gethostname()} {os.getpid()} {uuid4().hex[:16]}".encode()
