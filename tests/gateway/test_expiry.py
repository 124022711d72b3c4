"""A key that a gateway has found expired stays expired. In virtual time."""

from twisted.internet.defer import Deferred, gatherResults
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client import Condition, Get, Put
from kvtwist.errors import ConditionsFailed, VersionMismatch
from tests.gateway.gateways import Gateways


class ExpiryTests(SynchronousTestCase):
    def setUp(self):
        self.gateways = Gateways(2)
        self.engine, self.network = self.gateways.engine, self.gateways.network
        self.result_of = self.network.result_of
        self.owner = self.gateways.client(1, timeout_seconds=60)
        self.reader = self.gateways.client(2)
        self.result_of(self.reader.put("other", ""))
        self.version = self.result_of(self.owner.put("fig", "green", ttl_seconds=2))

    def hold_write(self, matches):
        """The next such write reaches the engine when the result is fired."""
        write, held = self.engine.write, Deferred()

        async def delayed(transaction):
            if matches(transaction):
                self.engine.write = write
                await held
            return await write(transaction)

        self.engine.write = delayed
        return held

    def touch_late(self):
        """A touch has found the key alive, and is in flight when it expires."""
        self.network.run(1.3)
        held = self.hold_write(lambda each: b"kvtwist/data/fig" in each.changes)
        touching = self.owner.touch("fig", 600)
        self.network.run(0.75)
        self.assertIn(b"kvtwist/data/fig", self.engine.all_keys(), "its lease has ended")
        return held, touching

    def check(self, finds_it):
        held, touching = self.touch_late()
        self.assertFalse(finds_it())
        held.callback(None)
        self.assertFalse(self.result_of(touching))
        self.assertIsNone(self.result_of(self.owner.get("fig")))

    def scanned(self):
        async def scan():
            return [item.key async for item in self.reader.scan("fig")]

        return self.gateways.run(scan())

    def test_get(self):
        self.check(lambda: self.result_of(self.reader.get("fig")))

    def test_get_many(self):
        self.check(lambda: self.result_of(self.reader.get_many(["fig"])).get("fig"))

    def test_scan(self):
        self.check(self.scanned)

    def test_wait(self):
        waiting = self.reader.wait("fig", version=self.version, timeout_seconds=10)
        self.check(lambda: self.result_of(waiting))

    def test_delete(self):
        self.check(lambda: self.result_of(self.reader.delete("fig")))

    def test_transaction(self):
        self.check(lambda: self.result_of(self.reader.transaction(Get("fig")))[0])

    def test_failed_compare_and_set(self):
        def version():
            with self.assertRaises(VersionMismatch) as caught:
                self.result_of(self.reader.compare_and_set("fig", "", self.version))
            return caught.exception.version

        self.check(version)

    def test_condition(self):
        def exists():
            try:
                self.result_of(
                    self.reader.transaction(Put("other", ""), when=[Condition("fig", 0)])
                )
            except ConditionsFailed:
                return True
            return False

        self.check(exists)

    def test_mirror(self):
        self.check(lambda: self.result_of(self.reader.mirror("fig")))

    def test_touch_wins(self):
        """Then no read has missed the key."""
        touch, touching = self.touch_late()
        deletion = self.hold_write(lambda each: each.is_expiry)
        getting = self.reader.get("fig")
        self.network.run(0.05)
        touch.callback(None)
        deletion.callback(None)
        self.assertTrue(self.result_of(touching))
        self.assertEqual(self.result_of(getting).value, b"green")

    def test_many_readers(self):
        """They share one deletion, and a lost answer to it fails none."""
        self.network.run(2.01)
        self.engine.answers_lost, before = 1, self.engine.write_count
        found = self.result_of(gatherResults([self.reader.get("fig") for _ in range(256)]))
        self.assertEqual(({*found}, self.engine.write_count), ({None}, before + 1))

    def test_read_only_engine(self):
        """Reads go on, and the key lives until it can be deleted."""
        self.engine.is_read_only = True
        self.network.run(2.01)
        self.assertEqual(self.scanned(), [b"fig"])
        self.assertEqual(self.result_of(self.reader.get("fig")).value, b"green")
        self.engine.is_read_only = False
        self.assertIn(b"kvtwist/data/fig", self.engine.all_keys(), "its lease has ended")
        self.assertIsNone(self.result_of(self.reader.get("fig")))
