"""Answers the watches of clients that share work: a change wakes one of them, not all.

All waiters of a prefix share one ordinary watch, so writes cost the same however many there are.
`kvtwist.core.waiting_line` decides who gets its changes. At a checkpoint of the history all are
answered, because their cursors must follow other keys' writes.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Coroutine
from math import inf
from typing import Any, Final, NamedTuple, Protocol

from twisted.internet.defer import CancelledError, Deferred
from twisted.python.failure import Failure

from kvtwist.core.rights import Principal
from kvtwist.core.state.changes import Change
from kvtwist.core.state.scan import after_prefix
from kvtwist.core.waiting_line import Line
from kvtwist.errors import Forbidden, MalformedRequest
from kvtwist.wire.connection.connection import Arguments

WOKEN_PER_TURN_MAX: Final = 200
"""More in one turn of the reactor would delay the node's heartbeats."""


class Polled(NamedTuple):
    """The changes of one partition.

    :ivar reached: the revision after them. ``None`` if this node does not lead the partition, or
        has forgotten them.
    """

    changes: list[Change]
    reached: int | None
    is_forgotten: bool = False


class Source(Protocol):
    """The ordinary watches of a node or a gateway."""

    def poll(
        self, prefix: bytes, number: int, after: int, may_wait: bool
    ) -> Coroutine[Any, Any, Polled]:
        """If it may wait and is cancelled, it returns at once with what it has."""

    def checkpoint(self, number: int) -> int:
        """An earlier cursor should move."""

    def answer(self, number: int, polled: Polled) -> Arguments:
        """The answer to `kvtwist.wire.commands.Watch`."""


def takes_turns(principal: Principal, arguments: Arguments) -> bool:
    """Who may only read gets an ordinary watch: its cursor would hide work from the others.

    :raises MalformedRequest: when the other arguments of the `Watch` do not fit.
    """
    if not arguments["takes_turns"]:
        return False
    if len(arguments["watched"]) != 1 or not arguments["revisions"] or arguments["consistency"]:
        raise MalformedRequest("Watch takes turns only at the leader of one partition, by revision")
    prefix = arguments["prefix"] or b""
    try:
        principal.writing.check_range(prefix, after_prefix(prefix))
    except Forbidden:
        return False
    return True


class Turns:
    """All that wait at one node or gateway."""

    def __init__(self, reactor: Any, source: Source) -> None:
        self.reactor = reactor
        self.source = source
        self.shared: dict[tuple[bytes, int], _SharedWatch] = {}
        self._due: deque[Deferred[None]] = deque()

    async def take(
        self, prefix: bytes, number: int, cursor: int, timeout_ms: int | None
    ) -> Arguments:
        """The answer, also if it is cancelled. With a timeout of 1 ms it does not wait."""
        shared, polled = self.shared.get((prefix, number)), Polled([], cursor)
        if shared is None or cursor > shared.line.reached:  # it may be a revision that never was
            try:
                polled = await self.source.poll(prefix, number, cursor, False)
            except CancelledError:
                return self.source.answer(number, polled)
            shared = self.shared.get((prefix, number))
        if polled.reached is None:
            return self.source.answer(number, polled)
        if shared is None:
            shared = self.shared[prefix, number] = _SharedWatch(self, prefix, number, cursor)
        polled = await shared.wait(cursor, polled.changes, polled.reached, timeout_ms != 1)
        return self.source.answer(number, polled) | {"has_skipped": shared.line.settled > cursor}

    def wake(self, waiters: list[Deferred[None]]) -> None:
        is_waking = bool(self._due)
        self._due += waiters
        if not is_waking:
            self._wake_some()

    def _wake_some(self) -> None:
        for _ in range(min(len(self._due), WOKEN_PER_TURN_MAX)):
            if not self._due[0].called:  # it is called if it was cancelled
                self._due[0].callback(None)
            self._due.popleft()
        if self._due:
            self.reactor.callLater(0, self._wake_some)


class _SharedWatch:
    """It exists while its line has waiters."""

    def __init__(self, turns: Turns, prefix: bytes, number: int, cursor: int) -> None:
        self.line = Line[Deferred[None]](cursor)
        self._turns = turns
        self._prefix, self._number = prefix, number
        self._checkpoint = turns.source.checkpoint(number)
        self._polling: Deferred[Polled] | None = None
        self._timer: Any = None
        self._is_over = False
        self._problem: Polled | Failure | None = None

    async def wait(
        self, cursor: int, changes: list[Change], reached: int, may_wait: bool
    ) -> Polled:
        """:param changes: all from *cursor* to *reached*."""
        line, waiting = self.line, Deferred[None]()
        line.arrive(waiting, cursor)
        line.learn(changes, reached)
        if not may_wait or cursor < self._checkpoint:
            self._leave(waiting)
        else:
            self._offer(has_newcomer=True)
            if self._polling is None and not self._is_over:
                Deferred.fromCoroutine(self._follow()).addErrback(self._end)
            try:
                await waiting
            except CancelledError:
                self._leave(waiting)
        if isinstance(self._problem, Failure):
            self._problem.raiseException()
        return self._problem or Polled(line.unsettled(), line.reached)

    def _leave(self, waiting: Deferred[None]) -> None:
        self.line.waiters.pop(waiting, None)
        if self._polling is not None:
            self._polling.cancel()  # so it learns the present revision
        self._offer()

    async def _follow(self) -> None:
        source, line = self._turns.source, self.line
        while not self._is_over:
            polling = source.poll(self._prefix, self._number, line.reached, True)
            self._polling = Deferred.fromCoroutine(polling)
            polled = await self._polling
            if polled.reached is None:
                self._end(polled)
                return
            line.learn(polled.changes, polled.reached)
            if line.is_full or source.checkpoint(self._number) != self._checkpoint:
                self._end()
            self._offer()

    def _offer(self, has_newcomer: bool = False, due_seconds: float = -inf) -> None:
        """:param due_seconds: of the timer, which may fire a rounding error early."""
        if self._is_over:
            return
        line, reactor = self.line, self._turns.reactor
        now = max(reactor.seconds(), due_seconds)
        due = line.take_due(now, has_newcomer)
        self._stop_timer()
        if not line.waiters:
            self._end()
        elif (seconds := line.due_seconds) < inf:
            self._timer = reactor.callLater(max(0.0, seconds - now), self._offer, False, seconds)
        self._turns.wake(due)

    def _stop_timer(self) -> None:
        if self._timer is not None and self._timer.active():
            self._timer.cancel()

    def _end(self, problem: Polled | Failure | None = None) -> None:
        """Answer all that still wait."""
        if self._is_over:
            return
        self._is_over, self._problem = True, problem
        del self._turns.shared[self._prefix, self._number]
        self._stop_timer()
        if self._polling is not None:
            self._polling.cancel()
        self._turns.wake([*reversed(self.line.waiters)])
