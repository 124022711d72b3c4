"""Snapshots of a prefix: under writers that never pause, expiry and lost histories."""

from itertools import count

from twisted.internet.task import LoopingCall, deferLater

from kvtwist.client import Delete, Increment, Put, Touch
from kvtwist.client.kv import kv as client_module
from kvtwist.client.kv.snapshots.copy import PLAIN_ROUNDS
from kvtwist.client.kv.snapshots.rounds import Rounds
from kvtwist.errors import TooLarge, Unavailable
from kvtwist.node.limits import Limits
from kvtwist.node.partitions.expiry import Expiry
from kvtwist.node.replication.raft_partitions import RaftPartitions
from kvtwist.node.requests.range_holds import HOLD_SECONDS_MAX
from kvtwist.wire.pages import range_arguments, ranges_of
from tests.client.kv.test_scan import ScanCase
from tests.client.recipes.case import start, together
from tests.cluster import CLIENT_IP, MemoryCluster
from tests.durable import DurableCluster
from tests.inside import partitions_of, tallies_of

KEYS = [b"p/%02d" % at for at in range(12)]


class SnapshotCase(ScanCase):
    limits = Limits()

    def setUp(self):
        self.cluster = self.make_cluster()
        self.cluster.limits = self.limits
        self.cluster.found()
        self.client, self.writer = self.cluster.client(), self.cluster.client()
        self.reactor = self.cluster.network.host(CLIENT_IP)
        self.result(self.writer.put_many(dict.fromkeys(KEYS, "0")))

    def make_cluster(self):
        return DurableCluster(3, partitions=4)

    def snapshot(self, prefix="p/", **options):
        return {each.key: each.value for each in self.scan(prefix, snapshot=True, **options)}

    def holds(self):
        routers = [each._parts.assembly.router for each in self.cluster.nodes.values()]
        return [id for each in routers for id in each.holds.by_id]

    def under(self, writers, write, read, times=3):
        """The results of *read*, and the slowest write."""
        found, seconds = [], [0.0]

        async def keep_writing(number):
            await deferLater(self.reactor, number * 0.0007 % 0.005)
            for turn in count(1):
                began = self.reactor.seconds()
                await write(number, turn)
                seconds.append(self.reactor.seconds() - began)
                if len(found) == times:
                    return

        writing = together(map(keep_writing, range(writers)))
        self.cluster.run(0.02)
        while len(found) < times:
            found.append(read())
        self.result(writing)
        return found, max(seconds)

    def before_rounds(self, *steps):
        """Each of the next rounds awaits one of these first."""
        read, left = Rounds.read, [*steps]

        async def delayed(*arguments):
            if left:
                await left.pop(0)()
            return await read(*arguments)

        self.patch(Rounds, "read", delayed)


class DiskTests(SnapshotCase):
    async def count_up(self, number, turn):
        """At each moment the values fall from key to key, by one in all."""
        for key in KEYS if not number else [b"p/busy%d" % number]:
            await self.writer.put(key, str(turn))

    def assert_in_order(self, found):
        values = [int(found[key]) for key in KEYS]
        self.assertEqual(values, sorted(values, reverse=True))
        self.assertLessEqual(values[0] - values[-1], 1)

    def test_plain_writers(self):
        for writers in (1, 8, 256):
            found, slowest = self.under(writers, self.count_up, self.snapshot)
            for each in found:
                self.assert_in_order(each)
            self.assertLess(slowest, 0.25)
            self.assertEqual(self.holds(), [])
            self.result(self.writer.put_many(dict.fromkeys(KEYS, "0")))

    def test_writers_do_not_wait_for_the_readers_loop(self):
        """The release has left before the first item, with which it may block its reactor."""
        self.before_rounds(*[lambda: self.writer.put(KEYS[0], "")] * PLAIN_ROUNDS)
        sent = []
        self.cluster.network.overhear = lambda _, data: sent.append(data.count(b"HoldRanges"))

        async def first():
            await anext(self.client.scan("p/", snapshot=True))
            return sum(sent)

        before = self.result(start(first()))
        self.cluster.run(0.01)
        self.assertTrue(0 < before == sum(sent))

    def test_bulk_writers(self):
        def write(number, turn):
            return self.writer.put_many({b"p/%d-%d" % (number, at): "" for at in range(8)})

        found, _ = self.under(8, write, self.snapshot)
        self.assertEqual(len(found[-1]), len(KEYS) + 64)

    def test_changes_have_ttls_and_long_values(self):
        long = bytes(300_000)

        async def change():
            await self.writer.put_many(dict.fromkeys(KEYS[:6], long), ttl_seconds=60)
            await self.writer.delete(KEYS[6])
            await self.writer.put("q", "")

        self.before_rounds(change)
        found = self.scan("p/", snapshot=True)
        self.assertEqual([each.key for each in found], KEYS[:6] + KEYS[7:])
        self.assertEqual({(e.value, round(e.ttl_seconds)) for e in found[:6]}, {(long, 60)})

    def test_a_key_that_has_come_and_gone(self):
        """It may have been there when the round began, so another one follows."""
        rounds = []

        async def blink():
            await self.writer.put("p/token", "")
            await self.writer.delete("p/token")

        async def note():
            rounds.append(None)

        self.before_rounds(blink, note, note)
        self.assertEqual(([*self.snapshot()], len(rounds)), (KEYS, 1))

    def test_expiry_that_is_in_no_history(self):
        self.patch(Expiry, "tick", lambda *_: None)

        async def expire():
            await self.writer.touch(KEYS[0], 0.01)
            await deferLater(self.reactor, 0.02)
            self.assertIsNone(await self.writer.get(KEYS[0]))

        self.before_rounds(expire)
        self.assertEqual([*self.snapshot()], KEYS[1:])

    def test_keys_expire_all_the_time_beside_other_writes(self):
        for at in range(1500):
            self.writer.put(b"p/t%d" % at, "", ttl_seconds=1 + at / 2500)
        self.cluster.run(1.2)

        def write(number, _):
            return self.writer.put(b"other%d" % number, "")

        (found,), slowest = self.under(16, write, self.snapshot, times=1)
        self.assertGreater(len(found), 500)
        self.assertLess(slowest, 0.25)

    def test_too_large(self):
        self.patch(client_module, "SNAPSHOT_BYTES_MAX", 1000)
        self.assertIn("longer prefix", str(self.assertRaises(TooLarge, self.snapshot)))
        self.assertEqual([*self.snapshot("p/1")], KEYS[10:])

    def test_options_and_cursor(self):
        found = self.snapshot(start="p/03", end="p/09", limit=2, reverse=True, keys_only=True)
        self.assertEqual([*found.items()], [(b"p/08", b""), (b"p/07", b"")])
        self.assertEqual(self.snapshot(start="p/9", end="p/0"), {})

        async def follow():
            scan = self.client.with_prefix("p/").scan(snapshot=True)
            self.assertEqual([b"p/" + each.key async for each in scan], KEYS)
            await self.writer.put("p/new", "")
            async with self.client.watch("p/", after=scan.cursor) as watch:
                return await anext(watch)

        self.assertEqual(self.result(start(follow())).key, b"p/new")

    def test_a_kept_copy_reads_no_pages(self):
        copy = self.client.range_copy([(b"p/", None, None), (b"r/", None, None)], 1 << 20)
        probe = self.client.change_probe([(b"p/", None, None)])

        def look():
            changes, has_changed = self.result(together([copy.refresh(), probe.has_changed(0)]))
            return [bool(changes), has_changed]

        self.assertEqual(look(), [True, None])
        tallies = [tallies_of(each).by_label["ScanMany"] for each in self.cluster.nodes.values()]
        pages = [each.count for each in tallies]
        self.result(self.writer.put("q", ""))
        self.assertEqual(look(), [False, False])
        self.result(self.writer.put("r/a", ""))
        self.assertEqual(look(), [True, False])
        self.patch(Expiry, "tick", lambda *_: None)
        self.result(self.writer.touch(KEYS[0], 1))
        self.cluster.run(1.0)
        self.assertEqual((look(), look()), ([True, True], [False, False]))
        self.assertEqual([each.key for each in copy.items()], [*KEYS[1:], b"r/a"])
        self.assertEqual([each.count for each in tallies], pages)

    def test_a_reader_that_never_releases(self):
        """Its holds overlap, and want all keys. Each write gets its turn, and most do not wait."""
        self.result(self.writer.put("p/due", "", ttl_seconds=0.5))
        rounds, ids = self.client._kv._rounds([(b"p/", None, None)], False), count(1)
        self.snapshot()

        def hold():
            self.writer.put(b"p/due%d" % (id := next(ids)), "", ttl_seconds=1.5)
            rounds.hold(id, True)

        holding = LoopingCall(hold)
        holding.clock = self.reactor
        holding.start(0.1)
        self.cluster.run(0.01)
        for key, least, most in (("p/00", 2, 9), ("other", 100, 10_000)):
            end, written = self.reactor.seconds() + 8 * HOLD_SECONDS_MAX, 0
            while self.reactor.seconds() < end:
                self.result(self.writer.put(key, ""))
                self.cluster.run(0.02)
                written += 1
            self.assertTrue(least < written < most, (key, written))
        holding.stop()
        self.cluster.run(5.0)
        self.assertEqual(self.holds(), [])


class MemoryTests(DiskTests):
    def make_cluster(self):
        return MemoryCluster(3, partitions=4)


class TransactionTests(SnapshotCase):
    def test_transfers(self):
        """Also when all are on the same keys, and when the prefix has a tag that they leave."""
        tagged = [b"{t}a", b"{t}b"]
        self.result(self.writer.put_many(dict.fromkeys(tagged, "0")))
        for prefix, (a, b), writers in (
            ("p/", KEYS[:2], 8),
            ("{t}", tagged, 8),
            ("p/", KEYS[:2], 256),
        ):

            def transfer(number, turn, a=a, b=b):
                far = Put(b"far%d" % number, "")
                return self.writer.transaction(far, Increment(a, -1), Increment(b))

            found, _ = self.under(writers, transfer, lambda prefix=prefix: self.snapshot(prefix))
            self.assertEqual([int(each[a]) + int(each[b]) for each in found], [0] * 3)

    def test_renames(self):
        def rename(number, turn):
            old, new = (b"p/r%d-%d" % (number, each) for each in (turn - 1, turn))
            return self.writer.transaction(Delete(old), Put(new, ""), Touch(KEYS[0], None))

        self.result(self.writer.put_many({b"p/r%d-0" % number: "" for number in range(4)}))
        found, _ = self.under(4, rename, self.snapshot, times=5)
        self.assertEqual({len(each) for each in found}, {len(KEYS) + 4})

    def test_it_writes_nothing(self):
        def entries():
            nodes = self.cluster.nodes.values()
            return [
                r.raft.last_index for n in nodes for r in partitions_of(n).replicas.all().values()
            ]

        self.cluster.run(1.0)
        before = entries()
        self.assertEqual(([*self.snapshot()], entries()), (KEYS, before))

    def test_an_outage(self):
        async def crash():
            self.cluster.crash(1)

        self.before_rounds(crash)
        self.assertEqual([*self.snapshot()], KEYS)
        self.cluster.crash(2)
        self.assertRaises(Unavailable, self.snapshot)


class SlowLinkTests(SnapshotCase):
    def make_cluster(self):
        return DurableCluster(3, partitions=32)

    def test_keys_expire_all_the_time(self):
        """In each round, some partition would remove expired keys."""
        for at in range(2000):
            self.writer.put(b"p/t%d" % at, "", ttl_seconds=2 + at / 200)
        self.cluster.run(2.0)
        self.cluster.network.delay_seconds = lambda *_: 0.025
        self.cluster.run(0.5)
        self.assertGreater(len(self.snapshot()), 1500)
        self.cluster.run(12.0)
        nodes = self.cluster.nodes.values()
        replicas = [r for each in nodes for r in partitions_of(each).replicas.all().values()]
        self.assertLess(sum(each.key_count for each in replicas), 100)

    def test_long_values_are_read_once(self):
        copy, reads = self.client.range_copy([(b"{t}", None, None)], 32 << 20), []
        self.result(start(copy.refresh()))
        for at in range(50):
            self.result(self.writer.put(b"{t}%d" % at, bytes(270_000)))
        read = RaftPartitions.read_applied
        self.patch(RaftPartitions, "read_applied", lambda *a: reads.append(1) or read(*a))
        self.cluster.network.delay_seconds = lambda *_: 0.03
        self.patch(Rounds, "hold", lambda *_: self.fail("nobody is writing"))
        self.assertEqual((len(self.result(start(copy.refresh()))), len(reads)), (50, 50))


class BoundTests(SnapshotCase):
    def test_values_that_have_grown_since_their_change(self):
        keys, sizes, read = [b"{t}%d" % at for at in range(8)], [], Rounds.read

        async def change():
            for key in keys:
                await self.writer.put(key, "")
            await self.writer.put_many({b"{t}z%d" % at: "" for at in range(1000)})
            await self.writer.put_many(dict.fromkeys(keys, bytes(300_000)))

        async def measured(*arguments):
            pages = await read(*arguments)
            sizes.extend(each.size_bytes for each in pages.values())
            return pages

        self.patch(Rounds, "read", measured)
        self.before_rounds(change)
        self.assertEqual(len(self.snapshot("{t}")), 1008)
        self.assertLess(max(sizes), 600_000)

    def test_huge_bounds(self):
        """They are cut to the longest key, and hold nothing."""
        huge = KEYS[3] + bytes(1 << 20)
        rounds = self.client._kv._rounds([(b"p/", huge, None)], False)
        self.assertEqual([*self.snapshot(start=huge)], KEYS[4:])
        self.assertEqual(len(ranges_of(range_arguments(rounds.ranges))[0].start), 1 << 16)
        rounds.hold(1, False)
        self.cluster.run(0.1)
        self.assertEqual(self.holds(), [])


class ShortHistoryTests(SnapshotCase):
    limits = Limits(watch_bytes_max=100_000)

    def flood(self, size=40):
        return self.writer.put_many({b"other%d" % at: bytes(4000) for at in range(size)})

    def test_it_scans_again(self):
        async def forget():
            await self.writer.delete(KEYS[0])
            await self.flood(200)

        self.before_rounds(forget)
        self.assertEqual([*self.snapshot()], KEYS[1:])

    def test_a_long_scan_keeps_up(self):
        """Other writes fill the history many times while it reads."""
        self.result(self.writer.put_many({b"p/l%03d" % at: bytes(130_000) for at in range(100)}))
        (found,), _ = self.under(1, lambda *_: self.flood(3), self.snapshot, times=1)
        self.assertEqual(len(found), 100 + len(KEYS))
