"""Measures how much CPU time this node gets, for `kvtwist.core.controller.starvation`."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection

from twisted.internet.interfaces import IReactorCore, IReactorTime

from kvtwist.core.controller.starvation import CpuJudge, CpuReport
from kvtwist.node.events import NodeEvents
from kvtwist.node.ticks import TICK_SECONDS
from kvtwist.wire.clock import Ticker


class CpuShare:
    """Lets one node spin when its `CpuJudge` asks for that.

    A spin only keeps the reactor from sleeping, so requests go on. A simulated reactor needs none:
    its ``cpu_seconds`` count all the time that it could have used.

    :ivar report: for the other members.
    :ivar starved_others: the share of each other member whose last report says so.
    """

    def __init__(
        self, reactor: IReactorTime, seconds: Callable[[], float], events: NodeEvents
    ) -> None:
        self._is_real = IReactorCore.providedBy(reactor)
        self._cpu_seconds: Callable[[], float] = (
            time.process_time if self._is_real else getattr(reactor, "cpu_seconds", seconds)
        )
        self._seconds = seconds
        self._events = events
        self._judge = CpuJudge(TICK_SECONDS)
        self._busy_loop = Ticker(reactor, 0, lambda: None)
        self._lag_tick, self._lag_at = 0, 0.0
        self.report = CpuReport()
        self.starved_others: dict[str, int] = {}

    @property
    def is_starved(self) -> bool:
        return self.report.is_starved

    def tick(self, others: Collection[CpuReport]) -> bool:
        """Return whether `report` has changed."""
        judge, before = self._judge, self.report
        judge.tick(self._seconds(), self._cpu_seconds(), others)
        if judge.is_spinning and self._is_real:
            self._busy_loop.start()
        else:
            self._busy_loop.stop()
        self.report = judge.report
        if judge.is_starved != before.is_starved:
            self._events.add("cpu_share", is_starved=self.is_starved, share=self.report.share)
        return self.report != before

    def take_lag_ms(self, tick: int) -> int | None:
        """Return how late the ticks since the last call have been, on average. It is ``None`` for
        a starved node, which judges neither its disk nor its link."""
        now = self._seconds()
        lag_seconds = (now - self._lag_at) / (tick - self._lag_tick) - TICK_SECONDS
        self._lag_tick, self._lag_at = tick, now
        return None if self.is_starved else max(0, round(1000 * lag_seconds))

    def stop(self) -> None:
        self._busy_loop.stop()
