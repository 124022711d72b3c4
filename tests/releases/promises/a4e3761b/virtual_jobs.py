"""The queue rules of 0.7.0: ``fail``, ``progress``, scopes, and schedules that do not overlap."""

from contextlib import suppress
from contextvars import ContextVar

from kvtwist.errors import JobFailed, LockLost
from tests.releases.promises.tools import (
    equal,
    lasts,
    outage,
    outcomes,
    raises,
    raising,
    simulated,
    sleep,
)


@simulated()
async def fail_makes_a_dead_letter_at_once(cluster, kv):
    jobs = kv.queue("q", attempts_max=5)
    job_id = await jobs.put("")
    async with jobs.take() as job:
        await job.fail("no such user")
    info = await jobs.show(job_id)
    equal((info.state, info.attempts, info.error), ("dead", 1, "no such user"))
    with raises(JobFailed):
        await jobs.wait(job_id)


@simulated()
async def an_outage_delays_progress_by_a_second_at_most(cluster, kv):
    jobs = kv.queue("q")
    await jobs.put("")
    async with jobs.take(ttl_seconds=120) as job:
        outage(cluster, 10)
        with lasts(cluster, 0, 1.01):
            await job.progress("x" * 2000)
        await sleep(cluster, 30)
        equal((await jobs.show(job.id)).progress, "x" * 1000)


@simulated()
async def progress_raises_after_a_cancellation(cluster, kv):
    jobs, steps = kv.queue("q"), []
    await jobs.put("")
    with raises(LockLost):
        async with jobs.take() as job:
            await jobs.cancel(job.id)
            for step in range(3):
                await job.progress(str(step))
                steps.append(step)
    assert len(steps) < 3


@simulated()
async def raise_errors_raises_that_of_a_handler(cluster, kv):
    await kv.queue("q").put("")
    with raises(KeyError):
        await kv.queue("q").work(raising(KeyError()), until_empty=True, raise_errors=True)


@simulated()
async def a_scope_cannot_suppress_an_error(cluster, kv):
    jobs = kv.queue("q", attempts_max=1)
    await jobs.put("")
    await jobs.work(raising(KeyError()), until_empty=True, job_scope=lambda _: suppress(KeyError))
    equal(await jobs.dead_letters.count(), 1)


@simulated()
async def what_a_job_sets_does_not_reach_the_next(cluster, kv):
    jobs, user, seen = kv.queue("q"), ContextVar("user", default=None), []

    def handle(job):
        seen.append(user.get())
        user.set(job.value)

    for name in ("alice", "bob"):
        await jobs.put(name)
    await jobs.work(handle, until_empty=True)
    equal(seen, [None, None])


@simulated()
async def an_unfinished_job_makes_its_schedule_skip(cluster, kv):
    jobs = kv.queue("q")
    running = [cluster.client().queue("q").repeat("s", 10, "", overlap=False) for _ in range(2)]
    await sleep(cluster, 40)
    equal((await jobs.count(), (await jobs.schedules())[0].skipped), (1, 3))
    async with jobs.take() as first:
        await first.fail("a dead letter holds nothing up")
    async with jobs.take(wait_seconds=11) as second:
        equal((second.due_at - first.due_at).total_seconds(), 40)
    for each in running:
        each.cancel()
    await outcomes(running)
