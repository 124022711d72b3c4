"""Watches at gateways, while gateways and their engine fail. In virtual time."""

from random import Random

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client import Delete, Put
from kvtwist.errors import Compacted, Refused, Unavailable
from kvtwist.node.limits import Limits
from tests.cluster import ip_of
from tests.gateway.gateways import Gateways


class Watcher:
    """Sometimes it begins again from its cursor, as a program does after a restart."""

    def __init__(self, client, prefix, cursor, random):
        self.values, self.versions, self.is_in_order = {}, {}, True
        self.work = Deferred.fromCoroutine(self.run(client, prefix, cursor, random))

    async def run(self, client, prefix, cursor, random):
        watch = client.watch(prefix, after=cursor)
        while True:
            try:
                kind, key, value, version = await anext(watch)
            except Unavailable:
                continue
            self.is_in_order &= version >= self.versions.get(key, 0)
            self.versions[key], self.values[key] = version, value
            if kind != "put":
                del self.values[key]
            if random.random() < 0.1:
                await watch.aclose()
                watch = client.watch(prefix, after=watch.cursor)


class WatchTests(SynchronousTestCase):
    def setUp(self):
        self.gateways = Gateways(2)
        self.network, self.engine = self.gateways.network, self.gateways.engine
        self.result = self.network.result_of
        self.client = self.gateways.client(1, 2, timeout_seconds=30)

    def scan(self, prefix=""):
        async def scan():
            items = self.client.scan(prefix)
            return {item.key: item.value async for item in items}, items.cursor

        return self.gateways.run(scan())

    def restart(self, number, **options):
        self.network.crash(ip_of(number))
        self.gateways.nodes[number] = self.gateways.start(number, **options)

    def check_faults(self, seed):
        random, (_, cursor) = Random(seed), self.scan()
        watchers = [
            (prefix, Watcher(self.gateways.client(*order), prefix, cursor, random))
            for prefix in ("", "{a}", "{b}1")
            for order in ((1, 2), (2, 1))
        ]
        for step in range(150):
            tag, ttl = random.choice("ab"), random.choice((None, 1))
            keys = [f"{{{tag}}}{number}" for number in random.sample(range(12), 3)]
            puts = (Put(key, f"{step}", ttl) for key in keys[1:])
            self.result(self.client.batch(Delete(keys[0]), *puts))
            self.network.run(random.choice((0, 0, 0, 0.02, 0.3)))
            if random.random() < 0.03:
                self.restart(random.choice((1, 2)), limits=Limits(watch_bytes_max=2000))
            if random.random() < 0.03:
                self.engine.is_down = True
                self.network.run(2)
                self.engine.is_down = False
        self.network.run(10)
        for prefix, watcher in watchers:
            self.assertNoResult(watcher.work)
            self.assertEqual((watcher.values, watcher.is_in_order), (self.scan(prefix)[0], True))

    def test_faults_1(self):
        self.check_faults(1)

    def test_faults_2(self):
        self.check_faults(2)

    def test_faults_3(self):
        self.check_faults(3)

    def test_history_is_gone(self):
        """A watch that waits finds that out, too."""
        self.result(self.client.put("fig", ""))
        _, cursor = self.scan()
        waiting = Deferred.fromCoroutine(self.client.watch("other", after=cursor).__anext__())
        self.network.run(1)
        self.engine.history.clear()
        self.assertRaises(Compacted, self.result, waiting)

    def test_other_keys_and_a_failover(self):
        """The engine compacts all but its last 40 revisions."""
        for number in (1, 2):
            self.restart(number, limits=Limits(watch_bytes_max=64_000))
        waiting = Deferred.fromCoroutine(anext(self.gateways.client(1, 2).watch("config/")))
        self.network.run(1)
        writer = self.gateways.client(2)
        for _ in range(100):
            self.result(writer.put("other", bytes(800)))
            self.network.run(0.02)
            for revision in [*self.engine.history][:-40]:
                del self.engine.history[revision]
        self.network.crash(ip_of(1))
        self.result(writer.put("config/theme", "dark"))
        self.assertEqual(self.result(waiting).value, b"dark")

    def test_watchers_share_a_poll(self):
        polls, changes = [], self.engine.changes
        self.patch(self.engine, "changes", lambda first: polls.append(first) or changes(first))
        self.restart(1)
        client = self.gateways.client(1)
        watches = [client.watch(f"key-{number}:") for number in range(100)]
        waiting = [Deferred.fromCoroutine(each.__anext__()) for each in watches]
        self.network.run(2)
        polls.clear()
        for _ in range(10):
            self.result(client.put("other", ""))
            self.network.run(0.1)
        self.result(client.put("key-7:", "mine"))
        self.assertEqual(self.result(waiting[7]).value, b"mine")
        self.assertLess(len(polls), 30)

    def test_switched_off(self):
        self.restart(1, limits=Limits(watch_bytes_max=0))
        self.assertRaises(Refused, self.gateways.run, self.gateways.client(1).watch().__anext__())
