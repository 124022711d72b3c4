"""How much a transaction can check, write and read."""

from kvtwist.client import Condition, Get, Increment, Put
from kvtwist.errors import TooLarge
from tests.durable import DurableCase


class LimitTests(DurableCase):
    partitions = 4

    def transaction(self, *operations, when=()):
        return self.result(self.client.transaction(*operations, when=when))

    def test_conditions(self):
        absent = [Condition(f"k{number}", 0) for number in range(1025)]
        self.assertRaises(TooLarge, self.transaction, Put("a", "v"), when=absent)
        self.transaction(Put("a", "v"), when=absent[:1024])
        self.assertEqual(self.get("a"), b"v")

    def test_the_bytes_of_all_operations(self):
        self.assertRaises(TooLarge, self.transaction, *(Put(key, bytes(2 << 20)) for key in "ab"))
        self.assertEqual(self.result(self.client.count()), 0)
        self.transaction(*(Put(key, bytes(2_090_000)) for key in "ab"))
        self.assertEqual(self.result(self.client.count()), 2)

    def test_only_an_atomic_read_returns_large_values(self):
        self.result(self.client.put_many({"small": bytes(32_000), "large": bytes(33_000)}))
        self.transaction(Get("small"), Increment("n"))
        self.assertRaises(TooLarge, self.transaction, Get("large"), Increment("n"))
        large, total = self.transaction(Get("large"), Get("n"))
        self.assertEqual((len(large.value), total.value), (33_000, b"1"))

    def test_only_an_atomic_read_returns_ttls(self):
        self.result(self.client.put("a", "v", ttl_seconds=60))
        self.assertEqual(round(self.transaction(Get("a"), Get("b"))[0].ttl_seconds), 60)
        self.assertIsNone(self.transaction(Get("a"), Put("b", ""))[0].ttl_seconds)
