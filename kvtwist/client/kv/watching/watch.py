"""The changes of keys in the whole cluster, as a program reads them.

::

    nodes --> `Polls` --> `Backlog` --> `Watch` --> program

The polls go on while the program does something else, so other keys' writes never leave its cursor
behind. They do not refer to the `Watch`, and end when the program drops that.
"""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterator, Generator
from math import inf
from typing import Any, Final, Self, TypeAlias

from kvtwist.client.kv.cursor import Position
from kvtwist.client.kv.unclosed import close_watch_when_dropped
from kvtwist.client.kv.view import View
from kvtwist.client.kv.watching.watch_backlog import Backlog
from kvtwist.client.kv.watching.watch_polls import KINDS, Polls
from kvtwist.client.operations import HELPER_KEY
from kvtwist.client.records import Change
from kvtwist.core.state import changes
from kvtwist.core.text import quoted
from kvtwist.wire.commands import Get

__all__ = ["RUN_CHANGES_MAX", "Change", "Run", "Watch", "close_with"]

RUN_CHANGES_MAX: Final = 256

Run: TypeAlias = deque[tuple[Change, dict[int, int]]]
"""Changes on their way to the program, each with the revisions of the position before it."""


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
        run: Run = deque()
        await self._fill(run, 1)
        if not run:
            raise StopAsyncIteration
        return run[0][0]

    async def aclose(self) -> None:
        """End the watch, and free its resources in the client."""
        self._polls.close()

    async def _fill(self, run: Run, changes_max: int = RUN_CHANGES_MAX) -> None:
        """Wait until *run* has a change, or the watch is closed. It gets all that are at hand.

        :raises KvtwistError, TimeoutError: as `__anext__` does.
        """
        end_seconds = self._view.runner.seconds() + self._wait_seconds
        await self.__aenter__()
        while not (run or self._polls.is_closed):
            if (first := self._backlog.first()) is None:
                await self._wait(end_seconds)
                continue
            value = first[3]
            if value is None and self._is_shown(first[2]):
                value = await self._value_of(first)  # it stays first: the program may cancel this
            self._move(first, value, run)
            while len(run) < changes_max and (first := self._backlog.first()):
                if first[3] is None:
                    break
                self._move(first, first[3], run)
            self._polls.run()  # the backlog may have room again

    def _cursor_before(self, run: Run) -> bytes | None:
        """The `cursor` of a program that has not received *run* yet. Any thread may call this."""
        cursor = self.cursor  # first, because a change joins the run before the position passes it
        try:
            return self._backlog.position.cursor_of(run[0][1])
        except IndexError:
            return cursor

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

    def _is_shown(self, key: bytes) -> bool:
        return self._helper_keys or not HELPER_KEY.search(key)

    async def _value_of(self, change: changes.Change) -> bytes | None:
        """Read the value of a change that came without it; ``None`` if a later one has come."""
        (version, _, key, _), view = change, self._view
        reading = view.runner.request(Get, {"key": key}, view.timeout_seconds)
        (record,) = await reading.addCallback(lambda each: [each])  # no tuple: see `scan.py`
        return record.value if record is not None and record.version == version else None

    def _move(self, first: changes.Change, value: bytes | None, run: Run) -> None:
        """Remove the *first* change of the backlog. *run* gets it, unless the program does not."""
        (version, kind, key, _), view = first, self._view
        if value is not None and self._is_shown(key):
            change = Change(KINDS[kind], key.removeprefix(view.prefix), value, version)
            run.append((change, self._backlog.position.revisions.copy()))
        self._backlog.remove_first(view.runner.leaders.locate(key).number)


def close_with(owner: object, watch: Watch) -> None:
    """Close *watch* when the program drops *owner*.

    A wrapper goes at once. The watch inside may be left in the traceback of a cancelled call.
    """
    close_watch_when_dropped(owner, watch._view.reactor, watch._polls.close)
