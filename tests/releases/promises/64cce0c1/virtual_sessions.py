"""The guarantees of 0.8.0 for a client that replaces its retry sessions."""

from tests.releases.promises.tools import equal, outage, outcomes, simulated, sleep


@simulated()
async def writes_after_each_reconnection_apply_once(cluster, kv):
    numbers = []
    for _ in range(5):
        numbers += [each.number for each in await outcomes(kv.increment("n") for _ in range(4))]
        outage(cluster, 1)
        await sleep(cluster, 5)
    equal(sorted(numbers), [*range(1, 21)])
    equal((await kv.get("n")).value, b"20")


@simulated()
async def a_write_after_a_long_pause_waits_through_an_outage(cluster, kv):
    await kv.increment("n")
    await sleep(cluster, 590)
    outage(cluster, 20)
    equal((await kv.with_timeout(60).increment("n")).number, 2)
