"""Queues the pages of a client's scans, so that a thousand scans are slow instead of failing.

Each partition has its own queue, and reads of several share one. The timeout of a read counts only
while those before it in its queue fail, or nodes are overloaded.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import filterfalse
from typing import Any, Final, TypeAlias

from twisted.internet.defer import Deferred
from twisted.protocols import amp
from twisted.python.failure import Failure

from kvtwist.client.connections.route import Route
from kvtwist.client.fanout.node_calls import NodeCalls
from kvtwist.client.sending.call_limit import CallLimit
from kvtwist.client.sending.retries import GRACE_SECONDS, whole_ms
from kvtwist.client.sending.tracing import Trace
from kvtwist.core.state.scan import RECORDS_MAX
from kvtwist.errors import KvtwistError, Unavailable
from kvtwist.wire.amp.codec import Values
from kvtwist.wire.commands import REQUEST_TIMEOUT_MS, ScanMany
from kvtwist.wire.connection.calls import is_busy
from kvtwist.wire.overload.admission_control import WAIT_PART
from kvtwist.wire.pages import Page, Paged, pages_of

PAGES_MAX: Final = 8
"""The reads in flight, for each queue. With more, the pages of many scans wait in the node, where
their timeouts run."""
_SEVERAL: Final = -1
_DEFAULTS: Final = (("keys_only", False), ("reverse", False), ("limit", RECORDS_MAX))
"""Arguments of `ScanMany` that need not be sent."""

Bounds: TypeAlias = Mapping[int, bytes | None]
"""By partition, the ``next_key`` of its last page; ``None`` for the first."""
Pages: TypeAlias = dict[int, Page]


@dataclass(slots=True, eq=False)
class _Read:
    """One read of the next pages.

    :ivar changed: the *arguments* that differ from their defaults.
    :ivar has_answer: whether a node has answered, if only with errors such as redirects. Then a
        client that has not been refused sets ``is_continued``, which saves its short scans.
    :ivar has_page: whether an answer had a page. A refused client sets ``is_continued`` only then.
    """

    arguments: Values
    changed: Values
    bounds: Bounds
    began: float
    timeout_seconds: float
    trace: Trace
    reading: Deferred[Pages] | None = None
    has_answer: bool = False
    has_page: bool = False

    def cancel(self, _: Deferred[Pages]) -> None:
        if self.reading is not None:
            self.reading.cancel()


@dataclass(slots=True)
class _Queue:
    """The reads of one partition, or those of several.

    :ivar problem: the error of the last page, if it has failed.
    :ivar failed_at: the partition and the node of that error.
    """

    waiting: deque[tuple[_Read, Deferred[Pages]]] = field(default_factory=deque)
    in_flight: int = 0
    answered_at: float = 0.0
    problem: KvtwistError | None = None
    failed_at: tuple[int | None, Route | None] = None, None
    is_draining: bool = False


class ScanPages:
    """Reads the pages of all scans of one client."""

    def __init__(self, calls: NodeCalls, limit: CallLimit, seconds: Callable[[], float]) -> None:
        self._limit = limit
        self._calls = calls
        self._seconds = seconds
        self._queues: defaultdict[int, _Queue] = defaultdict(_Queue)

    def read(
        self, trace: Trace, timeout_seconds: float, arguments: Values, bounds: Bounds
    ) -> Deferred[Pages]:
        """The next page of each partition in *bounds*.

        :param arguments: of `ScanMany`.
        """
        changed = dict(filterfalse(_DEFAULTS.__contains__, arguments.items()))
        read = _Read(arguments, changed, bounds, self._seconds(), timeout_seconds, trace)
        answer: Deferred[Pages] = Deferred(read.cancel)
        name = next(iter(bounds)) if len(bounds) == 1 else _SEVERAL
        self._queues[name].waiting.append((read, answer))
        self._drain(name)
        return answer

    def _drain(self, name: int) -> None:
        queue = self._queues[name]
        if queue.is_draining:  # a read can end at once
            return
        queue.is_draining = True
        while queue.waiting and queue.in_flight < PAGES_MAX:
            read, answer = queue.waiting.popleft()
            if answer.called:
                continue
            seconds = read.timeout_seconds
            if queue.problem is not None:
                seconds -= self._seconds() - max(read.began, queue.answered_at)
                if seconds <= 0:
                    read.trace.note(1, *queue.failed_at)
                    answer.errback(Failure(queue.problem))
                    continue
            queue.in_flight += 1
            read.reading = Deferred.fromCoroutine(self._read_in_turn(read, seconds))
            read.reading.addBoth(self._ended, name, answer, read.trace)
        queue.is_draining = False

    async def _read_in_turn(self, read: _Read, seconds: float) -> Pages:
        began, ask = self._seconds(), partial(self._ask, read)
        if self._limit.is_refusing:
            began, seconds = read.began, read.timeout_seconds
        await self._limit.enter(read, began, began + seconds)
        self._limit.leave_if_down(read, read.bounds)
        seconds -= round(self._seconds() - began, 1)  # errors name it
        try:
            pages = await self._calls.ask_leaders([*read.bounds], ask, seconds, read.trace)
        except Exception:  # not `finally`, which the garbage collector would run, too
            self._limit.leave(read, False)
            raise
        self._limit.leave(read, True)
        return pages

    def _ended(self, result: Any, name: int, answer: Deferred[Pages], trace: Trace) -> None:
        queue = self._queues[name]
        queue.in_flight -= 1
        if not isinstance(result, Failure):
            queue.answered_at, queue.problem = self._seconds(), None
        elif isinstance(result.value, Unavailable):
            queue.problem, queue.failed_at = result.value, (trace.partition, trace.route)
        if not answer.called:
            answer.callback(result)  # of a failure, its errback
        self._drain(name)

    async def _ask(
        self, read: _Read, route: Route, numbers: Sequence[int], seconds: float
    ) -> Sequence[Paged]:
        """Ask the node of *route* for the next page of each partition in *numbers*.

        One `ScanMany` asks for all pages. It tells a busy node whether to prefer the request, and
        how long the caller waits.
        """
        bounds = [*map(read.bounds.get, numbers)]
        # First pages have no bounds, so the argument is left out.
        arguments = read.changed if {*bounds} == {None} else read.changed | {"bounds": bounds}
        is_refusing = self._limit.is_refusing
        # A busy node prefers a continued request, so that reads which have begun are completed.
        # After a refusal, only a read that has a page counts as begun.
        is_continued = read.has_page if is_refusing else read.has_answer
        if is_continued:
            arguments = arguments | {"is_continued": True}
        if is_refusing:
            # Keep a busy node from reading pages for a caller that has given up.
            arguments = arguments | {"timeout_ms": _timeout_ms_under_overload(seconds)}
        try:
            pages = await ask_for_pages(self._calls, route, ScanMany, arguments, numbers, seconds)
        except KvtwistError as error:
            # A refusal for overload lowers the client's limit of calls for many keys.
            if is_busy(error):
                self._limit.note_refusal(read)
            raise
        read.has_answer = True
        read.has_page |= any(isinstance(each, Page) for each in pages)
        return pages


def _timeout_ms_under_overload(seconds: float) -> int:
    """The ``timeout_ms`` with which a busy node reads nothing for a caller that has left.

    A node lets a request wait for `WAIT_PART` of it. It never exceeds the default. Without
    overload, the default is better: a caller whose event loop was blocked takes a late answer.
    """
    return min(whole_ms((seconds + GRACE_SECONDS) / WAIT_PART), REQUEST_TIMEOUT_MS)


async def ask_for_pages(
    calls: NodeCalls,
    route: Route,
    command: type[amp.Command],
    arguments: Values,
    numbers: Sequence[int],
    seconds: float,
) -> list[Paged]:
    """Send a command whose answer has a page for each of these partitions."""
    answer = await calls.ask(route, command, arguments | {"numbers": numbers}, seconds, numbers)
    return pages_of(answer, len(numbers))
