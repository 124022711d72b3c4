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
from kvtwist.client.queues.model.layout import due_seconds, id_of, is_timed
from kvtwist.client.queues.queue import checked_queue
from kvtwist.errors import Refused
from tests.simulation.recipes.invariants import registration_seconds
from tests.simulation.recipes.job_invariants import LOST_SPARE
from tests.simulation.recipes.jobs import EFFECTS, FIRST, ORDERS, OUTAGES, QUEUES
from tests.simulation.recipes.plan import NODES, PROGRAMS, Plan
from tests.simulation.recipes.program import ELECTION, FENCED, SEMAPHORE

LOOK_SECONDS = 0.25
CALM_SECONDS = 1.0
SECONDS_MAX = 90.0
WRONG_DUE_SECONDS = 600.0
"""A job that is due so long after the end of its TTL was placed by a wrong clock."""

Mend = Callable[[], object]


class Scenario:
    """A subclass has the machines. Each of its *faults* is a method that takes ``"node"`` or
    ``"program"`` and a number, and returns what ends the fault. Only programs are stopped.

    :ivar names: of the live programs, by number.
    :ivar is_poisoned: whether a job wants to kill the program with this name.
    """

    pause_seconds_max = 0.6
    faults: tuple[str, ...]
    kill: Callable[[str, int], Mend]
    is_poisoned: Callable[[str], bool]
    now: Callable[[], float]
    wall_seconds: Callable[[], float]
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
                await kv.queue(FIRST).put("never due", Put("{sent}", ""), delay_seconds=1e6)
                return
            await self.sleep(LOOK_SECONDS)
        raise TimeoutError("the cluster's version does not rise")

    async def play(self, kv: Any) -> None:
        await self._make_faults(self.plan.freezes_seconds, "freeze")
        await self._make_faults(self.plan.chaos_seconds, self.plan.only_fault)
        if self.plan.outage_seconds:
            starts = [self.kill("node", number) for number in range(NODES)]
            await self.sleep(self.plan.outage_seconds)
            for start in starts:
                start()
        self.enter("quiet")
        self._restart_poisoned()
        self.kill("program", PROGRAMS - 1)
        if self.plan.loses_node:
            self.kill("node", self.random.randrange(NODES))
        await self.until_mended()
        await self._until_healthy(kv)
        self.note("healthy", "", sorted(self.names.values()))
        if "keys" in self.plan.recipes:
            await self._look_for(kv, registration_seconds(self.plan))
        for _ in range(self.plan.calm_rounds):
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

    async def _make_faults(self, total_seconds: float, only_fault: str) -> None:
        random, plan = self.random, self.plan
        targets = [("node", each) for each in range(NODES)]
        targets += [("program", each) for each in range(PROGRAMS)] * 2
        if only_fault:
            targets = [("program", each) for each in range(plan.working)]
        lasting: dict[tuple[str, int], tuple[float, Mend]] = {}
        seconds = 0.0
        while seconds < total_seconds:
            pause_seconds = random.uniform(0, self.pause_seconds_max)
            await self.sleep(pause_seconds)
            seconds += pause_seconds
            for target in [each for each in lasting if lasting[each][0] <= seconds]:
                lasting.pop(target)[1]()
            self._restart_poisoned()
            if random.random() < 0.5 and (target := random.choice(targets)) not in lasting:
                faults = self.faults + ("stop",) * (target[0] == "program")
                fault = only_fault or random.choice(faults)
                self.note(f"{fault} {target[0]}", str(target[1]))
                end_seconds = seconds + random.uniform(0, 2 * plan.ttl_seconds)
                lasting[target] = end_seconds, getattr(self, fault)(*target)
        for _, mend in lasting.values():
            mend()

    def _restart_poisoned(self) -> None:
        for number, name in sorted(self.names.items()):
            if self.is_poisoned(name):
                self.note("poisoned", name)
                self.kill("program", number)()

    async def _drain(self, kv: Any) -> None:
        """A job that is always interrupted pauses before each attempt. Where no majority outvotes
        a wrong clock, each pause is longer by its error."""
        plan = self.plan
        pauses = plan.attempts_max + LOST_SPARE if plan.interrupted and plan.loses_node else 0
        end_seconds = self.now() + SECONDS_MAX + pauses * abs(plan.node_error_seconds)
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
        return sum([await self._look_into(kv, each) for each in QUEUES[: self.plan.stages]])

    async def _look_into(self, kv: Any, queue: str) -> int:
        layout, _ = checked_queue(queue, None, None)
        began, wall = self.now(), self.wall_seconds() - abs(self.plan.node_error_seconds)
        items = [each async for each in kv.scan(layout.prefix)]
        values = {each.key: each.value.decode() for each in items}
        sort_keys = [each for each in items if each.key.startswith(layout.sort_keys)]
        jobs = [each for each in layout.whole_entries(sort_keys, True)[0] if each.job]
        free = [
            f"{each.sort_key.decode()}@{each.job.version}"
            for each in jobs
            if not each.claim
            and not (
                is_timed(each.sort_key)
                and wall < due_seconds(each.sort_key) < wall + WRONG_DUE_SECONDS
            )
        ]
        self.note("free", queue, began, free)
        new = [
            layout.data(id_of(each.sort_key)) for each in jobs if not each.read_metadata().worker
        ]
        self.note("unclaimed", queue, began, [values[each] for each in new if each in values])
        return len(jobs)

    async def _note_results(self, kv: Any) -> None:
        """The last ``put`` may still be under way. So the jobs are read in the order in which they
        move, and only those are judged that were ordered before."""
        await self._note_keys(kv, "order", ORDERS)
        self.note("last drain", "")
        await self._drain(kv)
        await self._note_keys(kv, "effect", EFFECTS)
        for queue in QUEUES[: self.plan.stages]:
            with suppress(TimeoutError):
                while True:
                    async with kv.queue(queue).dead_letters.take(wait_seconds=0) as job:
                        self.note("dead letter", job.value.decode(), job.id)
        self.note("end", "")
        await self._note_keys(kv, "order at the end", ORDERS)
        await self._note_keys(kv, "effect at the end", EFFECTS)
        for prefix in FENCED:
            async for each in kv.scan(prefix):
                self.note("fenced", prefix, each.version, int(each.value))

    async def _note_keys(self, kv: Any, kind: str, prefix: str) -> None:
        async for each in kv.with_prefix(prefix).scan():
            self.note(kind, each.key.decode(), each.value.decode())
