"""The queue guide of 0.5.0: results, ids that are taken, due times, and ``until_empty``."""

from datetime import UTC, datetime

from kvtwist.errors import JobExists, JobFailed
from tests.releases.promises.tools import equal, lasts, outage, raises, raising, simulated, sleep


async def _finish(jobs, id, **options):
    await jobs.put("job", id=id)
    async with jobs.take() as job:
        await job.done(**options)


@simulated()
async def wait_lasts_through_a_retry_and_an_outage(cluster, kv):
    jobs = kv.queue("mail")
    await jobs.put("job", id="7")
    waiting = jobs.wait("7")
    async with jobs.take() as job:
        await job.retry(1)
    outage(cluster, 20)
    async with jobs.take() as job:
        await job.done(result="sent")
    equal(await waiting, b"sent")


@simulated()
async def wait_ends_at_its_timeout(cluster, kv):
    jobs = kv.queue("mail")
    await jobs.put("job", id="7")
    with lasts(cluster, 3, 4), raises(TimeoutError):
        await jobs.wait("7", timeout_seconds=3)


@simulated()
async def a_dead_letter_raises_and_keeps_its_traceback(cluster, kv):
    jobs = kv.queue("mail", attempts_max=1)
    await jobs.put("job", id="7")
    await jobs.work(raising(ValueError("no stock")), until_empty=True)
    with raises(JobFailed) as caught:
        await jobs.wait("7")
    assert "no stock" in str(caught.exception)
    assert "in handle" in (await jobs.show("7")).traceback


@simulated()
async def other_jobs_have_no_result(cluster, kv):
    jobs = kv.queue("mail")
    await jobs.put("job", id="returned")
    await jobs.work(lambda job: "not stored", until_empty=True)
    await jobs.put("job", id="cancelled")
    await jobs.cancel("cancelled")
    for id in ("returned", "cancelled", "unknown"):
        equal(await jobs.wait(id), None)


@simulated()
async def a_result_expires(cluster, kv):
    jobs = kv.queue("mail")
    await _finish(jobs, "7", result="sent", result_ttl_seconds=5)
    await sleep(cluster, 4)
    equal(await jobs.wait("7"), b"sent")
    await sleep(cluster, 3)
    equal(await jobs.wait("7"), None)


@simulated()
async def a_new_job_with_the_id_removes_the_result(cluster, kv):
    jobs = kv.queue("mail")
    await _finish(jobs, "7", result="old")
    await _finish(jobs, "7")
    equal(await jobs.wait("7"), None)


@simulated()
async def an_id_that_is_taken(cluster, kv):
    jobs = kv.queue("mail")
    await jobs.put("first", id="7", exist_ok=False)
    with raises(JobExists):
        await jobs.put("second", id="7", exist_ok=False)
    equal((await jobs.show("7")).value, b"first")


@simulated()
async def until_empty_leaves_delayed_failed_and_running_jobs(cluster, kv):
    jobs, seen = kv.queue("mail"), []

    def handle(job):
        seen.append(job.value)
        raise ValueError

    await jobs.put("running")
    async with cluster.client().queue("mail").take():
        await jobs.put("delayed", delay_seconds=100)
        await jobs.put("future", due_at=datetime(2040, 1, 1, tzinfo=UTC))
        await jobs.put("past", due_at=datetime(1970, 1, 1, tzinfo=UTC))
        with lasts(cluster, 0, 2):
            await jobs.work(handle, until_empty=True)
    equal(seen, [b"past"])
