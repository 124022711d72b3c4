"""The producers and workers of a program.

A job's value is its name, whose end says what it does. Each job that is created increments its key
in `ORDERS`, and each that is done its key in `EFFECTS`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import ExitStack, suppress
from functools import partial
from typing import Any

from kvtwist.client import Condition, Increment
from kvtwist.errors import (
    ConditionsFailed,
    JobExists,
    LockLost,
    OutcomeUnknown,
    Overloaded,
    Unavailable,
)
from tests.simulation.recipes.claims import claim_of

QUEUES = FIRST, SECOND = "jobs", "mails"
ORDERS, EFFECTS = "{orders}", "{effects}"
POISON, STAGED, STAGE = "!", ">", "2"
"""It kills its process; it enqueues a job in `SECOND`; that job has this after the same name."""
INTERRUPTED, PLAIN = "~", "="
"""Its block is always cancelled; it has no order and no effect, and its handler just returns."""
PLAIN_JOBS = 6
BACKOFF_SECONDS = (0, 1)
STOP_SECONDS = 1.5
OUTAGES = (Unavailable, Overloaded, OutcomeUnknown)

Task = Callable[[], Awaitable[None]]


class JobFailed(Exception):
    """Leaves the block of a job."""


def is_expected(text: str, error: BaseException | None) -> bool:
    """Whether ``work`` may log this error."""
    is_late = isinstance(error, TimeoutError) and "took longer than" in str(error)
    return "has failed, and" in text and (
        is_late or isinstance(error, (JobFailed, LockLost, *OUTAGES))
    )


class Jobs:
    """:param program: a `tests.simulation.recipes.program.Program`."""

    def __init__(self, program: Any) -> None:
        self._program, self._plan, self._random = program, program.plan, program.random
        self._note = program.note
        options = {"attempts_max": self._plan.attempts_max, "backoff": BACKOFF_SECONDS}
        options["strict_attempts"] = self._plan.strict_attempts
        self._queues = {name: program.kv.queue(name, **options) for name in QUEUES}

    def tasks(self) -> list[Task]:
        program, plan, tasks = self._program, self._plan, list[Task]([self.produce])
        for queue in QUEUES[: plan.stages] if program.number < plan.working else ():
            tasks += [partial(self.take, queue, program.new_name()) for _ in range(plan.workers)]
            tasks += [partial(self.work, queue)] * bool(plan.concurrency)
        return tasks

    async def produce(self) -> None:
        program, plan, random = self._program, self._plan, self._random
        await program.pause(2.0)
        if plan.plain and random.random() < plan.plain and program.phase() != "quiet":
            names = [program.new_name() + PLAIN for _ in range(PLAIN_JOBS)]
            await program.kv.batch(*map(self._queues[FIRST].enqueue, names))
            self._note("plain", program.name, names)
        for _ in range(random.choice((1, 1, 3))):
            name, delay = program.new_name(), random.choice((0, 0, 0, 0.3, 2.0))
            if plan.outage_seconds and program.phase() == "faults" and random.random() < 0.2:
                delay = plan.outage_seconds
            if random.random() < plan.poison:
                name += POISON
            elif plan.interrupted and random.random() < plan.interrupted:
                name += INTERRUPTED
            elif plan.stages > 1 and random.random() < 0.5:
                name += STAGED
            self._note("delay", name, 0, program.now(), delay)
            if random.random() < 0.7:
                await self._put(name, delay)
                continue
            is_once = name.endswith(STAGED) or random.random() < 0.3  # a second stage has one name
            when = [Condition(ORDERS + name, 0)] * is_once
            for _ in range(2):
                with suppress(ConditionsFailed, JobExists, *OUTAGES):
                    await self._put(name, delay, id=name, when=when)
                await program.pause(0.1)

    async def take(self, queue: str, worker: str) -> None:
        wait_seconds = self._random.choice(self._plan.waits_seconds)
        self._note("idle", worker, queue)
        options = {"ttl_seconds": self._plan.ttl_seconds, "wait_seconds": wait_seconds}
        with suppress(TimeoutError), ExitStack() as leaving:
            async with self._queues[queue].take(**options) as job:
                self._note("busy", worker, queue)
                try:
                    await self._handle(job, None, False)
                except BaseException as error:
                    is_stop = isinstance(error, self._program.cancellations)
                    seconds = STOP_SECONDS if is_stop else self._plan.timeout_seconds
                    leaving.callback(self._program.must_end_within(seconds, "a block"))
                    raise

    async def work(self, queue: str) -> None:
        """The worker in its notes is idle while any slot is."""
        program, plan, running = self._program, self._plan, set[object]()
        worker = program.new_name()

        async def handle(job: Any) -> None:
            running.add(job)
            if len(running) >= plan.concurrency:
                self._note("busy", worker, queue)
            try:
                await self._handle(job, plan.limit_seconds, True)
            finally:
                running.remove(job)
                if len(running) < plan.concurrency:
                    self._note("idle", worker, queue)

        self._note("idle", worker, queue)
        try:
            await program.work(
                self._queues[queue],
                handle,
                concurrency=plan.concurrency,
                ttl_seconds=plan.ttl_seconds,
                timeout_seconds=plan.limit_seconds,
                grace_seconds=plan.grace_seconds,
            )
        finally:
            running.update(range(plan.concurrency))  # a handler may end later
            self._note("busy", worker, queue)
        self._note("work stopped", worker)

    async def _put(self, name: str, delay: float, **options: Any) -> None:
        if self._program.phase() != "quiet":
            self._note("putting", name)
            order = Increment(ORDERS + name)
            await self._queues[FIRST].put(name, order, delay_seconds=delay, **options)
            self._note("put", name, delay)

    async def _handle(self, job: Any, limit_seconds: float | None, is_work: bool) -> None:
        name, (claim, token) = job.value.decode(), claim_of(job)
        self._note("taken", claim, name, token, limit_seconds)
        if self._plan.is_strict:
            self._note("strict", claim)
        try:
            if name.endswith(INTERRUPTED) and not is_work:
                raise self._program.cancellations[0]
            await self._run(job, name, claim, token)
        except self._program.cancellations:
            self._note("cancelled by work" if is_work else "interrupted", claim)
            if is_work and job._renewal.why_over and not job._renewal.loss().is_outage:
                self._note("claim gone", claim)
            raise
        except LockLost as error:
            self._note("job lost", claim, str(error))
            raise
        finally:
            self._note("handled", claim)

    async def _run(self, job: Any, name: str, claim: str, token: int) -> None:
        program, random = self._program, self._random
        if name.endswith(PLAIN):
            self._note("returned", name)
            return
        if name.endswith(POISON):
            await program.pause(random.choice((0, 0.3)))
            await program.crash()
        luck = 0 if name.endswith(POISON) else random.random()
        await program.pause(random.choices((0, 0.3, 5.0), self._plan.lengths)[0])
        if luck < 0.12:
            self._note("failed", claim)
            raise JobFailed
        if luck < 0.22:
            self._note("failed", claim)
        if luck < 0.32:
            self._note("retrying" if luck < 0.22 else "releasing", claim)
            now, delay = program.now(), random.choice((0, 0.3, 1.5))
            await (job.retry if luck < 0.22 else job.release)(delay)
            self._note("delay", name, token, now, delay)
            return
        operations = [Increment(EFFECTS + name)]
        if name.endswith(STAGED):
            delay, chosen = random.choice((0, 0.3)), random.choice((None, name + STAGE))
            stage = self._queues[SECOND].enqueue(name + STAGE, id=chosen, delay_seconds=delay)
            operations.append(stage)
        now = program.now()
        try:
            await job.done(*operations)
        except OUTAGES:  # then the end of the block must not drop the job
            self._note("failed", claim)
            self._note("outage", claim)
            return
        self._note("done", name, claim)
        if name.endswith(STAGED):
            self._note("delay", name + STAGE, 0, now, delay)
