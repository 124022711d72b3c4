"""What 0.5.0 promises of snapshot mirrors, of versions in updates, and of calls in an outage."""

from kvtwist.client import Put
from kvtwist.errors import ManyFailed, Unavailable
from tests.releases.promises.tools import equal, outage, outcomes, raises, simulated, sleep


@simulated(nodes=3)
async def a_snapshot_mirror_shows_whole_transactions(cluster, kv):
    keys, states, changes = [f"db/{number}" for number in range(8)], [], []

    def on_change(change):
        changes.append(change)
        states.append({*mirror.copy().values()})

    mirror = await kv.mirror("db/", snapshot=True, on_change=on_change)
    for number in range(10):
        await kv.transaction(*[Put(key, str(number)) for key in keys])
        await sleep(cluster, 0.05)
    await sleep(cluster, 3)
    equal(({*map(len, states)}, states[-1]), ({1}, {b"9"}))
    await kv.delete("db/0")
    await sleep(cluster, 3)
    equal((changes[-1].kind, changes[-1].version), ("deleted", 0))


@simulated()
async def a_function_that_uses_the_version_gets_a_real_one(cluster, kv):
    versions = []

    def add_one(record):
        versions.append(int(record.version))
        return str(int(record.value) + 1)

    first = await kv.put("n", "0")
    await outcomes([kv.update("n", add_one) for _ in range(8)])
    equal((await kv.get("n")).value, b"8")
    equal((len({*versions}), min(versions)), (8, first))


@simulated()
async def calls_in_an_outage(cluster, kv):
    await kv.put("a", "known")
    mirror = await kv.mirror("a")
    outage(cluster, 100)
    await sleep(cluster, 1)
    with raises(Unavailable):
        await kv.put("a", "new")
    for call in (kv.get_many, kv.delete_many, lambda keys: kv.put_many(dict.fromkeys(keys, ""))):
        with raises(ManyFailed):
            await call(["a", "b"])
    equal(mirror[b"a"], b"known")
