"""Requests on the same subject share their work, so a hot key gets faster with load.

One group of each subject runs at a time. A request that arrives meanwhile joins the next one, which
begins after it: so it is still linearizable.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Hashable, Sequence
from dataclasses import dataclass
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

    def timed_out(self, _: object, seconds: float) -> None:
        error = OutcomeUnknown if self.writes and self.has_begun else Unavailable
        raise error(f"no answer within {seconds:g} s: the cluster has no quorum, or is too busy")


class Groups(Generic[_Job, _Result]):
    """:param work: returns a result for each job of a group, within *timeout_seconds*."""

    def __init__(
        self,
        reactor: Any,
        work: Callable[[list[_Job]], Coroutine[Any, Any, Sequence[_Result | Failure]]],
        timeout_seconds: float,
    ) -> None:
        self._reactor = reactor
        self._work = work
        self._timeout_seconds = timeout_seconds
        self._waiting: dict[Hashable, list[_Member[_Job]]] = {}

    def run(self, subject: Hashable, job: _Job, writes: bool = False) -> Deferred[_Result]:
        """A job that is cancelled before its turn is left out."""
        member = _Member(job, Deferred(), writes)
        if subject in self._waiting:
            self._waiting[subject].append(member)
            member.answer.addTimeout(self._timeout_seconds, self._reactor, member.timed_out)
        else:
            self._waiting[subject] = [member]
            Deferred.fromCoroutine(self._serve(subject))
        return member.answer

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
