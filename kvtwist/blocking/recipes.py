"""`kvtwist.client.recipes` for blocking programs.

An election makes its Twisted object for each call. So it can be a global that is made
before a fork.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Generator, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import partial
from itertools import count, repeat
from typing import Any, TypeVar

from twisted.internet.defer import Deferred

from kvtwist import client as twisted_client
from kvtwist.blocking import calls
from kvtwist.blocking.blocks import decorating
from kvtwist.blocking.calls import blocked, wrapped
from kvtwist.client import Acquisition, HeldLock
from kvtwist.client.loops.thread import LoopThread
from kvtwist.client.recipes.acquisition import used_twice
from kvtwist.errors import LockLost, Unavailable

_Held = TypeVar("_Held")
_Wrapped = TypeVar("_Wrapped")


def entered(acquisition: Acquisition[_Held]) -> AbstractContextManager[_Held]:
    return _Block(lambda held: held, acquisition)


def entered_as(
    wrap: Callable[[_Held], _Wrapped],
) -> Callable[[Acquisition[_Held]], AbstractContextManager[_Wrapped]]:
    return lambda acquisition: _Block(wrap, acquisition)


class _Block(AbstractContextManager[_Wrapped]):
    def __init__(self, wrap: Callable[[_Held], _Wrapped], acquisition: Acquisition[_Held]) -> None:
        self._block = _held_on(calls.worker, wrap, acquisition)
        self._acquisition = acquisition
        self._uses = count()

    def __enter__(self) -> _Wrapped:
        if next(self._uses):
            raise used_twice(self._acquisition)
        return self._block.__enter__()

    def __exit__(self, *error: Any) -> bool | None:
        return self._block.__exit__(*error)


@contextmanager
def _held_on(
    worker: LoopThread, wrap: Callable[[_Held], _Wrapped], acquisition: Acquisition[_Held]
) -> Generator[_Wrapped]:
    try:
        yield wrap(worker.call(acquisition.take))
    except BaseException as error:
        # After Ctrl-C at the last moment, the program has the lock and does not know it.
        with suppress(LockLost):
            worker.end(partial(acquisition.abandon, error))
        raise
    worker.end(acquisition.finish)


class _Lock(HeldLock):
    def when_lost(self) -> Deferred[LockLost]:
        """Return a Twisted Deferred that fires if the lock is lost, but not when you release it.

        In the blocking client, it fires on a new thread.
        """
        lost: Deferred[LockLost] = Deferred()
        waiting = super().when_lost()
        if waiting.called:
            return waiting
        waiting.addCallback(partial(calls.on_new_thread, lost.callback))
        return lost

    def give_back(self) -> Any:
        """Release the lock before its block ends, by deleting its key.

        If the cluster is unavailable, the lock is free when its TTL ends. With asyncio or Twisted,
        this method is a coroutine.

        :raises LockLost: if the lock is lost already.
        """
        calls.worker.call(lambda: Deferred.fromCoroutine(self._own(self._renewal).give_back()))

    def _own(self, held: _Held) -> _Held:
        """:raises Unavailable: after a fork, which has left the timers to the parent."""
        links = self._renewal.kv.links
        if links.is_stopped:
            raise Unavailable(links.why_stopped)
        return held


def entered_lock(lock: Acquisition[HeldLock]) -> AbstractContextManager[_Lock]:
    return _Block(_Lock, lock)


class Leader(_Lock):
    """The `HeldLock` of an elected leader, which can also publish a new value."""

    def __init__(self, leader: twisted_client.Leader) -> None:
        super().__init__(leader)
        self._twisted = partial(self._own, leader)

    set_value = blocked(twisted_client.Leader.set_value)


def _values(values: AsyncIterator[bytes | None]) -> Iterator[bytes | None]:
    async def following() -> bytes | None:
        return await anext(values)

    return map(calls.worker.call, repeat(lambda: Deferred.fromCoroutine(following())))


class Election:
    """An election of one leader among many processes. `Client.election` returns it."""

    def __init__(self, make: Callable[[], twisted_client.Election]) -> None:
        self._twisted = make

    lead = decorating(wrapped(twisted_client.Election.lead, entered_as(Leader)))
    leader = blocked(twisted_client.Election.leader)
    observe = wrapped(twisted_client.Election.observe, _values)
