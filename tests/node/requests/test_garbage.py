"""A request that has ended frees its values at once.

The garbage collector counts objects, not bytes. So hundreds of requests in reference cycles would
keep their values in memory, however large those are.
"""

from __future__ import annotations

import gc

from twisted.internet.defer import Deferred, DeferredList

from kvtwist.client import Put
from kvtwist.node.requests.key_results import KeyRequest
from kvtwist.node.requests.page_answers import ScanAnswer
from kvtwist.node.requests.request import DataRequest
from kvtwist.testing.garbage import uncollected
from tests.durable import DurableCase

KEYS = [f"key-{number}" for number in range(6)]
HAVE_VALUES = (DataRequest, KeyRequest, ScanAnswer)


class GarbageTests(DurableCase):
    size = 3

    def setUp(self) -> None:
        super().setUp()
        self.result(self.client.put_many(dict.fromkeys(KEYS, "")))
        self.enterContext(uncollected())

    def assert_freed(self, *calls) -> None:
        self.result(DeferredList(calls, consumeErrors=True))
        self.cluster.run(2.0)
        left = [each for each in gc.get_objects() if isinstance(each, HAVE_VALUES)]
        self.assertEqual(left, [])

    def transaction(self, keys):
        return self.cluster.client().transaction(*[Put(key, "") for key in keys])

    def test_a_transaction_across_partitions(self) -> None:
        self.assert_freed(self.transaction(KEYS))

    def test_transactions_that_conflict(self) -> None:
        self.assert_freed(*[self.transaction(KEYS[at:] + KEYS[:at]) for at in range(len(KEYS))])

    def test_a_scan(self) -> None:
        """In compiled code, nested functions can form a cycle with the variables around them."""

        async def scan():
            return [item async for item in self.client.scan("key")]

        self.assert_freed(Deferred.fromCoroutine(scan()))

    def lose_quorum(self) -> None:
        self.cluster.crash(2)
        self.cluster.crash(3)
        self.cluster.run(5.0)

    def test_a_put_without_a_leader(self) -> None:
        self.lose_quorum()
        self.assert_freed(self.client.put("key", ""))

    def test_put_many_without_a_leader(self) -> None:
        self.lose_quorum()
        self.assert_freed(self.client.put_many(dict.fromkeys(KEYS, "")))
