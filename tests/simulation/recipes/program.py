"""A program whose tasks share one client, and note what they believe for `invariants`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from itertools import count
from random import Random
from traceback import format_exc
from typing import Any

from kvtwist.client import HeldLock, Put
from kvtwist.errors import LockLost, LockTaken
from tests.simulation.recipes.deploys import Deploys
from tests.simulation.recipes.jobs import OUTAGES, JobFailed, Jobs, Task
from tests.simulation.recipes.plan import WALL_ERRORS_SECONDS, Plan
from tests.simulation.recipes.schedules import Schedules

ELECTION, SEMAPHORE = "{leader}", "permits"
FENCED = ("{leader}/", "{sent}/")
"""In the partition of the election, and in another."""
LEASED_KEYS = 3


class Program:
    """A subclass has the clock, and repeats each of `tasks` in `attempt`.

    :param name: differs from that of its predecessors with the same *number*.
    :ivar poison: has the process killed.
    """

    clock_rate = 1.0
    cancellations: tuple[type[BaseException], ...] = ()
    now: Callable[[], float]
    sleep: Callable[[float], Awaitable[None]]
    note: Callable[..., None]
    phase: Callable[[], str]
    poison: Callable[[], object]

    def __init__(self, kv: Any, plan: Plan, number: int, name: str) -> None:
        self.kv, self.plan, self.number, self.name = kv, plan, number, name
        self.random = Random(f"{plan.seed} {name}")
        self.wall_error_seconds = self.random.choice(WALL_ERRORS_SECONDS)
        self._numbers = count()
        self._held: dict[str, HeldLock] = {}
        self._leader: Any = None

    def tasks(self) -> list[Task]:
        tasks = {
            "keys": [self.register, self.lease],
            "election": [self.lead, self.lead, self.publish],
            "semaphore": [self.use_permit, self.use_permit],
            "queue": Jobs(self).tasks(),
            "schedules": Schedules(self).tasks(),
            "deploys": Deploys(self).tasks(),
        }
        return [task for recipe in self.plan.recipes for task in tasks[recipe]]

    async def attempt(self, task: Task) -> None:
        try:
            await self.pause(0.2)
            await task()
        except (*OUTAGES, LockLost, LockTaken, JobFailed, *self.cancellations) as error:
            self.note(type(error).__name__, self.name, str(error))
        except Exception:
            self.note("error", self.name, format_exc())

    def endangered(self, running: Any, call_later: Callable[..., object]) -> Any:
        """May cancel *running* during the faults, often within its first requests."""
        if self.random.random() < 0.3:
            seconds = self.random.choice((20 * self.plan.delay_seconds, 0.3, 5.0))
            seconds *= self.random.random()
            call_later(seconds, lambda: self.phase() == "faults" and running.cancel())
        return running

    async def register(self) -> None:
        key = f"services/{self.number}"
        async with self.kv.register(key, self.name, ttl_seconds=self.plan.ttl_seconds):
            await self.sleep(1e6)

    async def lease(self) -> None:
        name = self.new_name()
        try:
            async with self.kv.lease(ttl_seconds=self.plan.ttl_seconds) as lease:
                for number in range(LEASED_KEYS):
                    await self.kv.put(f"leases/{name}/{number}", name, lease=lease)
                while True:
                    now = self.now()
                    lease.check()
                    self.note("leased", name, now)
                    await self.sleep(0.25)
        finally:
            self.note("left", name)

    async def lead(self) -> None:
        await self._rest_after_faults()
        async with self.kv.election(ELECTION).lead(self.name, **self._options()) as leader:
            with self._holding("leader", leader):
                self._leader, token = leader, leader.token
                for _ in range(self.random.choice((1, 4, 16))):
                    prefix, name = self.random.choice(FENCED), self.new_name()
                    # The common key orders the versions of all these writes.
                    writes = Put(prefix, str(token)), Put(prefix + name, str(token))
                    with suppress(*OUTAGES):
                        await self.kv.transaction(*writes, held=leader)
                    self.note_beliefs()
                    await self.pause(0.3)

    async def publish(self) -> None:
        if self._leader and self._leader.seconds_left:
            await self._leader.set_value(self.new_name())
            self.note("value set", self.name)

    async def use_permit(self) -> None:
        await self._rest_after_faults()
        async with self.kv.semaphore(SEMAPHORE, self.plan.permits, **self._options()) as permit:
            with self._holding("permit", permit):
                for _ in range(self.random.choice((1, 4, 8))):
                    await self.pause(0.6)
                    self.note_beliefs()

    def work(self, queue: Any, handle: Callable[[Any], Any], **options: Any) -> Awaitable[None]:
        return queue.work(handle, **options)

    def must_end_within(self, seconds: float, what: str) -> Callable[[], object]:
        """Note that *what* is overdue, unless the result is called. Needs virtual time."""
        return lambda: None

    async def crash(self) -> None:
        """Returns only after the faults."""
        if self.phase() == "faults":
            self.poison()
        while self.phase() == "faults":
            await self.sleep(0.25)

    def note_beliefs(self) -> None:
        """Until when it would count on what it holds, if it froze now."""
        for name, held in self._held.copy().items():
            now = self.now()
            if seconds := held.seconds_left:
                self.note("believes", name, now + seconds / self.clock_rate)

    @contextmanager
    def _holding(self, kind: str, held: HeldLock) -> Iterator[None]:
        name = self.new_name()
        self._held[name] = held
        self.note(kind, name)
        self.note_beliefs()
        try:
            yield
        finally:
            del self._held[name]
            self.note("left", name)

    async def _rest_after_faults(self) -> None:
        if self.phase() != "faults":
            await self.sleep(1e6)

    def _options(self) -> dict[str, Any]:
        wait_seconds = self.random.choice((None, None, 0, 0.5))
        return {"ttl_seconds": self.plan.ttl_seconds, "wait_seconds": wait_seconds}

    def pause(self, seconds_max: float) -> Awaitable[None]:
        return self.sleep(seconds_max * self.random.random())

    def new_name(self) -> str:
        return f"{self.name}.{next(self._numbers)}"
