"""Many clients of a gateway whose engine is too slow for them. In virtual time."""

from collections import Counter

from twisted.internet.defer import ensureDeferred, gatherResults

from kvtwist.errors import NotDone, OutcomeUnknown
from tests.gateway import test_hot_keys


class OverloadTests(test_hot_keys.HotKeyCase):
    def test_outcomes_are_known_and_a_lock_is_kept(self):
        clients, outcomes = [self.gateways.client(1) for _ in range(30)], Counter()
        held = self.wait(self.clients[0].lock("lock").take())
        self.patch(test_hot_keys, "ONE_WAY_SECONDS", 0.04)
        end = self.host.seconds() + 12

        async def repeat(client, key):
            while self.host.seconds() < end:
                try:
                    await client.increment(key)
                    outcomes["done"] += 1
                except NotDone:
                    outcomes["not done"] += 1
                except OutcomeUnknown:
                    outcomes["unknown"] += 1

        loss = held.when_lost()
        calls = [ensureDeferred(repeat(each, str(at))) for at, each in enumerate(clients * 50)]
        self.wait(gatherResults(calls))
        self.assertNoResult(loss)
        self.assertLess(outcomes["unknown"], 0.01 * outcomes.total())
        self.assertGreater(outcomes["done"], 1000)
