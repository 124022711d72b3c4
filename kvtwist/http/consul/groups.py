"""Requests on the same subject share their work, so a hot key gets faster with load.

One group of each subject runs at a time. A request that arrives meanwhile joins the next one, which
begins after it: so it is still linearizable.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Hashable, Sequence
from dataclasses import dataclass
from math import inf
from typing import Any, Generic, TypeVar

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from kvtwist.errors import OutcomeUnknown, Unavailable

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
    :param extend: can postpone the deadline of a job that has had to wait.
    """

    def __init__(
        self,
        reactor: Any,
        work: Callable[[list[_Job]], Coroutine[Any, Any, Sequence[_Result | Failure]]],
        timeout_seconds: float,
        extend: Callable[[float], float] = float,
    ) -> None:
        self._reactor = reactor
        self._work = work
        self._timeout_seconds = timeout_seconds
        self._extend = extend
        self._waiting: dict[Hashable, list[_Member[_Job]]] = {}

    def run(self, subject: Hashable, job: _Job, writes: bool = False) -> Deferred[_Result]:
        """A job that is cancelled before its turn is left out."""
        member = _Member(job, Deferred(), writes)
        if subject in self._waiting:
            self._waiting[subject].append(member)
            self._time(member, self._reactor.seconds() + self._timeout_seconds)
            member.answer.addBoth(member.stop_timer)
        else:
            self._waiting[subject] = [member]
            Deferred.fromCoroutine(self._serve(subject))
        return member.answer

    def _time(self, member: _Member[_Job], deadline: float, reached: float = -inf) -> None:
        if (end := self._extend(deadline)) > reached:
            seconds = max(0, end - self._reactor.seconds())
            member.timer = self._reactor.callLater(seconds, self._time, member, deadline, end)
            return
        error = OutcomeUnknown if member.writes and member.has_begun else Unavailable
        why = "the cluster has no quorum, or is too busy"
        member.answer.errback(error(f"no answer within {self._timeout_seconds:g} s: {why}"))

    async def _serve(self, subject: Hashable) -> None:
        waiting = self._waiting[subject]
        while group := [each for each in waiting if not each.answer.called]:
            waiting.clear()
            for each in group:
                each.has_begun = True
            try:
                results = await self._work([each.job for each in group])
            except Exception:
                results = [Failure()] * len(group)
            for each, result in zip(group, results, strict=True):
                if not each.answer.called:
                    each.answer.callback(result)
        del self._waiting[subject]
