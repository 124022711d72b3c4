"""A write of the value that a key already has: only a conditional one gets a new index."""

from tests.client.recipes.case import simulated
from tests.proxies.http.consul.case import ProxyCase, op


class SameValueTests(ProxyCase):
    async def written(self):
        """Return the index of the key after a plain write."""
        self.assertIs(await self.a.put("k", "v"), True)
        (index,) = await self.a.entry("k", "ModifyIndex")
        return index

    @simulated
    async def test_a_plain_put_keeps_the_index_which_is_twice_the_version(self):
        index = await self.written()
        self.assertEqual((await self.written(), 2 * (await self.kv.get("k")).version), (index,) * 2)

    @simulated
    async def test_one_of_two_cas_wins(self):
        target = f"k?cas={await self.written()}"
        self.assertEqual([await self.a.put(target, "v") for _ in range(2)], [True, False])

    @simulated
    async def test_one_of_two_guarded_transactions_commits(self):
        guard = op("cas", "k", "v", Index=await self.written())
        replies = [await self.a.txn(guard, op("set", name)) for name in ("alice", "bob")]
        self.assertEqual([each.status for each in replies], [200, 409])
