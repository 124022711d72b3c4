"""The course of a run. It notes what the store has, for `invariants`.

==========  ========================================================================
``faults``  overlap. All end together, but one program is killed for good
``quiet``   no job is put, because a new one would make up for a lost wake-up
``calm``    jobs are put for the workers that are idle by now. Then ``quiet`` again
==========  ========================================================================
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from random import Random
from typing import Any

from kvtwist.client import Put
from kvtwist.errors import Refused
from kvtwist.recipes.queues.layout import CLAIM, JOB
from kvtwist.recipes.queues.queue import checked_queue
from tests.simulation.recipes.invariants import registration_seconds
from tests.simulation.recipes.plan import NODES, PROGRAMS, Plan
from tests.simulation.recipes.program import (
    EFFECTS,
    ELECTION,
    FENCED,
    ORDERS,
    OUTAGES,
    QUEUE,
    SEMAPHORE,
)

LOOK_SECONDS = 0.25
CALM_SECONDS = 1.0
CALM_ROUNDS = 4
SECONDS_MAX = 90.0
LAYOUT, _ = checked_queue(QUEUE, None, None)

Mend = Callable[[], object]


class Scenario:
    """A subclass has the machines. Each of its *faults* is a method that takes ``"node"`` or
    ``"program"`` and a number, and returns what ends the fault.

    :ivar names: of the live programs, by number.
    """

    pause_seconds_max = 0.6
    faults: tuple[str, ...]
    kill: Callable[[str, int], Mend]
    now: Callable[[], float]
    sleep: Callable[[float], Awaitable[None]]
    note: Callable[..., None]
    enter: Callable[[str], None]
    until_mended: Callable[[], Awaitable[None]]

    def __init__(self, plan: Plan) -> None:
        self.plan = plan
        self.random = Random(f"faults {plan.seed}")
        self.names: dict[int, str] = {}

    async def prepare(self, kv: Any) -> None:
        """Before the programs start. A new cluster refuses transactions until its version rises."""
        await self._until_healthy(kv)
        for _ in range(int(SECONDS_MAX / LOOK_SECONDS)):
            with suppress(Refused):
                await kv.queue(QUEUE).put("never due", Put("{sent}", ""), delay_seconds=1e6)
                return
            await self.sleep(LOOK_SECONDS)
        raise TimeoutError("the cluster's version does not rise")

    async def play(self, kv: Any) -> None:
        await self._make_faults()
        self.enter("quiet")
        self.kill("program", PROGRAMS - 1)
        if self.plan.loses_node:
            self.kill("node", self.random.randrange(NODES))
        await self.until_mended()
        await self._until_healthy(kv)
        self.note("healthy", "", sorted(self.names.values()))
        if "keys" in self.plan.recipes:
            await self._look_for(kv, registration_seconds(self.plan))
        for _ in range(CALM_ROUNDS if self.plan.recipes == ("queue",) else 1):
            await self._drain(kv)
            self.enter("calm")
            await self._look_for(kv, CALM_SECONDS)
            self.enter("quiet")
        async with AsyncExitStack() as taken:  # nothing stays taken
            await taken.enter_async_context(kv.election(ELECTION).lead(wait_seconds=SECONDS_MAX))
            for _ in range(self.plan.permits):
                permit = kv.semaphore(SEMAPHORE, self.plan.permits, wait_seconds=SECONDS_MAX)
                await taken.enter_async_context(permit)
            await self._note_results(kv)

    async def _until_healthy(self, kv: Any) -> None:
        """A scan needs the leader of each partition."""
        end_seconds = self.now() + SECONDS_MAX
        while self.now() < end_seconds:
            with suppress(*OUTAGES):
                await kv.count("services/")
                return
        raise TimeoutError("the cluster does not recover")

    async def _make_faults(self) -> None:
        random, plan = self.random, self.plan
        targets = [("node", each) for each in range(NODES)]
        targets += [("program", each) for each in range(PROGRAMS)] * 2
        lasting: dict[tuple[str, int], tuple[float, Mend]] = {}
        seconds = 0.0
        while seconds < plan.chaos_seconds:
            pause_seconds = random.uniform(0, self.pause_seconds_max)
            await self.sleep(pause_seconds)
            seconds += pause_seconds
            for target in [each for each in lasting if lasting[each][0] <= seconds]:
                lasting.pop(target)[1]()
            if random.random() < 0.5 and (target := random.choice(targets)) not in lasting:
                fault = random.choice(self.faults)
                self.note(f"{fault} {target[0]}", str(target[1]))
                end_seconds = seconds + random.uniform(0, 2 * plan.ttl_seconds)
                lasting[target] = end_seconds, getattr(self, fault)(*target)
        for _, mend in lasting.values():
            mend()

    async def _drain(self, kv: Any) -> None:
        end_seconds = self.now() + SECONDS_MAX
        while await self._look(kv) > 1 and self.now() < end_seconds:
            await self.sleep(LOOK_SECONDS)

    async def _look_for(self, kv: Any, seconds: float) -> None:
        end_seconds = self.now() + seconds
        while self.now() < end_seconds:
            await self._look(kv)
            await self.sleep(LOOK_SECONDS)

    async def _look(self, kv: Any) -> int:
        """Returns the number of jobs."""
        for prefix in ("services/", "leases/") if "keys" in self.plan.recipes else ():
            began = self.now()
            self.note(prefix, "", began, [each.value.decode() async for each in kv.scan(prefix)])
        began = self.now()
        keys = {LAYOUT.parse(each.key): each.version async for each in kv.scan(LAYOUT.places)}
        jobs = [place for place, kind in keys if kind == JOB]
        free = [f"{each.decode()}@{keys[each, JOB]}" for each in jobs if (each, CLAIM) not in keys]
        self.note("free", "", began, free)
        return len(jobs)

    async def _note_results(self, kv: Any) -> None:
        """The last ``put`` may still be under way. So the jobs are read in the order in which they
        move, and only those are judged that were ordered before."""
        await self._note_keys(kv, "order", ORDERS)
        await self._drain(kv)
        await self._note_keys(kv, "effect", EFFECTS)
        with suppress(TimeoutError):
            while True:
                async with kv.queue(QUEUE).dead_letters.take(wait_seconds=0) as job:
                    self.note("dead letter", job.value.decode())
        self.note("end", "")
        await self._note_keys(kv, "order at the end", ORDERS)
        for prefix in FENCED:
            async for each in kv.scan(prefix):
                self.note("fenced", prefix, each.version, int(each.value))

    async def _note_keys(self, kv: Any, kind: str, prefix: str) -> None:
        async for each in kv.with_prefix(prefix).scan():
            self.note(kind, each.key.decode(), each.value.decode())
