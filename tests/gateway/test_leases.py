"""Which records share a lease."""

from collections import Counter

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.errors import EngineUnavailable
from kvtwist.gateway.leases import (
    KEYS_PER_LEASE,
    LEASES_PER_SLOT,
    RESTRICTED_KEYS_PER_LEASE,
    RecordLeases,
)

NOW_MS, DAY_MS = 1_700_000_000_000, 86_400_000


class LeaseCase(SynchronousTestCase):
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


class LeaseTests(LeaseCase):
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


class RestrictedTests(LeaseCase):
    """The engine counts the keys of a lease."""

    def setUp(self):
        super().setUp()
        self.leases = RecordLeases(self, self.count)
        self.sizes, self.lease_of, self.now_ms, self.largest = Counter(), {}, NOW_MS, 0

    async def count(self, lease):
        return self.sizes[lease]

    async def write(self, keys):
        """Write 250 keys a second, which all expire together."""
        for key in keys:
            self.now_ms += 4
            self.sizes[self.lease_of.get(key)] -= 1
            lease = self.lease_of[key] = await self.leases.until(NOW_MS + DAY_MS, self.now_ms)
            self.sizes[lease] += 1
            self.largest = max(self.largest, self.sizes[lease])

    def test_new_keys(self):
        self.successResultOf(self.write(range(100 * RESTRICTED_KEYS_PER_LEASE)))
        self.assertEqual((self.largest, len(self.seconds)), (RESTRICTED_KEYS_PER_LEASE, 100))

    def test_leases_follow_the_keys_and_not_the_writes(self):
        for busy in (1, 700, 2560):
            self.setUp()
            self.successResultOf(self.write([*range(2560), *(n % busy for n in range(20_000))]))
            self.assertEqual(self.largest, RESTRICTED_KEYS_PER_LEASE)
            self.assertLessEqual(len(self.seconds), 2 * 2560 // RESTRICTED_KEYS_PER_LEASE + 2)

    def test_writes_in_flight_count(self):
        """The engine has none of these keys yet. The first grant fails."""
        self.is_slow = True
        failing = self.until()
        self.grants.pop().errback(EngineUnavailable("down"))
        self.failureResultOf(failing, EngineUnavailable)
        calls = [self.until() for _ in range(3 * RESTRICTED_KEYS_PER_LEASE)]
        for grant in self.grants:
            grant.callback(None)
        keys = Counter(map(self.successResultOf, calls))
        self.assertEqual([*keys.values()], [RESTRICTED_KEYS_PER_LEASE] * 3)
