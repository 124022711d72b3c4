"""A real etcd with many keys at once: mass expiry, and reads of more than a transaction takes."""

from __future__ import annotations

import json
from concurrent.futures import ThreadPoolExecutor
from urllib.request import urlopen

from twisted.internet.defer import Deferred

from kvtwist.client import Get
from kvtwist.core.state.changes import PUT
from kvtwist.core.state.sessions import ANSWERS_MAX
from kvtwist.errors import EngineUnavailable
from kvtwist.gateway.engines import DATA, SESSIONS, Forgotten, NewEntry, Transaction
from kvtwist.gateway.engines.etcd import watch_page
from kvtwist.gateway.engines.etcd.epochs import Epochs
from tests.processes.databases import Gateways
from tests.processes.nodes import SECONDS_MAX, TWISTD, free_ports
from tests.processes.test_etcd import FIG, KIWI, EtcdCase, put, with_reactor


async def fill(engine, keys, lease=0, together=2000):
    for at in range(0, len(keys), together):
        entries = dict.fromkeys(keys[at : at + together], NewEntry(b"\0", lease))
        await engine.write(Transaction({}, entries))


class MassExpiryTests(EtcdCase):
    def setUp(self):
        super().setUp()
        self.start("--max-txn-ops=2000")

    async def one_lease(self, engine, count):
        """As release 0.3.0 makes it. Returns its keys, and a function that ends it."""
        lease, keys = await engine.lease(86_400, False), [b"mass/%05d" % n for n in range(count)]
        await fill(engine, [DATA + key for key in keys], lease)
        return keys, lambda: self.etcd.etcdctl("lease", "revoke", f"{lease:x}")

    @with_reactor
    async def test_old_lease(self):
        """Others' changes get past 60,000 expiries, and a watcher of these gets them all."""
        keys, revoke = await self.one_lease(self.engine(), 60_000)
        client = self.client(Gateways(self.processes, self.etcd.url, 1))
        others, mass = await client.watch("other"), await client.watch("mass/")
        revoke()
        await client.put("other", "")
        arriving = Deferred.fromCoroutine(anext(others)).addTimeout(20, self.reactor)
        self.assertEqual((await arriving).key, b"other")
        changes = [await anext(mass) for _ in keys]
        self.assertTrue([each[:2] for each in changes] == [("expired", key) for key in keys])

    @with_reactor
    async def test_unreadable(self):
        self.patch(watch_page, "REVISION_BYTES_MAX", 200_000)
        engine = self.engine()
        _, revoke = await self.one_lease(engine, 2000)
        before = await put(engine, FIG)
        revoke()
        after = await put(engine, FIG), await put(engine, KIWI)
        with self.assertRaisesRegex(Forgotten, "too many keys at once"):
            await engine.changes(before)
        self.assertEqual(tuple(dict((await engine.changes(after[0])).revisions)), after)

    @with_reactor
    async def test_compaction_after_a_large_revision(self):
        """The next watch begins at the compaction, whose deletions etcd has dropped."""
        engine = self.engine()
        _, revoke = await self.one_lease(engine, 2000)
        before = await put(engine, FIG)
        revoke()
        large, _ = (await engine.changes(before)).revisions[-1]
        await engine.write(Transaction({}, {FIG: None}))
        self.etcd.etcdctl("compact", "--physical", str(self.raw_revision()))
        await put(engine, KIWI)
        with self.assertRaises(Forgotten):
            await engine.changes(large)

    @with_reactor
    async def test_session(self):
        """Its answers do not reach a watch, so no number of them is too large."""
        self.patch(watch_page, "REVISION_BYTES_MAX", 20_000)
        engine = self.engine()
        lease = await engine.lease(600, True)
        await fill(engine, [SESSIONS + b"%d" % n for n in range(2 * ANSWERS_MAX)], lease)
        before = await put(engine, FIG)
        self.etcd.etcdctl("lease", "revoke", f"{lease:x}")
        after = await put(engine, KIWI)
        page = await engine.changes(before)
        self.assertEqual(page.revisions, [(before, [(PUT, FIG, b"")]), (after, [(PUT, KIWI, b"")])])


class ManyKeysTests(EtcdCase):
    KEYS = tuple(DATA + b"%03d" % number for number in range(300))

    async def read_while(self, disturb, is_stale=False):
        """The first and last key's data, which are rewritten together before each request."""
        engine, writer, read, requests = self.engine(), self.engine(), Epochs.read, []
        await fill(writer, self.KEYS, together=10)

        async def rewrite_and_read(epochs, *arguments):
            requests.append(None)
            entry = NewEntry(b"%d" % len(requests))
            await writer.write(Transaction({}, {self.KEYS[0]: entry, self.KEYS[-1]: entry}))
            await disturb(len(requests))
            return await read(epochs, *arguments)

        self.patch(Epochs, "read", rewrite_and_read)
        absent, *found = await engine.read([KIWI, *self.KEYS], is_stale)
        self.assertEqual((absent, len(found), found[0]), (None, len(self.KEYS), found[-1]))
        self.assertEqual({each.data for each in found[1:-1]}, {b"\0"})
        return found[0].data

    async def nothing(self, number):
        """No other disturbance."""

    async def compact(self, number):
        self.etcd.etcdctl("compact", str(self.raw_revision()))

    @with_reactor
    async def test_one_moment(self):
        self.start()
        self.assertEqual(await self.read_while(self.nothing), b"1")

    @with_reactor
    async def test_stale_with_a_low_limit(self):
        """Three requests are refused: with 128, 64 and 32 keys."""
        self.start("--max-txn-ops=20")
        self.assertEqual(await self.read_while(self.nothing, is_stale=True), b"4")

    @with_reactor
    async def test_compaction(self):
        self.start()
        found = await self.read_while(lambda at: (self.compact if at == 2 else self.nothing)(at))
        self.assertEqual(found, b"3")

    @with_reactor
    async def test_compactions_without_end(self):
        self.start()
        with self.assertRaisesRegex(EngineUnavailable, "again and again"):
            await self.read_while(self.compact)

    @with_reactor
    async def test_new_epoch(self):
        """After a restore, the same raw revision would be another moment."""
        self.start()
        found = await self.read_while(
            lambda at: self.engine().heartbeat() if at == 2 else self.nothing(at)
        )
        self.assertEqual(found, b"3")

    @with_reactor
    async def test_clients(self):
        """An atomic read has the limits of a cluster, and so has a listing of changing keys."""
        self.start()
        gateways, (port,) = Gateways(self.processes, self.etcd.url, 1), free_ports(1)
        command = (*TWISTD, "-n", "kvhttp", f"--addr=:{port}", f"--peers={gateways.peers[0]}")
        self.processes.run(command, "kvhttp").wait_for("serving HTTP clients")
        client, keys = self.client(gateways), [f"app/{number}" for number in range(1024)]
        await client.put_many(dict.fromkeys(keys, "x"))

        def listing():
            url = f"http://127.0.0.1:{port}/v1/kv/app/1?recurse"
            with urlopen(url, timeout=SECONDS_MAX) as answer:
                return len(json.load(answer))

        with ThreadPoolExecutor(1) as pool:
            listings = [pool.submit(listing) for _ in range(8)]
            while not listings[-1].done():
                await client.put("app/1", "y")
        self.assertEqual([each.result() for each in listings], [135] * 8)
        found = await client.transaction(*map(Get, keys))
        self.assertEqual([each.value for each in found], [b"x", b"y", *[b"x"] * 1022])
