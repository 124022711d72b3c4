"""Gateways in front of real databases."""

from __future__ import annotations

import asyncio
import atexit
from contextlib import ExitStack, closing
from itertools import count
from typing import Any, ClassVar

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater
from twisted.trial.unittest import SkipTest, SynchronousTestCase

from kvtwist.client import Client, Increment, Put
from kvtwist.client.loops.reactor import LoopReactor
from kvtwist.errors import OutcomeUnknown, TooLarge, Unavailable
from tests.gateway.engines.contract import Contract, Place, Test
from tests.processes.databases import EtcdMembers, Gateways
from tests.processes.nodes import Processes
from tests.processes.postgresql import PgBouncer, PostgresqlServer


class Shared:
    """Two gateways in front of a new database. The tests of a class share them, because they take
    seconds to start."""

    def __init__(self) -> None:
        self._programs = ExitStack()
        self._database = None
        atexit.register(self.close)

    def peers(self, database: Any) -> list[str]:
        if database is not self._database:
            self.close()
            with ExitStack() as programs:  # which ends them if one does not start
                processes = programs.enter_context(closing(Processes(nodes=0)))
                self._peers = Gateways(processes, database(processes).url).peers
                self._database, self._programs = database, programs.pop_all()
        return self._peers

    def close(self) -> None:
        self._database = None
        self._programs.close()


SHARED = Shared()


class EtcdTests(Contract, SynchronousTestCase):
    """Three members of etcd."""

    database: ClassVar[Any] = EtcdMembers

    def setUp(self) -> None:
        if why := self.database.missing():
            raise SkipTest(why)
        # Trial calls no `tearDownClass`, and takes the tests in the order of their names.
        if self._testMethodName == max(name for name in dir(self) if name.startswith("test")):
            self.addCleanup(SHARED.close)
        self.peers = SHARED.peers(self.database)

    def run_test(self, test: Test) -> None:
        async def run() -> None:
            loop = asyncio.get_running_loop()
            reactor = LoopReactor(loop)
            one, two = (Client(reactor, peer, timeout_seconds=30) for peer in self.peers)

            async def work() -> None:
                await one.delete_many([item.key async for item in one.scan(keys_only=True)])
                await test(
                    Place((one, two), lambda seconds: deferLater(reactor, seconds, lambda: None))
                )

            try:
                await Deferred.fromCoroutine(work()).asFuture(loop)
            finally:
                for client in (one, two):
                    await client.close().asFuture(loop)

        asyncio.run(run())

    def test_move(self) -> None:
        """`kvcli export` and `kvcli import` move keys from a cluster to a gateway, and back."""
        cluster = Processes(nodes=1)
        self.addCleanup(cluster.close)
        cluster.found()
        gateway = self.peers[0]
        cluster.kvcli("put", "move:fig", "green")
        exported = cluster.kvcli("export", "move:").stdout
        moved = cluster.kvcli("import", peers=gateway, stdin=exported)
        self.assertEqual(moved.returncode, 0, moved.stderr)
        cluster.kvcli("put", "move:kiwi", "ripe", "--ttl", "1h", peers=gateway)
        exported = cluster.kvcli("export", "move:", peers=gateway).stdout
        cluster.kvcli("import", stdin=exported)
        found = cluster.kvcli("scan", "move:").stdout
        self.assertEqual(found, b"move:fig\tgreen\nmove:kiwi\tripe\n")

    def test_refused(self) -> None:
        """What etcd cannot do is refused in one line, and not sent again."""

        async def test(place: Place) -> None:
            client, _ = place.clients
            with self.assertRaisesRegex(TooLarge, "over etcd's --max-request-bytes"):
                await client.put("fig", bytes(2_000_000))
            many = [Put(f"{{a}}{number}", "") for number in range(128)]
            with self.assertRaisesRegex(TooLarge, "over etcd's --max-txn-ops"):
                await client.batch(*many)
            keys = [f"{number}" for number in range(1024)]
            for many_keys in (keys[:127], keys):
                with self.assertRaisesRegex(TooLarge, "over etcd's --max-txn-ops"):
                    await client.transaction(*[Put(key, "") for key in many_keys])
                with self.assertRaisesRegex(TooLarge, "over etcd's --max-txn-ops"):
                    await client.update_many(many_keys, lambda found: dict.fromkeys(found, ""))
            self.assertEqual([item async for item in client.scan()], [])
            await client.update_many(keys[:126], lambda found: dict.fromkeys(found, ""))

        self.run_test(test)


class PostgresqlTests(EtcdTests):
    """A PostgreSQL server."""

    database = PostgresqlServer

    def test_refused(self) -> None:
        """PostgreSQL has no such limits."""

        async def test(place: Place) -> None:
            client, _ = place.clients
            await client.put("fig", bytes(2_000_000))
            await client.batch(*[Put(f"{{a}}{number}", "") for number in range(128)])
            keys = [f"n{number}" for number in range(1024)]
            await client.update_many(keys, lambda found: dict.fromkeys(found, "1"))
            sums = await client.transaction(*[Increment(key, at) for at, key in enumerate(keys)])
            self.assertEqual(sums, tuple(range(1, 1025)))

        self.run_test(test)


class PgBouncerTests(PostgresqlTests):
    database = PgBouncer


class EtcdFailureTests(SynchronousTestCase):
    """Each member of etcd is killed once while clients write."""

    database: ClassVar[Any] = EtcdMembers

    def setUp(self) -> None:
        if why := self.database.missing():
            raise SkipTest(why)
        processes = Processes(nodes=0)
        self.addCleanup(processes.close)
        self.engine = self.database(processes)
        self.peers = Gateways(processes, self.engine.url).peers

    def test_no_write_is_lost(self) -> None:
        """Each acknowledged write is there afterwards, and none was done twice. Errors are of the
        documented kinds."""
        asyncio.run(self._write_while_failing())

    async def _write_while_failing(self) -> None:
        loop = asyncio.get_running_loop()
        reactor = LoopReactor(loop)
        clients = [Client(reactor, self.peers) for _ in range(8)]
        writers = [Writer(client, f"writer-{number}") for number, client in enumerate(clients)]
        working = [Deferred.fromCoroutine(writer.run()).asFuture(loop) for writer in writers]
        for number in range(3):
            await asyncio.sleep(1)
            await loop.run_in_executor(None, self.engine.fail, number)
        await asyncio.sleep(1)
        for writer, work in zip(writers, working, strict=True):
            writer.is_done = True
            await work
        for writer in writers:
            await Deferred.fromCoroutine(writer.check(self)).asFuture(loop)
        for client in clients:
            await client.close().asFuture(loop)


class PostgresqlFailureTests(EtcdFailureTests):
    """PostgreSQL is stopped three times while clients write."""

    database = PostgresqlServer


class Writer:
    """Writes two keys of its own again and again: a counter, and a text."""

    def __init__(self, client: Client, name: str) -> None:
        self._client = client
        self._name = name
        self._done = 0
        self._unknown = 0
        self._not_done = 0
        self._texts = {b""}  # those that the key may have
        self.is_done = False

    async def run(self) -> None:
        for number in count():
            if self.is_done:
                return
            text = f"{number}"
            try:
                await self._client.increment(f"{self._name}:count", 1)
                self._done += 1
            except OutcomeUnknown:
                self._unknown += 1
            except Unavailable:
                self._not_done += 1
            try:
                await self._client.put(f"{self._name}:text", text)
                self._texts = {text.encode()}
            except OutcomeUnknown:
                self._texts.add(text.encode())
            except Unavailable:
                self._not_done += 1

    async def check(self, test: SynchronousTestCase) -> None:
        counted = await self._client.increment(f"{self._name}:count", 0)
        test.assertGreater(self._done, 3)
        test.assertTrue(self._done <= counted.number <= self._done + self._unknown, vars(self))
        record = await self._client.get(f"{self._name}:text")
        assert record is not None
        test.assertIn(record.value, self._texts)
