"""Reads of the same subject share their work, so a hot key gets faster with load.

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

from kvtwist.errors import KeyLocked, Unavailable
from kvtwist.proxies.http.consul.burst_semaphore import Turns

STALL_SECONDS: Final = 30.0

_Job = TypeVar("_Job")
_Result = TypeVar("_Result")


@dataclass(slots=True, eq=False)
class _Member(Generic[_Job]):
    job: _Job
    answer: Deferred[Any]
    is_last: bool
    timer: Any = None


class Groups(Generic[_Job, _Result]):
    """:param work: returns a result for each job of a group, within *timeout_seconds*.
    :param at_once: so many groups run at most; 0: all. *work* may then take longer while the
        cluster answers, and so may jobs that wait, unless no group ends for `STALL_SECONDS`.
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
        self._turns = Turns(at_once) if at_once else None
        self._ended_at = self._failed_at = -inf
        self._overdue: dict[_Member[_Job], None] = {}
        self._waiting: dict[Hashable, list[_Member[_Job]]] = {}

    def has(self, subject: Hashable) -> bool:
        """Whether a group of *subject* runs or waits."""
        return subject in self._waiting

    def run(self, subject: Hashable, job: _Job, is_last: bool = False) -> Deferred[_Result]:
        """A job that is cancelled before its turn is left out.

        :param is_last: whether it gives way to other jobs.
        """
        member, is_first = _Member(job, Deferred(), is_last), subject not in self._waiting
        self._waiting.setdefault(subject, []).append(member)
        if not is_first or (self._turns and not self._turns.free):
            arrived_at = self._reactor.seconds()
            member.timer = self._reactor.callLater(
                self._timeout_seconds, self._is_overdue, member, arrived_at
            )
            member.answer.addBoth(self._answered, member)
        if self._turns and not is_last:
            self._turns.hurry(subject)
        if is_first:
            Deferred.fromCoroutine(self._serve(subject))
        return member.answer

    def _answered(self, result: _Result, member: _Member[_Job]) -> _Result:
        self._overdue.pop(member, None)
        if member.timer.active():
            member.timer.cancel()
        return result

    def _is_overdue(self, member: _Member[_Job], arrived_at: float) -> None:
        left_seconds = max(arrived_at, self._ended_at) + STALL_SECONDS - self._reactor.seconds()
        if self._turns and self._failed_at < arrived_at and left_seconds > 0.001:
            self._overdue[member] = None
            member.timer = self._reactor.callLater(
                left_seconds, self._is_overdue, member, arrived_at
            )
        else:
            self._give_up(member)

    def _give_up(self, member: _Member[_Job]) -> None:
        why = "the cluster has no quorum, or is too busy"
        if not member.answer.called:
            member.answer.errback(
                Unavailable(f"no answer within {self._timeout_seconds:g} s: {why}")
            )

    async def _serve(self, subject: Hashable) -> None:
        waiting, turns = self._waiting[subject], self._turns
        while waiting:
            if turns:
                await turns.take(subject, all(each.is_last for each in waiting))
            await self._run_group(waiting)
            if turns:
                turns.give_back()
        del self._waiting[subject]

    async def _run_group(self, waiting: list[_Member[_Job]]) -> None:
        group = [each for each in waiting if not each.answer.called]
        waiting.clear()
        if not group:
            return
        is_outage = False
        try:
            results = await self._work([each.job for each in group])
        except Exception as error:
            results = [Failure()] * len(group)
            is_outage = isinstance(error, Unavailable) and not isinstance(error, KeyLocked)
        if self._turns:
            self._ended_at = self._reactor.seconds()
        for each, result in zip(group, results, strict=True):
            if not each.answer.called:
                each.answer.callback(result)
        if is_outage:
            self._failed_at = self._reactor.seconds()
            for each in [*self._overdue]:
                self._give_up(each)
