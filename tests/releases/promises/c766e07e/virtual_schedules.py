"""The guide to schedules of 0.6.0: "What you can rely on"."""

from tests.releases.promises.tools import equal, outcomes, raises, simulated, sleep


async def _repeat(cluster, schedule, seconds, processes=1):
    running = [cluster.client().queue("q").repeat("s", schedule, "") for _ in range(processes)]
    await sleep(cluster, seconds)
    for each in running:
        each.cancel()
    await outcomes(running)


async def _due_times(kv):
    times = []
    await kv.queue("q").work(lambda job: times.append(job.due_at.timestamp()), until_empty=True)
    return sorted(times)


@simulated()
async def each_time_gets_one_job_and_they_pile_up(cluster, kv):
    await _repeat(cluster, 10, 40, processes=3)
    times = await _due_times(kv)
    equal([each - times[0] for each in times], [0, 10, 20, 30])
    equal(times[0] % 10, 0)


@simulated()
async def missed_times_share_one_job(cluster, kv):
    await _repeat(cluster, 10, 10)
    await sleep(cluster, 50)
    await _repeat(cluster, 10, 1)
    first, second = await _due_times(kv)
    equal(second - first, 50)


@simulated()
async def a_missed_time_of_the_old_schedule_gets_its_job(cluster, kv):
    await _repeat(cluster, 10, 1)
    ((_, _, fired_at, next_at),) = await kv.queue("q").schedules()
    await sleep(cluster, 30)
    await _repeat(cluster, "0 3 29 2 * UTC", 1)
    equal((fired_at, await _due_times(kv)), (None, [next_at]))


@simulated()
async def a_cron_expression_needs_a_time_zone(cluster, kv):
    with raises(ValueError):
        await kv.queue("q").repeat("s", "0 3 * * *", "")
