"""Requests on the same subject share their work, so a hot key gets faster with load.

One group of each subject runs at a time. A request that arrives meanwhile joins the next one, which
begins after it: so it is still linearizable.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Hashable, Sequence
from dataclasses import dataclass
from math import inf
from typing import Any, Final, Generic, TypeVar

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvtwist.errors import OutcomeUnknown, Unavailable
from kvtwist.semaphore import Semaphore

QUEUE_SECONDS_MAX: Final = 30.0

_Job = TypeVar("_Job")
_Result = TypeVar("_Result")


@dataclass(slots=True)
class _Member(Generic[_Job]):
    job: _Job
    answer: Deferred[Any]
    writes: bool
    has_begun: bool = False
    timer: Any = None

    def stop_timer(self, result: _Result) -> _Result:
        if self.timer.active():
            self.timer.cancel()
        return result


class Groups(Generic[_Job, _Result]):
    """:param work: returns a result for each job of a group, within *timeout_seconds*.
    :param at_once: so many groups run at most; 0: all. Jobs then outlast their timeouts while
        others succeed, by up to `QUEUE_SECONDS_MAX`.
    """

    def __init__(
        self,
        reactor: Any,
        work: Callable[[list[_Job]], Coroutine[Any, Any, Sequence[_Result | Failure]]],
        timeout_seconds: float,
        at_once: int = 0,
    ) -> None:
        self._reactor = reactor
        self._work = work
        self._timeout_seconds = timeout_seconds
        self._turns = Semaphore(at_once) if at_once else None
        self._progress_deadline = -inf
        self._waiting: dict[Hashable, list[_Member[_Job]]] = {}

    def run(self, subject: Hashable, job: _Job, writes: bool = False) -> Deferred[_Result]:
        """A job that is cancelled before its turn is left out."""
        member, is_first = _Member(job, Deferred(), writes), subject not in self._waiting
        self._waiting.setdefault(subject, []).append(member)
        if not is_first or (self._turns and not self._turns.tokens):
            self._time(member, self._reactor.seconds() + self._timeout_seconds)
            member.answer.addBoth(member.stop_timer)
        if is_first:
            Deferred.fromCoroutine(self._serve(subject))
        return member.answer

    def _time(self, member: _Member[_Job], deadline: float, reached: float = -inf) -> None:
        end = max(deadline, min(self._progress_deadline, deadline + QUEUE_SECONDS_MAX))
        if end > reached:
            seconds = max(0, end - self._reactor.seconds())
            member.timer = self._reactor.callLater(seconds, self._time, member, deadline, end)
            return
        error = OutcomeUnknown if member.writes and member.has_begun else Unavailable
        why = "the cluster has no quorum, or is too busy"
        member.answer.errback(error(f"no answer within {self._timeout_seconds:g} s: {why}"))

    async def _serve(self, subject: Hashable) -> None:
        waiting, turns = self._waiting[subject], self._turns
        while waiting:
            await (turns.run(self._run_group, waiting) if turns else self._run_group(waiting))
        del self._waiting[subject]

    async def _run_group(self, waiting: list[_Member[_Job]]) -> None:
        group = [each for each in waiting if not each.answer.called]
        waiting.clear()
        if not group:
            return
        for each in group:
            each.has_begun = True
        try:
            results = await self._work([each.job for each in group])
            if self._turns:
                self._progress_deadline = self._reactor.seconds() + self._timeout_seconds
        except Exception:
            results = [Failure()] * len(group)
        for each, result in zip(group, results, strict=True):
            if not each.answer.called:
                each.answer.callback(result)
