"""What a gateway does with its engine once a second, without a client: it checks that writes work,
deletes what has expired, and counts the keys."""

from __future__ import annotations

from typing import Any, Final

from twisted.internet.defer import Deferred, TimeoutError
from twisted.internet.task import LoopingCall
from twisted.logger import Logger

from kvtwist.errors import KvtwistError
from kvtwist.gateway.engines.grouping import GroupedEngine
from kvtwist.gateway.records import ExternalRecords

CHECK_SECONDS: Final = 1.0
SILENT_SECONDS: Final = 3.0
"""An engine that does not answer for so long does not work."""
COUNT_PART: Final = 0.01
"""To count the keys may take this part of the time."""
SWEEP_FAILURES_MIN: Final = 3
"""So many without a success are reported. Those during an outage of the engine do not count."""

_log = Logger(namespace="kvtwist.node")


class Upkeep:
    """:param name: of this node.

    :ivar problem: why the engine takes no writes; empty if it does.
    :ivar sweep_problem: why expired keys stay, although it does; or empty.
    :ivar key_count: the number of keys when they were counted last.
    """

    def __init__(
        self, reactor: Any, name: str, engine: GroupedEngine, records: ExternalRecords
    ) -> None:
        self._reactor = reactor
        self._engine = engine
        self._records = records
        self._loops = [*map(LoopingCall, (self._check, self._count, self._sweep))]
        self._is_running = self._has_logged_bug = self._is_count_stale = False
        self._next_count_seconds = 0.0
        self._sweep_failures = 0
        self.problem = self._untried = f"{name} has not written to {engine.name} yet"
        self.sweep_problem = ""
        self.key_count = 0

    def start(self) -> None:
        self._is_running = True
        for loop in self._loops:
            loop.clock = self._reactor
            loop.start(CHECK_SECONDS)

    def stop(self) -> None:
        self._is_running = False
        for loop in self._loops:
            if loop.running:
                loop.stop()

    async def _check(self) -> None:
        writing = Deferred.fromCoroutine(self._engine.heartbeat())
        try:
            await writing.addTimeout(SILENT_SECONDS, self._reactor)
            problem = ""
        except TimeoutError:
            problem = f"{self._engine.name} confirms no write"
        except KvtwistError as error:
            problem = str(error)
        had_problem = self.problem not in ("", self._untried)
        if problem and not had_problem and self._is_running:
            _log.warn("{trouble}", trouble=problem)
        elif had_problem and not problem:
            _log.info("{engine} works again", engine=self._engine.name)
        self.problem = problem
        self._records.expired.takes_writes = not problem

    async def _sweep(self) -> None:
        try:
            has_more = True
            while self._is_running and has_more:
                has_more = await self._engine.sweep()
                if self.sweep_problem:
                    _log.info("expired keys are deleted again")
                self._sweep_failures, self.sweep_problem = 0, ""
        except Exception as error:  # a bug must not end the sweeps, or go unnoticed
            if not isinstance(error, KvtwistError) and not self._has_logged_bug:
                self._has_logged_bug = True
                _log.failure("a bug: a sweep has failed")
            self._sweep_failures += not self.problem
            if self._sweep_failures >= SWEEP_FAILURES_MIN and self._is_running:
                problem = (
                    f"expired keys are not deleted, so watchers wait for their expiry: {error}"
                )
                if not self.sweep_problem:
                    _log.warn("{trouble}", trouble=problem)
                self.sweep_problem = problem

    async def _count(self) -> None:
        began = self._reactor.seconds()
        if began >= self._next_count_seconds:
            try:
                self.key_count = await self._records.count()
            except KvtwistError as error:
                if self._is_running and not (self.problem or self._is_count_stale):
                    self._is_count_stale = True
                    _log.warn(
                        "the number of keys is unknown, and status shows the last count: {error}",
                        error=error,
                    )
            else:
                if self._is_count_stale:
                    _log.info("the keys are counted again")
                self._is_count_stale = False
            now = self._reactor.seconds()
            self._next_count_seconds = now + (now - began) / COUNT_PART
