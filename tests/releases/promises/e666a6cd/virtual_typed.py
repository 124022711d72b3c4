"""The guide to typed values of 0.5.0: what happens if a stored value is invalid."""

from kvtwist.errors import InvalidValue
from tests.releases.promises.tools import equal, raises, simulated, sleep


@simulated()
async def a_call_raises_and_changes_nothing(cluster, kv):
    numbers = kv.typed("n:", int)
    await kv.put("n:bad", "typo")
    for call in (
        lambda: numbers.get("bad"),
        lambda: numbers.get_many(["bad"]),
        lambda: numbers.update("bad", lambda number: 1),
    ):
        with raises(InvalidValue) as caught:
            await call()
        equal(caught.exception.value, b"typo")
    with raises(ValueError):
        await numbers.put("bad", "no number")
    equal((await kv.get("n:bad")).value, b"typo")
    await numbers.put("bad", 1)
    equal(await numbers.get("bad"), 1)


@simulated()
async def a_scan_raises_or_skips(cluster, kv):
    numbers, errors = kv.typed("n:", int), []
    await kv.put_many({"n:a": "typo", "n:b": "2", "n:c": "3"})
    with raises(InvalidValue):
        [item async for item in numbers.scan()]
    equal([item.value async for item in numbers.scan(limit=1, on_invalid=errors.append)], [2])
    equal([each.value for each in errors], [b"typo"])


@simulated()
async def a_mirror_keeps_the_last_valid_value(cluster, kv):
    await kv.put_many({"n:good": "1", "n:bad": "typo"})
    mirror = await kv.typed("n:", int).mirror()
    await kv.put("n:good", "typo")
    await sleep(cluster, 2)
    equal(mirror.copy(), {"good": 1})
    equal({*mirror.invalid}, {"good", "bad"})
    with raises(InvalidValue):
        mirror.get("bad", 0)


@simulated()
async def a_snapshot_mirror_raises(cluster, kv):
    await kv.put("n:a", "1")
    mirror = await kv.typed("n:", int).mirror(snapshot=True)
    await kv.put("n:a", "typo")
    await sleep(cluster, 2)
    for call in (lambda: mirror["a"], mirror.copy, lambda: [*mirror.items()]):
        with raises(InvalidValue):
            call()


@simulated()
async def a_job_fails_without_its_handler(cluster, kv):
    jobs, seen = kv.queue("sums"), []
    await jobs.put("typo", id="7")
    await jobs.typed(int).work(seen.append, until_empty=True)
    info = await jobs.show("7")
    equal((seen, info.state, info.attempts), ([], "delayed", 1))


@simulated()
async def the_value_of_a_taken_job_raises(cluster, kv):
    await kv.queue("sums").put("typo")
    async with kv.queue("sums").typed(int).take() as job:
        with raises(InvalidValue):
            job.value
