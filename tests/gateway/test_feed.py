"""A gateway's feed of changes when it stalls, and with huge revisions. In virtual time."""

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.core.state.changes import EXPIRED
from kvtwist.errors import Compacted, EngineUnavailable, Unavailable
from kvtwist.gateway import watches
from kvtwist.gateway.engines import DATA
from kvtwist.node.limits import Limits
from tests.cluster import CLIENT_IP
from tests.gateway.gateways import Gateways


class FeedCase(SynchronousTestCase):
    def start(self, **limits):
        """`changes` stands between the gateway and the changes of its engine."""
        self.gateways = gateways = Gateways(0)
        self.network, self.engine = gateways.network, gateways.engine
        self.result, self.reactor = self.network.result_of, self.network.host(CLIENT_IP)
        self.changes = self.real_changes = self.engine.changes
        self.engine.changes = lambda first: self.changes(first)
        gateways.nodes[1] = gateways.start(1, limits=Limits(**limits))
        self.client = gateways.client(1)
        self.result(self.client.put("first", ""))

    async def hang(self, first):
        while self.changes != self.real_changes:
            await deferLater(self.reactor, 0.5)
        return await self.real_changes(first)

    def watch(self, prefix):
        """The changes and the errors that it has got so far."""
        changes, errors = [], []

        async def follow():
            watch = self.client.watch(prefix)
            while Compacted not in errors:
                try:
                    changes.append(await anext(watch))
                except (Unavailable, Compacted) as error:
                    errors.append(type(error))

        Deferred.fromCoroutine(follow())
        self.network.run(0.5)
        return changes, errors


class StallTests(FeedCase):
    def setUp(self):
        self.start()

    def check(self, stalled):
        """Reads and writes work all the time. Within 12 s, everybody knows; nothing is lost."""
        mirror = self.result(self.client.mirror("key-"))
        (changes, errors), (_, idle_errors) = self.watch("key-"), self.watch("idle")
        self.changes, keys, in_sync = stalled, [b"key-%d" % n for n in range(100)], []
        for key in keys:
            self.result(self.client.put(key, ""))
            self.network.run(0.2)
            in_sync.append(mirror.is_in_sync)
        self.assertEqual(({*errors}, {*idle_errors}), ({Unavailable}, {Unavailable}))
        self.assertEqual({*in_sync[60:]}, {False})
        self.changes = self.real_changes
        self.network.run(5)
        errors.clear()
        self.network.run(12)
        self.assertEqual(([each.key for each in changes], errors), (keys, []))
        self.assertEqual((mirror.is_in_sync, {*mirror}), (True, {*keys}))

    def test_hanging(self):
        self.check(self.hang)

    def test_failing_slowly(self):
        """Slower than a client asks again, once it has a problem."""

        async def fail(first):
            await deferLater(self.reactor, 3)
            raise EngineUnavailable("no answer")

        self.check(fail)

    def test_falling_behind(self):
        async def crawl(first):
            await deferLater(self.reactor, 1)
            page = await self.real_changes(first)
            return page._replace(revisions=page.revisions[:2], is_complete=len(page.revisions) < 3)

        self.check(crawl)

    def test_hanging_from_the_start(self):
        """The watch never gets to wait in the feed: its own read hangs."""
        self.changes = self.hang
        _, errors = self.watch("key-")
        self.network.run(12)
        self.assertEqual({*errors}, {Unavailable})

    def test_slow_is_no_stall(self):
        async def slow(first):
            await deferLater(self.reactor, 4)
            return await self.real_changes(first)

        self.changes, self.client = slow, self.gateways.client(1, timeout_seconds=0.5)
        changes, errors = self.watch("key-")
        self.network.run(20)
        self.result(self.client.put("key-1", ""))
        self.network.run(5)
        self.assertEqual((len(changes), errors), (1, []))

    def test_no_polls_without_watchers(self):
        """Also if the last one has left during a stall."""
        polls = []

        async def fail(first):
            polls.append(first)
            raise EngineUnavailable("no answer")

        self.changes = fail
        self.watch("key-")
        self.network.crash(CLIENT_IP)
        self.network.run(6)
        self.assertTrue(polls)
        polls.clear()
        self.network.run(2)
        self.assertEqual(polls, [])


class HugeRevisionTests(FeedCase):
    def expire(self, count):
        keys = [b"mass/%d" % number for number in range(count)]
        self.engine._apply(dict.fromkeys(DATA + key for key in keys), EXPIRED)
        self.network.run(1)
        return keys

    def test_larger_than_the_memory(self):
        """The feed does not keep it. Only a watcher of its keys reads it from the engine."""
        self.start(watch_bytes_max=20_000)
        (mass, _), (others, errors) = self.watch("mass/"), self.watch("other")
        one_by_one = self.client.watch("mass/")
        taking = Deferred.fromCoroutine(anext(one_by_one))
        self.network.run(0.5)
        keys = self.expire(500)
        self.assertEqual([each[:2] for each in mass], [("expired", key) for key in keys])
        polls = []
        self.changes = lambda first: polls.append(first) or self.real_changes(first)
        for number in range(20):
            Deferred.fromCoroutine(anext(self.client.watch(f"new-{number}")))
            self.network.run(0.01)
        self.assertLess(len(polls), 10)
        self.successResultOf(taking)
        self.changes = self.hang
        again = Deferred.fromCoroutine(anext(self.client.watch("mass/", after=one_by_one.cursor)))
        self.network.run(1)
        self.assertNoResult(again)
        self.changes = self.real_changes
        self.assertEqual(self.result(again).key, keys[0])
        self.result(self.client.put("other", ""))
        self.network.run(1)
        self.assertEqual((len(others), errors), (1, []))

    def test_larger_than_an_answer(self):
        """Its watcher gets `Compacted`, and its mirror scans again. Others notice nothing."""
        self.start()
        self.result(self.client.put("mass/0", ""))
        mirror = self.result(self.client.mirror("mass/"))
        (_, mass_errors), (others, errors) = self.watch("mass/"), self.watch("other")
        self.expire(watches.CHANGES_MAX + 1)
        self.result(self.client.put_many({"other": "", "mass/new": ""}))
        self.network.run(2)
        self.assertEqual((mass_errors, len(others), errors), ([Compacted], 1, []))
        self.assertEqual((mirror.is_in_sync, [*mirror]), (True, [b"mass/new"]))

    def test_as_large_as_an_answer(self):
        """Changes just before it go into an answer of their own."""
        self.patch(watches, "CHANGES_MAX", 100)
        self.start()
        changes, errors = self.watch("mass/")
        self.engine._apply({DATA + b"mass/early": None}, EXPIRED)
        self.expire(100)
        self.assertEqual((len(changes), errors), (101, []))
