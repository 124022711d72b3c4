"""The changes of keys in the whole cluster, as a program reads them.

::

    nodes --> `Polls` --> `Backlog` --> `Watch` --> program

The polls go on while the program does something else, so other keys' writes never leave its cursor
behind. They do not refer to the `Watch`, and end when the program drops that.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Generator
from math import inf
from typing import Any, Self

from kvtwist.api.operations import HELPER_KEY
from kvtwist.api.records import Change
from kvtwist.core.state import changes
from kvtwist.core.text import quoted
from kvtwist.kv.cursor import Position
from kvtwist.kv.dropped import close_watch_when_dropped
from kvtwist.kv.view import View
from kvtwist.kv.watching.watch_backlog import Backlog
from kvtwist.kv.watching.watch_polls import KINDS, Polls
from kvtwist.wire.commands import Get

__all__ = ["Change", "Watch", "close_with"]


class Watch(AsyncIterator[Change]):
    """An iterator over each `Change` to the keys with a prefix. `Client.watch` returns it.

    ``await``, ``async with`` or the first iteration starts it. It then follows the cluster until it
    is closed, and buffers about 1 MiB of changes for a busy program.

    :param position: where it begins. If this is empty, it begins when it is started.
    :param wait_seconds: for each change.
    """

    def __init__(
        self,
        prefix: bytes,
        position: Position,
        view: View,
        wait_seconds: float,
        helper_keys: bool = True,
    ) -> None:
        self._prefix = prefix
        self._wait_seconds = wait_seconds
        self._helper_keys = helper_keys
        self._view = view
        self._backlog = Backlog(position)
        self._polls = Polls(view.prefix + prefix, self._backlog, view)
        close_with(self, self)

    @property
    def cursor(self) -> bytes | None:
        """The position after the last change that you have received, for ``watch(after=...)``.

        It also advances while only other keys change. It is ``None`` until the watch has reached
        the cluster.
        """
        return self._backlog.position.cursor

    def __await__(self) -> Generator[Any, None, Self]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Self:
        """Start it: no later change is missed."""
        self._polls.start()
        while not self._backlog.position.is_complete and not self._polls.is_closed:
            await self._wait(inf)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Change:
        """The next change.

        :raises Compacted: when changes since the last one are forgotten.
        :raises Unavailable: when a partition has had no leader for too long. Calling it again goes
            on.
        :raises TimeoutError: when none has come in the time to wait. The same.
        """
        end_seconds = self._view.runner.seconds() + self._wait_seconds
        await self.__aenter__()
        while not self._polls.is_closed:
            if (first := self._backlog.first()) is None:
                await self._wait(end_seconds)
            elif (change := await self._take(first)) is not None:
                return change
        raise StopAsyncIteration

    async def aclose(self) -> None:
        """End the watch, and free its resources in the client."""
        self._polls.close()

    async def _wait(self, end_seconds: float) -> None:
        """Raise the error that is due, or wait until the polls have news."""
        self._polls.raise_error()
        waiting = self._polls.news()
        if end_seconds < inf:
            seconds = max(0.0, end_seconds - self._view.runner.seconds())
            waiting.addTimeout(seconds, self._view.reactor, self._timed_out)
        try:
            await waiting
        except GeneratorExit:  # or `aclose` would resume the reader that is being destroyed
            waiting.pause()
            raise

    def _timed_out(self, *_: object) -> None:
        raise TimeoutError(
            f"no change of {quoted(self._prefix)} has come within {self._wait_seconds:g} s"
        )

    async def _take(self, first: changes.Change) -> Change | None:
        """The first change of the backlog; ``None`` if the program gets a later one, or none.

        It stays there until its value has come, because the program may cancel the call.
        """
        (version, kind, key, value), view = first, self._view
        if not self._helper_keys and HELPER_KEY.search(key):
            value = None
        elif value is None:
            reading = view.runner.request(Get, {"key": key}, view.timeout_seconds)
            (record,) = await reading.addCallback(lambda each: [each])  # no tuple: see `scan.py`
            if record is not None and record.version == version:
                value = record.value
        self._backlog.remove_first(view.runner.leaders.locate(key).number)
        self._polls.run()  # the backlog may have room again
        key = key.removeprefix(view.prefix)
        return None if value is None else Change(KINDS[kind], key, value, version)


def close_with(owner: object, watch: Watch) -> None:
    """Close *watch* when the program drops *owner*.

    A wrapper goes at once. The watch inside may be left in the traceback of a cancelled call.
    """
    close_watch_when_dropped(owner, watch._view.reactor, watch._polls.close)
