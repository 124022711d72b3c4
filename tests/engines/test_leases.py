"""Which records share a lease."""

from collections import Counter

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.errors import EngineUnavailable
from kvtwist.node.external.leases import KEYS_PER_LEASE, LEASES_PER_SLOT, RecordLeases

NOW_MS, DAY_MS = 1_700_000_000_000, 86_400_000


class LeaseTests(SynchronousTestCase):
    def setUp(self):
        self.leases, self.seconds, self.grants, self.is_slow = RecordLeases(self), [], [], False

    async def lease(self, seconds, is_renewable):
        self.seconds.append(seconds)
        number = len(self.seconds)
        if self.is_slow:
            self.grants.append(Deferred())
            await self.grants[-1]
        return number

    def until(self):
        return Deferred.fromCoroutine(self.leases.until(NOW_MS + DAY_MS, NOW_MS))

    def test_concurrent_callers(self):
        """They share grants, and no lease gets more keys for that."""
        self.is_slow = True
        calls = [self.until() for _ in range(2 * KEYS_PER_LEASE + 1)]
        for grant in self.grants:
            grant.callback(None)
        keys = Counter(map(self.successResultOf, calls))
        self.assertEqual(keys, {1: KEYS_PER_LEASE, 2: KEYS_PER_LEASE, 3: 1})

    def test_busy_key(self):
        """The leases are limited, equally full, and end one after another, none early."""

        async def write():
            count = 2 * LEASES_PER_SLOT * KEYS_PER_LEASE
            return [await self.leases.until(NOW_MS + DAY_MS, NOW_MS) for _ in range(count)]

        keys = Counter(self.successResultOf(write()))
        self.assertEqual([*keys.values()], [2 * KEYS_PER_LEASE] * LEASES_PER_SLOT)
        self.assertEqual(self.seconds, sorted({*self.seconds}))
        self.assertTrue(DAY_MS < 1000 * self.seconds[0] < 1000 * self.seconds[-1] < 1.02 * DAY_MS)

    def test_failed_and_forgotten(self):
        """Neither a grant that has failed is used again, nor one from before `forget`."""
        self.is_slow = True
        failing = self.until()
        self.grants[0].errback(EngineUnavailable("down"))
        self.failureResultOf(failing, EngineUnavailable)
        self.is_slow = False
        self.assertEqual([self.successResultOf(self.until()) for _ in range(2)], [2, 2])
        self.leases.forget()
        self.assertEqual(self.successResultOf(self.until()), 3)
