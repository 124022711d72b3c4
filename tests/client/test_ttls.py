"""What writes, restarts and faults do to the time that a key has left."""

from kvtwist.errors import VersionMismatch
from kvtwist.testing.disk import full
from tests.durable import DurableCase


class TtlTests(DurableCase):
    partitions = 2

    def write(self, ttl_seconds):
        return self.result(self.client.put("k", "v", ttl_seconds=ttl_seconds))

    def left(self):
        seconds = self.result(self.client.get("k")).ttl_seconds
        return seconds and round(seconds)

    def test_update_many_keeps_it(self):
        self.write(9)
        self.result(self.client.update_many(["k", "other"], lambda _: {"k": "new"}))
        self.assertEqual((self.get("k"), self.left()), (b"new", 9))

    def test_an_expired_key_has_none_to_keep(self):
        kv = self.client
        for write in (lambda: kv.put("k", "None", keep_ttl=True), lambda: kv.update("k", repr)):
            version = self.write(1)
            self.cluster.run(1.1)
            swap = kv.compare_and_set("k", "w", version, keep_ttl=True)
            self.assertRaises(VersionMismatch, self.result, swap)
            self.result(write())
            self.assertEqual((self.get("k"), self.left()), (b"None", None))

    def test_a_clean_stop_keeps_the_elapsed_time_and_downtime_does_not_count(self):
        self.write(30)
        self.cluster.run(10)
        self.result(self.cluster.nodes[1].stopService())
        self.cluster.crash(1)
        self.cluster.run(100)
        self.cluster.start_node(1)
        self.assertIn(self.left(), range(15, 22))

    def test_a_crash_adds_up_to_a_minute(self):
        self.write(200)
        self.cluster.run(100)
        self.cluster.crash(1)
        self.cluster.start_node(1)
        self.assertIn(self.left(), range(95, 161))

    def test_keys_expire_once_a_full_disk_has_room(self):
        self.write(3)
        self.cluster.disks[1].problem = full()
        self.cluster.run(10)
        self.cluster.disks[1].problem = None
        self.cluster.run(15)
        self.assertIsNone(self.get("k"))

    def test_a_switch_of_the_layout_hardly_delays_it(self):
        self.write(10)
        self.result(self.client.change_map("set", "groups", "one"))
        self.cluster.run(9)
        self.assertTrue(self.result(self.client.topology()).is_shared)
        self.assertEqual(self.get("k"), b"v")
        self.cluster.run(4)
        self.assertIsNone(self.get("k"))
