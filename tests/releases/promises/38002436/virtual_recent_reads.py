"""The guarantee "Recent reads" of 0.10.0."""

from kvtwist.errors import Unavailable
from tests.releases.promises.tools import equal, raises, simulated, sleep


@simulated(nodes=3)
async def each_read_sees_the_writes_of_a_stable_leader(cluster, kv):
    for number in range(5):
        await kv.put_json("a", number)
        equal((await kv.get("a", consistency="recent")).value, b"%d" % number)
        equal(await kv.get_json("a", consistency="recent"), number)
        equal(await kv.typed("", int).get("a", consistency="recent"), number)
        found = await kv.get_many(["a", "b"], consistency="recent")
        equal((found["a"].value, found["b"]), (b"%d" % number, None))


@simulated(nodes=3)
async def a_leader_answers_without_a_majority_for_only_a_moment(cluster, kv):
    await kv.put("a", "old")
    await kv.get("a", consistency="recent")
    leader = cluster.leader("a")
    for node in cluster.nodes:
        if node.name != leader.name:
            node.freeze()
    equal((await kv.get("a", consistency="recent")).value, b"old")
    await sleep(cluster, 0.4)
    with raises(Unavailable):
        await kv.get("a", consistency="recent")
