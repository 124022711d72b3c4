"""Runs the batches of `kvtwist.redis.lanes`, so that no job fails because of another.

1. A batch that was not done is tried again without its late jobs, or else in halves.
2. Each job keeps its own deadline. A write has the time of its newest job.
3. A job with several keys joins a lane only when all of them could be read. Else a partition
   without a quorum would fail its whole batch.
4. One that found its lanes empty has skipped that read. So a batch with several keys holds them
   for a limited time.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from typing import Any, Final, TypeAlias

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvtwist.errors import NotDone, OutcomeUnknown, Unavailable
from kvtwist.redis.jobs import Job, Replies
from kvtwist.redis.lanes import Batch, Lanes

CONTENDED: Final = "other commands on the same keys have used up the time"

Write: TypeAlias = Callable[[float], Awaitable[object]]
"""Sends a write that has this deadline."""
Writer: TypeAlias = Callable[[Write], Awaitable[object]]


class _Waiting:
    __slots__ = ("deadline", "done", "job", "timer")

    def __init__(self, job: Job, deadline: float) -> None:
        self.job = job
        self.deadline = deadline
        self.done: Deferred[Replies] = Deferred()
        self.timer: Any = None

    def stop_timer(self) -> None:
        if self.timer is not None and self.timer.active():
            self.timer.cancel()

    def answer(self, result: Replies | Failure | Exception) -> None:
        if self.done.called:
            return
        if isinstance(result, (Failure, Exception)):
            self.done.errback(result)
        else:
            self.done.callback(result)


class Batches:
    """The jobs that write.

    :param reserve_seconds: a job with less time is late, and does not begin. It is also the time
        of rule 4.
    :param carry_out: runs jobs until a deadline. A `Writer`, if it gets one, sends their writes.
    :param read: fails unless it can read these keys until a deadline.
    """

    def __init__(
        self,
        reactor: Any,
        reserve_seconds: float,
        carry_out: Callable[[list[Job], float, Writer | None], Awaitable[list[Replies]]],
        read: Callable[[Sequence[bytes], float], Awaitable[object]],
    ) -> None:
        self._reactor = reactor
        self._reserve_seconds = reserve_seconds
        self._carry_out = carry_out
        self._read = read
        self._lanes: Lanes[_Waiting] = Lanes()
        self._starting: deque[Batch[_Waiting]] = deque()

    def run(self, job: Job, deadline: float) -> Deferred[Replies]:
        waiting = _Waiting(job, deadline)
        if len(job.keys) == 1:
            self._enter(waiting)
        elif (batch := self._lanes.begin(waiting)) is not None:
            self._start([batch])
        else:
            Deferred.fromCoroutine(self._read_and_enter(waiting))
        return waiting.done

    async def _read_and_enter(self, waiting: _Waiting) -> None:
        try:
            await self._read(waiting.job.keys, waiting.deadline)
        except Exception:
            waiting.answer(Failure())
        else:
            self._enter(waiting)

    def _enter(self, waiting: _Waiting) -> None:
        if (batch := self._lanes.begin(waiting)) is not None:
            self._start([batch])
            return
        self._lanes.join(waiting)
        waiting.timer = self._at(waiting.deadline - self._reserve_seconds, self._give_up, waiting)

    def _give_up(self, waiting: _Waiting) -> None:
        self._start(self._lanes.leave(waiting))
        waiting.answer(Unavailable(CONTENDED))

    def _start(self, batches: Iterable[Batch[_Waiting]]) -> None:
        """A batch can end at once and start the next, so this must not recurse."""
        starting, is_nested = self._starting, bool(self._starting)
        starting += batches
        while starting and not is_nested:
            Deferred.fromCoroutine(self._run(starting[0]))
            starting.popleft()

    async def _run(self, batch: Batch[_Waiting]) -> None:
        for each in batch.entries:
            each.stop_timer()
        timer = None
        if len(batch.keys) > 1:
            timer = self._reactor.callLater(self._reserve_seconds, self._release, batch)
        await self._settle(batch.entries)
        if timer is not None and timer.active():
            timer.cancel()
        self._release(batch)

    def _release(self, batch: Batch[_Waiting]) -> None:
        self._start(self._lanes.release(batch))

    async def _settle(self, batch: list[_Waiting]) -> None:
        """Answer all jobs."""
        while batch := self._in_time(batch):
            oldest = min(each.deadline for each in batch)
            writer = None if len(batch) == 1 else partial(self._write, batch)
            results: Sequence[Replies | Failure]
            try:
                results = await self._carry_out([each.job for each in batch], oldest, writer)
            except Exception as error:
                if isinstance(error, NotDone) and len(batch) > 1:
                    if not self._is_late(oldest):
                        await self._settle(batch[: len(batch) // 2])
                        batch = batch[len(batch) // 2 :]
                    continue
                results = [Failure()] * len(batch)
            for each, result in zip(batch, results, strict=True):
                each.answer(result)
            return

    def _in_time(self, batch: list[_Waiting]) -> list[_Waiting]:
        for each in batch:
            if self._is_late(each.deadline):
                each.answer(Unavailable(CONTENDED))
        return [each for each in batch if not each.done.called]

    async def _write(self, batch: list[_Waiting], write: Write) -> None:
        newest = max(each.deadline for each in batch)
        for each in batch:
            if each.deadline < newest:
                each.timer = self._at(each.deadline, _time_out, each)
        try:
            await write(newest)
        finally:
            for each in batch:
                each.stop_timer()

    def _is_late(self, deadline: float) -> bool:
        now: float = self._reactor.seconds()
        return deadline - now < self._reserve_seconds

    def _at(self, seconds: float, call: Callable[[_Waiting], None], waiting: _Waiting) -> Any:
        return self._reactor.callLater(max(0, seconds - self._reactor.seconds()), call, waiting)


def _time_out(waiting: _Waiting) -> None:
    waiting.answer(OutcomeUnknown("the cluster has not answered its write in time"))
