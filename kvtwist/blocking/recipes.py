"""`kvtwist.recipes` for blocking programs.

An election or a queue makes its Twisted object for each call. So it can be a global that is made
before a fork.
"""

from __future__ import annotations

import threading
from collections.abc import AsyncIterator, Callable, Generator, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import partial
from itertools import count, repeat
from typing import Any, TypeVar

from twisted.internet.defer import Deferred

from kvtwist import client as twisted_client
from kvtwist.api.operations import Duration, checked_function
from kvtwist.blocking import calls
from kvtwist.blocking.blocks import decorating
from kvtwist.blocking.calls import blocked, wrapped
from kvtwist.blocking.work import Threads, work_until_stopped
from kvtwist.client import Acquisition, Condition, HeldLock, Operation, TransactionResult
from kvtwist.errors import LockLost, Unavailable
from kvtwist.kv.loops.thread import LoopThread
from kvtwist.recipes.acquisition import used_twice
from kvtwist.recipes.queues.handlers import Running
from kvtwist.recipes.queues.jobs import RESULT_TTL_SECONDS, ClaimedJob
from kvtwist.recipes.queues.layout import Layout
from kvtwist.recipes.queues.queue import NamedQueue
from kvtwist.recipes.queues.taking import CLAIM_TTL_SECONDS
from kvtwist.recipes.queues.typed import HasTypedJobs
from kvtwist.recipes.queues.worker import GRACE_SECONDS, Worker, checked_options
from kvtwist.recipes.typed.forms import Blocking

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
        """Fires on a new thread when the lock is lost."""
        lost: Deferred[LockLost] = Deferred()
        waiting = super().when_lost()
        if waiting.called:
            return waiting
        waiting.addCallback(partial(calls.on_new_thread, lost.callback))
        return lost

    def give_back(self) -> Any:
        """As `kvtwist.client.HeldLock.give_back`."""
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
    """`kvtwist.client.Leader` for blocking programs."""

    def __init__(self, leader: twisted_client.Leader) -> None:
        super().__init__(leader)
        self._twisted = partial(self._own, leader)

    set_value = blocked(twisted_client.Leader.set_value)


class Job(_Lock, ClaimedJob):
    """`kvtwist.client.Job` for blocking programs."""

    def __init__(self, job: twisted_client.Job) -> None:
        ClaimedJob.__init__(self, job, job.id, job.value, job.attempt)
        self._twisted = partial(self._own, job)
        self._job = job

    _done = blocked(twisted_client.Job.done)
    _give_back = blocked(twisted_client.Job._give_back)
    retry = blocked(twisted_client.Job.retry)
    release = blocked(twisted_client.Job.release)

    def give_back(self) -> Any:
        """As `kvtwist.client.Job.give_back`."""
        self._give_back()

    def done(
        self,
        *operations: Operation,
        when: Iterable[Condition] = (),
        result: bytes | str | None = None,
        result_ttl_seconds: Duration = RESULT_TTL_SECONDS,
        wait_seconds: Duration | None = None,
    ) -> tuple[TransactionResult, ...]:
        """As `kvtwist.client.Job.done`."""
        try:
            return self._done(
                *operations,
                when=when,
                result=result,
                result_ttl_seconds=result_ttl_seconds,
                wait_seconds=wait_seconds,
            )
        except BaseException:  # perhaps from *when*, before the call has reached the I/O thread
            self._called()
            raise

    def _called(self) -> None:
        calls.worker.loop.call_soon_threadsafe(self._job._called)


def _values(values: AsyncIterator[bytes | None]) -> Iterator[bytes | None]:
    async def following() -> bytes | None:
        return await anext(values)

    return map(calls.worker.call, repeat(lambda: Deferred.fromCoroutine(following())))


class Election:
    """`kvtwist.client.Election` for blocking programs."""

    def __init__(self, make: Callable[[], twisted_client.Election]) -> None:
        self._twisted = make

    lead = decorating(wrapped(twisted_client.Election.lead, entered_as(Leader)))
    leader = blocked(twisted_client.Election.leader)
    observe = wrapped(twisted_client.Election.observe, _values)


class Queue(NamedQueue, HasTypedJobs):
    """`kvtwist.client.Queue` for blocking programs, and any number of threads."""

    _form = Blocking()

    def __init__(
        self, make: Callable[[], twisted_client.Queue], whole: Callable[[], Layout]
    ) -> None:
        self._twisted = make
        super().__init__(whole)

    @property
    def dead_letters(self) -> Queue:
        """The jobs that have used up their attempts."""
        return Queue(lambda: self._twisted().dead_letters, lambda: self._whole.dead)

    put = blocked(twisted_client.Queue.put)
    take = wrapped(twisted_client.Queue.take, entered_as(Job))
    wait = blocked(twisted_client.Queue.wait)
    result = blocked(twisted_client.Queue.result)
    count = blocked(twisted_client.Queue.count)
    stats = blocked(twisted_client.Queue.stats)
    list = blocked(twisted_client.Queue.list)
    show = blocked(twisted_client.Queue.show)
    retry = blocked(twisted_client.Queue.retry)
    retry_all = blocked(twisted_client.Queue.retry_all)
    cancel = blocked(twisted_client.Queue.cancel)

    def work(
        self,
        handle: Callable[[Job], object],
        *,
        concurrency: int = 1,
        ttl_seconds: Duration = CLAIM_TTL_SECONDS,
        timeout_seconds: Duration | None = None,
        grace_seconds: Duration = GRACE_SECONDS,
        until_empty: bool = False,
        stop: threading.Event | None = None,
    ) -> None:
        """As `kvtwist.client.Queue.work`, with *handle* on other threads. It returns after *stop*
        is set, and on the main thread after SIGTERM or Ctrl-C. It logs to ``logging``, as
        ``kvtwist``."""
        options = checked_options(
            handle, concurrency, ttl_seconds, timeout_seconds, grace_seconds, until_empty
        )
        checked_function("handle", handle)
        if stop is not None and not callable(getattr(stop, "is_set", None)):
            raise TypeError(f"stop is a threading.Event, not {type(stop).__name__}")

        def make(threads: Threads) -> Worker:
            def start(job: twisted_client.Job) -> Running:
                return threads.start(partial(handle, Job(job)))

            return Worker(self._twisted()._source, options, start)

        work_until_stopped(make, stop)
