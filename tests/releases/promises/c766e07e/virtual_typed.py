"""The guide to typed values of 0.6.0: "What a write checks" and "Change a type"."""

from dataclasses import dataclass, replace

from tests.releases.promises.tools import equal, raises, simulated


@dataclass
class Price:
    cents: int

    def __post_init__(self):
        self.cents *= 100


@dataclass
class Account:
    name: str


@simulated()
async def a_value_that_keeps_changing_is_refused(cluster, kv):
    with raises(ValueError):
        await kv.typed("p:", Price).put("1", Price(1))
    equal(await kv.get("p:1"), None)
    await kv.typed("p:", Price, check_round_trip=False).put("1", Price(1))


@simulated()
async def only_keep_unknown_keeps_unknown_fields(cluster, kv):
    await kv.put_json("a:1", {"name": "a", "banned": True})
    await kv.typed("a:", Account, keep_unknown=True).update("1", lambda a: replace(a, name="b"))
    equal(await kv.get_json("a:1"), {"name": "b", "banned": True})
    await kv.typed("a:", Account).update("1", lambda a: replace(a, name="c"))
    equal(await kv.get_json("a:1"), {"name": "c"})
