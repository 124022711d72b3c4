"""The queue rules of 0.5.0: what counts as an attempt, and how long a call waits in an outage."""

from math import inf

from twisted.internet.defer import CancelledError

from kvtwist.errors import OutcomeUnknown, Unavailable
from tests.releases.promises.tools import (
    equal,
    lasts,
    outage,
    raises,
    raising,
    runs,
    simulated,
    sleep,
)


async def _attempts(kv, error, runs_max, **options):
    jobs = kv.queue(f"mail {error!r} {[*options]}", **options)
    await jobs.put("job")
    attempts = await runs(jobs, raising(error), type(error), runs_max)
    return attempts, await jobs.dead_letters.count()


@simulated()
async def interruptions_have_a_higher_limit(cluster, kv):
    for error in (CancelledError(), SystemExit(0)):
        equal(await _attempts(kv, error, 20, attempts_max=2), ([*range(1, 11)], 1))


@simulated()
async def interruptions_back_off(cluster, kv):
    with lasts(cluster, 0 + 1 + 2 + 4, 9):
        await _attempts(kv, CancelledError(), 5)


@simulated()
async def strict_attempts_count_interruptions_and_outages(cluster, kv):
    for error in (CancelledError(), Unavailable("down")):
        equal(await _attempts(kv, error, 5, attempts_max=2, strict_attempts=True), ([1, 2], 1))


@simulated()
async def strict_attempts_do_not_count_a_release(cluster, kv):
    jobs = kv.queue("mail", attempts_max=1, strict_attempts=True)
    await jobs.put("job")
    for _ in range(3):
        async with jobs.take(wait_seconds=5) as job:
            await job.release()
    equal(await jobs.count(), 1)


@simulated()
async def one_attempt_is_strict_unless_told_otherwise(cluster, kv):
    equal(await _attempts(kv, KeyboardInterrupt(), 3, attempts_max=1), ([1], 1))
    lenient = await _attempts(kv, KeyboardInterrupt(), 3, attempts_max=1, strict_attempts=False)
    equal(lenient, ([1, 2, 3], 0))


@simulated()
async def a_group_of_outages_is_an_outage(cluster, kv):
    outages = ExceptionGroup("all", [Unavailable("down"), OutcomeUnknown("lost")])
    equal(await _attempts(kv, outages, 4, attempts_max=2), ([1, 1, 1, 1], 0))
    mixed = ExceptionGroup("some", [Unavailable("down"), ValueError()])
    equal(await _attempts(kv, mixed, 4, attempts_max=2), ([1, 2], 1))


@simulated()
async def wait_seconds_limits_done_retry_and_release(cluster, kv):
    for name in ("done", "retry", "release"):
        await kv.queue(name).put("job")
        job = await kv.queue(name).take().__aenter__()
        outage(cluster, 10)
        with lasts(cluster, 1, 2.1), raises((Unavailable, OutcomeUnknown)):
            await getattr(job, name)(wait_seconds=2)
        await sleep(cluster, 15)


@simulated()
async def an_infinite_wait_removes_the_limit_of_with_timeout(cluster, kv):
    jobs = kv.with_timeout(2).queue("mail")
    await jobs.put("job")
    async with jobs.take() as job:
        outage(cluster, 20)
        await job.done(wait_seconds=inf)
    equal(await jobs.count(), 0)


@simulated()
async def an_interrupted_block_ends_soon_in_an_outage(cluster, kv):
    jobs = kv.queue("mail")
    await jobs.put("job")
    with lasts(cluster, 0, 1.7), raises(CancelledError):
        async with jobs.take(ttl_seconds=300):
            outage(cluster, 5)
            raise CancelledError
    async with jobs.take(wait_seconds=30) as job:  # the client has kept trying
        equal(job.attempt, 2)
