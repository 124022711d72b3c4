"""The guarantee "Abandoned writes" of 0.9.0: such a write never undoes a later one."""

from twisted.internet.defer import CancelledError

from kvtwist.client import Put
from kvtwist.errors import OutcomeUnknown
from tests.releases.promises.tools import equal, raises, simulated, sleep, start


async def _delete_after(cluster, kv, abandon):
    """The first write waits in a frozen node that was to forward it."""
    leader = cluster.leader("a")
    follower, other = (each for each in cluster.nodes if each.name != leader.name)
    cluster.cut("client", leader.name, other.name)
    for _ in range(5):
        await kv.with_timeout(60).put("a", "old")
        await sleep(cluster, 0.1)
    follower.freeze()
    await abandon()
    cluster.mend()
    assert await kv.with_timeout(60).delete("a")
    follower.wake()
    await sleep(cluster, 30)
    equal(await kv.get("a"), None)


@simulated(nodes=3)
async def a_put_that_has_timed_out_brings_no_key_back(cluster, kv):
    async def abandon():
        with raises(OutcomeUnknown):
            await kv.with_timeout(0.1).put("a", "late")

    await _delete_after(cluster, kv, abandon)


@simulated(nodes=3)
async def a_cancelled_put_brings_no_key_back(cluster, kv):
    async def put():
        await kv.put("a", "late")

    async def abandon():
        call = start(put())
        await sleep(cluster, 0.01)
        call.cancel()
        with raises(CancelledError):
            await call

    await _delete_after(cluster, kv, abandon)


@simulated(nodes=3)
async def a_batch_that_has_timed_out_brings_no_key_back(cluster, kv):
    async def abandon():
        with raises(OutcomeUnknown):
            await kv.with_timeout(0.1).batch(Put("a", "late"))

    await _delete_after(cluster, kv, abandon)
