"""`KV.peek`: a page that passes the locks of transactions."""

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client import Condition, Delete, Increment, Put
from kvtwist.core.ring import partition_of
from kvtwist.core.state.records import NEVER
from kvtwist.core.state.scan import RECORDS_MAX, ScanPage, ScanRange
from kvtwist.errors import MalformedRequest
from kvtwist.node.transactions.attempt import Attempt
from kvtwist.wire import commands
from tests.client.recipes.case import RecipeCase, simulated, start
from tests.cluster import MemoryCluster
from tests.gateway.gateways import Gateways


def leave_in_doubt(case, name, writing):
    """*writing* gets an operation in another partition than *name*, which never decides."""

    async def forever(*_):
        await Deferred()

    here = partition_of(name.encode(), case.partitions)
    key = next(k for k in "abcdefgh" if partition_of(k.encode(), case.partitions) != here)
    case.patch(Attempt, "_decide", forever)
    writing(Increment(key)).addErrback(lambda _: None)
    return case.sleep(0.2)


class Pages:
    def test_pages_of_a_view(self):
        async def work():
            view = self.kv.with_prefix("app:")
            await view.put_many(dict.fromkeys(["{q}", "{q}:a", "{q}:b", "{q}:c", "{q};"], "v"))
            first = await view._kv.peek(b"{q}:", b"", 2)
            last = await view._kv.peek(b"{q}:", first.next_start, 2)
            await view.put("{q}:d", "new")
            async with view.watch("{q}:", after=last.cursor) as changes:
                while (await anext(changes)).key != b"{q}:d":
                    pass
            return [([i.key for i in p.items], p.locked, p.next_start) for p in (first, last)]

        self.assertEqual(
            self.network.result_of(start(work())),
            [([b"{q}:a", b"{q}:b"], set(), b"{q}:c"), ([b"{q}:c"], set(), None)],
        )


class MemoryTests(Pages, SynchronousTestCase):
    def setUp(self):
        cluster = MemoryCluster(1)
        cluster.found()
        self.network, self.kv = cluster.network, cluster.client()


class GatewayTests(Pages, SynchronousTestCase):
    def setUp(self):
        gateways = Gateways(1)
        self.network, self.kv = gateways.network, gateways.client(1)


class LockTests(RecipeCase):
    @simulated
    async def test_locked_keys_are_listed_and_passed(self):
        kv, peek = self.kv, self.kv._kv.peek
        await kv.put_many({"{q}a": "1", "{q}c": "3", "{q}e": "5"})
        fence = Condition("{q}d", version=await kv.put("{q}d", "4", ttl_seconds=1))
        writes = Delete("{q}a"), Put("{q}b", "2"), Put("{q}e", "6")
        await leave_in_doubt(self, "q", lambda far: kv.transaction(far, *writes, when=[fence]))
        await self.sleep(2)
        began, page = self.now, await peek(b"{q}", b"", 10)
        self.assertLess(self.now - began, 0.1)
        self.assertEqual([each.value for each in page.items], [b"1", b"3", b"4", b"5"])
        self.assertEqual(page.items[2].ttl_seconds, 0.001)
        self.assertEqual((page.locked, page.next_start), ({b"{q}a", b"{q}b", b"{q}e"}, None))
        page = await peek(b"{q}", b"{q}b", 1)
        self.assertEqual((page.locked, page.next_start), ({b"{q}b"}, b"{q}d"))

    @simulated
    async def test_a_fenced_key_is_listed_if_it_is_absent(self):
        when = [Condition("{q}a", version=0)]
        await leave_in_doubt(self, "q", lambda far: self.kv.transaction(far, when=when))
        self.assertEqual((await self.kv._kv.peek(b"{q}", b"", 1)).locked, {b"{q}a"})

    def test_only_one_plain_page_passes_locks(self):
        for odd in ({"numbers": [0, 1]}, {"reverse": True}, {"separator": b"/"}, {"count_ms": 5}):
            arguments = {"numbers": [0], "passes_locks": True} | odd
            asking = self.client.ask(self.cluster.addresses[0], commands.ScanMany, arguments)
            self.assertRaises(MalformedRequest, self.result, asking)


class PageTests(SynchronousTestCase):
    def test_too_many_locks_end_a_page(self):
        keys = [b"%04d" % each for each in range(RECORDS_MAX + 5)]
        whole = ScanPage([(key, (b"", 1, NEVER)) for key in (keys[0], keys[-1])], None, 1)
        page = whole.with_locked(reversed(keys), ScanRange())
        self.assertEqual((page.records, page.next_key), (whole.records[:1], keys[RECORDS_MAX]))
        self.assertEqual(page.locked, keys[:RECORDS_MAX])
