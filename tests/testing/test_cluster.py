"""`SimulatedCluster`, as its users see it."""

from __future__ import annotations

import asyncio
import gc
import unittest
from pathlib import Path
from runpy import run_path
from typing import Any

from twisted.internet.defer import Deferred, gatherResults
from twisted.internet.task import deferLater
from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client import Client
from kvtwist.errors import DiskFull, KvtwistError, OutcomeUnknown, StoreFailed, VersionMismatch
from kvtwist.testing import SimulatedCluster

EXAMPLE = Path(__file__).parents[2] / "examples" / "test_shop.py"
KEY = "user:42"


class ClusterCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.cluster = SimulatedCluster()
        self.addCleanup(self.cluster.close)
        self.client = self.cluster.client()
        self.reactor = self.cluster.reactor

    def put(self, value: str) -> int:
        return self.cluster.run(self.client.put(KEY, value))

    def get(self) -> bytes | None:
        record = self.cluster.run(self.client.get(KEY))
        return None if record is None else bytes(record.value)

    def assert_says(self, kind: type[Exception], what: str, call: Any, *arguments: Any) -> None:
        error: Any = self.assertRaises(kind, call, *arguments)
        self.assertIn(what, str(error))


class ProgramTests(ClusterCase):
    """The program under test runs unchanged."""

    def test_example(self) -> None:
        """The example works as it is."""
        tests = run_path(str(EXAMPLE))["ShopTests"]
        result = unittest.TestResult()
        unittest.defaultTestLoader.loadTestsFromTestCase(tests).run(result)
        self.assertEqual((result.testsRun, result.errors, result.failures), (2, [], []))

    def test_deferreds_and_coroutines(self) -> None:
        """The result of a Deferred and of a coroutine is returned, and its error is raised."""

        async def swap() -> int:
            version = await self.client.put(KEY, "alice")
            return await self.client.compare_and_set(KEY, "bob", version)

        self.assertEqual(self.cluster.run(swap()), 2)
        self.assertEqual(self.get(), b"bob")
        swapping = self.client.compare_and_set(KEY, "carol", 1)
        self.assertRaises(VersionMismatch, self.cluster.run, swapping)

    def test_time(self) -> None:
        """A program can wait for a long virtual time. `run` stops when it is done."""
        began = self.reactor.seconds()
        self.cluster.run(deferLater(self.reactor, 20.0, lambda: None), seconds_max=30.0)
        self.assertAlmostEqual(self.reactor.seconds() - began, 20.0, places=3)
        self.cluster.advance(0.5)
        self.assertAlmostEqual(self.reactor.seconds() - began, 20.5, places=3)

    def test_own_client(self) -> None:
        """A program can make its own client."""
        client = Client(self.reactor, self.cluster.addresses, timeout_seconds=1.0)
        self.cluster.run(client.put(KEY, "alice"))
        self.cluster.run(client.close())
        self.assertEqual(self.get(), b"alice")

    def test_blocking_and_asyncio_code(self) -> None:
        """Their errors get a note that says what to use. Other errors get none."""

        async def with_asyncio() -> None:
            await self.client.get(KEY)

        sleep = asyncio.sleep(1)
        error = self.assertRaises(RuntimeError, self.cluster.run, sleep)
        self.assertIn("kvtwist_cluster", error.__notes__[0])
        self.patch(self.cluster, "close", lambda: None)
        client: Any = self.client
        for code, notes in (
            (lambda: client.get(KEY).value, 1),
            (lambda: list(client.scan()), 1),
            (lambda: asyncio.run(with_asyncio()), 1),
            (lambda: client.misspelt, 0),
        ):
            with self.assertRaises(Exception) as caught, self.cluster:
                code()
            self.assertEqual(len(getattr(caught.exception, "__notes__", ())), notes)

    def test_mistakes(self) -> None:
        """Errors say what to do."""
        run = self.cluster.run
        self.assert_says(TypeError, "call the function", run, self.client.get)
        self.assert_says(TypeError, "let it return its Deferred", run, None)
        self.assert_says(TimeoutError, "give it cluster.reactor", run, Deferred(), 1.0)
        self.assert_says(ValueError, "only node-1, node-2, node-3", self.cluster.node, "node-4")
        self.assert_says(ValueError, "node-3, client", self.cluster.cut, "node-1", "me")
        self.assert_says(ValueError, "at least 1", SimulatedCluster, 0)

        async def run_within() -> None:
            run(self.client.get(KEY))

        self.assert_says(RuntimeError, "use 'await'", run, run_within())
        self.cluster.close()
        self.assert_says(RuntimeError, "make a new SimulatedCluster", run, self.client.get(KEY))


class FaultTests(ClusterCase):
    """Each fault has the effect that its name says, and ends."""

    def setUp(self) -> None:
        super().setUp()
        self.put("before")
        self.leader = self.cluster.leader(KEY)

    def assert_replaced(self) -> None:
        """Another node leads, and the program reads and writes as before."""
        self.assertEqual(self.get(), b"before")
        self.put("after")
        self.assertNotEqual(self.cluster.leader(KEY).name, self.leader.name)

    def assert_back(self) -> None:
        """The node leads its partition again, and has all writes."""
        self.cluster.advance(5.0)
        self.assertEqual(self.cluster.leader(KEY).name, self.leader.name)
        self.assertEqual(self.get(), b"after")

    def test_killed(self) -> None:
        self.leader.kill()
        self.assertEqual(self.leader.state, "down")
        self.assert_replaced()
        self.leader.start()
        self.assert_back()

    def test_without_power(self) -> None:
        self.leader.cut_power()
        self.assert_replaced()
        self.leader.start()
        self.assert_back()

    def test_frozen(self) -> None:
        self.leader.freeze()
        self.assertEqual(self.leader.state, "frozen")
        self.assert_replaced()
        self.assert_says(RuntimeError, "use wake()", self.leader.start)
        self.assert_says(RuntimeError, "use wake()", self.leader.stop)
        self.leader.wake()
        self.assert_back()

    def test_stopped(self) -> None:
        self.cluster.run(self.leader.stop())
        self.assertEqual(self.leader.state, "down")
        self.assert_replaced()
        self.assert_says(RuntimeError, "use start() first", self.leader.freeze)
        self.leader.start()
        self.assert_back()

    def test_full_disk(self) -> None:
        self.leader.fill_disk()
        self.put("after")
        self.assertNotEqual(self.cluster.leader(KEY).name, self.leader.name)
        self.leader.kill()
        self.assertRaises(DiskFull, self.leader.start)
        self.leader.free_disk_space()
        self.leader.start()
        self.assert_back()

    def test_broken_disk(self) -> None:
        self.leader.break_disk()
        self.put("after")
        self.assertEqual(self.leader.state, "down")
        self.assertIsInstance(self.leader.error, StoreFailed)
        self.leader.start()
        self.assert_back()

    def test_cut_off(self) -> None:
        """A leader that only its clients can reach is replaced, too."""
        others = [each.name for each in self.cluster.nodes if each.name != self.leader.name]
        self.cluster.cut(self.leader.name, *others)
        self.assert_replaced()
        self.cluster.mend()
        self.assert_back()

    def test_lost_answer(self) -> None:
        """The program loses its network after it has sent a write. The outcome depends on the
        moment, and the program cannot know it."""
        found = []
        observer = Client(self.cluster.reactor.network.boot("127.0.2.1"), self.cluster.addresses)
        for seconds in (0.0, 0.002):
            value = f"after {seconds}"
            writing = self.client.put(KEY, value)
            self.cluster.advance(seconds)
            self.cluster.cut("client")
            self.assertRaises(OutcomeUnknown, self.cluster.run, writing)
            found.append(self.cluster.run(observer.get(KEY)).value == value.encode())
            self.cluster.mend()
            self.put("")  # opens a session after the reconnection
        self.assertEqual(found, [False, True])

    def test_no_majority(self) -> None:
        """Without a majority there is no leader."""
        for node in self.cluster.nodes[:2]:
            node.kill()
        self.assert_says(TimeoutError, "node-1 is down", self.cluster.leader, KEY)


class RepeatedTests(SynchronousTestCase):
    """One seed is one run."""

    def run_once(self, seed: int) -> tuple[str, list[str]]:
        """Returns the digest of everything that was sent, and the answers that the program got."""
        answers: list[str] = []

        async def write(client: Client, name: str) -> None:
            for number in range(20):
                try:
                    answers.append(f"{name}: {await client.put(f'{name}-{number}', name)}")
                except KvtwistError as error:
                    answers.append(f"{name}: {error}")

        with SimulatedCluster(seed=seed) as cluster:
            client = cluster.client()
            writing = [Deferred.fromCoroutine(write(client, name)) for name in "abcd"]
            for node in cluster.nodes:
                cluster.advance(0.01)
                node.kill()
                cluster.advance(0.5)
                node.start()
            cluster.run(gatherResults(writing))
            return cluster._network.trace.digest(), answers

    def test_same(self) -> None:
        """The same seed gives the same run, to the last byte on the wire. Another seed does not."""
        first = self.run_once(1)
        self.assertEqual(self.run_once(1), first)
        self.assertNotEqual(self.run_once(2)[0], first[0])


class GarbageTests(SynchronousTestCase):
    """Garbage collection does not disturb a run."""

    def test_held_off(self) -> None:
        """A coroutine that nothing refers to ends with the cluster, and not in the middle."""
        ended = []

        async def wait_forever() -> None:
            try:
                await Deferred()
            finally:
                ended.append(True)

        with SimulatedCluster():
            Deferred.fromCoroutine(wait_forever())
            for _ in range(10):
                [[] for _ in range(10_000)]  # enough for a collection
            self.assertEqual(ended, [])
        self.assertEqual(ended, [True])

    def test_enabled_again(self) -> None:
        """The last cluster enables the collection again, even if a test forgets to close it."""
        one, other = SimulatedCluster(), SimulatedCluster()
        one.close()
        one.close()
        self.assertFalse(gc.isenabled())
        del other
        self.assertTrue(gc.isenabled())
